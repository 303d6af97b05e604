"""Starts and stops the programs under test, which are commands or functions in threads or subprocesses."""

import codecs
import contextlib
import importlib
import os
import pickle
import re
import select
import shlex
import signal
import socket
import stat
import subprocess
import sys
import tempfile
import threading
import time
import warnings
from collections.abc import Callable, Collection, Hashable, Mapping, Sequence
from typing import IO, Any, NoReturn, Protocol

import attrs
import trio

from rusd.base.words import last_lines
from rusd.environment import system
from rusd.environment.system import sleep
from rusd.environment.system.processes import settle_after_fork
from rusd.explore.programs.functions import Ending, Function
from rusd.explore.programs.leftovers import interrupt
from rusd.explore.programs.remarks import remark
from rusd.explore.rules.endings import programming_error
from rusd.explore.rules.suites import failed_tests
from rusd.testing.commands import ProcessTree
from rusd.testing.event_loop import SIGNAL_SECONDS

_ASSERTION = re.compile(r"AssertionError|assertion\b.*\bfailed", re.IGNORECASE)

_NOT_FOUND = (126, 127)
"""The statuses a shell exits with when it can't execute a command."""

_LAST_LINES = 6

_INEXACT = (
    "This system has no schedstat in /proc, so the explorer can't see that a command is sleeping "
    "unless it runs the sleep program. Any other pause longer than the patience counts as a hang."
)
_FORK_CRASH = (
    "macOS terminated the child process. This may not be a bug, because many macOS libraries can't be used "
    "after a fork. Run the actor as a command, or without processes=True"
)

_forking = threading.Lock()
"""A lock that is held while the write end of a child process's pipe is open in this process.

Another child that started during that time would inherit the pipe and keep it open.
"""

_MAX_OUTPUT_CHARACTERS = 65536
"""How much of an actor's output is kept.  A failed assertion followed by more than this goes unnoticed."""

_DRAIN_SECONDS = 1
"""How long to wait for the rest of a process's output after it exits."""

_QUICK_DRAIN_SECONDS = 0.05
"""How long to wait for that output if the process has left a daemon, which may keep the pipe open."""


class Address(Protocol):
    """The address an actor uses to connect to the server."""

    @property
    def env(self) -> dict[str, str]: ...


class Output:
    """A buffer that keeps the last ``max_characters`` characters of an actor's output."""

    def __init__(self, max_characters: int = _MAX_OUTPUT_CHARACTERS) -> None:
        self.text = ""
        self._max_characters = max_characters
        self._unread = 0
        self._errors = ""
        self._printed_since_start = 0  # how much the actor has printed since its last start
        self._lock = threading.Lock()

    def write(self, text: str, *, is_error: bool = False) -> int:
        with self._lock:
            if is_error:
                self._errors = (self._errors + text)[-self._max_characters :]
            self.text = (self.text + text)[-self._max_characters :]
            self._unread += len(text)
            self._printed_since_start += len(text)
        return len(text)

    def begin_incarnation(self) -> None:
        """Mark the point in the output where the actor starts or restarts."""
        self._printed_since_start = 0

    def last_lines(self) -> list[str]:
        """Return the non-empty lines printed since the actor last started."""
        text = self.text[-self._printed_since_start :] if self._printed_since_start else ""
        return [line.rstrip() for line in text.splitlines() if line.strip()]

    def take_lines(self) -> list[str]:
        """Return the lines printed since the previous call."""
        with self._lock:
            unread, self._unread = self._unread, 0
            return self.text[-unread:].splitlines() if unread else []

    def take_errors(self) -> str:
        """Return the text written to stderr since the previous call."""
        with self._lock:
            errors, self._errors = self._errors, ""
            return errors


