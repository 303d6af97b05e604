"""Taking a snapshot of the state and loading it again, while writes continue."""

from collections.abc import Callable
from typing import Any
from unittest.mock import Mock, call

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from etcdpb import rpc_pb2, rusd_pb2
from rusd.store.lease import LeaseNotFoundError
from rusd.store.mvcc import SnapshotFormatError
from rusd.store.state import Member, Observer, RequestKind, StateMachine, snapshot
from rusd.store.state.loading import Loading
from tests.store.pauses import TINY, longest_step, run_in_steps
from tests.support.requests import decoded


def chunks(cut: snapshot.Cut, between: Callable[[], object] = lambda: None) -> list[bytes]:
    found = []
    while (chunk := cut.dump.next_chunk()) is not None:
        found += [chunk] if chunk else []
        between()
    cut.close()
    return found


@pytest.mark.full
@given(data=st.data())
@settings(max_examples=100, suppress_health_check=list(HealthCheck))
def test_a_loaded_state_is_the_one_that_was_cut(
    requests: Any, make: Callable[..., Any], data: st.DataObject
) -> None:
    machine = make(compacts=data.draw(st.booleans()))
    for step in data.draw(requests):
        machine.apply(step)
    picture, history, hashed = machine.picture(), machine.history(), machine.hash()
    cut = snapshot.cut(machine.machine, 10, 2, {7}, {9})
    for step in data.draw(requests):  # what comes later is not in it
        machine.apply(step)
    loaded = make()
    snapshot.load(loaded.machine, cut.header, chunks(cut))
    loaded.machine.check()
    assert loaded.picture() == picture
    assert loaded.history() == history
    assert loaded.hash() == hashed


@pytest.mark.full
@given(data=st.data())
@settings(max_examples=60, suppress_health_check=list(HealthCheck))
def test_a_loaded_state_behaves_like_the_one_that_was_cut(
    requests: Any, make: Callable[..., Any], data: st.DataObject
) -> None:
    machine, loaded = make(), make()
    for step in data.draw(requests):
        machine.apply(step)
    cut = snapshot.cut(machine.machine, 10, 2, {7}, ())
    snapshot.load(loaded.machine, cut.header, chunks(cut))
    for step in data.draw(requests):
        assert machine.apply(step) == loaded.apply(step)
    assert machine.picture() == loaded.picture()
    assert machine.history() == loaded.history()


def test_writes_between_the_chunks_of_a_large_state_do_not_show(make: Callable[..., Any]) -> None:
    machine = make(compacts=False)

    def put(number: int, size: int) -> None:
        machine.apply((RequestKind.PUT, rpc_pb2.PutRequest(key=b"%05d" % number, value=bytes(size))))

    for number in range(3000):
        put(number, 2000)
    machine.apply((RequestKind.COMPACT, rpc_pb2.CompactionRequest(revision=1500)))
    job = machine.machine.store.compactions[-1]
    picture, history, hashed = machine.picture(), machine.history(), machine.hash()
    cut = snapshot.cut(machine.machine, 10, 2, {7}, ())

    def write_and_compact() -> None:
        put(1, 10)
        machine.apply((RequestKind.DELETE_RANGE, rpc_pb2.DeleteRangeRequest(key=b"0001", range_end=b"0002")))
        machine.apply(
            (RequestKind.COMPACT, rpc_pb2.CompactionRequest(revision=machine.machine.store.current_revision))
        )
        job.step()

    pieces = chunks(cut, write_and_compact)
    assert len(pieces) > 3
    loaded = make()
    snapshot.load(loaded.machine, cut.header, pieces)
    assert (loaded.picture(), loaded.history(), loaded.hash()) == (picture, history, hashed)
    while not job.step():
        pass
    machine.machine.check()


def test_the_header_has_the_log_position() -> None:
    machine = StateMachine()
    cut = snapshot.cut(machine, 12, 3, {9, 7}, {8})
    cut.close()
    header = rusd_pb2.SnapshotHeader.FromString(cut.header)
    assert (header.index, header.term) == (12, 3)
    assert list(header.configuration.voters) == [7, 9]
    assert list(header.configuration.learners) == [8]
    loading = Loading(cut.header)
    assert (loading.index_and_term, loading.configuration) == ((12, 3), ({7, 9}, {8}))


def test_equal_states_have_equal_headers() -> None:
    def header(order: list[int]) -> bytes:
        machine = StateMachine()
        for lease in order:
            machine.apply(RequestKind.LEASE_GRANT, rpc_pb2.LeaseGrantRequest(ID=lease, TTL=60))
        for member in order:
            machine.apply(RequestKind.ALARM, rpc_pb2.AlarmRequest(action=1, memberID=member, alarm=1))
        cut = snapshot.cut(machine, 1, 1, {1}, ())
        cut.close()
        return cut.header

    assert header([3, 1, 2]) == header([1, 2, 3])


def test_a_history_that_does_not_match_the_header_is_refused(make: Callable[..., Any]) -> None:
    machine = make()
    first = snapshot.cut(machine.machine, 1, 1, {7}, ())
    machine.apply((RequestKind.PUT, rpc_pb2.PutRequest(key=b"k")))
    second = snapshot.cut(machine.machine, 2, 1, {7}, ())
    first_chunks, second_chunks = chunks(first), chunks(second)
    with pytest.raises(SnapshotFormatError, match="different revisions"):
        snapshot.load(StateMachine(), first.header, second_chunks)
    with pytest.raises(SnapshotFormatError):
        snapshot.load(StateMachine(), second.header, first_chunks)


