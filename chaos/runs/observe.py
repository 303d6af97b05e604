"""Background tasks that record changes, leaders, hashes and the tool's stalls, and limit its memory use."""

import math
from collections.abc import Sequence

import trio

from etcdpb import rpc_pb2

from ..checkers import durability, ledger, log
from ..checkers.judge import has_failed
from ..clients.client import CallError
from ..clients.session import Session
from ..clients.watching import AGAIN_SECONDS, Watcher
from ..faults import Stage
from ..history import (
    FREQUENT,
    STALL,
    UNKNOWN,
    Edges,
    Fault,
    Hash,
    History,
    Operation,
    Record,
    Recorder,
    Trouble,
    Watch,
    WatchEnd,
)

STATUS_SECONDS = 0.5
TICK_SECONDS = 0.25
STALL_SECONDS = 1.0
PUNCTUAL_SECONDS = 0.1
_HASH = "/etcdserverpb.Maintenance/HashKV"
HASH_SECONDS = 30.0
RECENT_RECORDS = 4_000
"""The minimum number of recent records to keep in memory, which covers about half a minute.

Up to twice as many are kept, and checking those takes 50 ms.
"""
READER = "all keys"
"""The name of the client that reads all keys after a gap and before each of the user's scripts."""
LEAD_REVISIONS = 10
"""How many extra revisions a watcher skips to get ahead of a client that keeps compacting.

The skip grows by this amount each time that a further compaction ends the stream before its first event.
"""


async def watch_all_keys(watcher: Watcher, reader: Session | None, silence: float = math.inf) -> None:
    """Run a watcher of all keys until cancelled, even if another client keeps compacting.

    After a gap, ``reader`` reads all keys, so that the checks can resume from there.  A stream is reopened
    after ``silence`` seconds without an event.
    """

    async def end_if_silent(scope: trio.CancelScope) -> None:
        seen = None
        while seen != watcher.next:
            seen = watcher.next
            await trio.sleep(silence)
        scope.cancel()

    async def read_after_gaps(session: Session) -> None:
        revision = 0
        while True:
            await trio.sleep(AGAIN_SECONDS)
            if revision < gap_end and (answer := await session.do(log.ALL_KEYS)):
                revision = answer.revision

    misses = gap_end = 0
    async with trio.open_nursery() as nursery:
        if reader is not None:
            nursery.start_soon(read_after_gaps, reader)
        while True:
            compacted, start = 0, max(watcher.next, watcher.resumes_at)
            async with trio.open_nursery() as stream:
                stream.start_soon(end_if_silent, stream.cancel_scope)
                compacted = await watcher.one_stream()
                stream.cancel_scope.cancel()
            watcher.client.disconnect()
            if watcher.next > start:
                misses = 0
            if compacted:
                watcher.resumes_at += LEAD_REVISIONS * misses
                misses, gap_end = misses + 1, watcher.resumes_at - 1
            await trio.sleep(0 if compacted else AGAIN_SECONDS)


async def watch_status(stage: Stage, member: int) -> None:
    """Record the status of ``member`` twice a second, until cancelled."""
    while True:
        async with stage.client(member) as client:
            while True:
                try:
                    await stage.status(client, member, STATUS_SECONDS)
                except CallError:
                    break
                await trio.sleep(STATUS_SECONDS)
        await trio.sleep(STATUS_SECONDS)


async def watch_self(recorder: Recorder) -> None:
    """Record a stall whenever this process could not run for a while, until cancelled.

    During a stall, no client can receive a response, and no data passes through the proxies.  A stall excuses
    a late lease expiry, but does not count as a fault.
    """
    begun, lost = recorder.now(), 0.0
    while True:
        asleep = recorder.now()
        try:
            await trio.sleep(TICK_SECONDS)
        finally:  # a stall can make a deadline pass, which cancels this task
            late = recorder.now() - asleep - TICK_SECONDS
            lost += late  # a throttled process has many short delays in a row
            if lost > STALL_SECONDS:
                text = f"the tool itself stalled for {lost:.1f} s"
                recorder.add(Fault(STALL, begun, recorder.now(), text))
            if lost > STALL_SECONDS or late < PUNCTUAL_SECONDS:
                begun, lost = recorder.now(), 0.0


async def forget_old(recorder: Recorder, max_records: int = RECENT_RECORDS) -> None:
    """Periodically drop old records of the frequent types from memory, until cancelled.

    Between ``max_records`` and twice that many are kept.  ``has_failed`` and ``longest_pause`` still cover
    the whole run, and all records remain in the file.
    """
    history, limit = recorder.history, 2 * max_records
    while True:
        await trio.sleep(STATUS_SECONDS)
        if len(history.records) > limit:
            _forget(history, max_records)
            limit = len(history.records) + max_records


def _forget(history: History, max_records: int) -> None:
    history.forgotten.has_failed = has_failed(history)
    old = History(history.records[:-max_records], history.edges)
    revision, operations = log.last_revision(old), ledger.latest_writes(old.operations)
    if ledger.applies_to(history):
        history.edges = log.edges_at(log.build(old), revision)
        operations += ledger.unanswered_deletions(old.operations)
    else:  # no other check of a running test needs the keys
        history.edges = Edges(revision=revision)
    if history.is_external:
        unanswered = (one.request for one in old.operations if one.outcome == UNKNOWN)
        history.forgotten.unanswered_puts |= ledger.possible_puts(unanswered)
    needed = {one.id for one in operations}
    closed = {(end.watcher, end.session) for end in old.of(WatchEnd)}

    def is_needed(record: Record) -> bool:
        match record:
            case Operation():
                return record.id in needed
            case Watch():
                return (record.watcher, record.session) not in closed
        return not isinstance(record, FREQUENT)

    history.records[:-max_records] = filter(is_needed, old.records)
    times = history.forgotten.writes
    times.extend([at for at in durability.answered(old) if not times or at > times[-1]])


async def compare_hashes(stage: Stage, revision: int, members: Sequence[int] | None = None) -> None:
    """Record the hash at ``revision`` of each of ``members`` (by default, all members).

    A missing hash is recorded as a :class:`Trouble`.  This waits until the members are compacted at the same
    revision, because only then are their hashes comparable.
    """
    members = range(stage.cluster.size) if members is None else members
    hashes: list[Hash | None] = [None] * len(members)
    with trio.move_on_after(HASH_SECONDS):
        while True:
            hashes = [await _hash(stage, member, revision) for member in members]
            known = [one for one in hashes if one is not None]
            if len(known) == len(hashes) and len({one.compacted for one in known}) == 1:
                break
            await trio.sleep(STATUS_SECONDS)
    for member, found in zip(members, hashes, strict=True):
        if found is None:
            stage.recorder.add(
                Trouble(stage.recorder.now(), f"n{member} did not return its hash at revision {revision}")
            )
        else:
            stage.recorder.add(found)


async def _hash(stage: Stage, member: int, revision: int) -> Hash | None:
    request = rpc_pb2.HashKVRequest(revision=revision)
    async with stage.client(member) as client:
        try:
            response = await client.call(_HASH, request, rpc_pb2.HashKVResponse)
        except CallError:
            return None
    return Hash(member, stage.recorder.now(), revision, response.hash, response.compact_revision)