class Actor:
    """A program that runs in the background.  It can be restarted after it exits."""

    can_crash = False

    def __init__(self, name: str, text: str) -> None:
        self.name = name
        self.text = text
        """The command line or function name."""
        self.output = Output()
        self.separates_errors = False
        """Whether a process's stderr gets its own pipe.  That loses the exact order of the two streams."""
        self.ending: Ending | None = None
        self._thread: threading.Thread | None = None

    def start(self, address: Address, on_end: Callable[[], object] = lambda: None) -> None:
        """Start the program without blocking.  When it exits, ``on_end`` is called from another thread."""

        def run() -> None:
            try:
                self.ending = self._run(address)
            except OSError as error:
                self.ending = Ending(error=error, summary=str(error), has_started=False)
            on_end()

        self.ending = None
        self.output.begin_incarnation()
        self._thread = threading.Thread(target=run, name=f"actor {self.name}", daemon=True)
        self._thread.start()

    def wait(self, seconds: float) -> Ending | None:
        """Wait up to ``seconds`` for the program to exit.  Return its outcome, or None on timeout."""
        deadline = time.monotonic() + seconds
        # A signal may arrive before the thread starts, or be delivered to that thread.
        while self._thread and self._thread.is_alive() and (left := deadline - time.monotonic()) > 0:
            self._thread.join(min(left, SIGNAL_SECONDS))
        return self.ending

    def sample(self) -> Hashable | None:
        """Sample the program's processes, to detect whether they are asleep.  See :mod:`.sleep`."""
        return ()

    def timed_sleep(self) -> Hashable | None:
        """Return a value that identifies the program's current ``sleep`` call, if it is in one."""
        raise NotImplementedError

    def processor_seconds(self) -> float:
        """Return the CPU time used by the program's running processes."""
        return 0.0

    def line(self) -> str:
        """Return the source line where the program is waiting for a response, or "" if unknown."""
        return ""

    def kill(self) -> None:
        """Kill the program immediately, if it is a process."""

    async def crash(self) -> None:
        """Like :meth:`kill`, but without blocking the server's event loop."""
        await trio.to_thread.run_sync(self.kill)  # it waits until the processes are gone

    def has_daemons(self) -> bool:
        """Return whether any process that the program started is still running."""
        return False

    def processes(self) -> Collection[int]:
        """Return the ids of a command's running processes."""
        return ()

    def stop(self) -> None:
        """Stop the program permanently, on a best-effort basis."""
        raise NotImplementedError

    def _run(self, address: Address) -> Ending:
        raise NotImplementedError


class ThreadActor(Actor):
    """An actor that runs a function in a thread."""

    def __init__(self, name: str, function: Function) -> None:
        super().__init__(name, function.name)
        self._function = function

    def sample(self) -> Hashable | None:
        return sleep.sample_children(self._thread.native_id or 0) if self._thread else ()

    def timed_sleep(self) -> Hashable | None:
        if not sleep.HAS_EXACT_EVIDENCE:
            return self._function.sleep_call() or None
        thread = self._thread.native_id if self._thread else None
        return None if thread is None else sleep.timed_sleep(os.getpid(), thread)

    def line(self) -> str:
        return self._function.line()

    def stop(self) -> None:
        if self._thread is not None and self.ending is None and not self._function.cancel():
            interrupt(self._thread)  # a service that reconnects forever would outlive the test

    def _run(self, address: Address) -> Ending:
        print_to(self.output)
        return self._function.call(address)


