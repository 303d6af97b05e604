"""Makes a command exit without a traceback on Ctrl-C or a broken pipe, like other programs."""

import _thread
import os
import select
import signal
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager

from rusd.base.default_signals import end_at, has_default_action


@contextmanager
def quiet_endings() -> Iterator[None]:
    """Wrap a command's main code, so that Ctrl-C and broken pipes end the process quietly.

    Inside the block, Ctrl-C raises :class:`KeyboardInterrupt`, so that the command can clean up.  If the
    command doesn't catch it, the process is then killed by SIGINT.  A broken pipe makes it exit with status
    141, like SIGPIPE.
    """
    sys.unraisablehook = _repeat_lost_interrupt
    is_closed = False
    try:
        try:
            if has_default_action(signal.SIGINT):
                signal.signal(signal.SIGINT, signal.default_int_handler)
            yield
        finally:
            if signal.getsignal(signal.SIGINT) is signal.default_int_handler:
                end_at(signal.SIGINT)
            is_closed = is_output_closed()
            _flush()
    except SystemExit:
        raise
    except BaseException as error:
        if _comes_from(error, KeyboardInterrupt):
            sys.excepthook = lambda *_: None
            raise KeyboardInterrupt from None  # Python runs its exit handlers, and then raises the signal
        if _comes_from(error, BrokenPipeError) and is_closed:
            sys.exit(128 + signal.SIGPIPE)
        raise


def is_output_closed() -> bool:
    """Return whether the reader of stdout or stderr has closed its end.

    A :class:`BrokenPipeError` alone doesn't prove this, because sockets raise it too.
    """
    poller = select.poll()
    for descriptor in (1, 2):
        poller.register(descriptor, select.POLLOUT)
    return any(events & (select.POLLERR | select.POLLHUP) for _, events in poller.poll(0))


def _comes_from(error: BaseException | None, kind: type[BaseException]) -> bool:
    """Return whether ``error`` is an instance of ``kind``, or wraps one as its cause or in a group.

    Trio wraps exceptions, and so does a ``class`` statement.
    """
    if isinstance(error, BaseExceptionGroup):
        return any(_comes_from(each, kind) for each in error.exceptions)
    return error is not None and (isinstance(error, kind) or _comes_from(error.__cause__, kind))


def _repeat_lost_interrupt(ignored: sys.UnraisableHookArgs) -> None:
    """Resend a Ctrl-C that interrupted a finalizer or callback, which Python would print and ignore."""
    if not isinstance(ignored.exc_value, KeyboardInterrupt):
        sys.__unraisablehook__(ignored)
    elif threading.main_thread().is_alive():  # otherwise, the process is ending anyway
        _thread.start_new_thread(os.kill, (os.getpid(), signal.SIGINT))  # after this hook has returned


def _flush() -> None:
    """Flush the output, or discard it if the pipe is closed, so that Python doesn't complain at exit."""
    for stream in filter(None, (sys.stdout, sys.stderr)):
        try:
            stream.flush()
        except BrokenPipeError:
            os.dup2(os.open(os.devnull, os.O_WRONLY), stream.fileno())
