"""Starts, monitors and cleans up the processes of one ``rusd run`` invocation."""

import argparse
import contextlib
import errno
import os
import shutil
import signal
import subprocess
import termios
import time
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any, NoReturn

from rusd.testing.commands import ProcessTree
from rusd.testing.etcd_binary import VARIABLE
from rusd.testing.run.signals import ENDING, Signals, describe_status, stop_by
from rusd.testing.run.supervisor import RESPONSE_SECONDS, Supervisor

FAILED, NOT_EXECUTABLE, NOT_FOUND = 125, 126, 127
"""The exit statuses for failures of ``rusd run`` itself, matching ``env``, ``timeout`` and ``docker run``."""

LINGER_SECONDS = 1.0
"""How long other processes may outlive the command, for example a ``tee`` that writes its last lines."""
STOP_SECONDS = 5.0
"""The time between SIGTERM and SIGKILL."""
POLL_SECONDS = 0.02
SAVE_SECONDS = 60.0
OPENING_SECONDS = 30.0
"""How long a browser has to start and load the timeline page."""
FETCH_SECONDS = 6.0
"""How long a page that is already open has to fetch the last entries."""
PAGE_POLLS = 3
"""A page gets the last entries with its first poll, and updates its other views before the third."""


class RunError(Exception):
    """An error that ends ``rusd run``.

    ``status`` is the exit status.  A negative value -N means that ``rusd run`` kills itself with signal N.
    """

    def __init__(self, message: str, status: int = FAILED) -> None:
        super().__init__(message)
        self.status = status


