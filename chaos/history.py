"""The history of a run: a list of records, and the file that contains them.

The file has one JSON object per line.  Each record is written immediately, so a run that
was interrupted can still be checked, and every run can be checked again with ``rusd chaos
check FILE``.

Times are in seconds since the start of the run.  They all come from the monotonic clock of
one process, so they can be compared with each other.
"""

import json
import math
import re
from array import array
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping
from enum import StrEnum
from typing import IO, Any, get_args

import attrs

from . import model
from .model import Answer, Event, KeyRequest, KeyValue, Request

OK, FAILED, UNKNOWN = "ok", "failed", "unknown"
"""The outcomes of an operation: executed; not executed; possibly executed, or executed later."""
RUNNING, PAUSED, STOPPED = "running", "paused", "stopped"
"""The states of a member's process."""
IMPOSSIBLE = "not possible on this system"
"""The prefix of a fault's description when its effect is ``Effect.IMPOSSIBLE``."""
MISSED = "nothing happened"
"""The prefix of a fault's description when its effect is ``Effect.MISSED``."""
STALL = "stall"
"""The name of the unplanned fault that is recorded when this tool itself stalls."""
COMMAND = "command"
"""The rule that the user's command must succeed."""
EXIT = "exit"
"""The rule that no member exits without a fault."""
RECOVERY = "recovery"
"""The rule that every member answers again after the faults."""
INTERRUPTED = "the run was interrupted"
HELD, VIOLATED, NOT_REACHED, LEFT_OUT = "held", "violated", "not reached", "left out"
ACCEPTED = "accepted"
MARKS = {HELD: "✓", VIOLATED: "✗", ACCEPTED: "!", NOT_REACHED: "?", LEFT_OUT: "-"}
"""The symbol for each scenario outcome.  ``ACCEPTED`` is for known bugs that the user allows."""
ALLOWED, FORBIDDEN = "allowed", "forbidden"
"""Values of ``Operation.note`` that tell the access check whether the user had permission."""
_AUTO_COMPACTION = re.compile(r"auto-compaction-retention[= ](?!0+[a-z]*( |$))")
"""Matches the flag that enables auto-compaction, unless a retention of 0 disables it."""


@attrs.frozen
class Run:
    """The first record of a history, which holds the run's settings.

    If ``application`` is true, the user's own clients change keys.  Their requests are :class:`Call` records,
    which are not checked.  ``flags`` are the user's extra flags for every member.  ``scenario`` is the title
    of the scenario that ran instead of random faults.  ``duration`` is 0 if the history only summarizes
    scenarios, in :class:`Played` records.  ``endpoints`` is set for the user's own cluster, where members are
    numbered from 1 and all of the history's keys are stored under ``prefix``.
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
    flags: tuple[str, ...] = ()
    scenario: str = ""
    is_rusd: bool = False
    endpoints: tuple[str, ...] = ()
    prefix: str = ""
    allowed: tuple[str, ...] = ()
    """The known etcd bugs that don't fail the run."""
    version: str = ""
    """The server's name and version, such as "etcd 3.5.1", if its ``--version`` printed them."""
    names: tuple[str, ...] = ()
    """What to call the member behind each of the ``endpoints``.  Empty before rusd 0.9."""

    @property
    def has_auto_compaction(self) -> bool:
        return bool(_AUTO_COMPACTION.search(" ".join(self.flags)))


@attrs.frozen(cache_hash=True)
class Operation:
    """A single client request.

    ``process`` is the client's number, and ``member`` is the member's index.  ``returned`` is None if the
    outcome is unknown.  ``was_sent`` is False if the request never left the client, for example because the
    connection was refused.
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
    was_sent: bool = attrs.field(kw_only=True)

    @was_sent.default
    def _was_described_as_sent(self) -> bool:
        """Infer ``was_sent`` from the error message, for histories from rusd 0.4 and earlier."""
        return not self.error.startswith("not sent")

    @property
    def key_request(self) -> KeyRequest:
        """The request, for a caller that knows it to be a request for keys."""
        assert isinstance(self.request, KeyRequest)
        return self.request


@attrs.frozen
class Watch:
    """Records that ``watcher`` opened a Watch stream, starting at revision ``start``."""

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
    """One response on a Watch stream.

    A response without events is a progress notification: all events up to ``revision`` have been delivered.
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


