"""The fake replica of :mod:`tests.fuzz.etcd`: the real core, with a disk that syncs instantly.

It replaces the parts of :class:`rusd.member.replica.Replica` that the services use.  Its own state machine
plays the proposing member, and applies entries in slices as small as the input says.  A follower decodes each
entry from its bytes, and applies it in one go.  Both must reach the same results and the same state, and no
part of a change may be visible before all of it is.
"""

import random
from collections import deque
from collections.abc import Iterator, Mapping
from types import GeneratorType
from typing import Any

import trio
from google.protobuf.message import Message

from etcdpb import rusd_pb2
from rusd.api.services import encoding
from rusd.base.logs import make_logger
from rusd.base.steps import ENDLESS, Steps, TimeBudget
from rusd.member.replica import Callback, Core
from rusd.member.replica.delays import Delays
from rusd.raft import Configuration, Entry, EntryType, Node, Progress, bootstrap, decode_configuration
from rusd.raft import Log as RaftLog
from rusd.store.auth.tokens import Identity
from rusd.store.mvcc import Compaction, DeleteResult, PutResult, TxnResult
from rusd.store.state import STATE_ERRORS, RequestKind, StateMachine, proposal
from rusd.testing import ListSink, ManualClock

MEMBER = 7
BOOT = 99
REQUEST_TIMEOUT = 7.0
MAX_SLICES = 100_000
WHOLE = 1 << 20


class Watched:
    """A wrapper that checks a state machine before each entry, between its steps, and after it."""

    def __init__(self, machine: StateMachine) -> None:
        self.machine = machine
        self.outcomes: deque[object] = deque()
        """The outcome of each entry, for comparison."""
        self.results: dict[int, Any] = {}
        """The outcomes of puts, deletions and transactions, by ``id(request)``."""
        self._kept: list[Message] = []

    def apply(
        self, kind: RequestKind, request: Message, budget: TimeBudget, identity: Identity | None = None
    ) -> object:
        before = seen(self.machine)
        try:
            result = self.machine.apply(kind, request, budget, identity)
        except STATE_ERRORS as error:
            self._refused(error, before)
            raise
        if type(result) is GeneratorType:
            return self._steps(result, request, before)
        self._done(request, result)
        return result

    def _done(self, request: Message, result: object) -> None:
        outcome = shown(result)
        self.outcomes.append(outcome)
        if isinstance(result, (PutResult, DeleteResult, TxnResult)):
            self._kept.append(request)
            self.results[id(request)] = outcome

    def _steps(self, steps: Steps[object], request: Message, before: object) -> Steps[object]:
        now = before
        while True:
            state = seen(self.machine)
            assert state == now or now is before, "a change became visible in two parts"
            now = state if state != before else before
            self.machine.store.check()
            yield
            try:
                next(steps)
            except StopIteration as stop:
                after = seen(self.machine)
                assert now is before or after == now, "a change became visible in two parts"
                self._done(request, stop.value)
                return stop.value
            except STATE_ERRORS as error:
                self._refused(error, before)
                raise

    def _refused(self, error: Exception, before: object) -> None:
        assert seen(self.machine) == before, "a request was rejected, but the state changed"
        self.outcomes.append(type(error))

    def apply_configuration(self, data: bytes) -> object:
        self.machine.apply_configuration(data)
        return None


class Leadership:
    """The leadership of the only member, which is always certain."""

    def is_certain(self) -> bool:
        return True

    async def confirm(self) -> bool:
        await trio.lowlevel.checkpoint()
        return True


