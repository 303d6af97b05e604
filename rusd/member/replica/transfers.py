"""Sending snapshots to followers, and receiving snapshots from the leader.

The leader deletes old entries from its log.  If a follower still needs a deleted entry, the leader sends a
snapshot first, and then the entries after the snapshot.

**Sending.**  The leader encodes its current state chunk by chunk, as fast as the follower takes the chunks.
It writes no file first, so both members work at the same time.  Later compactions wait until the last
chunk is encoded.  The leader keeps the entries after the snapshot until the follower is up to date, or
until the follower has made no progress for :data:`STALL_TIMEOUT_SECONDS`.

**Receiving.**  The follower writes the snapshot to a file.  At the same time, it loads the data into memory,
to make sure that the snapshot is not damaged.  Four steps follow:

1. The file is synced.
2. Raft accepts the snapshot.
3. All old entries are deleted from the log, and the log is synced.
4. The loaded state replaces the old state, in the same time slice in which step 3 ends.

If the server crashes before the end of step 3, the next start uses the old log and the old state.  If the
server crashes later, the next start uses the new log and the new state.  A mixture is impossible.
"""

import contextlib
import errno
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from functools import partial

import trio
from google.protobuf.message import DecodeError

from rusd.base.byte_sizes import readable_size
from rusd.base.histogram import Histogram, doubling
from rusd.base.steps import TimeBudget
from rusd.base.tasks.serial_queue import pass_point
from rusd.base.tasks.signal import Signal
from rusd.base.tasks.together import with_background
from rusd.environment.system.usage import resident_memory
from rusd.member.replica.peers import PeerError
from rusd.member.replica.snapshotter import new_snapshot_file
from rusd.member.storage import StorageError
from rusd.member.storage.snapshot import SnapshotName
from rusd.raft import Flow, Role, Snapshot
from rusd.store.mvcc import SnapshotFormatError
from rusd.store.state.loading import Loading
from rusd.store.state.snapshot import cut
lazy from rusd.base.logs import Logger
lazy from rusd.base.tasks.long_work import LongWork
lazy from rusd.environment import Environment, Threads
lazy from rusd.member.replica.peers import Peers
lazy from rusd.member.replica.replica import Replica
lazy from rusd.member.replica.snapshotter import Snapshotter
lazy from rusd.member.storage.datadir import DataDir
lazy from rusd.member.storage.snapshot import SnapshotWriter
lazy from rusd.raft import Message
lazy from rusd.store.mvcc import Dump
lazy from rusd.store.state import StateMachine

STALL_TIMEOUT_SECONDS = 30.0
"""How long the leader keeps entries for a follower that stalls after receiving a snapshot."""

LONGEST_PAUSE_SECONDS = 5.0
"""The maximum delay between attempts to send a snapshot to a follower."""

NEAR_ENTRIES = 500
"""A follower counts as up to date if it is missing at most this many entries."""


