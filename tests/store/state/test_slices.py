"""Large entries applied in steps: the same state as in one step, and none of it visible earlier.

Here every request is treated as large, and every time slice is as short as possible.
"""

from collections.abc import Callable
from types import GeneratorType
from typing import Any

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from etcdpb import rpc_pb2
from rusd.base.sizes import SIZES
from rusd.base.steps import TimeBudget
from rusd.store.mvcc.requests import WideTxn
from rusd.store.state import STATE_ERRORS, Observer, RequestKind, StateMachine, snapshot
from rusd.store.watch import WatchHub, WatchStream
from tests.store.pauses import TINY, longest_step, run_in_steps
from tests.support.requests import decoded
from tests.support.results import describe

ALL = (b"\0", b"\0")


class Hub(Observer):
    """Tells a watch hub, as the server does."""

    def __init__(self) -> None:
        self.hub: WatchHub
        self.stream: WatchStream

    def attach(self, machine: StateMachine) -> None:
        self.hub = WatchHub(machine.store)
        self.stream = self.hub.open_stream(lambda: None, header_prefix=lambda revision: b"%d " % revision)
        self.stream.create(*ALL, prev_kv=True)
        self.stream.create(b"d", b"e")

    def revision_published(self, revision: int, records: Any) -> None:
        self.hub.publish(revision, records)

    def revision_steps(self, revision: int, records: Any, budget: TimeBudget) -> Any:
        return self.hub.publish_steps(revision, records, budget)

    def is_long(self, changes: int) -> bool:
        return True

    def history_compacted(self, job: Any) -> None:
        self.hub.compacted(job.revision)

    def events(self) -> list[bytes]:
        """Return all events that were sent, however they were divided into responses."""
        found = []
        while self.stream.has_output:
            found += [m if isinstance(m, bytes) else b"".join(m) for m in self.stream.pull(1 << 20)]
        return found


def apply_sliced(
    machine: StateMachine, step: tuple[RequestKind, Any], at_pause: Callable[[], object], records: float = 1
) -> object:
    """The result, or the name of the error."""
    budget = TimeBudget(records)
    try:
        result = machine.apply(step[0], decoded(step[1]), budget)
        while isinstance(result, GeneratorType):
            at_pause()
            budget.left = records
            try:
                next(result)
            except StopIteration as stop:
                result = stop.value
    except STATE_ERRORS as error:
        return type(error).__name__
    return result


def picture(machine: StateMachine) -> tuple[object, ...]:
    """Return what readers can see of keys, leases and history."""
    store = machine.store
    everything = store.range(*ALL)
    leases = {}
    for lease in machine.leases.states():
        attached = map(store.get, machine.leases.keys(lease.lease_id))
        leases[lease] = [r.key for r in attached if r is not None and r.lease == lease.lease_id]
    return (
        store.current_revision,
        store.compact_revision,
        list(map(repr, everything.records)),
        everything.count,
        store.count(b"a", b"c"),
        store.count(b"b", b"\0"),
        [repr(store.get(key)) for key in (b"a", b"b", b"c", b"d/1")],
        list(map(repr, store.range(b"b", b"\0", limit=2).records)),
        [list(map(repr, store.range(*ALL, revision=r).records)) for r in past(machine)],
        [(revision, list(map(repr, records))) for revision, records in changes(machine)],
        store.key_count,
        store.bytes_in_use if not store.compactions else 0,
        leases,
    )


def past(machine: StateMachine) -> range:
    store = machine.store
    return range(max(store.compact_revision, store.current_revision - 3, 1), store.current_revision + 1)


def changes(machine: StateMachine) -> Any:
    store = machine.store
    return store.changes(max(store.compact_revision, 1), store.current_revision)


def hashed(machine: StateMachine) -> object:
    job = machine.store.hash_kv(0)
    while not job.step(3):
        pass
    return job.result


def compacted(machine: StateMachine) -> None:
    """Run the pending compactions."""
    while machine.store.compactions:
        job = machine.store.compactions[-1]
        if job.step(5):
            break


def dumped(machine: StateMachine) -> tuple[bytes, list[bytes]]:
    cut = snapshot.cut(machine, 1, 1, {7}, ())
    chunks = []
    while (chunk := cut.dump.next_chunk()) is not None:
        chunks += [chunk] if chunk else []
    header = cut.header
    cut.close()
    return header, chunks


