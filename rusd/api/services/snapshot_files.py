"""Snapshots for clients: files that a real etcd can restore (``etcdctl snapshot save``).

The file is generated as it is sent, so it needs no disk space.  Its first pages and the first message depend
on its size, which is computed in a dry run.  The history is unpinned before the dry run, so a slow client
doesn't hold back compactions.
"""

from __future__ import annotations

import contextlib
import hashlib
from collections.abc import Callable, Iterator
from functools import partial
from importlib import import_module
from typing import TYPE_CHECKING

import trio

from rusd.base.histogram import Histogram, doubling
from rusd.base.steps import TimeBudget
from rusd.base.tasks.timeouts import finish_by
from rusd.base.wire import LENGTH_DELIMITED, VARINT, length_delimited, tag, varint, varint_field
from rusd.environment import WorkerThreads
from rusd.rpc.grpc import Code, StatusError
from rusd.store.state import snapshot as state_snapshot
from rusd.version import storage_version

if TYPE_CHECKING:
    from rusd.api.services.context import Context
    from rusd.environment import Threads
    from rusd.etcd_files.backend import Contents
    from rusd.rpc.grpc import Responses

BLOB_BYTES = 32 * 1024
"""The number of file bytes sent per message, as in etcd."""

_SLICES_PER_ITERATION = 4
"""How many slices of the file are produced per event loop iteration.

A slice takes less than a millisecond, while a busy server's other work takes several per iteration.  With
only one slice per iteration, a backup under load takes three times as long (benchmark "backup").
"""

# SnapshotResponse
_REMAINING, _BLOB, _VERSION = tag(2, VARINT), tag(3, LENGTH_DELIMITED), tag(4, LENGTH_DELIMITED)


