"""Writers for a cluster of real processes.  They keep a fixed number of puts in flight.

Each key belongs to one writer, which puts its values one after another and remembers the last acknowledged
one.  A put that got no response may still be applied at any later time, so its key is never written again,
and is not checked at the end.
"""

from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager

import attrs
import trio

from chaos.clients.client import Silence
from chaos.members.cluster import Cluster, Member
from etcdpb import rpc_pb2
from rusd.base.logs import make_logger
from rusd.environment import real_environment
from rusd.rpc.grpc import StatusError
from rusd.rpc.net import Client, connect
from tests.support.waiting import until

PUT, RANGE = "/etcdserverpb.KV/Put", "/etcdserverpb.KV/Range"
STATUS, HASH = "/etcdserverpb.Maintenance/Status", "/etcdserverpb.Maintenance/HashKV"
CONNECTIONS, STREAMS = 4, 16
CALL_SECONDS = 10.0
RETRY_SECONDS = 0.1
PAGE = 10_000


@attrs.define
class WriteRate:
    """A number of puts, and the time that they took."""

    puts: int
    seconds: float

    @property
    def rate(self) -> float:
        return self.puts / self.seconds

    def __str__(self) -> str:
        return f"{self.puts} puts in {self.seconds:.1f} s, {self.rate:.0f}/s"


class Load:
    """Writers that each cycle through ``keys`` keys.  They prefer the member with the index ``target``."""

    def __init__(self, cluster: Cluster, *, target: int, keys: int, value_bytes: int) -> None:
        self.target = target
        self.puts = 0
        self.unanswered = 0
        self.acknowledged: dict[bytes, bytes] = {}
        self._cluster = cluster
        self._environment = real_environment()
        self._log = make_logger(Silence(), self._environment.clock)
        self._keys = keys
        self._filling = b"." * value_bytes
        self._values = 0
        self._writers = 0

    async def run(self) -> None:
        """Write until cancelled."""
        async with trio.open_nursery() as nursery:
            for _ in range(CONNECTIONS):
                nursery.start_soon(self._connection)

    async def measure(self, seconds: float) -> WriteRate:
        """Return the write rate during the next ``seconds``."""
        puts, start = self.puts, trio.current_time()
        await trio.sleep(seconds)
        return WriteRate(self.puts - puts, trio.current_time() - start)

    async def more(self, puts: int) -> WriteRate:
        """Wait until ``puts`` more puts have been acknowledged."""
        before, start = self.puts, trio.current_time()
        await until(lambda: self.puts - before >= puts, every=0.1)
        return WriteRate(self.puts - before, trio.current_time() - start)

    async def _connection(self) -> None:
        """Run writers on one connection.  If a call fails, reconnect, possibly to another member."""
        tries = 0
        while True:
            member = self._choose(tries)
            tries += 1
            try:
                async with connect(self._environment, "127.0.0.1", member.client_port, self._log) as client:
                    async with trio.open_nursery() as nursery:
                        for _ in range(STREAMS):
                            self._writers += 1
                            nursery.start_soon(self._write, client, b"%d/" % self._writers)
            except* StatusError, OSError:
                await trio.sleep(RETRY_SECONDS)

    def _choose(self, tries: int) -> Member:
        running = [member for member in self._cluster.members if member.running and member.belongs]
        preferred = self._cluster.members[self.target]
        if tries % 2 == 0 and preferred in running:
            return preferred
        return running[tries // 2 % len(running)]

    async def _write(self, client: Client, prefix: bytes) -> None:
        while True:
            for number in range(self._keys):
                key = prefix + b"%d" % number
                self._values += 1
                value = b"%d%s" % (self._values, self._filling)
                request = rpc_pb2.PutRequest(key=key, value=value).SerializeToString()
                try:
                    await client.unary(PUT, request, timeout=CALL_SECONDS)
                # Also when cancelled, because another writer failed or the test is over.
                except BaseException:
                    self.unanswered += 1
                    self.acknowledged.pop(key, None)
                    raise
                self.acknowledged[key] = value
                self.puts += 1


class Calls:
    """Single calls to individual members, each on a new connection."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._environment = real_environment()
        self._log = make_logger(Silence(), self._environment.clock)

    async def ask(self, member: Member, path: str, request: bytes) -> bytes:
        """Make a unary call.  Raises :class:`StatusError`, or :class:`OSError` if the member is down."""
        async with connect(self._environment, "127.0.0.1", member.client_port, self._log) as client:
            return await client.unary(path, request, timeout=30)

    async def status(self, member: Member) -> rpc_pb2.StatusResponse:
        response = await self.ask(member, STATUS, rpc_pb2.StatusRequest().SerializeToString())
        return rpc_pb2.StatusResponse.FromString(response)

    async def applied(self, member: Member) -> int:
        """Return the member's applied index, or 0 if it doesn't respond."""
        try:
            return (await self.status(member)).raftAppliedIndex
        except StatusError, OSError:
            return 0

    async def leader(self) -> int:
        """Wait until the running members agree on a leader, and return its index."""
        while True:
            running = [member for member in self._cluster.members if member.running]
            try:
                seen = {(await self.status(member)).leader for member in running}
            except StatusError, OSError:
                seen = set()
            for member in running:
                if seen == {member.id}:
                    return member.index
            await trio.sleep(0.1)

    async def hashes(self, revision: int, members: Sequence[Member]) -> tuple[set[int], set[int]]:
        """Return the members' distinct hashes at ``revision``, and their distinct compact revisions."""
        request = rpc_pb2.HashKVRequest(revision=revision).SerializeToString()
        hashes, compacted = set(), set()
        for member in members:
            response = rpc_pb2.HashKVResponse.FromString(await self.ask(member, HASH, request))
            assert response.hash_revision == revision
            hashes.add(response.hash)
            compacted.add(response.compact_revision)
        return hashes, compacted

    async def everything(self, member: Member) -> dict[bytes, bytes]:
        """Return all keys and values, with a linearizable read in pages."""
        found: dict[bytes, bytes] = {}
        key, revision = b"\0", 0
        while True:
            request = rpc_pb2.RangeRequest(key=key, range_end=b"\0", limit=PAGE, revision=revision)
            payload = await self.ask(member, RANGE, request.SerializeToString())
            response = rpc_pb2.RangeResponse.FromString(payload)
            revision = revision or response.header.revision
            found.update((pair.key, pair.value) for pair in response.kvs)
            if not response.more:
                return found
            key = response.kvs[-1].key + b"\0"


@asynccontextmanager
async def writing(
    cluster: Cluster, target: int, *, keys: int = 100, value_bytes: int = 100
) -> AsyncIterator[Load]:
    """Run writers during the block.  Afterwards, ``acknowledged`` no longer changes."""
    load = Load(cluster, target=target, keys=keys, value_bytes=value_bytes)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(load.run)
        yield load
        nursery.cancel_scope.cancel()