@pytest.mark.full
@given(data=st.data())
@settings(max_examples=150, suppress_health_check=list(HealthCheck))
def test_sliced_and_unsliced_histories_are_the_same(requests: Any, data: st.DataObject) -> None:
    observers = Hub(), Hub()
    sliced, plain = (StateMachine(observer) for observer in observers)
    for observer, machine in zip(observers, (sliced, plain), strict=True):
        observer.attach(machine)
    sliced.store.publish_at_once = 0
    for step in data.draw(requests):
        before = picture(sliced)
        known = hashed(sliced), dumped(sliced)

        def check_reads() -> None:
            sliced.store.check()
            if sliced.store.current_revision == before[0]:  # noqa: B023
                assert picture(sliced) == before  # noqa: B023
                assert (hashed(sliced), dumped(sliced)) == known  # noqa: B023
            else:  # the change is published, and the rest of the steps free memory
                assert picture(sliced) == after  # noqa: B023

        expected = apply_sliced(plain, step, pytest.fail, float("inf"))
        after = picture(plain)
        if step[0] is RequestKind.COMPACT:
            compacted(plain)
            apply_sliced(sliced, step, check_reads)
            compacted(sliced)
        else:
            assert describe(apply_sliced(sliced, step, check_reads)) == describe(expected)
        assert picture(sliced) == picture(plain)
        assert hashed(sliced) == hashed(plain)
        for machine in (sliced, plain):
            machine.check()
        for observer in observers:
            observer.hub.check()
        if data.draw(st.booleans()):
            assert b"".join(observers[0].events()) == b"".join(observers[1].events())
    assert b"".join(observers[0].events()) == b"".join(observers[1].events())
    assert dumped(sliced) == dumped(plain)


# -- how much one time slice does ---------------------------------------------------------------

SIZE = 12 * SIZES.page
BUDGET = 200


def filled(lease: int = 0) -> StateMachine:
    machine = StateMachine()
    if lease:
        machine.apply(RequestKind.LEASE_GRANT, rpc_pb2.LeaseGrantRequest(ID=lease, TTL=60))
    for first in range(0, SIZE, 100):
        puts = [
            rpc_pb2.RequestOp(
                request_put=rpc_pb2.PutRequest(key=b"k%06d" % (n * 7919 % SIZE), value=b"v", lease=lease)
            )
            for n in range(first, first + 100)
        ]
        machine.apply(RequestKind.TXN, decoded(rpc_pb2.TxnRequest(success=puts)))
    return machine


LARGE = {
    "delete": (RequestKind.DELETE_RANGE, rpc_pb2.DeleteRangeRequest(key=b"k", range_end=b"l")),
    "delete with values": (
        RequestKind.DELETE_RANGE,
        rpc_pb2.DeleteRangeRequest(key=b"\0", range_end=b"\0", prev_kv=True),
    ),
    "ranges": (
        RequestKind.TXN,
        rpc_pb2.TxnRequest(
            compare=[rpc_pb2.Compare(key=b"k", range_end=b"l", target=rpc_pb2.Compare.VERSION, version=1)],
            success=[
                rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=b"z")),
                *(
                    rpc_pb2.RequestOp(
                        request_range=rpc_pb2.RangeRequest(
                            key=b"k", range_end=b"\0", sort_order=order, sort_target=3, limit=limit
                        )
                    )
                    for order, limit in [(0, 0), (2, 0), (1, 5)]
                ),
            ],
        ),
    ),
    "revocation": (RequestKind.LEASE_REVOKE, rpc_pb2.LeaseRevokeRequest(ID=5)),
}


@pytest.mark.parametrize("name", LARGE)
def test_a_slice_of_a_large_entry_stays_close_to_its_budget(name: str) -> None:
    machine = filled(lease=5)
    spent: list[float] = []
    budget = TimeBudget(BUDGET)

    kind, request = LARGE[name]
    result = machine.apply(kind, decoded(request), budget)
    while isinstance(result, GeneratorType):
        spent.append(BUDGET - budget.left)
        budget.left = BUDGET
        try:
            next(result)
        except StopIteration as stop:
            result = stop.value
    spent.append(BUDGET - budget.left)
    assert max(spent) <= BUDGET + 5 * SIZES.page
    assert sum(spent) >= SIZE
    assert len(spent) >= SIZE / (BUDGET + 5 * SIZES.page)
    machine.check()


