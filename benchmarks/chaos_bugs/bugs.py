"""Bugs from the lessons of ``rusd learn``, from textbooks, and from etcd's changelog.

Each function imports what it changes, so that a server starts as fast as usual.
"""

import contextlib
from typing import Any

from .planting import Bug, bug, replace


def _mutant(name: str, area: str, scenario: str, mutant: str) -> Bug:
    """Return a bug that makes every Raft node one of :mod:`rusd.teaching.learn.mutants`."""

    def plant() -> None:
        from rusd.raft import Node
        from rusd.teaching.learn import mutants

        def initialise(right: Any, node: Any, *arguments: Any, **options: Any) -> None:
            node.__class__ = getattr(mutants, mutant)
            right(node, *arguments, **options)

        replace(Node, "__init__", initialise)

    return Bug(name, area, scenario, plant)


@bug("storage", "unsynced-snapshot")
def snapshot_unsynced() -> None:
    """The content of a snapshot file is never synced."""
    from rusd.member.storage.snapshot import SnapshotWriter

    class Unsynced:
        def __init__(self, file: object) -> None:
            self._file = file

        def sync(self) -> None:
            pass

        def __getattr__(self, name: str) -> Any:
            return getattr(self._file, name)

    replace(SnapshotWriter, "_open_file", lambda right, writer: Unsynced(right(writer)))


@bug("storage", "failed-sync")
def sync_errors_ignored() -> None:
    """A failed sync of the log counts as done."""
    from rusd.member.storage.files import SegmentFiles

    def sync(right: Any, files: object) -> None:
        with contextlib.suppress(OSError):
            right(files)

    replace(SegmentFiles, "sync", sync)


@bug("storage", "compacted-restart")
def revision_from_keys() -> None:
    """After a start, the revision is that of the newest key that exists.  etcd had this until 3.5.14."""
    from rusd.store.state.loading import Loading

    def adopt(right: Any, loading: Any, machine: Any) -> Any:
        records = loading._loader._records
        if records and records[-1].tombstone and records[-1].mod_revision == loading._store.compact_revision:
            loading._store.current_revision -= 1
        return right(loading, machine)

    replace(Loading, "adopt", adopt)


@bug("leases", "received-snapshot")
def snapshot_loses_lease_keys() -> None:
    """A member that loads a snapshot does not attach the keys to their leases again."""
    from rusd.store.mvcc import Loader

    replace(Loader, "_note_leases", lambda *_: None)


@bug("leases", "paused-leader")
def old_leader_revokes() -> None:
    """A leader that was paused revokes leases by its old timers.  etcd had this until 3.5.13."""
    from etcdpb import rpc_pb2
    from rusd.server.background.leases import LeaseExpiry
    from rusd.store.state import RequestKind

    overdue: set[int] = set()

    def follow(right: Any, expiry: Any) -> None:
        overdue.update(expiry._lessor.overdue(expiry._clock.monotonic()))
        overdue.intersection_update(expiry._lessor.by_expiry())
        right(expiry)
        if not expiry._replica.is_leader:
            for lease in overdue:  # again and again, because a proposal right after the pause is often lost
                expiry._propose(RequestKind.LEASE_REVOKE, rpc_pb2.LeaseRevokeRequest(ID=lease), expiry._done)

    replace(LeaseExpiry, "follow_leadership", follow)


@bug("watches", "past-watchers")
def progress_overtakes() -> None:
    """A watcher that is behind gets a progress notification at once.  etcd had this until 3.5.8."""
    from rusd.store.watch.stream import WatchStream

    replace(WatchStream, "_is_synced", lambda *_: True)


@bug("watches", "received-snapshot")
def snapshot_skips_events() -> None:
    """Watchers miss the events that their member gets as part of a snapshot."""
    from rusd.store.watch.stream import WatchStream

    replace(
        WatchStream, "history_replaced", lambda right, stream, _: right(stream, stream._hub.current_revision)
    )


@bug("watches", "compacted-watchers")
def compaction_drops_deletion() -> None:
    """A watch from the compacted revision misses a deletion at that revision.  etcd had this until 3.5.16."""
    from rusd.store.mvcc import Store

    def changes_since(right: Any, store: Any, *arguments: int) -> Any:
        records = right(store, *arguments)
        return [one for one in records if not (one.tombstone and one.mod_revision == store.compact_revision)]

    replace(Store, "changes_since", changes_since)


BUGS = (
    _mutant("votes-twice", "Raft", "two-candidates", "VotesTwice"),
    _mutant("votes-for-any-log", "Raft", "lagging-candidate", "VotesForAnyLog"),
    _mutant("forgets-its-vote", "Raft", "forgotten-vote", "ForgetsItsVote"),
    _mutant("no-consistency-check", "Raft", "diverged-log", "SkipsTheConsistencyCheck"),
    _mutant("commits-old-terms", "Raft", "figure-8", "CommitsOldTerms"),
    _mutant("answers-before-sync", "storage", "unsynced-follower", "AnswersEarly"),
    _mutant("counts-itself-early", "storage", "unsynced-leader", "CountsItselfEarly"),
    snapshot_unsynced,
    sync_errors_ignored,
    revision_from_keys,
    _mutant("reads-unconfirmed", "reads", "deposed-leader", "ReadsUnconfirmed"),
    _mutant("reads-too-soon", "reads", "new-leader", "ReadsTooSoon"),
    _mutant("counts-old-heartbeats", "reads", "late-answers", "CountsOldHeartbeats"),
    snapshot_loses_lease_keys,
    old_leader_revokes,
    progress_overtakes,
    snapshot_skips_events,
    compaction_drops_deletion,
)
