"""Signals for ``rusd run``: each one reaches the command once.

A terminal and ``kill %1`` send a signal to the whole process group, which includes the command.  ``kill PID``
and ``docker stop`` send it to ``rusd run`` alone, which must then pass it on.  A process can't see which of
the two has happened.  So a *witness* waits in the same group with all signals blocked: if a signal is pending
there too, it was sent to the group.
"""

from __future__ import annotations

import contextlib
import os
import resource
import select
import signal
import socket
from collections.abc import Callable, Iterator, Sequence
from typing import NoReturn

from rusd.environment.system.process_name import show_as

ENDING = (
    signal.SIGHUP,
    signal.SIGINT,
    signal.SIGQUIT,
    signal.SIGTERM,
    signal.SIGUSR1,
    signal.SIGUSR2,
    signal.SIGALRM,
    signal.SIGABRT,
)
"""The signals that are passed on, and that end a process by default."""

_CAUGHT = (*ENDING, signal.SIGTSTP, signal.SIGCONT, signal.SIGWINCH, signal.SIGCHLD)
_DISCARDED_BY: dict[int, int] = {signal.SIGTSTP: signal.SIGCONT, signal.SIGCONT: signal.SIGTSTP}
"""The system discards a pending signal when its opposite arrives, also at the witness."""
_ONLY_LOOK = 0


class Signals:
    """Catches this process's signals from now on, and starts the witness."""

    def __init__(self) -> None:
        self._numbers, self._wakeup = socket.socketpair()
        self._wakeup.setblocking(False)
        signal.set_wakeup_fd(self._wakeup.fileno(), warn_on_full_buffer=False)
        self.ignored = {number for number in _CAUGHT if signal.getsignal(number) is signal.SIG_IGN}
        """The signals that the caller has turned off, for example with ``nohup``."""
        for number in _CAUGHT:
            signal.signal(number, lambda *_: None)
        self._mask = signal.pthread_sigmask(signal.SIG_UNBLOCK, _CAUGHT)
        self._witness, theirs = socket.socketpair()
        with theirs:
            self._witness_pid = self.fork(lambda: _be_witness(theirs))

    def fork(self, work: Callable[[], None], *, keeps_output: bool = False) -> int:
        """Call ``work`` in a new process whose signals are blocked, and return its id."""
        with self.blocked():
            if pid := os.fork():
                return pid
            try:
                signal.set_wakeup_fd(-1)
                self._witness.close()
                for descriptor in (0,) if keeps_output else (0, 1):
                    os.dup2(os.open(os.devnull, os.O_RDWR), descriptor)
                work()
            except BaseException:
                import traceback

                traceback.print_exc()
                os._exit(1)
            os._exit(0)

    @contextlib.contextmanager
    def blocked(self) -> Iterator[None]:
        """Hold signals back, so that a new process doesn't run the handlers of this one."""
        signal.pthread_sigmask(signal.SIG_BLOCK, _CAUGHT)
        try:
            yield
        finally:
            signal.pthread_sigmask(signal.SIG_UNBLOCK, _CAUGHT)

    def restore(self) -> None:
        """In a new process, treat signals as the caller of ``rusd run`` has set them up."""
        for number in _CAUGHT:
            signal.signal(number, signal.SIG_IGN if number in self.ignored else signal.SIG_DFL)
        signal.pthread_sigmask(signal.SIG_SETMASK, self._mask)

    def catch_up(self) -> None:
        """In a new process, take the signals that the group has got just before this process existed."""
        for number in self._ask(_ONLY_LOOK):
            if number in ENDING:
                signal.raise_signal(number)

    def wait(self, others: Sequence[socket.socket] = (), seconds: float | None = None) -> tuple[int, bool]:
        """Return the next signal, and whether the whole group has got it.

        The signal is 0 if one of ``others`` is readable first, or after ``seconds``.
        """
        if self._numbers not in select.select([self._numbers, *others], [], [], seconds)[0]:
            return 0, False
        (number,) = self._numbers.recv(1)
        return number, number != signal.SIGCHLD and self._is_for_group(number)

    def close(self) -> None:
        """End the witness."""
        self._witness.close()
        end_child(self._witness_pid)

    def _is_for_group(self, number: int) -> bool:
        pending = self._ask(number)
        if (opposite := _DISCARDED_BY.get(number)) and opposite in pending:
            # For example, this process has stopped with its command, and reads the Ctrl-Z only after `fg`.
            with contextlib.suppress(BlockingIOError):
                return opposite in self._numbers.recv(256, socket.MSG_PEEK | socket.MSG_DONTWAIT)
        return number in pending

    def _ask(self, number: int) -> bytes:
        """Return the signals that are pending at the witness, which then forgets ``number``."""
        try:
            self._witness.send(bytes([number]))
            return self._witness.recv(256)
        except OSError:  # it was killed.  A signal that comes twice is better than one that is lost.
            return b""


def _be_witness(line: socket.socket) -> None:
    signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
    show_as(["(witness)"])  # `pkill rusd` must not look like a signal to the group
    with contextlib.suppress(OSError):
        while asked := line.recv(1):
            pending = signal.sigpending()
            if asked[0] in pending:  # ignoring discards it; sigwait() would hang if its opposite came now
                signal.signal(asked[0], signal.signal(asked[0], signal.SIG_IGN))
            line.send(bytes([_ONLY_LOOK, *pending]))


def end_child(pid: int) -> None:
    """Kill a child process unless it was waited for, and wait until it is gone."""
    with contextlib.suppress(ChildProcessError):
        if not os.waitpid(pid, os.WNOHANG)[0]:
            os.kill(pid, signal.SIGKILL)
            os.waitpid(pid, 0)


def stop_by(number: int) -> None:
    """Stop this process as the signal would, so that the shell sees a stopped job.  Return after ``fg``."""
    if number == signal.SIGSTOP:
        signal.raise_signal(number)
    else:
        handler = signal.signal(number, signal.SIG_DFL)
        signal.raise_signal(number)
        signal.signal(number, handler)


def exit_as(status: int) -> NoReturn:
    """End this process with ``status``, or by the signal ``-status``.

    An exit status of 130 would not do, because a shell leaves a loop only if Ctrl-C has killed its command.
    """
    if status < 0:
        resource.setrlimit(resource.RLIMIT_CORE, (0, 0))  # it would replace the core file of the command
        if -status != signal.SIGKILL:
            signal.signal(-status, signal.SIG_DFL)
        signal.raise_signal(-status)
        status = 128 - status  # process 1 ignores the signal
    raise SystemExit(status)


def describe_status(status: int) -> str:
    """Return how a process has ended, for example "exit status 1" or "signal 9 (Killed)"."""
    return f"exit status {status}" if status >= 0 else f"signal {-status} ({signal.strsignal(-status)})"
