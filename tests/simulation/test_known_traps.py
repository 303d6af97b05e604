"""Known consistency bugs of etcd, each as a script that fails on a server with that bug.

The list comes from the track record of etcd's robustness tests, and from reports on other Raft
implementations.  Each script runs twice: on a correct server, and on one with the bug.
"""

from collections.abc import Callable

import attrs
import pytest

from etcdpb import rpc_pb2
from rusd.raft import Entry, Message, MessageType, Node
from rusd.store.mvcc import CompactedError, Compaction
from rusd.store.mvcc.index import KeyIndex
from rusd.store.state import RequestKind, StateMachine
from rusd.teaching.learn.mutants import (
    CountsReplacedWrites,
    ForgetsItsTerm,
    ForgetsItsVote,
    ReadsUnconfirmed,
    SkipsPreVote,
    TruncatesWithoutConflict,
)
from tests.raft.builders import append, entries, make_node
from tests.simulation import properties
from tests.simulation.mutants import (
    AnswersBeforeTheSync,
    DropsEventsOfSlowStreams,
    GoesBackInTime,
    NeverSyncs,
    ProgressAheadOfEvents,
    ReadsAtOnce,
    SendsEarlierEvents,
    SendsProgressTooEarly,
    ServesAtOnce,
    SkipsEventsBeforeSnapshots,
    settings_with,
)
from tests.simulation.process import Process
from tests.simulation.properties import Violation
from tests.simulation.scripted import ScriptedCluster
from tests.simulation.world import Settings
from tests.support.requests import decoded

Script = Callable[[Settings], None]


def survives(script: Script, settings: Settings | None = None) -> None:
    script(settings or Settings())


def fails(script: Script, broken: type, *what: str, settings: Settings | None = None) -> None:
    with pytest.raises(Violation) as caught:
        script(settings_with(broken, settings or Settings()))
    assert caught.value.property in what


# -- a write lost on the crash of a single node (etcd issue 14370) --------------------------------

ALONE = Settings(size=1, voters=1)


def a_write_and_a_power_cut(settings: Settings) -> None:
    for milliseconds in range(0, 40, 2):
        cluster = ScriptedCluster(settings, seed=milliseconds)
        answered = cluster.world.clients.answered
        cluster.ask("put", 1, 1, wait=milliseconds)
        acknowledged = cluster.world.clients.newest
        cluster.cut_power(1)
        cluster.wait(5000)
        assert cluster.store(1).current_revision >= acknowledged
        cluster.finish()
        assert cluster.world.clients.answered > answered


def test_a_single_server_loses_no_acknowledged_write_in_a_power_cut() -> None:
    survives(a_write_and_a_power_cut, ALONE)


def test_a_server_that_acknowledges_before_its_sync_is_caught() -> None:
    fails(a_write_and_a_power_cut, NeverSyncs, properties.DURABILITY, settings=ALONE)


# -- progress notifications ahead of events (etcd issue 15220) ------------------------------------


def progress_is_asked_for_while_events_wait(settings: Settings) -> None:
    cluster = ScriptedCluster(settings)
    watcher = cluster.watch(start=0, max_poll_ms=400)
    cluster.wait(1000)
    cluster.put(300)
    cluster.wait(2000)
    assert cluster.world.coverage["progress notifications"] > 3
    assert watcher.is_up_to_date


@pytest.mark.full
def test_progress_follows_the_events_that_it_covers() -> None:
    survives(progress_is_asked_for_while_events_wait)
    fails(progress_is_asked_for_while_events_wait, ProgressAheadOfEvents, properties.WATCH)


# -- a watch that goes back in time after a partition (etcd issue 15271) --------------------------


def a_watched_follower_comes_back_by_a_snapshot(settings: Settings) -> None:
    cluster = ScriptedCluster(settings)
    cluster.put(3)
    follower = cluster.followers[0].host.id
    watcher = cluster.watch(start=2, at=follower)
    cluster.wait(500)
    cluster.put(5)
    cut = cluster.isolate(follower)
    cluster.put(120)
    cluster.world.network.heal(cut)
    cluster.until(lambda: cluster.world.coverage["snapshots installed"])
    cluster.until(lambda: watcher.is_up_to_date)


def test_a_watch_resumes_where_it_was_after_its_server_was_cut_off() -> None:
    survives(a_watched_follower_comes_back_by_a_snapshot)