class SnapshotTransfers:
    """Sends and receives the snapshots of one replica.

    ``machine`` is the state machine.  Its state is replaced when a received snapshot is installed.
    """

    def __init__(
        self,
        replica: Replica,
        snapshotter: Snapshotter,
        peers: Peers,
        *,
        data_dir: DataDir,
        machine: StateMachine,
        environment: Environment,
        log: Logger,
        work: LongWork,
        tick_interval: float,
    ) -> None:
        self._replica = replica
        self._node = replica.core.node
        self._snapshotter = snapshotter
        self._data_dir = data_dir
        self._peers = peers
        self._machine = machine
        self._clock = environment.clock
        self._threads = environment.threads
        self._reach = environment.reach
        self._pass = partial(pass_point, environment.reach, environment.clock)
        self._log = log
        self._usable_memory = environment.usable_memory
        self._has_warned_of_memory = False  # since the last installation
        self._work = work
        self._tick_interval = tick_interval
        self._requests: dict[int, Message] = {}  # by follower id
        self._sending: set[int] = set()  # ids of the followers that are receiving a snapshot
        self._pauses: dict[int, float] = {}  # delay after the next failure, by follower id
        self._due = Signal()
        self._loaded: dict[Snapshot, _LoadedSnapshot] = {}  # snapshots that are not installed yet
        self._installations = trio.lowlevel.ParkingLot()
        self.sent: dict[int, TransferCounts] = {}
        """Metrics for sent snapshots, by follower id."""
        self.received: dict[int, TransferCounts] = {}
        """Metrics for received snapshots, by leader id."""
        self.sync_seconds = Histogram(doubling(0.001, 14))
        """A histogram of sync durations for received snapshots.  Each snapshot takes several syncs."""

    async def run(self) -> None:
        """Send the snapshots that were requested.  Runs until cancelled."""
        async with trio.open_nursery() as nursery:
            while True:
                await self._due.wait()
                while self._requests:
                    peer, message = self._requests.popitem()
                    self._sending.add(peer)
                    nursery.start_soon(self._bring_up_to_date, message, name=f"send a snapshot to {peer:x}")

    # -- sending ----------------------------------------------------------------------

    def request(self, message: Message) -> None:
        """Called when Raft wants to send a snapshot to a follower.

        ``message.to`` is the id of the follower.  The snapshot's index must be at least ``message.index``,
        because the leader has deleted the entries up to ``message.index``.
        """
        peer = message.to
        self._node.keep_log(peer, message.index)
        if peer not in self._sending:
            self._requests[peer] = message
            self._due.set()

    async def _bring_up_to_date(self, message: Message) -> None:
        """Send a snapshot to a follower, and keep the later entries until the follower has received them."""
        peer = message.to
        try:
            sent = await self._send(message)
            self._pauses.pop(peer, None)
        except (PeerError, OSError) as error:
            sent = False
            fields = self._log_fields(peer, self._node.applied_index)
            self._log.warn("failed to send database snapshot", **fields, error=error)
            await self._pause_after_failure(peer)
        finally:
            self._sending.discard(peer)
            self._node.report_snapshot(peer)
        self._replica.wake()
        if sent:
            await self._wait_until_caught_up(peer, message.term)
        if peer not in self._sending and peer not in self._requests:
            self._node.release_log(peer)

    async def _send(self, message: Message) -> bool:
        """Send a snapshot together with ``message``.

        Returns False if this member is no longer the leader.
        """
        peer, core = message.to, self._replica.core
        await self._replica.wait_between_entries()
        if not self._leads_in(message.term):
            return False
        if core.installing is not None:
            raise PeerError("this member is still installing a snapshot itself")
        index, term = core.applied_index, core.applied_term
        configuration = self._node.configuration_at(index)
        message = message.replace(snapshot=Snapshot(index, term, configuration))
        self._node.keep_log(peer, index)
        self._log.info(  # same wording as etcd
            "sending merged snapshot",
            to=f"{peer:x}",
            snapshot_index=index,
            snapshot_bytes=self._machine.store.bytes_in_use,
        )
        fields = self._log_fields(peer, index)
        self._log.info("sending database snapshot", **fields)
        start = self._clock.monotonic()
        state = cut(self._machine, index, term, configuration.voters, configuration.learners)
        with contextlib.closing(state):
            budget = TimeBudget(0, self._work.sizes)
            header = await self._work.run(state.header_steps(budget), budget)
            await self._pass("snapshotBeforeSend")
            with (
                self._counted(self.sent, peer),
                self._replica.delays.transfer(self._machine.store.bytes_in_use),
            ):
                await self._peers.send_snapshot(message, header, _Chunks(state.dump, self._work))
            await self._pass("snapshotAfterSend")
        took = self._clock.monotonic() - start
        self._log.info("sent database snapshot", **fields)
        self._log.info("sent merged snapshot", to=f"{peer:x}", took=f"{took:.3f}s")
        return True

    def _log_fields(self, peer: int, index: int) -> dict[str, object]:
        """Return the fields of etcd's log lines about sending a snapshot."""
        size = self._machine.store.bytes_in_use
        return {
            "snapshot_index": index,
            "remote_peer_id": f"{peer:x}",
            "bytes": size,
            "size": readable_size(size),
        }

    async def _pause_after_failure(self, peer: int) -> None:
        """Back off after a failed transfer.

        A follower that can't be called may still respond to Raft, which would then retry the snapshot.
        """
        pause = self._pauses.get(peer, 0.0)
        self._pauses[peer] = min(2 * pause or self._tick_interval, LONGEST_PAUSE_SECONDS)
        if pause:
            await self._clock.sleep_until(self._clock.monotonic() + pause)

    async def _wait_until_caught_up(self, peer: int, term: int) -> None:
        """Wait until the follower ``peer`` is up to date.

        Stops waiting if the follower makes no progress, if it needs another snapshot, or if this member is
        not the leader any more.
        """
        match, moved_at = -1, self._clock.monotonic()  # ``match`` is the last entry that the follower has
        while self._leads_in(term):
            progress = self._node.progress.get(peer)
            now = self._clock.monotonic()
            if progress is None or progress.flow is Flow.SNAPSHOT:
                return
            if progress.match >= self._node.last_index - NEAR_ENTRIES:
                return
            if progress.match > match:
                match, moved_at = progress.match, now
            elif now - moved_at > STALL_TIMEOUT_SECONDS:
                return
            await self._clock.sleep_until(now + self._tick_interval)

    def _leads_in(self, term: int) -> bool:
        return self._node.role is Role.LEADER and self._node.term == term

    # -- receiving --------------------------------------------------------------------

    async def receive(self, message: Message, header: bytes, chunks: AsyncIterator[bytes]) -> None:
        """Write a snapshot to the disk, and pass ``message`` to Raft.

        Raft decides whether this member needs the snapshot.  If so, this method returns after the snapshot
        has been installed.  Otherwise, this method returns immediately.  Raises :class:`PeerError` if the
        snapshot is refused.
        """
        async with self._snapshotter.writing:  # only one snapshot may be written at a time
            snapshot = message.snapshot
            assert snapshot is not None
            self._check_need(message, snapshot)
            self._log.info(
                "receiving database snapshot",
                remote_peer_id=f"{message.from_:x}",
                snapshot_index=snapshot.index,
            )
            try:
                with self._counted(self.received, message.from_):
                    loading = await self._load(message, snapshot, header, chunks)
            except MemoryError:
                self._warn_of_memory()
                raise PeerError("the member has too little memory for the snapshot") from None
            except (SnapshotFormatError, DecodeError, StorageError, OSError) as error:
                if isinstance(error, OSError) and error.errno == errno.ENOSPC:
                    with contextlib.suppress(OSError, StorageError):
                        await self._snapshotter.make_room()  # for the leader's next try
                raise PeerError(f"failed to load or store the snapshot: {error}") from error
            self._log.info(
                "received and saved database snapshot",
                remote_peer_id=f"{message.from_:x}",
                snapshot_index=snapshot.index,
            )
            loaded = self._loaded[snapshot] = _LoadedSnapshot(loading)
            self._replica.receive([message])
            if self._node.pending_snapshot == snapshot:
                await loaded.installed.wait()
            else:
                del self._loaded[snapshot]

    def _warn_of_memory(self) -> None:
        """Log what a snapshot needs, but only once, because the leader tries again every few seconds."""
        if not self._has_warned_of_memory:
            self._has_warned_of_memory = True
            self._log.warn(
                "memory is running out while receiving a snapshot",
                needs="room for both the old store and the leader's, so about twice the leader's memory",
                used=readable_size(resident_memory()),
                limit=readable_size(self._usable_memory()),
                advice="if it fails, raise the limit, or remove this member and add it again without data",
            )

    def install(self, snapshot: Snapshot) -> None:
        """Replace the current state with ``snapshot``.

        Called after the old entries have been deleted from the log.
        """
        loaded = self._loaded.pop(snapshot)
        self._has_warned_of_memory = False
        for other in [other for other in self._loaded if other.index < snapshot.index]:
            del self._loaded[other]  # older snapshots are not needed any more
        self._log.info("applying snapshot", incoming_leader_snapshot_index=snapshot.index)
        old_store, old_leases = loaded.loading.adopt(self._machine)
        self._log.info("applySnapshot: opened snapshot backend")
        old_store.retire(self._work.discard)
        self._work.discard(old_leases)
        self._snapshotter.installed(SnapshotName(snapshot.index, snapshot.term))
        self._machine.observer.state_replaced()
        self._replica.core.installed()
        loaded.installed.set()
        self._installations.unpark_all()
        self._log.info("applied snapshot", incoming_leader_snapshot_index=snapshot.index)

    async def wait_for_installation(self) -> None:
        """Wait until the next snapshot from the leader has been installed."""
        await self._installations.park()

    def _check_need(self, message: Message, snapshot: Snapshot) -> None:
        """Raise :class:`PeerError` if the snapshot comes from an old leader or is not needed."""
        node = self._node
        if message.term < node.term:
            raise PeerError(
                f"the leader of term {message.term} sent a snapshot, but the term is now {node.term}"
            )
        if snapshot.index <= node.commit_index:
            self._replica.receive([message])  # Raft tells the leader which entries this member has
            raise PeerError(
                f"the snapshot of the entries up to {snapshot.index} is not needed, "
                f"because this member already has the entries up to {node.commit_index}"
            )

    async def _load(
        self, message: Message, snapshot: Snapshot, header: bytes, chunks: AsyncIterator[bytes]
    ) -> Loading:
        """Load a snapshot into memory, and write it to a file.

        The file is durable when this method returns.
        """
        loading = Loading(header, self._machine.sizes)
        configuration = snapshot.configuration
        if loading.index_and_term != (snapshot.index, snapshot.term) or loading.configuration != (
            configuration.voters,
            configuration.learners,
        ):
            raise SnapshotFormatError("the header of the snapshot does not match the message")
        name = SnapshotName(snapshot.index, snapshot.term)
        create = partial(self._data_dir.write_snapshot, name, header, reach=self._reach_in_receiving)
        async with new_snapshot_file(self._threads, create) as writer:
            file = _FileInThread(writer, self._threads, self._sync, self._work.sizes.received_batch_bytes)
            await with_background(file.run, partial(self._take_chunks, chunks, loading, file, message.term))
        return loading

    def _reach_in_receiving(self, point: str) -> None:
        self._reach(point)
        if point == "snapshotBeforeDirSync":
            self._reach("snapDBRenameBeforeDirSync")
            self._reach("snapDBDirSyncError")

    async def _take_chunks(
        self, chunks: AsyncIterator[bytes], loading: Loading, file: _FileInThread, term: int
    ) -> None:
        limit = self._usable_memory()
        async for chunk in chunks:
            # Warn early, because a cgroup kills the process, and any task can get the MemoryError.
            if limit and resident_memory() > limit * 3 // 4:
                self._warn_of_memory()
            if self._node.term > term:
                raise PeerError(
                    f"the leader of term {term} sent a snapshot, but the term is now {self._node.term}"
                )
            if not chunk:
                continue
            async with self._work.turn():
                loading.feed(chunk)
            await file.write(chunk)
            await self._pass("snapshotAfterChunk")
        await file.flush()
        budget = TimeBudget(0, self._work.sizes)
        await self._work.run(loading.finish_steps(budget), budget)
        await file.finish()

    async def _sync(self, sync: Callable[[], None]) -> None:
        began = self._clock.monotonic()
        await self._threads.run(sync)
        self.sync_seconds.observe(self._clock.monotonic() - began)

    @contextlib.contextmanager
    def _counted(self, transfers: dict[int, TransferCounts], peer: int) -> Iterator[None]:
        """Record metrics for the snapshot transfer performed in the ``with`` block."""
        counts = transfers.setdefault(peer, TransferCounts())
        counts.under_way += 1
        began = self._clock.monotonic()
        try:
            yield
        except BaseException:
            counts.failed += 1
            raise
        finally:
            counts.under_way -= 1
        counts.succeeded += 1
        counts.seconds.observe(self._clock.monotonic() - began)


