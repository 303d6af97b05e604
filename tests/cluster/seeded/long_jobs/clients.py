"""Clients that make long calls, and have the oracle check each response."""

import itertools
import math
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress

import attrs
import trio
from google.protobuf.message import Message

from etcdpb import rpc_pb2
from rusd.base.logs import make_logger
from rusd.base.sizes import SIZES
from rusd.rpc.grpc import Code, StatusError
from rusd.rpc.net import connect
from rusd.rpc.net.client import DEFAULT_LIMITS
from rusd.store.state import StateMachine
from rusd.testing import ListSink, TrioClock, make_environment
from tests.cluster.seeded.long_jobs.administration import AdminJobs
from tests.cluster.seeded.long_jobs.connection import Connection, Writer
from tests.cluster.seeded.long_jobs.leases import Deadlines, LeaseJobs
from tests.cluster.seeded.long_jobs.model import COMPACTED, Model
from tests.cluster.seeded.long_jobs.oracle import Oracle
from tests.cluster.seeded.long_jobs.plan import Plan
from tests.cluster.seeded.long_jobs.reach import Reach
from tests.cluster.seeded.long_jobs.requests import ALL, MAX_PUTS, Requests
from tests.cluster.seeded.long_jobs.reuse import ReuseJobs
from tests.cluster.seeded.long_jobs.unusual import UnusualJobs
from tests.cluster.seeded.long_jobs.watches import Watches
from tests.cluster.seeded.world import NO_LOGIN, World
from tests.support.calls import Stream
from tests.support.cluster import Machine

_SMALL_WINDOW = attrs.evolve(DEFAULT_LIMITS, stream_window=8192)

_ADMIN_WRITERS = ("compact", "delete", "alarm", "elect", "replace", "downgrade")
_WRITERS = (*_ADMIN_WRITERS, "put", "bulk", "write", "lease", "session", "revive", "single")
_ADMINS = (*_ADMIN_WRITERS, "hash", "backup", "defragment", "account", "inspect")

_TRANSIENT = (
    *NO_LOGIN,
    "request timed out",
    "leader changed",
    "not a primary lessor",
    "raft proposal dropped",
    "too many requests",
    "server stopped",
    "context deadline exceeded",
    "the disk was stopped",
)
"""Substrings of the error messages that any fault can cause."""


class Client:
    """Runs one kind of job again and again.  ``finished`` is when the last successful job began."""

    def __init__(
        self, job: str, home: Machine | None = None, *, is_steady: bool = False, is_stalled: bool = False
    ) -> None:
        self.home = home  # the member that it calls whenever it can
        self.job = job
        self.is_steady = is_steady
        self.is_stalled = is_stalled
        self.machine: Machine | None = None
        self.finished = -math.inf
        self.error = ""

    def __str__(self) -> str:
        where = self.machine.name if self.machine else "no member"
        return f"{self.job} at {where}" + (f" (its last error: {self.error})" if self.error else "")