def test_the_comparisons_of_a_short_transaction_use_up_the_budget() -> None:
    """Otherwise, hundreds of such transactions would be applied in one time slice."""
    compare = rpc_pb2.Compare(key=b"a", target=rpc_pb2.Compare.VERSION)
    put = rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=b"b"))
    request = rpc_pb2.TxnRequest(compare=[compare] * 128, success=[put])
    machine = StateMachine()
    budget = TimeBudget(BUDGET)
    machine.apply(RequestKind.TXN, decoded(request), budget)
    assert machine.store.get(b"b") is not None
    assert budget.left <= BUDGET - 128


@pytest.mark.parametrize(
    "operation",
    [{"request_put": {"key": b"a"}}, {"request_delete_range": {"key": b"a"}}],
    ids=["put", "delete"],
)
def test_a_short_transaction_is_charged_for_the_work_of_its_watchers(operation) -> None:
    class CostlyWatchers(Observer):
        def revision_published(self, revision, records):
            return 100

    machine, budget = StateMachine(CostlyWatchers()), TimeBudget(BUDGET)
    machine.apply(RequestKind.PUT, decoded(rpc_pb2.PutRequest(key=b"a")), TimeBudget())
    machine.apply(RequestKind.TXN, decoded(rpc_pb2.TxnRequest(success=[operation])), budget)
    assert budget.left == BUDGET - 100


def test_a_cut_of_many_leases_is_a_point_in_time_view() -> None:
    machine = StateMachine()
    for number in range(1, 3 * SIZES.page):
        machine.apply(RequestKind.LEASE_GRANT, rpc_pb2.LeaseGrantRequest(ID=number, TTL=60))
    expected = machine.leases.states()
    cut = machine.leases.cut()
    budget = TimeBudget(10)
    steps = cut.steps(budget)
    next(steps)
    machine.apply(RequestKind.LEASE_REVOKE, rpc_pb2.LeaseRevokeRequest(ID=1400))
    machine.apply(RequestKind.LEASE_GRANT, rpc_pb2.LeaseGrantRequest(ID=1400, TTL=99))
    machine.apply(RequestKind.LEASE_GRANT, rpc_pb2.LeaseGrantRequest(ID=9999, TTL=99))
    checkpoint = rpc_pb2.LeaseCheckpoint(ID=1401, remaining_TTL=3)
    machine.apply(RequestKind.LEASE_CHECKPOINT, rpc_pb2.LeaseCheckpointRequest(checkpoints=[checkpoint]))
    states, pauses = None, 1
    while states is None:
        budget.left = 10
        try:
            next(steps)
        except StopIteration as stop:
            states = stop.value
        pauses += 1
    assert tuple(states) == expected
    assert pauses > 3
    cut.close()


# -- leases during a large entry ----------------------------------------------------------------


class Listener(Observer):
    """Records what is published and revoked.  It asks for steps if ``is_slow``."""

    def __init__(self, is_slow: bool = False) -> None:
        self.told: list[object] = []
        self.prepared: list[int] = []
        self._is_slow = is_slow

    def revision_published(self, revision: int, records: Any) -> None:
        self.told.append((revision, [record.key for record in records]))

    def is_long(self, changes: int) -> bool:
        return self._is_slow and changes > 0

    def revision_steps(self, revision: int, records: Any, budget: TimeBudget) -> Any:
        self.prepared.append(revision)
        budget.spend(1)
        yield
        tell = yield from super().revision_steps(revision, records, budget)
        return lambda: (self.prepared.remove(revision), tell())

    def lease_revoked(self, lease_id: int) -> None:
        self.told.append(lease_id)


def puts(leases: dict[bytes, int]) -> rpc_pb2.TxnRequest:
    return rpc_pb2.TxnRequest(
        success=[{"request_put": {"key": key, "lease": lease}} for key, lease in leases.items()]
    )


def with_leases(leases: dict[bytes, int], observer: Observer | None = None) -> StateMachine:
    """Return a machine with tiny steps, the leases 1 to 3, and these keys with their leases."""
    machine = StateMachine(observer, sizes=TINY)
    for lease in (1, 2, 3):
        machine.apply(RequestKind.LEASE_GRANT, rpc_pb2.LeaseGrantRequest(ID=lease, TTL=60))
    run_in_steps(lambda budget: machine.apply(RequestKind.TXN, decoded(puts(leases)), budget))
    return machine


def leases_by_key(machine: StateMachine) -> dict[bytes, int]:
    return {record.key: record.lease for record in machine.store.range(*ALL).records}


