"""Run etcdctl and make its output comparable.

Versions, member ids, raft terms and revisions are the same on both servers (see
:mod:`tests.support.processes`) and stay as they are.  The following are replaced: the endpoint, lease ids
that the server chose, sizes, raft indexes, durations, and a lease's remaining TTL.
"""

import contextlib
import os
import re
import signal
import subprocess
import threading
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

import attrs

from tests.support.processes import Server, kind_under_test
from tests.support.tools import PATIENT_LOGIN, etcd_binary

COMMAND_SECONDS = 120.0
_REPLACEMENTS: Sequence[tuple[re.Pattern[str], str]] = (
    (re.compile(r"127\.0\.0\.1:\d+"), "ENDPOINT"),
    # The client's own log, with timestamps and object addresses.
    (re.compile(r'^\{"level":.*\n?', re.MULTILINE), ""),
    (re.compile(r"took = \S+"), "took = TIME"),
    (re.compile(r'"Took" : \S+'), '"Took" : TIME'),
    (re.compile(r"Took \S+(\. \S+)?"), "Took TIME"),
    (re.compile(r'"took":"[^"]+"'), '"took":"TIME"'),
    (re.compile(r"remaining\(\d+s\)"), "remaining(LEFT)"),
    (re.compile(r'"(dbSize|dbSizeInUse|raftIndex|raftAppliedIndex)":\d+'), r'"\1":NUMBER'),
    (re.compile(r'"(DBSize|DBSizeInUse|RaftIndex|RaftAppliedIndex)" : \d+'), r'"\1" : NUMBER'),
    (re.compile(r'(?<="ttl":)\d+(?=,"granted-ttl")'), "LEFT"),
    (re.compile(r'(?<="TTL" : )\d+'), "LEFT"),
    (re.compile(r"-?\d+(\.\d+)? [kM]B"), "SIZE"),
    (re.compile(r"\d+%"), "SHARE"),
    (re.compile(r"\b\d+(\.\d+)?[mµ]s\b"), "TIME"),
    # In a line of endpoint status, keep the term and replace the two indexes.
    (re.compile(r"((?:true|false), \d+), \d+, \d+,"), r"\1, INDEX, INDEX,"),
    (re.compile(r"((?:true|false) │ +\d+ │) +\d+ │ +\d+ │"), r"\1 INDEX │ INDEX │"),
    # The widths of a table's columns follow their contents.
    (re.compile(r"─+"), "─"),
    (re.compile(r" {2,}"), " "),
    (re.compile(r"\s+$", re.MULTILINE), ""),
)
# Parts of the output that list members: a value, and the rows of a table.
_MEMBERS = (re.compile(r'(?<=ETCD_INITIAL_CLUSTER=")[^"]+'), re.compile(r"^│.*(?:\n│.*)*", re.MULTILINE))
# 63-bit ids, in hex as etcdctl prints them and in decimal as its JSON does.  The ids of the member and of the
# cluster here have bit 63 set, and so don't match.
_LEASE_ID = re.compile(r"\b([0-7][0-9a-f]{15}|[0-9a-f]{12,15}|[0-9]{17,19})\b")


@attrs.frozen
class Result:
    """The exit status and the output of a command, ready to compare."""

    status: int
    stdout: str
    stderr: str


@attrs.define
class Etcdctl:
    """etcdctl against one server.  ``${name}`` in arguments is what :meth:`remember` stored as that."""

    server: Server
    folder: Path
    memory: dict[str, str] = attrs.Factory(dict)
    running: list[Background] = attrs.Factory(list)

    def run(self, *arguments: str, stdin: str = "", seconds: float = COMMAND_SECONDS) -> Result:
        """Run one command to completion."""
        done = subprocess.run(
            self._command(arguments),
            input=stdin,
            capture_output=True,
            text=True,
            errors="backslashreplace",
            timeout=seconds,
            env=_environment(),
            cwd=self.folder,
            check=False,
        )
        return Result(done.returncode, self.normalise(done.stdout), self.normalise(done.stderr))

    def remember(self, name: str, pattern: str, *arguments: str) -> Result:
        """Run a command and store the first group of ``pattern`` in its output under ``name``."""
        done = subprocess.run(
            self._command(arguments),
            capture_output=True,
            text=True,
            env=_environment(),
            check=False,
            timeout=100,
        )
        found = re.search(pattern, done.stdout)
        assert found is not None, f"{arguments} printed {done.stdout!r} and {done.stderr!r}"
        self.memory[name] = found.group(1)
        return Result(done.returncode, self.normalise(done.stdout), self.normalise(done.stderr))

    def background(self, *arguments: str, stdin: str = "") -> Background:
        """Start a command that runs until it is stopped, at the latest by :meth:`stop`."""
        started = Background(self._command(arguments), self.folder, stdin, self.normalise)
        self.running.append(started)
        return started

    def stop(self) -> None:
        """Stop all background commands."""
        for one in self.running:
            one.stop()

    def normalise(self, text: str) -> str:
        """Replace everything that may differ between two servers."""
        for name, value in self.memory.items():
            text = text.replace(value, f"<{name}>").replace(str(_number(value)), f"<{name}>")
        for pattern, replacement in _REPLACEMENTS:
            text = pattern.sub(replacement, text)
        for pattern in _MEMBERS:
            text = pattern.sub(_sort_members, text)
        return _LEASE_ID.sub("LEASE", text)

    def _command(self, arguments: Sequence[str]) -> list[str]:
        filled = [re.sub(r"\$\{(\w+)\}", lambda found: self.memory[found[1]], one) for one in arguments]
        return [str(etcd_binary("etcdctl")), f"--endpoints={self.server.target}", *filled]


