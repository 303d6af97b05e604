"""``RUSD_ETCD_BINARY``, the variable that makes the test helpers run a real etcd instead of rusd.

This module imports no server code, because ``rusd run`` and the pytest plugin read the variable at startup.
"""

import functools
import os
import shutil
import subprocess
from typing import NoReturn
lazy import unittest

lazy from rusd.control.requests import NeedsRusdError

VARIABLE = "RUSD_ETCD_BINARY"

_VERSION_SECONDS = 60.0

__tracebackhide__ = True  # hide these frames, so that pytest points at the test


def chosen_etcd() -> str:
    """Return the absolute path of the etcd that the variable names, or "" if it is unset or empty.

    Raises :class:`ValueError` if that program is missing, or is rusd.
    """
    if not (name := os.environ.get(VARIABLE)):
        return ""
    if not (path := shutil.which(os.path.expanduser(name))):
        place = "" if name[0] in "/~" else f" in {os.getcwd()}" if "/" in name else " on PATH"
        raise ValueError(
            f"{VARIABLE} is {name!r}, which is not an executable file{place}; "
            "set it to the absolute path of an etcd binary, or unset it to use rusd"
        )
    path = os.path.join(os.getcwd(), path)
    _check_is_etcd(path)
    return path


@functools.cache
def _check_is_etcd(path: str) -> None:
    try:
        version = subprocess.run(  # noqa: S603 - the user chooses the program
            [path, "--version"],
            stdin=subprocess.DEVNULL,
            capture_output=True,
            timeout=_VERSION_SECONDS,
            check=False,
        ).stdout
    except (OSError, subprocess.TimeoutExpired) as error:
        raise ValueError(f"{VARIABLE}: cannot run {path}: {getattr(error, 'strerror', error)}") from None
    if b"(rusd " in version:
        raise ValueError(f"{VARIABLE} must name a real etcd, but {path} is rusd")


def refuse(what: str) -> NoReturn:
    """Raise :class:`NeedsRusdError` for a feature that a real etcd lacks."""
    reason = f"{VARIABLE} runs a real etcd" if os.environ.get(VARIABLE) else "this is a real etcd"
    raise NeedsRusdError(f"{what} needs rusd, and {reason}")


def skip(what: str) -> NoReturn:
    """Skip a test that asks for a feature that the variable's etcd lacks."""
    raise unittest.SkipTest(f"{what} needs rusd, and {VARIABLE} runs a real etcd")