class Log:
    """The replica.  Each byte of ``budgets`` limits one slice of applying.

    Without any, there is no limit.
    """

    def __init__(
        self, machine: StateMachine, follower: StateMachine, clock: ManualClock, budgets: bytes = b""
    ) -> None:
        change = rusd_pb2.ConfigurationChange(
            member=rusd_pb2.Member(id=MEMBER, peer_urls=["http://h:2380"])
        ).SerializeToString()
        hard_state, entries = bootstrap([(MEMBER, change)])
        node = Node(
            MEMBER,
            RaftLog(entries, base_index=0, base_term=0),
            hard_state,
            Configuration(),
            applied=0,
            random=random.Random(1),
        )
        self.leadership = Leadership()
        self._machine = Watched(machine)
        self._follower = Watched(follower)
        self._clock = clock
        self._budgets = self._endlessly(budgets)
        self._committed: deque[Entry] = deque()  # not yet applied by the follower
        self._progressed = trio.lowlevel.ParkingLot()
        self.core = Core(node, self._machine, member=MEMBER, boot=BOOT, sizes=machine.sizes)
        log = make_logger(ListSink(), clock)
        self.delays = Delays(self.core, clock, log, tick_interval=0.1, request_timeout=REQUEST_TIMEOUT)
        node.campaign()
        self.apply()

    @staticmethod
    def _endlessly(budgets: bytes) -> Iterator[int]:
        while True:
            yield from (budget % 48 + 1 if budget < 0xF0 else WHOLE for budget in budgets or b"\xff")

    @property
    def results(self) -> dict[int, Any]:
        """The revision and encoded response of each write that was proposed here, by ``id(request)``."""
        return self._machine.results

    # -- what services call -------------------------------------------------------------------------

    @property
    def term(self) -> int:
        return self.core.node.term

    @property
    def leader_id(self) -> int:
        return self.core.node.leader_id

    @property
    def member_id(self) -> int:
        return MEMBER

    @property
    def progress(self) -> Mapping[int, Progress]:
        return self.core.node.progress

    @property
    def change_under_way(self) -> bool:
        return self.core.change_under_way

    @property
    def is_leader(self) -> bool:
        return self.core.node.is_sole_leader

    @property
    def commit_index(self) -> int:
        return self.core.node.commit_index

    @property
    def applied_index(self) -> int:
        return self.core.applied_index

    def propose(
        self,
        kind: RequestKind,
        request: Message,
        waiter: Callback,
        *,
        term: int = 0,
        identity: Identity | None = None,
    ) -> int:
        calls = 0

        def once(result: object, error: Exception | None) -> None:
            nonlocal calls
            calls += 1
            assert calls == 1, "answered twice"
            waiter(result, error)

        return self.core.propose(kind, request, once, self._clock.monotonic(), term=term, identity=identity)

    async def propose_and_wait(
        self, kind: RequestKind, request: Message, *, term: int = 0, identity: Identity | None = None
    ) -> object:
        outcome: list[tuple[object, Exception | None]] = []
        done = trio.Event()

        def settle(result: object, error: Exception | None) -> None:
            outcome.append((result, error))
            done.set()

        self.propose(kind, request, settle, term=term, identity=identity)
        await done.wait()
        result, error = outcome[0]
        if error is not None:
            raise error
        return result

    def may_read_now(self) -> bool:
        return self.core.may_read_now()

    def read_index(self, waiter: Callback) -> bool:
        return self.core.read_index(waiter)

    async def wait_linearizable(self) -> None:
        done = trio.Event()
        errors: list[Exception | None] = []

        def settle(_result: object, error: Exception | None) -> None:
            errors.append(error)
            done.set()

        if not self.read_index(settle):
            await done.wait()
        await trio.lowlevel.checkpoint()
        for error in errors:
            if error is not None:
                raise error

    async def wait_between_entries(self) -> None:
        while not self.core.between_entries:
            await self._progressed.park()

    # -- what the replica's tasks do ------------------------------------------------------------------

    @property
    def pending(self) -> bool:
        return self.core.has_work or self.core.node.has_ready()

    def slice(self) -> None:
        """Sync everything that was proposed, and apply as much as the next budget allows."""
        core = self.core
        core.applying_is_delayed = False
        while (ready := core.ready()) is not None:
            assert not ready.messages
            self._committed.extend(ready.committed)
            if ready.must_sync:
                core.persisted(ready)
        core.apply(next(self._budgets))
        while self._committed and self._committed[0].index <= core.applied_index:
            self._follow(self._committed.popleft())
        core.check()
        self._progressed.unpark_all()

    def apply(self) -> None:
        """Apply all proposals, including those that they cause, and answer the reads."""
        for _ in range(MAX_SLICES):
            if not self.pending:
                return
            self.slice()
        raise AssertionError("applying does not finish")

    def hold(self) -> None:
        """Delay applying, as a test hook that inspects each entry does.  Reads wait for these entries."""
        self.core.applying_is_delayed = self.core.between_entries

    def tick(self) -> None:
        """Time out the requests that have waited too long.  Their entries are still applied."""
        self.core.tick(self._clock.monotonic(), REQUEST_TIMEOUT)

    def _follow(self, entry: Entry) -> None:
        """Apply an entry as a follower or a restarting member does."""
        if entry.type == EntryType.CONFIGURATION:
            self._follower.apply_configuration(decode_configuration(entry.data)[1])
            return
        if not entry.data:
            return
        decoded = proposal.decode(entry.data)
        head = proposal.read_head(entry.data)
        kind = RequestKind.TXN if head[0] == proposal.DEEP_TXN else head[0]
        assert (kind, head[-1]) == (decoded.kind, decoded.term)
        if decoded.term not in (0, entry.term):
            return
        try:
            result = self._follower.apply(decoded.kind, decoded.request, ENDLESS)
        except STATE_ERRORS:
            pass
        else:
            assert type(result) is not GeneratorType, "a pause despite an unlimited budget"
        ours, theirs = self._machine.outcomes.popleft(), self._follower.outcomes.popleft()
        assert ours == theirs, f"{decoded.kind.name}: {ours!r} in steps and {theirs!r} on a follower"


def shown(result: object) -> object:
    """Return a comparable copy of a result, because its records are removed when it is sent."""
    match result:
        case PutResult():
            return result.revision, encoding.put_response(b"", result)
        case DeleteResult():
            return result.revision, encoding.delete_response(b"", result)
        case TxnResult():
            return result.revision, encoding.txn_response(b"", result)
        case Compaction():
            return result.revision, result.previous_revision
    return result


def summary(machine: StateMachine) -> tuple[object, ...]:
    """Return the parts of the state that are cheap to read: everything except keys and history."""
    store = machine.store
    return (
        store.current_revision,
        store.compact_revision,
        store.key_count,
        machine.leases.states(),
        machine.alarms.active(),
        (machine.alarms.nospace, machine.alarms.corrupt),
        machine.members.all(),
        machine.members.removed(),
        machine.cluster_version,
        machine.downgrade_target,
    )


def seen(machine: StateMachine) -> tuple[object, ...]:
    """Return what clients can see of the current state, including all keys and each lease's keys."""
    store = machine.store
    everything = store.range(b"\0", b"\0")
    keys = [(record.key, record.mod_revision, record.lease) for record in everything.records]
    counts = everything.count, store.count(b"\0", b"\0")
    return (*summary(machine), keys, counts, *attached(machine))


def attached(machine: StateMachine) -> Iterator[tuple[int, list[Any]]]:
    """Yield the keys of each lease, as they are reported to clients."""
    for lease_id in machine.leases.ids():
        records = map(machine.store.get, machine.leases.keys(lease_id))
        yield (
            lease_id,
            [record.key for record in records if record is not None and record.lease == lease_id],
        )
