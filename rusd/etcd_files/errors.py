"""The exception for files that can't be used as they are."""


class RefusedError(Exception):
    """The operation was refused.  The message explains why, and what to do instead."""