@pytest.mark.parametrize("broken", [GoesBackInTime, SkipsEventsBeforeSnapshots])
def test_a_watch_that_repeats_or_skips_events_is_caught(broken: type) -> None:
    fails(a_watched_follower_comes_back_by_a_snapshot, broken, properties.WATCH)


# -- events lost under starvation of a stream (etcd issue 17529) ----------------------------------


def a_stream_is_starved(settings: Settings) -> None:
    cluster = ScriptedCluster(settings)
    watcher = cluster.watch(start=2, max_poll_ms=6000)
    cluster.wait(12_000)
    cluster.put(200)
    watcher.hurry()
    cluster.until(lambda: watcher.is_up_to_date)


@pytest.mark.full
def test_a_starved_stream_loses_no_events() -> None:
    survives(a_stream_is_starved)
    fails(a_stream_is_starved, DropsEventsOfSlowStreams, properties.WATCH)


# -- the revision goes down after a crash in a compaction (etcd issue 17780) ----------------------


class CountsWhatIsLeft(Process):
    """Bug: after a restart, the revision is that of the newest key that still exists."""

    def _open(self) -> None:
        super()._open()
        store = self.machine.store
        left = [record.mod_revision for record in store.range(b"\0", b"\0").records]
        store.current_revision = max(left, default=1)
        self.world.safety.installed(self, self.core.applied_index)


def a_crash_in_a_compaction(settings: Settings) -> None:
    for operations in range(1, 12):
        cluster = ScriptedCluster(settings, seed=operations)
        cluster.put(4)
        cluster.ask("delete", 1, 5)  # a key that is not there
        cluster.ask("delete", 1, 30)  # everything: the newest revision is a tombstone's
        revision = cluster.store(1).current_revision
        cluster.ask("compact", 1, 0)
        assert cluster.store(1).compact_revision == revision
        cluster.process(1).do(cluster.process(1).snapshots.take)
        cluster.faults.crash(1, 0.0, 50, 0, True, operations, 300)
        cluster.wait(6000)
        assert cluster.store(1).current_revision >= revision
        cluster.finish()


def test_the_revision_does_not_go_down_after_a_crash_in_a_compaction() -> None:
    survives(a_crash_in_a_compaction, ALONE)
    fails(a_crash_in_a_compaction, CountsWhatIsLeft, properties.STATE_MACHINE_SAFETY, settings=ALONE)


def a_restarted_follower_is_asked(settings: Settings) -> None:
    cluster = ScriptedCluster(settings)
    cluster.put(20)
    follower = cluster.followers[0].host
    cluster.ask("look", follower.id)
    cluster.cut_power(follower.id)
    others = [it for it in cluster.world.hosts if it != follower.id]
    cuts = cluster.world.network.partition([(it, follower.id) for it in others])
    cluster.wait(400)
    cluster.ask("look", follower.id)
    cluster.world.network.heal(cuts)
    cluster.wait(3000)
    cluster.ask("look", follower.id)
    assert cluster.world.coverage["serializable reads"] >= 2


def test_the_revision_of_a_restarted_server_does_not_go_back() -> None:
    survives(a_restarted_follower_is_asked)
    fails(a_restarted_follower_is_asked, ServesAtOnce, properties.SERIALIZABLE)


# -- a missing delete event at the compacted revision (etcd issues 18089, 19179) ------------------


class _Forgetful(KeyIndex):
    """An index that drops all tombstones up to and including the compacted revision."""

    __slots__ = ()

    def forget(self, record: object, revision: int) -> bool:
        newest = super().forget(record, revision)  # type: ignore[arg-type]
        return newest and not record.tombstone  # type: ignore[attr-defined]


class DropsTheLastTombstone(Process):
    """A compaction removes the delete at its own revision."""

    def _open(self) -> None:
        super()._open()
        self.machine.store.index.__class__ = _Forgetful


def a_watch_begins_at_a_compacted_delete(settings: Settings) -> None:
    cluster = ScriptedCluster(settings)
    cluster.put(3)
    cluster.ask("delete", 1, 30)
    deleted = cluster.store(1).current_revision
    cluster.ask("compact", 1, 0)
    cluster.until(lambda: not cluster.store(1).compactions)
    watcher = cluster.watch(start=deleted)
    cluster.until(lambda: watcher.is_up_to_date, milliseconds=2000)
    cluster.put(1)
    cluster.wait(500)
    assert cluster.world.coverage["watch events"] > 1


def test_a_watch_from_the_compacted_revision_gets_the_delete_at_that_revision() -> None:
    survives(a_watch_begins_at_a_compacted_delete, ALONE)
    with pytest.raises((Violation, AssertionError)):
        a_watch_begins_at_a_compacted_delete(settings_with(DropsTheLastTombstone, ALONE))