class TransferCounts:
    """Counters for the snapshots sent to or received from one member."""

    def __init__(self) -> None:
        self.under_way = 0
        self.succeeded = 0
        self.failed = 0
        self.seconds = Histogram(doubling(0.1, 10))
        """How long the successful transfers took."""


class _LoadedSnapshot:
    """A snapshot that was received and loaded, but is not installed yet."""

    def __init__(self, loading: Loading) -> None:
        self.loading = loading
        self.installed = trio.Event()


class _FileInThread:
    """Writes and syncs a snapshot file in a thread, while the event loop loads the next chunks.

    This saves a fifth of the time for receiving (benchmark "catch-up-idle").  ``sync`` calls its argument in
    a thread.  :meth:`run` must run in the background.  The other methods re-raise errors from ``writer``.
    """

    def __init__(
        self,
        writer: SnapshotWriter,
        threads: Threads,
        sync: Callable[[Callable[[], None]], Awaitable[None]],
        max_batch_bytes: int,
    ) -> None:
        self._max_batch_bytes = max_batch_bytes
        self._writer = writer
        self._threads = threads
        self._sync = sync
        self._batch: list[bytes] = []
        self._batch_bytes = 0
        self._send_batch, self._batches = trio.open_memory_channel[list[bytes]](0)
        self._failure: Exception | None = None

    async def run(self) -> None:
        """Write the batches.  Runs until cancelled."""
        async for batch in self._batches:
            if batch and self._failure is None:
                try:
                    await self._threads.run(self._write_batch, batch)
                    await self._sync(self._writer.sync)
                except Exception as error:
                    self._failure = error

    async def write(self, chunk: bytes) -> None:
        """Add a chunk to the file.  Waits if the disk is too slow."""
        self._batch.append(chunk)
        self._batch_bytes += len(chunk)
        if self._batch_bytes >= self._max_batch_bytes:
            await self.flush()

    async def flush(self) -> None:
        """Wait for the previous batch to be written, then start writing the chunks added since."""
        batch, self._batch, self._batch_bytes = self._batch, [], 0
        await self._send_batch.send(batch)
        if self._failure is not None:
            raise self._failure

    async def finish(self) -> None:
        """Make the file durable under its final name.

        Call :meth:`flush` after the last chunk, before calling this method.
        """
        await self.flush()
        await self._sync(self._writer.finish)

    def _write_batch(self, batch: list[bytes]) -> None:
        for chunk in batch:
            self._writer.write(chunk)
        batch.clear()


class _Chunks:
    """Iterates over a snapshot's chunks, and encodes each one on demand in its own time slice."""

    def __init__(self, dump: Dump, work: LongWork) -> None:
        self._dump = dump
        self._work = work

    def __aiter__(self) -> _Chunks:
        return self

    async def __anext__(self) -> bytes:
        async with self._work.turn():
            chunk = self._dump.next_chunk()
        if chunk is None:
            self._dump.close()  # compactions need not wait until the follower has stored the snapshot
            raise StopAsyncIteration
        return chunk