class Job:
    """Starts the supervisor process, and then runs commands.  Call :meth:`close` when done."""

    def __init__(self, options: argparse.Namespace, folder: Path, signals: Signals) -> None:
        self._signals = signals
        self._process_tree = ProcessTree()
        self.supervisor = Supervisor(options, folder, self._process_tree, signals)
        self._has_server = bool(options.members)
        self._statuses: dict[int, int] = {}
        self._is_running = False
        self._was_woken = False
        self._runs_real_etcd = False
        self.warnings: list[str] = []
        """The cluster's warnings about its flags."""
        self.was_server_used = False
        """Whether a client may have used the server between the last two calls to :meth:`take_calls`."""
        self.hints: dict[str, str] = {}
        """The server's hints by name.  They arrive with :meth:`take_calls` and :meth:`find_unmet_faults`."""
        self.interruption = 0
        """The last SIGHUP, SIGINT or SIGTERM that a command received and may have handled, or 0."""

    def wait_until_ready(self) -> dict[str, str]:
        """Wait for the cluster to start, and return its environment variables.

        Raises :class:`ValueError` for invalid flags, and :class:`RunError` if startup fails or is
        interrupted.
        """
        link = self.supervisor.link
        while number := self._signals.wait([link.socket])[0]:
            if number in ENDING and number not in self._signals.ignored:
                raise RunError("", -number)
            if number == signal.SIGTSTP and number not in self._signals.ignored:
                stop_by(number)
        message = link.receive() or {}
        if "usage" in message:
            raise ValueError(message["usage"])
        if "variables" not in message:
            self._report_death(message)
        self._runs_real_etcd = self._has_server and bool(os.environ.get(VARIABLE))
        self.warnings = message.get("warnings", [])
        return dict(message["variables"])

    def run(self, command: Sequence[str], variables: Mapping[str, str], **streams: Any) -> int:
        """Run a command with ``variables`` as its environment.  Return its exit status, or -N for signal N.

        Raises :class:`RunError` if the command can't start or the server dies.
        """
        process = self._start(command, {**variables, **self._process_tree.variables}, streams)
        self._process_tree.adopt(process.pid)
        self._is_running = True
        link = self.supervisor.link
        while process.pid not in self._statuses:
            number, is_for_group = self._signals.wait([link.socket] if self._has_server else [])
            if number == signal.SIGCHLD:
                self._notice_children(process.pid)
            elif number:
                self._forward_signal(number, is_for_group, process.pid)
            else:
                self._receive()  # the server died, or a response arrived late
        # Ctrl-C reaches both processes at once, so the command's SIGCHLD can overtake it.
        if signal.SIGINT in self._signals.unread() and signal.SIGINT not in self._signals.ignored:
            self.interruption = signal.SIGINT
        self._is_running = False
        self._process_tree.forget_leader()
        process.returncode = self._statuses.pop(process.pid)
        return process.returncode

    def take_calls(self, max_calls: int) -> list[str] | None:
        """Return a line for each of the last ``max_calls`` etcd calls since this method was last called.

        Returns None if the supervisor doesn't respond.  Raises :class:`RunError` if the server has died,
        which a command may have noticed first.
        """
        if not self._has_server:
            return []
        self.was_server_used = True
        self.supervisor.link.send(calls=max_calls)
        message = self._receive()
        self.was_server_used = message.get("was_used", True)
        return message.get("calls")

    def find_unmet_faults(self) -> str:
        """Describe the faults that have hit nothing, or return "".  Raises :class:`RunError` as above."""
        if not self._has_server:
            return ""
        self.supervisor.link.send(check=True)
        return str(self._receive().get("unmet", ""))

    def save_page(self, title: str) -> str:
        """Save the timeline page.  Return a line for the user, or "" if there is no server."""
        if not self._has_server:
            return ""
        self.supervisor.link.send(save=title)
        message = self.supervisor.link.receive(SAVE_SECONDS) or {}
        return str(message.get("saved", "timeline page not saved: the server did not respond"))

    def wait_for_enter(self, prompt: Callable[[], None]) -> None:
        """Call ``prompt``, and wait for a line from the terminal, or for a signal such as Ctrl-C."""
        with contextlib.suppress(OSError, termios.error):  # the terminal may have gone
            termios.tcflush(0, termios.TCIFLUSH)  # earlier input was meant for the command
            prompt()
            if self._pause(None, 0):
                termios.tcflush(0, termios.TCIFLUSH)  # or the shell would run the line

    def take_page_poll(self) -> bool:
        """Return whether a timeline page has polled since this method was last called."""
        self.supervisor.link.send(polled=True)
        return bool(self._receive().get("polled"))

    def wait_for_page(self, seconds: float) -> None:
        """Wait up to ``seconds`` for a page to fetch the last entries."""
        deadline, polls = time.monotonic() + seconds, 0
        while polls < PAGE_POLLS and time.monotonic() < deadline and self._pause(POLL_SECONDS):
            polls += self.take_page_poll()

    def _pause(self, seconds: float | None, *inputs: int) -> bool:
        """Wait for ``seconds``, or for input.  Return false if a signal such as Ctrl-C arrives first."""
        while number := self._signals.wait(inputs, seconds)[0]:
            if number in ENDING and number not in self._signals.ignored:
                return False
            if number == signal.SIGTSTP and number not in self._signals.ignored:
                stop_by(number)
        return True

    def close(self) -> None:
        """Terminate any leftover processes, and then the server.  Another Ctrl-C skips the wait."""
        if self._is_running or self._wait_for_process_tree(LINGER_SECONDS):
            self._process_tree.send(signal.SIGTERM)
            self._process_tree.send(signal.SIGCONT)  # a stopped process can't exit
            self._wait_for_process_tree(STOP_SECONDS)
            self._process_tree.kill()
        if self._runs_real_etcd:
            self.supervisor.stop_server()
        self.supervisor.close()

    def _receive(self) -> dict[str, Any]:
        """Return the supervisor's next message, or ``{}`` on timeout.

        Raises :class:`RunError` if the server has died.
        """
        if (message := self.supervisor.link.receive(RESPONSE_SECONDS)) is None or "error" in message:
            self._report_death(message or {})
        self.hints |= message.get("hints", {})
        return message

    def _start(
        self, command: Sequence[str], variables: Mapping[str, str], streams: Mapping[str, Any]
    ) -> subprocess.Popen[bytes]:
        try:
            with self._signals.blocked():
                # Inherit descriptors, such as the ones from `make -j`.  Ours are closed on exec.
                return subprocess.Popen(  # noqa: S603 - the user's own command
                    command,
                    env=variables,
                    close_fds=False,
                    preexec_fn=self._prepare,  # noqa: PLW1509 - this process has no threads
                    **streams,
                )
        except OSError as error:
            name = command[0]
            path = shutil.which(name, path=variables["PATH"])
            if error.errno == errno.ENOEXEC and path and _is_text(path):  # a script without #!, as in a shell
                return self._start(["/bin/sh", path, *command[1:]], variables, streams)
            raise _explain(name, path, error) from None

    def _prepare(self) -> None:
        """Set up the child process between fork and exec."""
        self._process_tree.adopt(os.getpid())
        signal.signal(signal.SIGPIPE, signal.SIG_IGN)  # in case the supervisor or the witness has died
        self.supervisor.link.send(pid=os.getpid())
        self._signals.catch_up()
        signal.signal(signal.SIGPIPE, signal.SIG_DFL)
        self._signals.restore()

    def _forward_signal(self, number: int, is_for_group: bool, pid: int) -> None:
        if number == signal.SIGCONT and self._was_woken:  # the command may have been stopped again since
            self._was_woken = False
            return
        if number in (signal.SIGHUP, signal.SIGINT, signal.SIGTERM) and number not in self._signals.ignored:
            self.interruption = number
        with contextlib.suppress(ProcessLookupError, PermissionError):
            if not is_for_group:
                os.kill(pid, number)
            elif (group := os.getpgid(pid)) != os.getpgrp():  # it has left our group, as `timeout` does
                os.killpg(group, number)

    def _notice_children(self, command: int = 0) -> None:
        """Reap the child processes that have exited, including orphans if this process is PID 1.

        If the process with the pid ``command`` was suspended, and there is a terminal, suspend this process
        too.
        """
        with contextlib.suppress(ChildProcessError):
            while (child := os.waitpid(-1, os.WNOHANG | os.WUNTRACED))[0]:
                pid, status = child
                if not os.WIFSTOPPED(status):
                    if pid in (command, self.supervisor.pid):
                        self._statuses[pid] = os.waitstatus_to_exitcode(status)
                elif pid == command and _has_terminal():  # otherwise no shell would resume this process
                    self._stop_with(pid, os.WSTOPSIG(status))

    def _stop_with(self, command: int, number: int) -> None:
        """Suspend this process for as long as the command is suspended.

        If only the command gets SIGCONT, the supervisor wakes this process.
        """
        self.supervisor.link.send(stopped=command)
        stop_by(number)
        self.supervisor.link.send(stopped=0)
        self._was_woken = self._receive().get("has_woken", False)

    def _wait_for_process_tree(self, seconds: float) -> bool:
        """Wait up to ``seconds`` for the commands' processes to exit.  Return whether any are left."""
        deadline = time.monotonic() + seconds
        while self._process_tree.send(0):
            number = self._signals.wait(seconds=POLL_SECONDS)[0]
            if time.monotonic() > deadline or (number in ENDING and number not in self._signals.ignored):
                return True
            self._notice_children()
        return False

    def _report_death(self, message: Mapping[str, Any]) -> NoReturn:
        """Raise the error that the supervisor sent, or one that describes how it exited."""
        if "error" in message:
            raise RunError(message["error"])
        pid = self.supervisor.pid
        if pid not in self._statuses:
            self._statuses[pid] = os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
        status = self._statuses[pid]
        guess = "; the system may be out of memory" if status == -signal.SIGKILL else ""
        raise RunError(f"the server died with {describe_status(status)}{guess}")