# -- a watch on a future revision returns old events (etcd issue 20221) ---------------------------


def a_watch_on_a_revision_to_come(settings: Settings) -> None:
    cluster = ScriptedCluster(settings)
    cluster.put(3)
    watcher = cluster.watch(start=20)
    cluster.wait(500)
    cluster.put(30)
    cluster.until(lambda: watcher.is_up_to_date)
    assert watcher.next > 20


def test_a_watch_on_a_future_revision_gets_no_earlier_events() -> None:
    survives(a_watch_on_a_revision_to_come)
    fails(a_watch_on_a_revision_to_come, SendsEarlierEvents, properties.WATCH)


def progress_of_a_watch_to_come(settings: Settings) -> None:
    cluster = ScriptedCluster(settings)
    cluster.put(3)
    cluster.watch(start=60, max_poll_ms=30)
    cluster.wait(20_000)


def test_a_watch_on_a_future_revision_gets_no_earlier_progress() -> None:
    survives(progress_of_a_watch_to_come)
    fails(progress_of_a_watch_to_come, SendsProgressTooEarly, properties.WATCH)


# -- two snapshots received in a short time (etcd issue 18055) -------------------------------------


def snapshots_come_one_after_the_other(settings: Settings) -> None:
    cluster = ScriptedCluster(settings)
    follower, leader = cluster.followers[0], cluster.leader
    cut = cluster.isolate(follower.host.id)
    for _ in range(2):
        cluster.put(60)
        leader.snapshots.request(cluster.snapshot_message(leader, follower))
    cluster.world.network.heal(cut)
    cluster.put(30)
    for _ in range(3):
        message = cluster.snapshot_message(leader, follower)
        leader.do(lambda message=message: leader.snapshots.request(message))  # type: ignore[misc]
        cluster.put(20)
    cluster.finish()
    assert cluster.world.coverage["snapshots installed"] >= 1


def test_snapshots_that_arrive_in_quick_succession_are_installed_in_order() -> None:
    survives(snapshots_come_one_after_the_other)


# -- reading a compacted revision in a transaction (etcd issue 18667) ------------------------------


def test_a_transaction_that_reads_a_compacted_revision_changes_nothing_on_any_server() -> None:
    """It must not matter whether the old history is removed yet, which each server does at its own pace."""
    outcomes = []
    for is_removed in (False, True):
        machine = StateMachine()
        for number in range(5):
            machine.apply(RequestKind.PUT, decoded(rpc_pb2.PutRequest(key=b"k", value=b"%d" % number)))
        job = machine.apply(RequestKind.COMPACT, rpc_pb2.CompactionRequest(revision=5))
        assert isinstance(job, Compaction)
        while is_removed and not job.step():
            pass
        put = rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=b"k", value=b"new"))
        read = rpc_pb2.RequestOp(request_range=rpc_pb2.RangeRequest(key=b"k", revision=3))
        with pytest.raises(CompactedError):
            machine.apply(RequestKind.TXN, decoded(rpc_pb2.TxnRequest(success=[put, read])))
        machine.check()
        outcomes.append((machine.store.current_revision, machine.store.get(b"k")))
    assert [revision for revision, _ in outcomes] == [6, 6]
    assert [record.value for _, record in outcomes if record is not None] == [b"4", b"4"]


# -- stale reads after a pause of the process (etcd issue 20418) ----------------------------------


def a_leader_is_paused(settings: Settings) -> None:
    """Meanwhile, reads and the new leader's messages queue up in its sockets, in any order."""
    for seed in range(8):
        cluster = ScriptedCluster(settings, seed=seed)
        cluster.put(3)
        paused = cluster.leader
        paused.pause(5000)
        cluster.wait(4000)
        assert cluster.leader is not paused
        cluster.put(3)
        for _ in range(30):
            cluster.ask("read", paused.host.id, 2, wait=1)
        cluster.wait(3000)
        cluster.finish()
        assert cluster.world.coverage["linearizable reads"] > 5


@pytest.mark.full
def test_a_leader_that_was_paused_serves_no_stale_reads() -> None:
    survives(a_leader_is_paused)


@pytest.mark.parametrize("broken", [ReadsUnconfirmed, ReadsAtOnce])
def test_a_leader_that_does_not_ask_again_after_a_pause_is_caught(broken: type) -> None:
    fails(a_leader_is_paused, broken, properties.LINEARIZABILITY)


