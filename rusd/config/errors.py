"""How reading a configuration can end without a configuration, and what is to be logged about it.

Nothing here prints or exits.  The command does, with what these classes carry.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING

import attrs

from rusd.base.values import frozen

if TYPE_CHECKING:
    from rusd.base.logs import Logger

EXIT_BAD_CONFIGURATION = 1
EXIT_BAD_FLAG = 2


@frozen
class Notice:
    """A log line about the configuration.

    It is kept for later, because the log can be opened only after the configuration has been read.
    """

    level: str
    msg: str
    fields: Mapping[str, object] = attrs.field(factory=dict)

    def write(self, log: Logger) -> None:
        """Write this line to ``log``."""
        getattr(log, self.level)(self.msg, **self.fields)


def ignored(setting: str, reason: str) -> Notice:
    """Return the warning for a setting that rusd can't use, and with which etcd starts all the same."""
    return Notice("warn", "ignoring a setting, as etcd 3.7 does", {"setting": setting, "reason": reason})


class UsageError(Exception):
    """The configuration can't be used, so the process must end with ``exit_code``.

    Exit code 2 is for a malformed command line: ``stderr`` is the text to print.  With exit code 1,
    ``notices`` are the lines to log; the last one has the message.  An unknown command has exit code 1,
    as in etcd, and ``stderr``.
    """

    def __init__(
        self, exit_code: int, message: str, *, stderr: str = "", notices: Sequence[Notice] = ()
    ) -> None:
        super().__init__(message)
        self.exit_code = exit_code
        self.message = message
        self.stderr = stderr
        self.notices = tuple(notices)


class ExitRequest(Exception):  # noqa: N818  (not an error: the user asked for it)
    """Raised for ``--help`` and ``--version``.

    The caller prints ``stderr`` to standard error and ``output`` to standard output, and exits with status 0.
    """

    def __init__(self, output: str, *, stderr: str = "") -> None:
        super().__init__(output)
        self.output = output
        self.stderr = stderr


def refusal(message: str, *, level: str = "warn", log: str = "failed to verify flags") -> UsageError:
    """Return the error for settings that etcd refuses, with exit code 1, to be logged as etcd logs it."""
    return UsageError(EXIT_BAD_CONFIGURATION, message, notices=[Notice(level, log, {"error": message})])


def failed_start(message: str) -> UsageError:
    """Return the error for settings that etcd accepts at first and refuses while it starts."""
    return refusal(message, level="fatal", log="discovery failed")