class _ProcessActor(Actor):
    """A process that runs in its own session, so that all its descendants can be found and killed."""

    can_crash = True

    def __init__(self, name: str, text: str) -> None:
        super().__init__(name, text)
        self._process_tree = ProcessTree()
        self._is_stopped = False
        self._starting = threading.Lock()
        self._reader: threading.Thread | None = None

    def sample(self) -> Hashable | None:
        if self.ending is not None or self._thread is None:
            return ()
        return sleep.sample_processes(leader) if (leader := self._process_tree.leader) else None

    def timed_sleep(self) -> Hashable | None:
        return sleep.timed_sleep(leader) if (leader := self._process_tree.leader) else None

    def processor_seconds(self) -> float:
        return sleep.processor_seconds(leader) if (leader := self._process_tree.leader) else 0.0

    def kill(self, *, daemons: bool = True) -> None:
        with self._starting:
            killed = self._process_tree.kill(daemons=daemons)
        for name in sorted(set(killed.values())):
            remark(
                f'Killed the daemon "{name}", which {self.name} started. '
                "To keep it, start it before the explorer."
            )

    def has_daemons(self) -> bool:
        return bool(self._process_tree.send(0))

    def stop(self) -> None:
        self._is_stopped = True
        self.kill()
        self._process_tree.close()
        self.wait(10)
        self._join_reader()

    def _launch(self, spawn: Callable[[int, int], int]) -> bool:
        """Start the process, and return False if the actor has already been stopped.

        ``spawn`` is called with the file descriptors for stdout and stderr, and returns the process id.
        """
        self.kill()  # the previous incarnation's daemons would keep their ports
        with self._starting, _forking:
            if self._is_stopped:
                return False
            self._process_tree.guard()
            sources, sinks = zip(*(os.pipe() for _ in range(1 + self.separates_errors)), strict=True)
            self._reader = threading.Thread(target=self._read, args=sources, name="output", daemon=True)
            try:
                self._process_tree.adopt(spawn(sinks[0], sinks[-1]))
            finally:
                for sink in sinks:
                    os.close(sink)
                self._reader.start()
        return True

    def _read(self, *sources: int) -> None:
        decoders = {source: codecs.getincrementaldecoder("utf-8")(errors="replace") for source in sources}
        poller = select.poll()
        for source in sources:
            poller.register(source, select.POLLIN)
        while decoders:
            for source, _ in poller.poll():
                if data := os.read(source, 65536):
                    self.output.write(decoders[source].decode(data), is_error=source != sources[0])
                else:
                    poller.unregister(source)
                    del decoders[source]
                    os.close(source)

    def _join_reader(self) -> None:
        if (reader := self._reader) is not None:
            reader.join(_QUICK_DRAIN_SECONDS)
            if reader.is_alive() and not self.has_daemons():  # a daemon may keep the pipe open
                reader.join(_DRAIN_SECONDS)

    def _ending(self, status: int, command: str) -> Ending:
        """Describe an exit ``status``, which is negative for a signal."""
        if not status:
            return Ending()
        lines = self.output.last_lines()
        error = subprocess.CalledProcessError(status, command, self.output.text)
        if tests := failed_tests(lines):
            summary = f"the test {tests[0].name} has failed"  # frozen text
            return Ending(error=error, summary=summary, last_lines=tests[0].output, failed_tests=tests)
        assertion = next(filter(_ASSERTION.search, reversed(lines)), "").strip()
        how = f"exit status {status}" if status > 0 else f"signal {-status}"
        return Ending(
            error=error,
            is_assertion=bool(assertion),
            summary=assertion or how,
            has_started=status not in _NOT_FOUND,
            bug=programming_error(status, lines),
            last_lines=tuple(last_lines(lines, _LAST_LINES)),
        )


class CommandActor(_ProcessActor):
    """An actor that runs a shell command or an argument list, with ``variables`` added to its environment.

    Its background processes are killed when it exits, but daemons keep running until :meth:`stop`.  If
    ``keeps_children`` is true, all its other processes keep running too.
    """

    def __init__(
        self,
        name: str,
        command: str | Sequence[Any],
        variables: Mapping[str, str],
        *,
        keeps_children: bool = False,
    ) -> None:
        self._arguments = ["sh", "-c", command] if isinstance(command, str) else list(map(str, command))
        super().__init__(name, command if isinstance(command, str) else shlex.join(self._arguments))
        self._variables = variables
        self._keeps_children = keeps_children

    def processes(self) -> Collection[int]:
        return self._process_tree.send(0)

    def _run(self, address: Address) -> Ending:
        started = []
        if not sleep.HAS_EXACT_EVIDENCE:
            remark(_INEXACT)

        def spawn(output: int, errors: int) -> int:
            process = subprocess.Popen(  # noqa: S603 - the user's own command
                self._arguments,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=errors,
                **self._process_tree.options({**address.env, **self._variables}),
            )
            started.append(process)
            return process.pid

        if not self._launch(spawn):
            return Ending()
        status = started[0].wait()
        if status or not self._keeps_children:
            self.kill(daemons=False)
            self._join_reader()
        self._process_tree.forget_leader()
        return self._ending(status, self.text)


