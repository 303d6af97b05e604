"""Validation of the arguments that tests pass.  Each error message says what is expected."""

import math
import sys

Text = str | bytes
"""A key, prefix or value.  A ``str`` is encoded as UTF-8."""


class WrongTypeError(TypeError, ValueError):
    """An argument has the wrong type.  This is also a ``ValueError``, like all other argument errors."""


def encoded(name: str, text: object) -> bytes:
    """Convert a :data:`Text` to bytes.  ``name`` identifies the argument in the error message."""
    if isinstance(text, str):
        return text.encode()
    if not isinstance(text, bytes | bytearray):
        raise WrongTypeError(f"{name} must be str or bytes, not {text!r}")
    return bytes(text)


def checked_count(name: str, count: object, *, least: int, advice: str = "") -> int:
    """Return ``count`` if it is an integer >= ``least``, and raise :class:`ValueError` otherwise."""
    if not isinstance(count, int) or isinstance(count, bool):
        raise WrongTypeError(f"{name} must be an integer{advice}, not {count!r}")
    if count < least:
        raise ValueError(f"{name} must be at least {least}{advice}, not {count}")
    return count


def check_seconds(name: str, seconds: object, *, may_be_endless: bool = False) -> None:
    """Raise :class:`ValueError` unless ``seconds`` is a valid, non-negative duration."""
    if not isinstance(seconds, int | float) or isinstance(seconds, bool):
        raise WrongTypeError(f"{name} must be a number of seconds, like 1.5, not {seconds!r}")
    if not 0 <= seconds <= sys.float_info.max and not (may_be_endless and seconds == math.inf):
        raise ValueError(f"{name} must be a finite number of seconds, 0 or more, not {seconds}")


def check_flag(name: str, flag: object) -> None:
    """Raise :class:`ValueError` unless ``flag`` is True or False.  A string like "no" would be truthy."""
    if flag not in (True, False):
        raise WrongTypeError(f"{name} must be True or False, not {flag!r}")


def check_revision(revision: object) -> None:
    """Raise :class:`ValueError` unless ``revision`` is a non-negative integer."""
    checked_count("revision", revision, least=0, advice=" (0 means the current revision)")