class Jobs:
    """The jobs that clients run.  Each is a method of this class or of its parts, and takes a connection."""

    def __init__(self, world: World, plan: Plan, oracle: Oracle, reach: Reach, deadlines: Deadlines) -> None:
        self._world = world
        self._random = world.random
        self._plan = plan
        self._oracle = oracle
        self._reach = reach
        self._requests = Requests(
            world.random, plan.keys, plan.value_bytes, may_read_all=not plan.uses_access_control
        )
        # Under full load, each write may wait for a backlog before it is committed.
        writer = Writer(oracle, 2 if plan.is_saturated else 0.3)
        self._write = writer.write
        self._leases = LeaseJobs(world, oracle, writer, self._requests, deadlines)
        self._admin = AdminJobs(world, oracle, writer)
        self._unusual = UnusualJobs(world, oracle, writer, self._requests)
        has_users = plan.uses_access_control and "account" in plan.clients
        self._reuse = ReuseJobs(world.random, oracle, writer, self._requests, has_users=has_users)
        self._bulk_puts = world.random.randint(8, 20)
        self.last_backup: tuple[StateMachine, int] | None = None
        """The state in the last backup, and the index of its last entry."""

    async def run(self, job: str, connection: Connection) -> None:
        parts = self, self._leases, self._admin, self._unusual, self._reuse
        [owner] = [each for each in parts if hasattr(each, job)]
        await getattr(owner, job)(connection)

    def _past_revision(self) -> int:
        """Return a revision that clients have seen.  It may have been compacted a moment ago."""
        newest = self._oracle.seen_revision
        return self._random.randint(min(newest, max(1, self._oracle.model.compacted - 1)), newest)

    def _any_revision(self) -> int:
        return self._past_revision() if self._random.random() < 0.4 else 0

    # -- writes -----------------------------------------------------------------------

    async def fill(self, connection: Connection) -> None:
        """Put all keys."""
        for first in range(0, self._plan.keys, MAX_PUTS):
            numbers = range(first, min(first + MAX_PUTS, self._plan.keys))
            await self._write(connection, "KV/Txn", self._requests.puts(numbers))

    async def put(self, connection: Connection) -> None:
        for _ in range(5):
            await self._write(connection, "KV/Put", self._requests.put(self._requests.span(1).start))

    async def bulk(self, connection: Connection) -> None:
        """Put the same number of keys each time, as an import does.

        It slows down for a member with a backlog, whose calls would otherwise time out forever.
        """
        if any(each.replica.core.unapplied > 100 for each in self._world.serving()):
            await trio.sleep(0.5)
        first = self._random.randint(0, self._plan.keys - self._bulk_puts)
        await self._write(connection, "KV/Txn", self._requests.puts(range(first, first + self._bulk_puts)))

    async def write(self, connection: Connection) -> None:
        await self._write(connection, "KV/Txn", self._requests.mixed_txn(self._oracle.seen_revision))

    async def delete(self, connection: Connection) -> None:
        """Delete many keys, and put them back.  Sometimes compact in between, as for a full database."""
        span = self._requests.span(MAX_PUTS)
        await self._write(connection, "KV/DeleteRange", self._requests.delete(span))
        if self._random.random() < 0.5 and not self._plan.keeps_history:
            await self._write(connection, "KV/Put", self._requests.put(span.start))
            request = rpc_pb2.CompactionRequest(revision=self._oracle.seen_revision)
            await self._write(connection, "KV/Compact", request)
        await self._write(connection, "KV/Txn", self._requests.puts(span))

    async def single(self, connection: Connection) -> None:
        """Make small calls with unusual options on a few keys, which several clients contend for."""
        for _ in range(4):
            name, request = self._requests.single(self._oracle.model, self._any_revision())
            if name != "KV/Range":
                await self._write(connection, name, request)
                continue
            start = self._oracle.start()
            async with self._unless_compacted(request, request.revision or math.inf):
                self._oracle.check_read(start, request, await connection.ask(name, request))

    async def compact(self, connection: Connection) -> None:
        revision = max(self._past_revision(), self._oracle.seen_revision - self._random.randint(0, 10))
        if self._plan.keeps_history:
            revision = min(revision, max(1, self._oracle.model.compacted) + 1)
        request = rpc_pb2.CompactionRequest(revision=revision, physical=self._random.random() < 0.5)
        if await self._write(connection, "KV/Compact", request) and request.physical:
            is_early = self._reach.is_compacting(connection.machine, revision)
            assert connection.is_lost or not is_early, f"a physical compaction at {revision} returned early"

    # -- reads ------------------------------------------------------------------------

    async def read(self, connection: Connection) -> None:
        """Read a large range, or several in a transaction."""
        start = self._oracle.start()
        if connection.machine.replica.applied_index < start.index - 10:  # any other read would have to wait
            request = self._requests.range(0)
            request.serializable = True
            self._oracle.check_read(start, request, await connection.ask("KV/Range", request))
            return
        if self._random.random() < 0.3:
            txn = self._requests.read_txn(start.revision)
            self._oracle.check_read(start, txn, await connection.ask("KV/Txn", txn))
            return
        request = self._requests.range(self._any_revision())
        request.serializable = not request.revision and self._random.random() < 0.4
        async with self._unless_compacted(request, request.revision or math.inf):
            self._oracle.check_read(start, request, await connection.ask("KV/Range", request))

    async def paginate(self, connection: Connection) -> None:
        """List a range in pages at one revision, as Kubernetes does."""
        request = rpc_pb2.RangeRequest(**self._requests.bounds(), limit=self._random.randint(20, 80))
        after_last_key = self._random.choice((b"\0", b""))  # some clients repeat the last key
        while True:
            start, response = self._oracle.start(), rpc_pb2.RangeResponse()
            async with self._unless_compacted(request, request.revision or math.inf):
                response = await connection.ask("KV/Range", request)
                revision = request.revision or response.header.revision
                self._oracle.check_read(start, request, response)
            if not response.more:
                return
            request.key, request.revision = response.kvs[-1].key + after_last_key, revision

    async def read_all(self, connection: Connection) -> None:
        start, request = self._oracle.start(), rpc_pb2.RangeRequest(**ALL)
        self._oracle.check_read(start, request, await connection.ask("KV/Range", request))

    async def stream(self, connection: Connection) -> None:
        start, request = self._oracle.start(), self._requests.streamed_range(self._any_revision())
        request.serializable = not request.revision and self._random.random() < 0.4
        revision = request.revision or connection.machine.state.store.current_revision
        whole = rpc_pb2.RangeResponse()
        async with (
            self._unless_compacted(request, revision),
            connection.stream("KV/RangeStream", request) as stream,
        ):
            while (response := await connection.receive(stream)) is not None:
                whole.MergeFrom(response.range_response)
            self._oracle.check_read(start, request, whole)

    @asynccontextmanager
    async def _unless_compacted(self, request: Message, revision: float) -> AsyncIterator[None]:
        try:
            yield
        except StatusError as error:
            if error.message != COMPACTED:
                raise
            self._oracle.check_compacted(request, revision)

    async def watch(self, connection: Connection) -> None:
        """Open some watches, and read until they have all events from the next second or so."""
        model, replaced = self._oracle.model, self._reach.replaced[connection.machine]
        snapshots, first = len(replaced), connection.machine.state.store.current_revision

        def may_lose_events() -> bool:
            """Return whether a snapshot has arrived, or the unsent events may have exceeded their limit."""
            changes = (change for each in range(first, model.revision + 1) for change in model.changes[each])
            size = sum(2 * change.kv.ByteSize() + 300 for change in changes)  # with their overhead
            return len(replaced) > snapshots or self._plan.drops_unsent_events or size > SIZES.unsent_bytes

        watches = Watches(model, may_lose_events, self._plan.sizes.fragment_bytes or math.inf)
        async with connection.stream("Watch/Watch") as stream:
            for watch_id in range(1, self._random.randint(2, 6)):
                request = self._requests.watch(watch_id, self._any_revision())
                watches.add(request)
                await stream.send(rpc_pb2.WatchRequest(create_request=request))
                with trio.move_on_after(self._random.uniform(0, 0.3)):
                    while True:
                        await self._next_response(connection, stream, watches)
                await stream.send(rpc_pb2.WatchRequest(progress_request={}))
                if self._random.random() < 0.25:
                    cancelled = self._random.randint(1, watch_id)
                    watches.cancel(cancelled)
                    await stream.send(rpc_pb2.WatchRequest(cancel_request={"watch_id": cancelled}))
            await connection.pace()  # a stalled client then has to read all that it has missed
            last_revision = model.revision
            while watches.expects_more(last_revision):
                await self._next_response(connection, stream, watches)

    async def _next_response(self, connection: Connection, stream: Stream, watches: Watches) -> None:
        response = await connection.receive(stream)
        if response.cancel_reason:
            raise StatusError(Code.CANCELLED, response.cancel_reason)
        watches.check(response)

    # -- maintenance ------------------------------------------------------------------

    async def hash(self, connection: Connection) -> None:
        if self._random.random() < 0.15:  # the model can't predict this hash
            await connection.ask("Maintenance/Hash", rpc_pb2.HashRequest())
            return
        store = connection.machine.state.store
        compacted = store.compact_revision
        revision = self._random.choice((0, 0, max(0, compacted), store.current_revision))
        request = rpc_pb2.HashKVRequest(revision=revision)
        async with self._unless_compacted(request, revision or math.inf):
            self._oracle.check_hash(request, await connection.ask("Maintenance/HashKV", request), compacted)

    async def backup(self, connection: Connection) -> None:
        applied, blobs = connection.machine.replica.applied_index, []
        async with connection.stream("Maintenance/Snapshot", rpc_pb2.SnapshotRequest()) as stream:
            while (response := await connection.receive(stream)) is not None:
                blobs.append(response.blob)
        self.last_backup = self._oracle.restore(b"".join(blobs), applied)

    async def defragment(self, connection: Connection) -> None:
        compacted = connection.machine.state.store.compact_revision
        await connection.ask("Maintenance/Defragment", rpc_pb2.DefragmentRequest())
        is_early = self._reach.is_compacting(connection.machine, compacted)
        assert connection.is_lost or not is_early, f"a defragmentation overtook the compaction at {compacted}"


