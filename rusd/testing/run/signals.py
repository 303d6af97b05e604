"""Signal handling for ``rusd run``, which ensures that each signal reaches the command exactly once.

A terminal and ``kill %1`` send a signal to the whole process group, which includes the command.  ``kill PID``
and ``docker stop`` send it only to ``rusd run``, which must then forward it.  A process can't tell these
cases apart.  So a *witness* process waits in the same group with all signals blocked: if a signal is pending
there too, it was sent to the group.
"""

import contextlib
import os
import resource
import select
import signal
import socket
from collections.abc import Callable, Iterator, Sequence
from typing import NoReturn
lazy import traceback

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
"""The forwarded signals whose default action terminates a process."""

_CAUGHT = (*ENDING, signal.SIGTSTP, signal.SIGCONT, signal.SIGWINCH, signal.SIGCHLD)
_DISCARDED_BY: dict[int, int] = {signal.SIGTSTP: signal.SIGCONT, signal.SIGCONT: signal.SIGTSTP}
"""Maps a job control signal to the signal that cancels it.

The kernel discards a pending SIGTSTP when SIGCONT arrives, and vice versa, even in the witness process.
"""
_PEEK = 0


class Signals:
    """Installs this process's signal handlers, and starts the witness process that detects group signals."""

    def __init__(self) -> None:
        self._numbers, self._wakeup = socket.socketpair()
        self._wakeup.setblocking(False)
        signal.set_wakeup_fd(self._wakeup.fileno(), warn_on_full_buffer=False)
        self.ignored = {number for number in _CAUGHT if signal.getsignal(number) is signal.SIG_IGN}
        """The signals that were already ignored at startup, for example under ``nohup``."""
        for number in _CAUGHT:
            signal.signal(number, lambda *_: None)
        self._mask = signal.pthread_sigmask(signal.SIG_UNBLOCK, _CAUGHT)
        self._witness, theirs = socket.socketpair()
        with theirs:
            self._witness_pid = self.fork(lambda: _be_witness(theirs))

    def fork(self, work: Callable[[], None], *, keeps_output: bool = False) -> int:
        """Run ``work`` in a child process with signals blocked, and return its pid."""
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
                traceback.print_exc()
                os._exit(1)
            os._exit(0)

    @contextlib.contextmanager
    def blocked(self) -> Iterator[None]:
        """Block signals, so that a newly forked child doesn't run this process's handlers."""
        signal.pthread_sigmask(signal.SIG_BLOCK, _CAUGHT)
        try:
            yield
        finally:
            signal.pthread_sigmask(signal.SIG_UNBLOCK, _CAUGHT)

    def restore(self) -> None:
        """In a child process, restore the signal dispositions and mask that ``rusd run`` inherited."""
        for number in _CAUGHT:
            signal.signal(number, signal.SIG_IGN if number in self.ignored else signal.SIG_DFL)
        signal.pthread_sigmask(signal.SIG_SETMASK, self._mask)

    def catch_up(self) -> None:
        """In a child process, raise the terminating signals that the group received just before the fork."""
        for number in self._ask(_PEEK):
            if number in ENDING:
                signal.raise_signal(number)

    def wait(
        self, others: Sequence[socket.socket | int] = (), seconds: float | None = None
    ) -> tuple[int, bool]:
        """Wait for the next signal.  Return its number, and whether it was sent to the whole process group.

        The number is 0 if one of ``others`` becomes readable first, or if ``seconds`` elapse.
        """
        if self._numbers not in select.select([self._numbers, *others], [], [], seconds)[0]:
            return 0, False
        (number,) = self._numbers.recv(1)
        return number, number != signal.SIGCHLD and self._is_for_group(number)

    def unread(self) -> bytes:
        """Return the signals that have arrived, and that :meth:`wait` will return next."""
        with contextlib.suppress(BlockingIOError):
            return self._numbers.recv(256, socket.MSG_PEEK | socket.MSG_DONTWAIT)
        return b""

    def close(self) -> None:
        """Kill the witness process."""
        self._witness.close()
        end_child(self._witness_pid)

    def _is_for_group(self, number: int) -> bool:
        pending = self._ask(number)
        # For example, this process was suspended with its command, and sees the Ctrl-Z only after `fg`.
        if (opposite := _DISCARDED_BY.get(number)) and opposite in pending and (unread := self.unread()):
            return opposite in unread
        return number in pending

    def _ask(self, number: int) -> bytes:
        """Return the signals that are pending in the witness process, and clear ``number`` there."""
        try:
            self._witness.send(bytes([number]))
            return self._witness.recv(256)
        except OSError:  # the witness was killed.  A duplicate signal is better than a lost one.
            return b""


def _be_witness(line: socket.socket) -> None:
    signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
    show_as(["(witness)"])  # `pkill rusd` must not look like a signal to the group
    with contextlib.suppress(OSError):
        while asked := line.recv(1):
            pending = signal.sigpending()
            if asked[0] in pending:  # ignoring discards it; sigwait() would hang if its opposite came now
                signal.signal(asked[0], signal.signal(asked[0], signal.SIG_IGN))
            line.send(bytes([_PEEK, *pending]))


def end_child(pid: int) -> None:
    """Kill and reap a child process, unless it was already reaped."""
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
    """Exit with ``status``.  A negative value -N kills this process with signal N instead.

    Exiting with status 130 would not be enough for Ctrl-C, because a shell breaks out of a loop only if the
    signal itself killed the command.
    """
    if status < 0:
        resource.setrlimit(resource.RLIMIT_CORE, (0, 0))  # our core file would overwrite the command's
        if -status != signal.SIGKILL:
            signal.signal(-status, signal.SIG_DFL)
        signal.raise_signal(-status)
        status = 128 - status  # process 1 ignores the signal
    raise SystemExit(status)


def describe_status(status: int) -> str:
    """Describe how a process exited, for example "exit status 1" or "signal 9 (Killed)"."""
    return f"exit status {status}" if status >= 0 else f"signal {-status} ({signal.strsignal(-status)})"