class Effect(StrEnum):
    """The result of a fault."""

    HAPPENED = "happened"
    CUT_OFF = "cut off"
    """The fault started, but was ended early."""
    IN_PART = "in part"
    """The fault did less than planned.  For example, it killed a member but found no file to corrupt."""
    MISSED = "missed"
    """The fault had no visible effect, for example because the member was not running."""
    IMPOSSIBLE = "impossible"
    """The system does not support the fault."""

    @classmethod
    def described_by(cls, text: str) -> Effect:
        """Infer a fault's effect from its description, which is all that rusd 0.4 and earlier recorded."""
        if text.startswith(IMPOSSIBLE):
            return cls.IMPOSSIBLE
        if text.startswith(MISSED):
            return cls.MISSED
        return cls.CUT_OFF if text == "cut off" else cls.HAPPENED


@attrs.frozen
class Fault:
    """A fault that lasted from the time ``begun`` to ``ended``.

    ``number`` is its position in the schedule, or 0.  ``detail`` is a human-readable description.
    """

    name: str
    begun: float
    ended: float
    detail: str = ""
    number: int = 0
    effect: Effect = attrs.field(converter=Effect, kw_only=True)
    has_returned: bool = attrs.field(default=True, kw_only=True)
    """False if the user's script broke a member that was not seen to recover."""

    @effect.default
    def _described_effect(self) -> Effect:
        return Effect.described_by(self.detail)

    @property
    def is_stall(self) -> bool:
        """Whether the tool itself stalled.  The user's script may have the same name, but it has a number."""
        return self.name == STALL and not self.number

    @property
    def happened(self) -> bool:
        """Whether it counts as a fault: it was planned, and is known to have had an effect."""
        return not self.is_stall and self.effect not in (Effect.MISSED, Effect.IMPOSSIBLE)


@attrs.frozen
class Skew:
    """A period in which a member's clocks were skewed.

    The clocks ran at ``rate`` times their normal speed, and jumped ahead once by ``jump`` seconds.
    """

    member: int
    begun: float
    ended: float
    rate: float = 1.0
    jump: float = 0.0


@attrs.frozen
class Cut:
    """A change in which network links are blocked.

    ``ways`` lists all links that are blocked from the time ``at`` on, as (sender, receiver) pairs.
    """

    at: float
    ways: tuple[tuple[int, int], ...]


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
class Version:
    """An etcd version that a member reported, such as "3.5.1".  A rolling upgrade has several."""

    number: str


@attrs.frozen
class Life:
    """A member's process changed to ``RUNNING``, ``PAUSED`` or ``STOPPED`` at the time ``at``."""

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
    """A problem that the tool noticed, for example a member that exited without a fault.

    If it is ``fatal``, the run fails with a violation of ``rule``.
    """

    at: float
    text: str
    fatal: bool = False
    rule: str = RECOVERY
    etcd_bug: str = ""
    """The name of the known etcd bug that explains the problem, if any."""


@attrs.frozen
class End:
    """The end of a run.  All ``watchers`` must have received every event up to ``revision``."""

    at: float
    revision: int
    watchers: tuple[str, ...] = ()


@attrs.frozen
class Note:
    """A line to print with the result, for example about a skipped check."""

    text: str


@attrs.frozen
class Unfinished:
    """The run ended early, for a ``reason`` that is not a violation.  Watchers may be behind."""

    reason: str


@attrs.frozen
class Load:
    """The period during which the clients ran.

    ``command`` is the user's command, if any.  ``planned`` is the number of faults in the schedule.
    """

    begun: float
    ended: float
    command: str = ""
    planned: int = 0


@attrs.frozen
class Call:
    """One call made by the user's application, as seen by the proxy in front of ``member``.

    ``ended`` is when the response arrived, or when the application or the cluster gave up.  ``text`` and
    ``answer`` are human-readable descriptions of the request and response.  A write has a ``digest``, which
    is equal for identical requests, and ``puts``, the keys and values that it may set.  ``revision`` is the
    revision that an acknowledged write created.  ``ranges`` are the keys that a write or transaction refers
    to, as (key, range end) in Latin-1, beginning with those that it may change.  ``lease`` is the lease
    that a successful call granted or revoked, and ``ttl`` is the granted TTL in seconds.
    """

    id: int
    member: int
    method: str
    text: str
    invoked: float
    ended: float
    outcome: str
    answer: str = ""
    is_stream: bool = False
    digest: str = ""
    puts: tuple[tuple[str, str], ...] = ()
    revision: int = 0
    ranges: tuple[tuple[str, str], ...] = ()
    lease: int = 0
    ttl: int = 0


@attrs.frozen
class Traffic:
    """One connection from the user's application, with the number of bytes ``sent`` and ``received``.

    ``hidden`` says why its calls are not recorded, for example "TLS".
    """

    member: int
    opened: float
    closed: float
    sent: int
    received: int
    hidden: str = ""
    refused: bool = False


