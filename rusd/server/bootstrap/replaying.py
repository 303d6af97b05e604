"""Replays a long log at startup, in about as much memory as the member needed while it wrote that log.

Raft holds every entry in memory until it is applied, and the log on disk can be many times larger than the
state.  So the committed entries are applied while they are read, before Raft starts.  To the rest of the
server, the result looks like a newer snapshot.
"""

import contextlib
from collections import deque

import attrs

from rusd.base.steps import BYTES_PER_RECORD, Steps, TimeBudget, is_steps
from rusd.member.replica.applier import ENTRY_COST, ENTRY_ERRORS, apply_entry, begins_pair
from rusd.member.storage import Recovered, SnapshotMarker, Wal
from rusd.raft import Configuration, Entry, EntryType, decode_configuration
from rusd.raft.log import DEFAULT_MAX_BYTES
from rusd.store.mvcc import Compaction
from rusd.store.state import RequestKind, StateMachine, proposal


def replay_steps(
    machine: StateMachine, wal: Wal, recovered: Recovered, budget: TimeBudget, *, max_entries: int
) -> Steps[tuple[Recovered, int]]:
    """Read the entries after the snapshot in ``machine``, and apply the committed ones if the log is long.

    Returns the log that Raft starts with, and the index of the last applied entry.  That log has up to
    ``max_entries`` applied entries for followers that lag, and its marker stands for all earlier ones.
    """
    base = recovered.marker or SnapshotMarker(0, 0, Configuration())
    is_short = _is_short(wal, base.index, machine.sizes.short_log_bytes)
    applied = base.index if is_short else _last_applicable(wal, base.index)
    index, term, configuration = base.index, base.term, base.configuration
    kept: deque[Entry] = deque()
    kept_bytes = 0
    with contextlib.closing(wal.stream(base.index + 1, applied + 1)) as entries:
        for entry in entries:
            yield from apply_steps(machine, entry, budget)
            kept.append(entry)
            kept_bytes += len(entry.data)
            while len(kept) > max_entries or kept_bytes > DEFAULT_MAX_BYTES:
                oldest = kept.popleft()
                kept_bytes -= len(oldest.data)
                index, term = oldest.index, oldest.term
                if oldest.type == EntryType.CONFIGURATION:
                    configuration, _ = decode_configuration(oldest.data)
            if budget.spend(ENTRY_COST + len(entry.data) // BYTES_PER_RECORD):
                yield
    kept += wal.entries(applied + 1, wal.last_index + 1)
    marker = SnapshotMarker(index, term, configuration)
    return attrs.evolve(recovered, marker=marker, entries=list(kept)), applied


def _is_short(wal: Wal, snapshot_index: int, max_bytes: int) -> bool:
    """Return whether the replica can apply the log after the snapshot, as it applies new entries.

    With several compactions it could outrun the compactor, even in a small log.  For example, a put with
    ``ignore_value`` takes a few bytes in the log, but copies a value of any size.
    """
    if wal.bytes_after(snapshot_index) > max_bytes:
        return False
    entries = wal.entries(snapshot_index + 1, wal.last_index + 1)
    kinds = [
        proposal.read_head(each.data)[0] for each in entries if each.type == EntryType.NORMAL and each.data
    ]
    return kinds.count(RequestKind.COMPACT) <= 1


def _last_applicable(wal: Wal, snapshot_index: int) -> int:
    """Return the stored commit index, or the index before it if it would split a pair of entries."""
    commit = wal.hard_state.commit
    if commit <= snapshot_index:
        return snapshot_index
    (last,) = wal.entries(commit, commit + 1)
    return commit - 1 if begins_pair(last) else commit


def apply_steps(machine: StateMachine, entry: Entry, budget: TimeBudget) -> Steps[None]:
    """Apply a committed entry without a replica.  Raises :class:`ValueError` if the entry is damaged.

    Compactions are left unfinished as long as their records take little memory.
    """
    try:
        result = apply_entry(machine, entry, budget)
        if is_steps(result):
            yield
            result = yield from result
    except ENTRY_ERRORS:
        return
    if isinstance(result, Compaction):
        result.skip_hash()  # etcd also forgets these hashes at a restart
        if machine.store.has_much_garbage:
            yield from result.steps(budget)