def a_leader_is_paused_while_it_asks(settings: Settings) -> None:
    """The responses to its quorum check after the first pause reach it only after the second pause."""
    for seed in range(8):
        cluster = ScriptedCluster(settings, seed=seed)
        paused = cluster.leader
        paused.pause(300)
        while not paused.core.reads.unconfirmed():
            cluster.wait(1)
        paused.pause(4000)
        cluster.wait(50)
        cluster.isolate(paused.host.id)
        cluster.wait(3949)
        assert cluster.leader is not paused
        paused.tick()  # before it reads its sockets
        cluster.wait(5)
        assert paused.deposed_in == paused.node.term


def test_a_leader_does_not_trust_responses_from_before_its_latest_pause() -> None:
    survives(a_leader_is_paused_while_it_asks)


# -- term or vote not saved -----------------------------------------------------------------------


def voters_crash_after_they_have_voted(settings: Settings) -> None:
    cluster = ScriptedCluster(settings)
    for _ in range(3):
        cluster.put(2)
        cluster.cut_power(cluster.leader.host.id, down=3000)
        cluster.until(cluster.world.leaders)
        for process in cluster.followers:
            cluster.cut_power(process.host.id)
        cluster.wait(5000)
    cluster.finish()


def test_term_and_vote_survive_a_crash() -> None:
    survives(voters_crash_after_they_have_voted)


@pytest.mark.parametrize("broken", [ForgetsItsVote, ForgetsItsTerm, AnswersBeforeTheSync])
def test_a_server_that_forgets_its_term_or_vote_is_caught(broken: type) -> None:
    fails(voters_crash_after_they_have_voted, broken, properties.STABLE_STORAGE)


# -- a leader acknowledges another leader's entry at the same index -------------------------------


def the_disk_is_done_with_an_entry_that_was_replaced(node_class: type[Node]) -> Node:
    node = make_node([1], term=1, commit=1, node_class=node_class)
    node.step(append(1, 1, 1, [Entry(1, 2, data=b"of the old leader")]))
    old = node.ready()
    node.step(append(2, 1, 1, [Entry(2, 2, data=b"of the new leader")], from_=3))
    node.persisted(*old.mark)
    return node


def test_a_sync_for_an_earlier_leader_is_not_acknowledged_to_the_next() -> None:
    node = the_disk_is_done_with_an_entry_that_was_replaced(Node)
    assert node.log.persisted_index == 1
    ready = node.ready()
    assert [entry.term for entry in ready.entries] == [2]
    broken = the_disk_is_done_with_an_entry_that_was_replaced(CountsReplacedWrites)
    assert broken.log.persisted_index == 2
    assert not broken.ready().entries


# -- an append truncates without a conflict -------------------------------------------------------


def an_old_append_comes_again(node_class: type[Node]) -> int:
    node = make_node([1], term=1, commit=1, node_class=node_class)
    first: Message = append(1, 1, 1, entries(1, first=2))
    node.step(first)
    node.step(append(1, 2, 1, entries(1, 1, first=3)))
    ready = node.ready()
    node.persisted(*ready.mark)
    acknowledged = [m.index for m in ready.messages_after_persist if m.type is MessageType.APPEND_RESPONSE]
    assert acknowledged == [2, 4]
    node.step(first)
    return node.last_index


def test_a_repeated_old_append_deletes_no_entries() -> None:
    assert an_old_append_comes_again(Node) == 4
    assert an_old_append_comes_again(TruncatesWithoutConflict) < 4


# -- a pre-vote inflates terms --------------------------------------------------------------------


def a_follower_is_cut_off_for_long(settings: Settings) -> None:
    cluster = ScriptedCluster(settings)
    leader, term = cluster.leader, cluster.leader.node.term
    cut = cluster.isolate(cluster.followers[0].host.id)
    cluster.wait(10_000)
    cluster.world.network.heal(cut)
    cluster.wait(3000)
    if cluster.leader is not leader or leader.node.term != term:
        raise Violation(properties.LEADER_STAYS, f"term {term} became {cluster.leader.node.term}")


def test_a_follower_that_was_cut_off_comes_back_in_the_term_it_left() -> None:
    survives(a_follower_is_cut_off_for_long)
    fails(a_follower_is_cut_off_for_long, SkipsPreVote, properties.LEADER_STAYS)
    no_pre_vote = attrs.evolve(Settings(), pre_vote=False)
    with pytest.raises(Violation):
        a_follower_is_cut_off_for_long(no_pre_vote)