@attrs.frozen
class Output:
    """One line of output from the user's command."""

    at: float
    text: str


@attrs.frozen
class Shrunk:
    """The result of ``--shrink``.

    ``faults`` describes the smallest set of faults found.  That set was run ``runs`` times, and ``failed``
    counts the failures.  ``calm_runs`` is the number of runs without any fault, and ``total`` is the number
    of runs overall.  ``command`` repeats the smallest run, and ``report`` is the relative path of its report.
    ``cut_short`` says why the search ended early.
    """

    faults: tuple[str, ...]
    failed: int
    runs: int
    calm_runs: int
    total: int
    command: str
    report: str = ""
    cut_short: str = ""


@attrs.frozen
class Aim:
    """Records whether a scenario managed to set up the situation that it tests.

    If it did, ``reached`` says how often.  Otherwise ``missed`` gives the reason.  A run with random faults
    has this record only if it lacks a fault that it had to inject.
    """

    reached: str
    missed: str = ""


@attrs.frozen
class Played:
    """The result of a scenario, which ran with its own cluster and history.

    ``outcome`` is one of the keys of ``MARKS``.  ``detail`` says how often the target situation was reached,
    what violated the ``rule``, or why nothing was tested.  ``report`` is the relative path of its report, and
    ``command`` reruns just this scenario.  ``version`` names the tested server.
    """

    name: str
    title: str
    outcome: str
    detail: str
    rule: str = ""
    seconds: float = 0.0
    report: str = ""
    command: str = ""
    version: str = ""

    @property
    def summary(self) -> str:
        """The detail, as it is shown next to the title."""
        if self.outcome in (NOT_REACHED, LEFT_OUT):
            return f"{self.outcome}, because {self.detail}"
        return f"{self.rule}: {self.detail}" if self.rule else self.detail


Record = (
    Run
    | Operation
    | Watch
    | Delivery
    | WatchEnd
    | Fault
    | Skew
    | Cut
    | Status
    | Version
    | Life
    | Hash
    | Trouble
    | End
    | Note
    | Unfinished
    | Load
    | Call
    | Traffic
    | Output
    | Shrunk
    | Aim
    | Played
)

FREQUENT = (Operation, Watch, Delivery, WatchEnd, Status, Call, Traffic)
"""The record types that are too numerous to keep in memory during a long run."""


@attrs.frozen
class Edges:
    """The boundaries and initial state of a window of a long history.  The defaults cover a whole history.

    ``begun`` and ``ended`` are times.  The window starts after ``revision``, and ``keys`` is the store's
    content at that revision.  ``increments`` counts each counter's earlier increments.  For ``uncertain``,
    see :class:`chaos.checkers.log.Cursor`.
    """

    begun: float = 0.0
    ended: float = math.inf
    revision: int = 1
    keys: tuple[KeyValue, ...] = ()
    increments: Mapping[str, int] = attrs.Factory(dict)
    uncertain: range = range(0)


@attrs.define
class Forgotten:
    """A summary of the records that a running test has dropped from memory and keeps only in its file.

    ``writes`` are the times at which writes were acknowledged, in order.  ``unanswered_puts`` are the keys
    and values that may still be written to the user's cluster.
    """

    has_failed: bool = False
    writes: array[float] = attrs.Factory(lambda: array("d"))
    unanswered_puts: set[tuple[str, str]] = attrs.Factory(set)