class Clients:
    """Runs the clients of ``plan``.  New jobs avoid the machines in ``unhealthy``."""

    def __init__(self, world: World, plan: Plan, jobs: Jobs, reach: Reach, model: Model) -> None:
        self._world = world
        self._model = model
        self._random = world.random
        self._plan = plan
        self._jobs = jobs
        self._reach = reach
        self._environment = make_environment(clock=TrioClock(), transport=world.cluster.network, seed=0)
        self._resumed = trio.Event()
        self.unhealthy: set[Machine] = set()
        self.may_cancel = True
        self._rest_until = -math.inf
        busiest = self._random.choice(world.members)
        self.all = [
            *(Client(job) for job in plan.clients),
            *(Client(job, busiest, is_steady=True) for job in plan.steady_clients),
            *(
                Client(job, home, is_stalled=True)
                for job in plan.stalled_clients
                for home in (world.members if job == "watch" else [None])
            ),
        ]

    async def run(self) -> None:
        """Run all clients, until :meth:`stop` has been called and their last jobs have ended."""
        async with trio.open_nursery() as nursery:
            for client in self.all:
                nursery.start_soon(self._keep_calling, client, name=f"client {client.job}")

    def rest(self, seconds: float) -> None:
        """Begin no job for ``seconds``, so that the members can apply their backlogs."""
        self._world.log(f"the clients rest for {seconds} s")
        self._rest_until = trio.current_time() + seconds

    def stop(self) -> None:
        """Begin no more jobs, and let the stalled clients continue reading."""
        self._resumed.set()

    @asynccontextmanager
    async def connect(self, machine: Machine, client: Client) -> AsyncIterator[Connection]:
        is_slow = not client.is_steady and self._random.random() < 0.4
        reads, server_ended = itertools.count(), machine.ended

        async def pace() -> None:
            if client.is_stalled and next(reads):
                await self._world.cluster.until(lambda: self._resumed.is_set() or server_ended.is_set())
            elif is_slow and self._lags(machine):  # so that a snapshot arrives in the middle of the stream
                with trio.move_on_after(1):
                    await self._world.cluster.until(lambda: not self._lags(machine))
            elif is_slow and self._random.random() < 0.2:
                await self._world.pause(0.03 if client.job == "watch" else 0.3)

        user = ("root" if client.job in _ADMINS else "bob") if self._plan.uses_access_control else ""
        limits = _SMALL_WINDOW if is_slow or client.is_stalled else DEFAULT_LIMITS
        log = make_logger(ListSink(), self._environment.clock)
        async with connect(self._environment, "127.0.0.1", machine.port, log, limits) as raw:
            yield Connection(raw, machine, user, pace)

    def _lags(self, machine: Machine) -> bool:
        """Return whether a member lacks so many entries that it may need a snapshot."""
        return self._model.index - machine.replica.core.node.last_index > 4

    def _choose_member(self, client: Client, healthy: list[Machine]) -> Machine:
        """Send most writers to members that keep up, and most readers to those that may get a snapshot."""
        if client.home in healthy:
            return client.home
        wants_lag = client.job not in _WRITERS
        preferred = [machine for machine in healthy if self._lags(machine) == wants_lag]
        return self._random.choice(preferred if preferred and self._random.random() < 0.7 else healthy)

    async def _keep_calling(self, client: Client) -> None:
        while not self._resumed.is_set():
            await self._world.pause(0.02 if client.is_steady else 1 if client.is_stalled else 0.3)
            healthy = [machine for machine in self._world.serving() if machine not in self.unhealthy]
            if not healthy:
                continue
            client.machine = self._choose_member(client, healthy)
            with suppress(ConnectionError):
                async with self.connect(client.machine, client) as connection:
                    while await self._call(client, connection) and self._repeats(client):
                        pass

    def _repeats(self, client: Client) -> bool:
        """Return whether ``client`` makes its next call at once.  Brief jobs must, to overlap a snapshot."""
        if self._resumed.is_set() or client.machine in self.unhealthy:
            return False
        if client.home not in (None, client.machine, *self.unhealthy) and client.home.is_serving:
            return False  # load at full speed on another member would keep its home from catching up
        expects_snapshot = "receiving a snapshot" in self._reach.jobs(client.machine)
        is_installing = client.machine.replica.core.installing is not None
        return client.is_steady or (
            client.job in ("read", "defragment") and (expects_snapshot or is_installing)
        )

    async def _call(self, client: Client, connection: Connection) -> bool:
        """Run the client's job once, and return whether it succeeded."""
        if trio.current_time() < self._rest_until:
            await trio.sleep_until(self._rest_until)
            return False
        machine, began = connection.machine, trio.current_time()
        is_ordinary = not (client.is_steady or client.is_stalled)
        connection.requires_leader = is_ordinary and self._random.random() < 0.3
        cancels = self.may_cancel and not client.is_steady and self._random.random() < 0.15
        with trio.move_on_after(self._random.uniform(0, 0.15) if cancels else math.inf):
            try:
                await self._jobs.run(client.job, connection)
            except StatusError as error:
                client.error = error.message
                if not await self._has_good_reason(error, connection, began):
                    raise AssertionError(f"{client} failed") from error
                return False
            except AssertionError as error:
                error.add_note(f"The client ran {client}, during: {', '.join(self._reach.jobs(machine))}")
                raise
            client.finished, client.error = began, ""
            return True
        self._reach.note("cancelled call", machine)
        return False

    async def _has_good_reason(self, error: StatusError, connection: Connection, began: float) -> bool:
        """Return whether a fault explains ``error``.  ``began`` is when the job started."""
        message = error.message.lower()
        if "etcdserver: no leader" in message:
            return self._world.may_have_lacked_a_leader(connection.machine, began)
        if "no space left on device" in message:
            return connection.machine in self._world.had_full_disk
        if any(text in message for text in _TRANSIENT):
            return True
        with trio.CancelScope(shield=True, deadline=trio.current_time() + 2):  # it may still be ending
            await connection.server_ended.wait()
        return connection.is_lost and error.code is Code.UNAVAILABLE
