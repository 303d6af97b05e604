"""The clients of the soak.  They move to the next member when a call fails."""

import contextlib
import itertools
import random
from collections.abc import AsyncIterator, Sequence

import trio
from google.protobuf.message import Message

from benchmarks.members import POLL_SECONDS, client_at
from benchmarks.servers import BenchmarkError
from benchmarks.soak.ledger import EMPTY_REVISION, Ledger, check_leases, put
from etcdpb import rpc_pb2
from rusd.rpc.grpc import Code, StatusError
from rusd.rpc.net import Client

KEYS = 500
VALUE_BYTES = 10_000
WRITE_INTERVAL_SECONDS = 0.03
LEASES = 100
LEASE_INTERVAL_SECONDS = 0.5
LEASE_TTL_SECONDS = 3600
COMPACTION_INTERVAL_SECONDS = 5.0
CALL_SECONDS = 2.0
GIVE_UP_SECONDS = 60.0
_TRANSIENT = (Code.UNAVAILABLE, Code.DEADLINE_EXCEEDED, Code.CANCELLED, Code.UNKNOWN)


class Load:
    """A writer and a watcher for each member, a client that replaces leases, and one that compacts."""

    def __init__(self, ports: Sequence[int]) -> None:
        self.ledger = Ledger(len(ports))
        self.puts = 0
        self.compactions = 0
        self.held: set[int] = set()
        self.revoked: set[int] = set()
        self._ports = list(ports)

    async def change(self) -> None:
        """Write, replace leases and compact, until cancelled."""
        async with trio.open_nursery() as nursery:
            for number in range(len(self._ports)):
                nursery.start_soon(self._write, number)
            nursery.start_soon(self._replace_leases)
            nursery.start_soon(self._compact)

    async def watch(self, number: int) -> None:
        """Watch all keys, until cancelled."""
        for port in itertools.cycle(self._ports_from(number)):
            start = self.ledger.watched[number] + 1
            create = rpc_pb2.WatchCreateRequest(key=b"\0", range_end=b"\0", start_revision=start)
            async with (
                _attempt(),
                client_at(port) as client,
                client.stream("/etcdserverpb.Watch/Watch") as stream,
            ):
                await stream.send(rpc_pb2.WatchRequest(create_request=create).SerializeToString())
                while (payload := await stream.receive()) is not None:
                    response = rpc_pb2.WatchResponse.FromString(payload)
                    if response.canceled:
                        raise BenchmarkError(f"the server cancelled a watch: {response}")
                    for event in response.events:
                        self.ledger.record_event(number, event)

    async def audit(self, port: int) -> None:
        """Raise :class:`BenchmarkError` if a member has an alarm, or lacks anything that was acknowledged."""
        known, held, revoked = self.ledger.revision, set(self.held), set(self.revoked)
        everything = rpc_pb2.RangeRequest(key=b"\0", range_end=b"\0")
        keys = rpc_pb2.RangeResponse.FromString(await call([port], "KV/Range", everything))
        revision = keys.header.revision
        if revision < known:
            raise BenchmarkError(f"writes were lost: the revision fell from {known} to {revision}")
        deadline = trio.current_time() + GIVE_UP_SECONDS
        while min(self.ledger.watched) < revision:
            if trio.current_time() > deadline:
                raise BenchmarkError(f"a watcher never received revision {min(self.ledger.watched) + 1}")
            await trio.sleep(POLL_SECONDS)
        self.ledger.check_keys(revision, keys.kvs)

        payload = await call([port], "Lease/LeaseLeases", rpc_pb2.LeaseLeasesRequest())
        listed = {lease.ID for lease in rpc_pb2.LeaseLeasesResponse.FromString(payload).leases}
        check_leases(listed, held & self.held, revoked)

        payload = await call([port], "Maintenance/Alarm", rpc_pb2.AlarmRequest())
        if alarms := rpc_pb2.AlarmResponse.FromString(payload).alarms:
            raise BenchmarkError(f"the alarm {rpc_pb2.AlarmType.Name(alarms[0].alarm)} was raised")

    async def _write(self, number: int) -> None:
        for port in itertools.cycle(self._ports_from(number)):
            async with _attempt(), client_at(port) as client:
                while True:
                    next_at = trio.current_time() + WRITE_INTERVAL_SECONDS
                    key = b"key/%d" % random.randrange(KEYS)
                    request = rpc_pb2.PutRequest(key=key, value=random.randbytes(VALUE_BYTES))
                    self._record(request, await _send(client, "KV/Put", request))
                    await trio.sleep_until(next_at)

    async def _replace_leases(self) -> None:
        for lease in itertools.count(1):
            ports = self._ports_from(lease)
            grant = rpc_pb2.LeaseGrantRequest(ID=lease, TTL=LEASE_TTL_SECONDS)
            await call(ports, "Lease/LeaseGrant", grant, if_repeated=Code.FAILED_PRECONDITION)
            self.held.add(lease)
            request = rpc_pb2.PutRequest(key=b"lease/%d" % lease, value=b"held", lease=lease)
            self._record(request, await call(ports, "KV/Put", request))
            if len(self.held) > LEASES:
                oldest = min(self.held)
                self.held.remove(oldest)
                revoke = rpc_pb2.LeaseRevokeRequest(ID=oldest)
                await call(ports, "Lease/LeaseRevoke", revoke, if_repeated=Code.NOT_FOUND)
                self.revoked.add(oldest)
            await trio.sleep(LEASE_INTERVAL_SECONDS)

    async def _compact(self) -> None:
        """Compact only what all watchers have received, so that none of them may miss an event."""
        compacted = EMPTY_REVISION
        while True:
            await trio.sleep(COMPACTION_INTERVAL_SECONDS)
            if min(self.ledger.watched) > compacted:
                compacted = min(self.ledger.watched)
                request = rpc_pb2.CompactionRequest(revision=compacted)
                await call(self._ports, "KV/Compact", request, if_repeated=Code.OUT_OF_RANGE)
                self.compactions += 1

    def _record(self, request: rpc_pb2.PutRequest, response: bytes) -> None:
        revision = rpc_pb2.PutResponse.FromString(response).header.revision
        self.ledger.record(revision, put(request.key, request.value, request.lease))
        self.puts += 1

    def _ports_from(self, number: int) -> list[int]:
        first = number % len(self._ports)
        return self._ports[first:] + self._ports[:first]