class ForkedActor(_ProcessActor):
    """An actor that runs a function in a forked child process.

    The child closes the server's sockets that it inherits, which are identified by ``ports``.
    """

    def __init__(self, name: str, function: Function, ports: Collection[int]) -> None:
        super().__init__(name, function.name)
        self._function = function
        self._ports = ports
        self._questions: socket.socket | None = None

    def timed_sleep(self) -> Hashable | None:
        return super().timed_sleep() or (None if sleep.HAS_EXACT_EVIDENCE else self._ask(b"s") or None)

    def line(self) -> str:
        return self._ask(b"l")

    def _ask(self, question: bytes) -> str:
        with contextlib.suppress(OSError):
            if (questions := self._questions) is not None:
                questions.send(question)
                return questions.recv(4096).decode().strip()
        return ""

    def _run(self, address: Address) -> Ending:
        questions, answers = socket.socketpair()
        questions.settimeout(1)
        children = []

        def spawn(output: int, errors: int) -> int:
            with warnings.catch_warnings(action="ignore", category=DeprecationWarning):  # about the threads
                children.append(os.fork())
            if not children[0]:
                self._run_child(address, output, errors, answers, result)
            return children[0]

        with questions, answers, tempfile.TemporaryFile() as result:
            if not self._launch(spawn):
                return Ending()
            self._questions = questions
            status = os.waitstatus_to_exitcode(os.waitpid(children[0], 0)[1])
            self.kill(daemons=False)
            self._join_reader()
            if system.IS_MACOS and status in (-signal.SIGABRT, -signal.SIGSEGV):
                remark(f"{self.name}: {_FORK_CRASH}.")
                return attrs.evolve(
                    self._ending(status, self.name), summary=_FORK_CRASH, bug="", has_started=False
                )
            result.seek(0)
            if status or not (data := result.read()):
                return self._ending(status, self.name)
            ending: Ending = pickle.loads(data)  # noqa: S301 - written by the child
            return ending

    def _run_child(
        self, address: Address, output: int, errors: int, answers: socket.socket, result: IO[bytes]
    ) -> NoReturn:
        status = 1
        try:
            os.setsid()
            signal.signal(signal.SIGTERM, signal.SIG_DFL)
            os.dup2(output, 1)
            os.dup2(errors, 2)
            sys.stdout = sys.stderr = open(output, "w", buffering=1, errors="replace")  # noqa: SIM115
            if errors != output:
                sys.stderr = open(errors, "w", buffering=1, errors="replace")  # noqa: SIM115
            _drop_sockets(self._ports)
            settle_after_fork()
            if fork_server := sys.modules.get("multiprocessing.forkserver"):
                importlib.reload(fork_server)  # forgets the parent's server, which only the parent can use
            os.environ.update(address.env | self._process_tree.variables)
            threading.Thread(target=self._answer, args=(answers,), daemon=True).start()
            result.write(_pickled(self._function.call(address)))
            result.flush()
            sys.stdout.flush()
            status = 0
        finally:
            os._exit(status)

    def _answer(self, answers: socket.socket) -> None:
        while question := answers.recv(1):
            answer = self._function.sleep_call() if question == b"s" else self._function.line()
            answers.send(answer.encode() + b"\n")


def _drop_sockets(ports: Collection[int]) -> None:
    """Close the inherited sockets on ``ports``.  A connection ends only when every process has closed it."""
    null = os.open(os.devnull, os.O_RDWR)
    for descriptor in map(int, os.listdir("/dev/fd")):
        with contextlib.suppress(OSError):
            if stat.S_ISSOCK(os.fstat(descriptor).st_mode):
                with socket.socket(fileno=os.dup(descriptor)) as copy:
                    if copy.family == socket.AF_INET and copy.getsockname()[1] in ports:
                        os.dup2(null, descriptor)  # keeps the number, which an object still refers to


def _pickled(ending: Ending) -> bytes:
    """Pickle ``ending`` for the parent process.  A value that can't be pickled is replaced by its text."""
    try:
        data = pickle.dumps(ending)
        pickle.loads(data)  # noqa: S301 - many exceptions can be written, but not read
    except Exception:
        if ending.error is None:
            return pickle.dumps(Ending(repr(ending.result)))
        return pickle.dumps(attrs.evolve(ending, error=RuntimeError(ending.summary)))
    return data


_this_thread = threading.local()


def print_to(output: Output) -> None:
    """Redirect the calling thread's prints to ``output``, while :func:`capture_threads` is in effect."""
    _this_thread.output = output


class _SharedStream:
    """A proxy for ``stream`` that redirects writes from an actor's thread to that actor's output."""

    def __init__(self, stream: IO[str], *, is_error: bool) -> None:
        self.stream = stream
        self._is_error = is_error

    def write(self, text: str) -> int:
        output: Output | None = getattr(_this_thread, "output", None)
        return output.write(text, is_error=self._is_error) if output else self.stream.write(text)

    def __getattr__(self, name: str) -> Any:
        return getattr(self.stream, name)


def capture_threads(stack: contextlib.ExitStack) -> None:
    """Capture the output of each :class:`ThreadActor` until ``stack`` is closed."""

    def restore(name: str, shared: _SharedStream) -> None:
        if getattr(sys, name) is shared:
            setattr(sys, name, shared.stream)

    for name in ("stdout", "stderr"):
        setattr(sys, name, shared := _SharedStream(getattr(sys, name), is_error=name == "stderr"))
        stack.callback(restore, name, shared)