BEFORE = {b"a": 0, b"b": 1, b"c": 1, b"d": 0, b"e": 2, b"f": 2, b"g": 2, b"h": 3, b"i": 2}
MOVES = {b"new": 3, b"b": 2, b"a": 1, b"e": 0, b"c": 1, b"d": 0, b"other": 0, b"h": 1, b"i": 3}


def without(keys: bytes) -> dict[bytes, int]:
    return {key: lease for key, lease in BEFORE.items() if key not in keys}


@pytest.mark.parametrize("is_slow", [False, True])
@pytest.mark.parametrize(
    ("kind", "entry", "after", "changed"),
    [
        (RequestKind.TXN, puts(MOVES), BEFORE | MOVES, list(MOVES)),
        (RequestKind.TXN, WideTxn(puts(MOVES).SerializeToString()), BEFORE | MOVES, list(MOVES)),
        (RequestKind.TXN, puts({b"b": 2, b"c": 1}), BEFORE | {b"b": 2}, [b"b", b"c"]),
        (
            RequestKind.DELETE_RANGE,
            rpc_pb2.DeleteRangeRequest(key=b"a", range_end=b"f"),
            without(b"abcde"),
            b"a b c d e".split(),
        ),
        (RequestKind.LEASE_REVOKE, rpc_pb2.LeaseRevokeRequest(ID=1), without(b"bc"), [b"b", b"c"]),
        (RequestKind.LEASE_REVOKE, rpc_pb2.LeaseRevokeRequest(ID=2), without(b"efgi"), b"e f g i".split()),
    ],
    ids=["txn", "wide txn", "small txn", "delete", "small revocation", "revocation"],
)
def test_keys_and_leases_change_in_one_step_and_a_lease_never_lacks_a_key(
    kind: RequestKind, entry: Any, after: dict[bytes, int], changed: list[bytes], is_slow: bool
) -> None:
    listener = Listener(is_slow)
    machine = with_leases(BEFORE, listener)
    listener.told.clear()
    revoked = [entry.ID] if kind is RequestKind.LEASE_REVOKE else []
    were_prepared = set()

    def check_reads() -> None:
        is_published = machine.store.current_revision == 3
        assert leases_by_key(machine) == (after if is_published else BEFORE)
        assert listener.told == ([(3, changed), *revoked] if is_published else [])
        assert set(machine.leases.ids()) == {1, 2, 3} - set(revoked if is_published else ())
        assert all(
            key in machine.leases.keys(lease) for key, lease in leases_by_key(machine).items() if lease
        )
        were_prepared.update(listener.prepared)

    result = run_in_steps(lambda budget: machine.apply(kind, decoded(entry), budget), check_reads)
    check_reads()
    assert machine.store.current_revision == 3
    assert result is None if revoked else result.revision == 3
    assert (were_prepared, listener.prepared) == ({3} if is_slow or len(changed) > 2 else set(), [])
    attached = [(key, lease) for lease in machine.leases.ids() for key in machine.leases.keys(lease)]
    assert sorted(attached) == sorted(pair for pair in after.items() if pair[1])
    machine.check()


def test_a_large_entry_does_not_pause_while_its_budget_lasts() -> None:
    machine = with_leases(BEFORE)
    result = machine.apply(RequestKind.TXN, decoded(puts(MOVES)), TimeBudget(1000, TINY))
    assert result.revision == 3
    assert (
        machine.apply(RequestKind.LEASE_REVOKE, rpc_pb2.LeaseRevokeRequest(ID=1), TimeBudget(1000, TINY))
        is None
    )
    assert not machine.leases.exists(1)


@pytest.mark.parametrize("name", ["txn", "wide txn", "delete", "revocation"])
def test_no_step_handles_all_keys_of_a_large_entry(name: str) -> None:
    keys = [b"k%03d" % number for number in range(200)]
    machine, moves = with_leases(dict.fromkeys(keys, 1)), puts(dict.fromkeys(keys, 2))
    kind, entry = {
        "txn": (RequestKind.TXN, moves),
        "wide txn": (RequestKind.TXN, WideTxn(moves.SerializeToString())),
        "delete": LARGE["delete"],
        "revocation": (RequestKind.LEASE_REVOKE, rpc_pb2.LeaseRevokeRequest(ID=1)),
    }[name]
    request = decoded(entry)
    assert max(longest_step(lambda budget: machine.apply(kind, request, budget))) < len(keys)