@attrs.define
class History:
    """The records from all or part of a run, in the order they were made."""

    records: list[Record] = attrs.Factory(list)
    edges: Edges = attrs.Factory(Edges)
    forgotten: Forgotten = attrs.Factory(Forgotten)
    under_way: dict[int, Request] = attrs.Factory(dict)
    """The in-flight requests of a running test, by id.  They have no record yet."""

    def of[R](self, kind: type[R]) -> list[R]:
        """Return all records of one type."""
        return [record for record in self.records if isinstance(record, kind)]

    def each[R](self, kind: type[R]) -> Iterator[R]:
        """Iterate over the records of one type, without loading all of a long history into memory."""
        return (record for record in self.records if isinstance(record, kind))

    def around(self, at: float | None) -> History:
        """Return the window around the time ``at``, or the last window if ``at`` is None.

        A short history consists of a single window.
        """
        return self

    def count_operations(self) -> Counter[tuple[str, str]]:
        """Count the operations by workload and outcome."""
        return Counter((one.workload, one.outcome) for one in self.each(Operation))

    @property
    def operations(self) -> list[Operation]:
        return self.of(Operation)

    @property
    def faults(self) -> list[Fault]:
        """The faults that had an effect, sorted by start time."""
        return sorted((one for one in self.of(Fault) if one.happened), key=lambda one: one.begun)

    def member_names(self) -> Callable[[int], str]:
        """Return a function that gives the name to show for a member's number."""
        names = dict(enumerate(next((run.names for run in self.each(Run)), ()), 1))
        return lambda member: names.get(member, f"n{member}")

    def was_starved(self, begun: float, ended: float) -> bool:
        """Return whether this tool was stalled for most of the time from ``begun`` to ``ended``."""
        stalls = (one for one in self.of(Fault) if one.is_stall)
        lost = sum(max(0.0, min(one.ended, ended) - max(one.begun, begun)) for one in stalls)
        return lost > (ended - begun) / 2

    @property
    def is_external(self) -> bool:
        """Whether the cluster is the user's, so that unknown clients may write other keys."""
        return any(run.endpoints for run in self.of(Run))

    @property
    def has_unknown_compactions(self) -> bool:
        """Whether another client, or the cluster itself, may compact any revision at any time."""
        return any(run.endpoints or run.application or run.has_auto_compaction for run in self.of(Run))

    @property
    def has_application(self) -> bool:
        """Whether the run used the user's application as its client."""
        return any(run.application for run in self.of(Run))


class Recorder:
    """Collects the records of a run, and writes each one to the file immediately.

    In a long run, :func:`chaos.runs.observe.forget_old` keeps ``history`` short.
    """

    def __init__(self, now: Callable[[], float], file: IO[str] | None = None) -> None:
        self.now = now
        self.history = History()
        self._file = file
        self._versions: set[str] = set()
        self.operations = 0
        """The number of operations and calls started so far."""

    def add(self, record: Record) -> None:
        """Append ``record`` to the history and to its file."""
        self.history.records.append(record)
        if self._file is not None:
            self._file.write(to_line(record))
            if not isinstance(record, FREQUENT):  # a killed run must not lose its settings or a fault
                self._file.flush()

    def note_version(self, number: str) -> None:
        """Record the etcd version that a member reported, unless it is empty or already known."""
        if number and number not in self._versions:
            self._versions.add(number)
            self.add(Version(number))

    def next_id(self) -> int:
        """Return the id for the next operation or call."""
        self.operations += 1
        return self.operations


# -- lines ------------------------------------------------------------------------

_TOP = {kind.__name__: kind for kind in get_args(Record)}
_VALUES: dict[str, Any] = {
    name: kind for name, kind in vars(model).items() if isinstance(kind, type) and attrs.has(kind)
}


class FormatError(ValueError):
    """A line of the file is not a valid record.  The message says which line, and why."""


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
        record: Record = kind(**{name: _decode_field(name, value) for name, value in content.items()})
    except (ValueError, KeyError, TypeError, AttributeError, RecursionError) as error:
        raise FormatError(f"not a history record: {line[:80]!r} ({error})") from error
    return record


def is_ignored(line: str) -> bool:
    """Return whether ``line`` is empty, or is a last line that was cut off when the run was killed."""
    if line.endswith("\n"):
        return line.isspace()
    try:
        json.loads(line)
    except ValueError:
        return True
    return False


def read(lines: Iterable[str]) -> History:
    """Read a history.  Empty lines and an incomplete last line are ignored.

    Raises :class:`FormatError` if any other line is not a record.
    """
    return History(list(_records(lines)))


def _records(lines: Iterable[str]) -> Iterator[Record]:
    for number, line in enumerate(lines, 1):
        if is_ignored(line):
            continue
        try:
            yield from_line(line)
        except FormatError as error:
            raise FormatError(f"line {number}: {error}") from error


def _encode(value: Any) -> Any:
    """Convert a value for JSON: model types become ``{"Name": [field, ...]}``, and tuples become lists."""
    if attrs.has(type(value)):
        fields = [_encode(getattr(value, field.name)) for field in attrs.fields(type(value))]
        return {type(value).__name__: fields}
    if isinstance(value, tuple):
        return [_encode(one) for one in value]
    return value


def _decode_field(name: str, value: Any) -> Any:
    try:
        return _decode(value)
    except (ValueError, KeyError, TypeError) as error:
        raise ValueError(f'the field "{name}" has an unknown or incomplete object') from error


def _decode(value: Any) -> Any:
    if isinstance(value, dict):
        ((name, fields),) = value.items()
        if not isinstance(fields, list):
            raise TypeError(f"the fields of {name} must be a list")
        return _VALUES[name](*[_decode(field) for field in fields])
    if isinstance(value, list):
        return tuple(_decode(one) for one in value)
    return value
