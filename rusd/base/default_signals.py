"""Makes termination signals end the process, even when it is PID 1 in a container.

Linux drops a signal sent to PID 1 unless the process has a handler for it.  In that case, a handler emulates
the default action.  Like :mod:`rusd.isolation`, this module runs before rusd's other imports.
"""

import _signal  # type: ignore[import-not-found]  # built in, while `signal` takes milliseconds to import
import os

ENDING: tuple[int, ...] = (_signal.SIGHUP, _signal.SIGINT, _signal.SIGQUIT, _signal.SIGTERM)

GO_STATUS = 2
"""The exit status of a Go program such as etcd when it is PID 1 and gets a signal that it doesn't handle."""


class _Exit:
    """A handler that ends the process immediately."""

    def __init__(self, status: int | None) -> None:
        self._status = status

    def __call__(self, number: int, _frame: object) -> None:
        _signal.signal(number, _signal.SIG_DFL)
        _signal.raise_signal(number)  # this ends a forked child, which has inherited the handler
        os._exit(128 + number if self._status is None else self._status)


def end_at(*numbers: int, status: int | None = None) -> None:
    """Make the given signals terminate the process.

    PID 1 can't be killed by these signals, so it exits instead.  ``status`` is its exit status, which
    defaults to 128 plus the signal's number, as in a shell.
    """
    for number in numbers:
        _signal.signal(number, _Exit(status) if os.getpid() == 1 else _signal.SIG_DFL)


def has_default_action(number: int) -> bool:
    """Return whether the signal is neither ignored nor handled by the program."""
    handler = _signal.getsignal(number)
    return handler == _signal.SIG_DFL or isinstance(handler, _Exit)


def use_default_actions(*, status: int | None = None) -> None:
    """Call :func:`end_at` for the :data:`ENDING` signals, so that Ctrl-C prints no traceback either.

    A signal that the caller has set to be ignored, for example with ``nohup``, stays ignored.
    """
    for number in ENDING:
        if has_default_action(number) or _signal.getsignal(number) is _signal.default_int_handler:
            end_at(number, status=status)


def unblock() -> None:
    """Unblock the signals that ``scripts/launcher.c`` and :func:`rusd.isolation.restart` blocked."""
    _signal.pthread_sigmask(_signal.SIG_UNBLOCK, ENDING if os.getpid() == 1 else [_signal.SIGINT])
