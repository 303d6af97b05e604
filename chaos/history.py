"""The history of a run: a list of records, and the file that contains them.

The file has one JSON object per line.  Each record is written immediately, so a run that
was interrupted can still be checked, and every run can be checked again with ``rusd chaos
check FILE``.

Times are in seconds since the start of the run.  They all come from the monotonic clock of
one process, so they can be compared with each other.
"""

from __future__ import annotations

import gc
import json
from collections.abc import Callable, Iterable, Iterator
from typing import IO, Any, TypeVar

import attrs

from . import model
from .model import Answer, Event, Request

OK, FAILED, UNKNOWN = "ok", "failed", "unknown"
"""The outcomes of an operation: executed; not executed; possibly executed, or executed later."""
RUNNING, PAUSED, STOPPED = "running", "paused", "stopped"
"""The states of a member's process."""
IMPOSSIBLE = "not possible on this system"
"""The description of a fault that did not happen, because the system does not support it."""
ALLOWED, FORBIDDEN = "allowed", "forbidden"
"""Notes of operations for the check of access control: whether the user has the right to them."""


@attrs.frozen
class Run:
    """The first record: the settings of the run.

    With an ``application``, the clients of a user change keys, and the history does not have
    their requests.
    """

    seed: int
    nodes: int
    duration: float
    faults: tuple[str, ...]
    workloads: tuple[str, ...]
    server: str
    command: str = ""
    tls: bool = False
    auth: bool = False
    application: bool = False
    stale_reads: bool = False


@attrs.frozen(cache_hash=True)
class Operation:
    """One request of a client.

    ``process`` is the number of the client, and ``member`` the index of the member.
    ``returned`` is None if the outcome is unknown.
    """

    id: int
    process: int
    member: int
    workload: str
    request: Request
    invoked: float
    returned: float | None
    outcome: str
    answer: Answer | None = None
    error: str = ""
    note: str = ""


@attrs.frozen
class Watch:
    """The start of a Watch stream of the watcher ``watcher``, from the revision ``start``."""

    watcher: str
    session: int
    member: int
    key: str
    end: str
    start: int
    at: float
    previous: bool = False
    drop: tuple[str, ...] = ()


@attrs.frozen
class Delivery:
    """One response of a Watch stream.

    A response without events is a progress notification: all events up to ``revision`` were
    delivered.
    """

    watcher: str
    session: int
    at: float
    revision: int
    events: tuple[Event, ...] = ()


@attrs.frozen
class WatchEnd:
    """The end of a Watch stream.

    If it ended because of a compaction, ``compacted`` is the compacted revision, else 0.
    """

    watcher: str
    session: int
    at: float
    reason: str
    compacted: int = 0


@attrs.frozen
class Fault:
    """A fault, from ``begun`` to ``ended``."""

    name: str
    begun: float
    ended: float
    detail: str = ""


@attrs.frozen
class Status:
    """The status of a member.  ``leader`` is the index of the leader, or -1."""

    member: int
    at: float
    leader: int
    term: int
    index: int
    revision: int


@attrs.frozen
class Life:
    """From ``at`` on, the process of a member is ``RUNNING``, ``PAUSED`` or ``STOPPED``."""

    member: int
    at: float
    state: str


@attrs.frozen
class Hash:
    """A member's hash of all keys at ``revision``."""

    member: int
    at: float
    revision: int
    hash: int
    compacted: int


@attrs.frozen
class Trouble:
    """A problem that the tool has noticed, for example a member that has exited without a fault.

    If it is ``fatal``, the run counts as failed, because of a violation of ``rule``.
    """

    at: float
    text: str
    fatal: bool = False
    rule: str = "recovery"


@attrs.frozen
class End:
    """The last record.  All watchers in ``watchers`` must have received every event up to ``revision``."""

    at: float
    revision: int
    watchers: tuple[str, ...] = ()


Record = Run | Operation | Watch | Delivery | WatchEnd | Fault | Status | Life | Hash | Trouble | End

_R = TypeVar("_R")


@attrs.define
class History:
    """All records of a run, in the order in which they were made."""

    records: list[Record] = attrs.Factory(list)

    def of(self, kind: type[_R]) -> list[_R]:
        """Return all records of one type."""
        return [record for record in self.records if isinstance(record, kind)]

    @property
    def operations(self) -> list[Operation]:
        return self.of(Operation)


FREEZE_EVERY = 20_000


class Recorder:
    """Collects the records of a run, and writes each one to the file immediately."""

    def __init__(self, now: Callable[[], float], file: IO[str] | None = None) -> None:
        self.now = now
        self.history = History()
        self._file = file
        self._operations = 0

    def add(self, record: Record) -> None:
        """Add ``record``."""
        self.history.records.append(record)
        if len(self.history.records) % FREEZE_EVERY == 0:
            gc.freeze()  # records are never garbage, so the collector need not visit them again
        if self._file is not None:
            self._file.write(to_line(record))

    def next_id(self) -> int:
        """Return the id for the next operation."""
        self._operations += 1
        return self._operations


# -- lines ------------------------------------------------------------------------

_TOP = {
    kind.__name__: kind
    for kind in (Run, Operation, Watch, Delivery, WatchEnd, Fault, Status, Life, Hash, Trouble, End)
}
_VALUES: dict[str, Any] = {
    name: kind for name, kind in vars(model).items() if isinstance(kind, type) and attrs.has(kind)
}


class FormatError(ValueError):
    """A line of the file is not a valid record.  The text says which line, and why."""


def to_line(record: Record) -> str:
    """Return ``record`` as one line of JSON."""
    fields = attrs.fields(type(record))
    content = {field.name: _encode(getattr(record, field.name)) for field in fields}
    return json.dumps({"record": type(record).__name__, **content}, separators=(",", ":")) + "\n"


def from_line(line: str) -> Record:
    """Return the record in ``line``.  Raises :class:`FormatError`."""
    try:
        content = json.loads(line)
        kind = _TOP[content.pop("record")]
        record: Record = kind(**{name: _decode(value) for name, value in content.items()})
    except (ValueError, KeyError, TypeError, AttributeError) as error:
        raise FormatError(f"not a record of a history: {line[:80]!r} ({error})") from error
    return record


def read(lines: Iterable[str]) -> History:
    """Read a history.  An incomplete last line is ignored, because the run may have been interrupted.

    Raises :class:`FormatError` if any other line is not a record.
    """
    return History(list(_records(lines)))


def _records(lines: Iterable[str]) -> Iterator[Record]:
    for number, line in enumerate(lines, 1):
        if not line.endswith("\n"):
            return
        try:
            yield from_line(line)
        except FormatError as error:
            raise FormatError(f"line {number}: {error}") from error


def _encode(value: Any) -> Any:
    """Return a value for JSON: types of the model as ``{"Name": [field, ...]}``, tuples as lists."""
    if attrs.has(type(value)):
        fields = [_encode(getattr(value, field.name)) for field in attrs.fields(type(value))]
        return {type(value).__name__: fields}
    if isinstance(value, tuple):
        return [_encode(one) for one in value]
    return value


def _decode(value: Any) -> Any:
    if isinstance(value, dict):
        ((name, fields),) = value.items()
        return _VALUES[name](*[_decode(field) for field in fields])
    if isinstance(value, list):
        return tuple(_decode(one) for one in value)
    return value