async def call(ports: Sequence[int], method: str, request: Message, if_repeated: Code | None = None) -> bytes:
    """Try a call on one port after another, and return the response.

    ``if_repeated`` is the error which shows that an earlier attempt was applied.  The response is then empty.
    """
    was_sent = False
    with trio.move_on_after(GIVE_UP_SECONDS):
        for port in itertools.cycle(ports):
            async with _attempt(), client_at(port) as client:
                try:
                    return await _send(client, method, request)
                except StatusError as error:
                    if was_sent and error.code == if_repeated:
                        return b""
                    was_sent = True
                    raise
    raise BenchmarkError(f"{method} did not succeed in {GIVE_UP_SECONDS:.0f} s")


async def _send(client: Client, method: str, request: Message) -> bytes:
    return await client.unary(f"/etcdserverpb.{method}", request.SerializeToString(), timeout=CALL_SECONDS)


@contextlib.asynccontextmanager
async def _attempt() -> AsyncIterator[None]:
    """Suppress the errors that a kill explains.  Any other, such as a full database, fails the soak."""
    try:
        yield
    except (OSError, StatusError) as error:
        if isinstance(error, StatusError) and error.code not in _TRANSIENT:
            raise BenchmarkError(f"a call was refused: {error}") from None
        await trio.sleep(POLL_SECONDS)
