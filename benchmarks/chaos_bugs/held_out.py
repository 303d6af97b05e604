"""Bugs that a model wrote without seeing the scenarios.

``docs/evidence.md`` says how many of them the scenarios found at the time.
"""

# mypy: disable-error-code="method-assign"

from typing import Any

from .planting import bug


@bug("Raft", "forgotten-vote")
def keeps_conflicting_entries() -> None:
    """If an append reaches beyond its log, a follower adds the new end without checking the overlap."""
    from rusd.raft.log import Log

    original = Log.find_conflict

    def find_conflict(self: Any, entries: Any) -> Any:
        if entries and entries[-1].index > self.last_index:
            return sum(entry.index <= self.last_index for entry in entries)
        return original(self, entries)

    Log.find_conflict = find_conflict


@bug("Raft", "even-split")
def half_is_a_majority() -> None:
    """A majority is computed as half of the voters, rounded up, which is too few for two or four voters."""
    from rusd.raft import quorum

    quorum.majority = lambda size: max(1, (size + 1) // 2)


@bug("storage", "diverged-log")
def wal_never_overwrites() -> None:
    """The log on disk ignores entries whose index it already has, so a restart brings replaced ones back."""
    from rusd.member.storage.wal import Wal

    original = Wal.write

    def write(self: Any, hard_state: Any, entries: Any) -> Any:
        original(self, hard_state, [entry for entry in entries if entry.index > self.last_index])

    Wal.write = write


@bug("storage", "compacted-restart")
def snapshot_forgets_compaction() -> None:
    """A member that loads a snapshot forgets the compaction, and serves the history that has holes."""
    from rusd.store.mvcc.store import NEVER_COMPACTED
    from rusd.store.state.loading import Loading

    original = Loading.adopt

    def adopt(self: Any, machine: Any) -> Any:
        former = original(self, machine)
        machine.store.compact_revision = NEVER_COMPACTED
        return former

    Loading.adopt = adopt


@bug("reads", "catching-up")
def read_index_capped_at_own_log() -> None:
    """A follower caps the leader's read index at the end of its own log, so it answers while it is behind."""
    from rusd.raft.messages import ReadState
    from rusd.raft.reads import Reads

    def on_read_index_response(self: Any, message: Any) -> Any:
        self._reads.append(ReadState(min(message.index, self.log.last_index), message.context))

    Reads.on_read_index_response = on_read_index_response


@bug("leases", "changing-leaders")
def reelected_leader_keeps_lease_timers() -> None:
    """A member that leads again uses its old lease deadlines, although other leaders have renewed since."""
    from rusd.store.lease.lessor import Lessor

    original_promote, original_demote = Lessor.promote, Lessor.demote
    kept: dict[object, dict[int, float]] = {}  # by lessor

    def demote(self: Any) -> Any:
        if self.primary:
            kept[self] = {lease_id: timer.expiry for lease_id, timer in self._timers.items()}
        original_demote(self)

    def promote(self: Any, now: Any, extend: Any, **_options: Any) -> Any:
        original_promote(self, now, extend)
        for lease_id, expiry in kept.pop(self, {}).items():
            if (timer := self._timers.get(lease_id)) is not None:
                timer.expiry = timer.due = expiry + extend
                self._schedule(timer)

    Lessor.promote, Lessor.demote = promote, demote


@bug("leases", "received-snapshot")
def restored_leases_have_no_keys() -> None:
    """Keys from a snapshot are not attached to their leases again, so on that member they outlive them."""
    from rusd.store.lease.store import LeaseStore

    original = LeaseStore.take_over

    def take_over(self: Any, other: Any) -> Any:
        for lease_id in other.ids():
            for key in other.keys(lease_id):
                other.detach(key, lease_id)
        return original(self, other)

    LeaseStore.take_over = take_over


@bug("watches", "received-snapshot")
def watchers_jump_over_snapshot() -> None:
    """When a follower installs a snapshot, its open watches continue after it and miss the events in it."""
    from rusd.store.watch.hub import WatchHub

    original = WatchHub.history_replaced

    def history_replaced(self: Any, history: Any) -> Any:
        self.current_revision = history.current_revision
        original(self, history)

    WatchHub.history_replaced = history_replaced


@bug("watches", "compacted-watchers")
def compaction_drops_last_delete() -> None:
    """A compaction also removes a delete exactly at its revision, so a watch from there misses that event."""
    from rusd.store.mvcc.index import KeyIndex
    from rusd.store.mvcc.store import Store

    original_forget, original_retained = KeyIndex.forget, Store.retained

    def forget(self: Any, record: Any, revision: Any) -> Any:
        stays = original_forget(self, record, revision)
        if stays and record.tombstone:
            return original_forget(self, record, revision + 1)
        return stays

    def retained(self: Any, record: Any, compact_revision: Any) -> Any:
        if record.tombstone and record.mod_revision == compact_revision:
            return False
        return original_retained(self, record, compact_revision)

    KeyIndex.forget, Store.retained = forget, retained


BUGS = (
    keeps_conflicting_entries,
    half_is_a_majority,
    wal_never_overwrites,
    snapshot_forgets_compaction,
    read_index_capped_at_own_log,
    reelected_leader_keeps_lease_timers,
    restored_leases_have_no_keys,
    watchers_jump_over_snapshot,
    compaction_drops_last_delete,
)