def _explain(name: str, path: str | None, error: OSError) -> RunError:
    """Return the error for a command that can't be started.  ``path`` is its file, if there is one."""
    if error.errno != errno.ENOENT:
        is_plain_file = error.errno == errno.EACCES and os.path.isfile(name) and not path
        advice = "; make it executable with chmod +x" if is_plain_file else ""
        return RunError(f"{name} can't be run: {error.strerror}{advice}", NOT_EXECUTABLE)
    if path:
        return RunError(f"{name} can't be run: its interpreter is missing", NOT_EXECUTABLE)
    advice = ""
    if " " in name or "=" in name:
        advice = "; to run a shell command line, use: rusd run -- sh -c '…'"
    elif "/" not in name and os.path.isfile(name):
        advice = f"; to run the file in this folder, use ./{name}"
    return RunError(f"command not found: {name}{advice}", NOT_FOUND)


def _is_text(path: str) -> bool:
    with contextlib.suppress(OSError), open(path, "rb") as file:
        return b"\0" not in file.readline(256)
    return False


def is_in_foreground() -> bool:
    """Return whether a user can see a prompt on standard error, and answer it."""
    with contextlib.suppress(OSError):
        return os.isatty(2) and os.tcgetpgrp(0) == os.getpgrp()
    return False


def _has_terminal() -> bool:
    with contextlib.suppress(OSError):
        os.close(os.open("/dev/tty", os.O_RDONLY | os.O_NONBLOCK))
        return True
    return False
