"""Unwraps the exception groups that nurseries raise."""


def leaves(error: BaseException) -> list[BaseException]:
    """Return the exceptions in a group and its subgroups, in order, or ``[error]`` if it is not a group."""
    if isinstance(error, BaseExceptionGroup):
        return [*leaves(inner) for inner in error.exceptions]
    return [error]