class Background:
    """A running etcdctl whose output is read as it arrives."""

    def __init__(
        self, command: Sequence[str], folder: Path, stdin: str, normalise: Callable[[str], str]
    ) -> None:
        self._normalise = normalise
        self._lines: list[str] = []
        self._has_ended = False
        self._changed = threading.Condition()
        self._process = subprocess.Popen(
            command,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            errors="backslashreplace",
            env=_environment(),
            cwd=folder,
        )
        assert self._process.stdin is not None
        self._process.stdin.write(stdin)
        self._process.stdin.flush()
        self._reader = threading.Thread(target=self._read, daemon=True)
        self._reader.start()

    def wait_for_lines(self, count: int, seconds: float = COMMAND_SECONDS) -> list[str]:
        """Wait until ``count`` lines have been printed, and return all lines so far."""
        with self._changed:
            assert self._changed.wait_for(lambda: len(self._lines) >= count, seconds), (
                f"expected {count} lines, but got: {self._lines}"
            )
            return [self._normalise(line) for line in self._lines]

    def first_lines(self, count: int) -> list[str]:
        """Wait for the first ``count`` lines and return them, or fewer if the command exits first."""
        with self._changed:
            self._changed.wait_for(lambda: len(self._lines) >= count or self._has_ended, COMMAND_SECONDS)
            return [self._normalise(line) for line in self._lines[:count]]

    def stop(self, number: int = signal.SIGINT) -> list[str]:
        """Interrupt the command as a user would, and return everything it printed."""
        if self._process.poll() is None:
            self._process.send_signal(number)
        try:
            self._process.wait(COMMAND_SECONDS)
        except subprocess.TimeoutExpired:
            self._process.kill()
            raise
        finally:
            self._reader.join(COMMAND_SECONDS)
            for pipe in (self._process.stdin, self._process.stdout):
                assert pipe is not None
                pipe.close()
        return [self._normalise(line) for line in self._lines]

    def _read(self) -> None:
        assert self._process.stdout is not None
        for line in self._process.stdout:
            with self._changed:
                self._lines.append(line.rstrip("\n"))
                self._changed.notify_all()
        with self._changed:
            self._has_ended = True
            self._changed.notify_all()


def _sort_members(found: re.Match[str]) -> str:
    """Sort the members.  Servers sort them by id, and the id of a new one depends on the time."""
    separator = "," if "\n" not in found[0] else "\n"
    return separator.join(sorted(found[0].split(separator)))


def _environment() -> dict[str, str]:
    """Return this process's environment without ``ETCDCTL_*``, which would be flags."""
    inherited = {name: value for name, value in os.environ.items() if not name.startswith("ETCD")}
    return inherited | PATIENT_LOGIN


def _number(text: str) -> int | str:
    """Return a lease id as the number that JSON output has."""
    try:
        return int(text, 16)
    except ValueError:
        return text


# -- two servers --------------------------------------------------------------------------

TWO = tuple[Etcdctl, Etcdctl]


@contextlib.contextmanager
def start_two(folder: Path, *flags: str) -> Iterator[TWO]:
    """Start a fresh reference and a fresh server under test, and return etcdctl for each of them."""
    folders = [folder / name for name in ("reference", "actual")]
    for one in folders:
        one.mkdir()
    with (
        Server("etcd", folders[0], flags, sync=False) as reference,
        Server(kind_under_test(), folders[1], flags, sync=False) as actual,
    ):
        pair = Etcdctl(reference, folders[0]), Etcdctl(actual, folders[1])
        try:
            yield pair
        finally:
            for etcdctl in pair:
                etcdctl.stop()


def same(both: TWO, *arguments: str, stdin: str = "") -> Result:
    """Run a command on both servers, require the same result, and return it."""
    reference, actual = (one.run(*arguments, stdin=stdin) for one in both)
    assert actual == reference, f"etcdctl {' '.join(arguments)}: {actual} instead of {reference}"
    return reference


def works(both: TWO, *arguments: str, stdin: str = "") -> Result:
    """Like :func:`same`, for a command that must succeed."""
    result = same(both, *arguments, stdin=stdin)
    assert result.status == 0, f"etcdctl {' '.join(arguments)}: {result}"
    return result


def fails(both: TWO, *arguments: str, stdin: str = "") -> Result:
    """Like :func:`same`, for a command that must fail."""
    result = same(both, *arguments, stdin=stdin)
    assert result.status != 0, f"etcdctl {' '.join(arguments)}: {result}"
    return result