def test_a_key_whose_lease_is_not_in_the_snapshot_stays(make: Callable[..., Any]) -> None:
    """As in etcd, whose snapshots can have such keys."""
    machine = make()
    machine.apply((RequestKind.LEASE_GRANT, rpc_pb2.LeaseGrantRequest(ID=5, TTL=60)))
    machine.apply((RequestKind.PUT, rpc_pb2.PutRequest(key=b"k", lease=5)))
    cut = snapshot.cut(machine.machine, 2, 1, {7}, ())
    header = rusd_pb2.SnapshotHeader.FromString(cut.header)
    del header.leases[:]
    loaded = StateMachine()
    snapshot.load(loaded, header.SerializeToString(), chunks(cut))
    record = loaded.store.get(b"k")
    assert record is not None
    assert record.lease == 5
    assert not loaded.leases.exists(5)


def with_leased_keys(*leases: int) -> StateMachine:
    machine = StateMachine(Mock(wraps=Observer()), sizes=TINY)
    for lease in leases:
        machine.apply(RequestKind.LEASE_GRANT, rpc_pb2.LeaseGrantRequest(ID=lease, TTL=60 + lease))
        machine.apply(RequestKind.PUT, decoded(rpc_pb2.PutRequest(key=b"%d" % lease, lease=lease)))
    return machine


def everything(machine: StateMachine) -> tuple[object, ...]:
    return (
        list(map(repr, machine.store.range(b"\0", b"\0").records)),
        (machine.store.current_revision, machine.store.compact_revision),
        [(lease, machine.leases.keys(lease.lease_id)) for lease in machine.leases.states()],
        (machine.members.all(), machine.members.removed(), machine.alarms.active()),
        (machine.auth.state(), machine.cluster_version, machine.downgrade_target),
    )


@pytest.mark.parametrize("downgrade_target", ["", "3.6.0"])
@pytest.mark.parametrize("has_source", [False, True])
def test_a_snapshot_replaces_every_part_of_the_state_in_one_step(
    downgrade_target: str, has_source: bool
) -> None:
    source, machine = with_leased_keys(1, 2, 3, 4, 5), with_leased_keys(5, 6)
    source.leases.checkpoint(2, 7)
    source.store.compact(3)
    source.members.load([Member(1, ("peer",), "one", ("client",)), Member(2, (), is_learner=True)], [3])
    source.alarms.activate(1, rpc_pb2.CORRUPT)
    source.auth.add_user(rpc_pb2.AuthUserAddRequest(name="new"))
    source.cluster_version, source.downgrade_target = "3.7.0", downgrade_target
    machine.members.load([Member(9, ())], [8])
    machine.alarms.activate(9, rpc_pb2.NOSPACE)
    machine.auth.add_user(rpc_pb2.AuthUserAddRequest(name="old"))
    machine.cluster_version = machine.downgrade_target = "3.5.0"
    expected, before, store = everything(source), everything(machine), machine.store

    cut = snapshot.cut(source, 1, 1, {1}, {2})
    loading = Loading(run_in_steps(cut.header_steps), TINY)
    for chunk in chunks(cut):
        loading.feed(chunk)
    if has_source:
        loading.take_keys_from(source)
        assert (source.store.key_count, len(source.leases)) == (0, 0)
    else:
        run_in_steps(loading.finish_steps)
    assert everything(machine) == before
    former_store, former_leases = loading.adopt(machine)

    assert everything(machine) == expected
    assert (former_store, set(former_leases), machine.store.puts) == (store, {5, 6}, 2)
    assert machine.store.sizes is machine.leases.sizes is TINY
    assert machine.observer.password_changed.mock_calls == [call("old")]
    machine.check()


def test_a_closed_cut_holds_neither_the_history_nor_the_leases() -> None:
    machine = with_leased_keys(1)
    cut = snapshot.cut(machine, 1, 1, {1}, ())
    machine.apply(RequestKind.PUT, decoded(rpc_pb2.PutRequest(key=b"1")))
    job = machine.store.compact(3)
    assert not any(job.step() for _ in range(10))
    cut.close()
    assert any(job.step() for _ in range(10))
    machine.leases.revoke(1)
    with pytest.raises(LeaseNotFoundError):
        run_in_steps(cut.header_steps)


def test_no_step_of_writing_or_loading_handles_all_leases() -> None:
    cut = snapshot.cut(with_leased_keys(*range(1, 151)), 1, 1, {1}, ())
    assert max(longest_step(cut.header_steps)) < 150
    loading = Loading(cut.header, TINY)
    for chunk in chunks(cut):
        loading.feed(chunk)
    assert max(longest_step(loading.finish_steps)) < 150


def test_records_that_need_no_decoding_are_loaded_like_chunks() -> None:
    source, machine = with_leased_keys(1, 2), StateMachine()
    cut = snapshot.cut(source, 1, 1, {1}, ())
    loading, records = Loading(cut.header), source.store.range(b"\0", b"\0").records
    first, _, last = chunks(cut)
    loading.feed(first)
    loading.add(list(records))
    loading.feed(last)
    run_in_steps(loading.finish_steps)
    loading.adopt(machine)
    assert everything(machine) == everything(source)