class SnapshotFiles:
    """Streams snapshot files to clients.

    Each transfer keeps its unsent records in memory, even after a compaction, so at most ``max_files`` run at
    a time.  Additional calls wait, and are refused after ``patience_seconds``.  A transfer is aborted if its
    client reads nothing for half that time.  ``open_file`` has no effect.
    """

    def __init__(
        self,
        context: Context,
        open_file: object = None,
        threads: Threads | None = None,
        *,
        max_files: int = 4,
        patience_seconds: float = 300.0,
    ) -> None:
        self._context = context
        self._threads = threads or WorkerThreads()
        self._max_files = max_files
        self._slots = trio.Semaphore(max_files)
        self._patience_seconds = patience_seconds
        self.seconds = Histogram(doubling(0.01, 17))
        """How long it took to send each snapshot."""

    async def send(self, responses: Responses, check: Callable[[], None] = lambda: None) -> None:
        """Send the current state, followed by the file's SHA-256.

        ``check`` is called just before the state is captured, with no checkpoint in between, and may raise an
        error to refuse the request.  Raises :class:`~rusd.rpc.grpc.StatusError` if the wait for other
        snapshot transfers times out.
        """
        clock = self._context.clock
        with contextlib.ExitStack() as held:
            try:
                deadline = clock.monotonic() + self._patience_seconds
                await finish_by(clock, deadline, partial(self._acquire_slot, held))
            except trio.TooSlowError:
                text = f"etcdserver: {self._max_files} snapshots are already being sent; try again later"
                raise StatusError(Code.RESOURCE_EXHAUSTED, text) from None
            await self._send_file(responses, check)

    async def _acquire_slot(self, held: contextlib.ExitStack) -> None:
        await self._slots.acquire()
        held.callback(self._slots.release)

    async def _send_file(self, responses: Responses, check: Callable[[], None]) -> None:
        context = self._context
        replica, machine, work = context.replica, context.machine, context.work
        started = context.clock.monotonic()
        # Most servers never need this module, and importing it would block the event loop for too long.
        await self._threads.run(import_module, "rusd.etcd_files.backend")
        from rusd.etcd_files.backend import Contents

        await replica.wait_between_entries()
        check()
        version = storage_version(machine.cluster_version)
        members = machine.members.all()
        state = state_snapshot.cut(
            machine,
            replica.applied_index,
            replica.core.applied_term,
            voters=[member.id for member in members if not member.is_learner],
            learners=[member.id for member in members if member.is_learner],
        )
        budget = TimeBudget(0, work.sizes)
        with contextlib.ExitStack() as garbage:
            with contextlib.closing(state):
                contents = Contents(state.summary, version)
                garbage.callback(work.discard, contents.history)
                garbage.callback(work.discard, contents.leases)
                await work.run(
                    contents.collect_steps(state, budget), budget, slices_per_turn=_SLICES_PER_ITERATION
                )
            meta_pages, size = await work.run(
                contents.measure_steps(budget), budget, slices_per_turn=_SLICES_PER_ITERATION
            )
            about = {"total_bytes": size, "storage_version": version}
            context.log.info("sending database snapshot to client", **about)
            with replica.delays.transfer(size):
                await self._send_pages(contents, meta_pages, size, version, responses)
        took = context.clock.monotonic() - started
        self.seconds.observe(took)
        context.log.info("successfully sent database snapshot to client", **about, took=f"{took:.6f}s")

    async def _send_pages(
        self, contents: Contents, meta_pages: bytes, size: int, version: str, responses: Responses
    ) -> None:
        from rusd.etcd_files.bbolt import Writer

        clock, work, patience = self._context.clock, self._context.work, self._patience_seconds
        writer, budget, blobs = Writer(), TimeBudget(0, work.sizes), _Blobs(meta_pages, size, version)
        steps = contents.write_steps(writer, budget)

        unsent: Iterator[bytes] = iter(())
        is_written = False

        async def send_for_a_while() -> bool:
            """Send more of the file, and return whether it is complete.

            Several steps share one deadline, because setting one per step would be too slow.
            """
            nonlocal unsent, is_written
            stop = clock.monotonic() + patience / 1000
            while clock.monotonic() <= stop:
                has_room = False  # once the client has taken the previous pages, all of these are queued
                for message in unsent:
                    has_room = has_room or responses.writable
                    if has_room:
                        responses.send_nowait(message)
                        continue
                    await responses.send(message)
                    if clock.monotonic() > stop:
                        return False
                if is_written:
                    return True
                async with work.turn():
                    budget.left = _SLICES_PER_ITERATION * budget.sizes.turn_records
                    is_written = next(steps, True) is True
                if is_written and writer.finish() != meta_pages:
                    raise AssertionError("the snapshot differs from its dry run")
                unsent = blobs.messages(writer.take(), is_end=is_written)
            return False

        try:
            while not await finish_by(clock, clock.monotonic() + patience / 2, send_for_a_while):
                pass
        except trio.TooSlowError:
            raise StatusError(Code.UNAVAILABLE, "the client stopped reading the snapshot") from None


class _Blobs:
    """Splits a snapshot file into messages, and hashes it.

    ``meta_pages`` is the start of the file, and ``size`` is the file's length in bytes.
    """

    def __init__(self, meta_pages: bytes, size: int, version: str) -> None:
        self.remaining = size
        self._end = length_delimited(_VERSION, version.encode()) if version else b""
        self._digest = hashlib.sha256()
        self._rest: list[bytes | memoryview] = [meta_pages]  # too short to fill a message

    def messages(self, pages: list[bytes], *, is_end: bool) -> Iterator[bytes]:
        """Yield the messages for ``pages``.  If ``is_end`` is true, the final message carries the hash."""
        rest = self._rest
        length = sum(map(len, rest))
        for page in pages:
            rest.append(page)
            length += len(page)
            if length >= BLOB_BYTES:
                data = memoryview(b"".join(rest))
                while len(data) >= BLOB_BYTES:
                    yield self._next(data[:BLOB_BYTES])
                    data = data[BLOB_BYTES:]
                rest[:], length = [data], len(data)
        if is_end:
            if length:
                yield self._next(b"".join(rest))
            yield self._message(self._digest.digest())

    def _next(self, blob: bytes | memoryview) -> bytes:
        self._digest.update(blob)
        self.remaining -= len(blob)
        return self._message(blob)

    def _message(self, blob: bytes | memoryview) -> bytes:
        """Encode a ``SnapshotResponse``, copying ``blob`` once where protobuf would copy it three times."""
        head = varint_field(_REMAINING, self.remaining)
        return b"".join((head, _BLOB, varint(len(blob)), blob, self._end))
