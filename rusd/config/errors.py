"""The exceptions and deferred log messages that result from reading a configuration.

Nothing here prints or exits.  The ``rusd`` command does that, using the information in these classes.
"""

from collections.abc import Mapping, Sequence

import attrs

from rusd.base.values import frozen
lazy from rusd.base.logs import Logger

EXIT_BAD_CONFIGURATION = 1
EXIT_BAD_FLAG = 2


@frozen
class Notice:
    """A log line about the configuration.

    It is written later, because the log can't be opened until the configuration has been read.

    Attributes:
        level: The log level, such as "info", "warn" or "fatal".
        msg: The message.
        fields: Additional structured fields, by name.  By default, there are none.
    """

    level: str
    msg: str
    fields: Mapping[str, object] = attrs.field(factory=dict)

    def write(self, log: Logger) -> None:
        """Write this line to ``log``."""
        getattr(log, self.level)(self.msg, **self.fields)


def ignored(setting: str, reason: str) -> Notice:
    """Return a warning that an unusable setting is being ignored.

    This is not an error, because etcd starts with such a setting too.
    """
    return Notice("warn", "ignoring a setting, as etcd 3.7 does", {"setting": setting, "reason": reason})


class UsageError(Exception):
    """The configuration can't be used, so the process must exit.

    Attributes:
        exit_code: The exit status that etcd would use: 2 for a malformed command line or an unknown log
            level, and 1 for other invalid settings or an unknown command.
        message: The reason, also returned by ``str()``.
        stderr: The text to print, for exit code 2 or an unknown command.  Otherwise it is empty.
        notices: The lines to log if the settings were rejected.  The last one contains the message.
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
    """Raised by :func:`parse` for ``--help`` and ``--version``.  The caller prints both strings and exits
    with status 0.

    Attributes:
        output: The text for standard output.
        stderr: The text for standard error.  :func:`parse` leaves it empty.
    """

    def __init__(self, output: str, *, stderr: str = "") -> None:
        super().__init__(output)
        self.output = output
        self.stderr = stderr


def refusal(message: str, *, level: str = "warn", log: str = "failed to verify flags") -> UsageError:
    """Return the error for invalid settings, with exit code 1 and the same log line as etcd."""
    return UsageError(EXIT_BAD_CONFIGURATION, message, notices=[Notice(level, log, {"error": message})])


def failed_start(message: str) -> UsageError:
    """Return the error for settings that pass etcd's flag validation, but make its startup fail."""
    return refusal(message, level="fatal", log="discovery failed")
