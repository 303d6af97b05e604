"""When many streams, watchers or leases end at once, no event loop iteration gets longer.

The tests count the server's function calls in each iteration (*round*), so they don't depend on the machine's
speed.
"""

import sys
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path

import pytest
import trio
import trio.testing
from wsproto.frame_protocol import FrameProtocol

import rusd
from etcdpb import rpc_pb2, v3election_pb2, v3lock_pb2
from rusd.testing import local_config, make_environment
from tests.support.calls import connected
from tests.support.inprocess import running
from tests.support.methods import METHODS

USUAL = 600
SOURCE = str(Path(rusd.__file__).parent)
WANTS_LEADER = [("hasleader", b"true")]


class LongestRound(trio.abc.Instrument):
    """Counts the calls of rusd's functions in each round, excluding those made for the test's client."""

    def __init__(self):
        self.longest = self.total = self._calls = 0
        self._is_server = False
        self._test = trio.lowlevel.current_task()

    def before_task_step(self, task):
        self._is_server = task is not self._test and task.name != "read responses"

    def before_io_wait(self, timeout):
        self.longest, self._calls = max(self.longest, self._calls), 0

    def count(self, frame, event, _argument):
        if event == "call" and self._is_server and frame.f_code.co_filename.startswith(SOURCE):
            self._calls += 1
            self.total += 1


@asynccontextmanager
async def counted():
    """Count the work that the block causes, until the server is idle again."""
    await trio.testing.wait_all_tasks_blocked()
    rounds = LongestRound()
    trio.lowlevel.add_instrument(rounds)
    sys.setprofile(rounds.count)
    try:
        yield rounds
        await trio.testing.wait_all_tasks_blocked()
    finally:
        sys.setprofile(None)
        trio.lowlevel.remove_instrument(rounds)


def begin(client, name, request, *, stays_open=False):
    call = client.engine.start(METHODS[name].path, WANTS_LEADER)
    (call.send if stays_open else call.send_last)(request.SerializeToString())
    return call


def create(number):
    return rpc_pb2.WatchRequest(
        create_request=rpc_pb2.WatchCreateRequest(key=b"k%d" % number, progress_notify=True)
    )


# -- what a client can have many of


async def watch_streams(_etcd, client, count):
    for number in range(count):
        begin(client, "Watch/Watch", create(number), stays_open=True)


async def watchers_of_one_stream(_etcd, client, count):
    call = begin(client, "Watch/Watch", create(0), stays_open=True)
    for number in range(1, count):
        call.send(create(number).SerializeToString())
        if number % 100 == 0:
            await trio.testing.wait_all_tasks_blocked()
            while call.take() is not None:
                pass


async def renewal_streams(etcd, client, count):
    lease = await etcd.grant(100_000)
    for _ in range(count):
        begin(client, "Lease/LeaseKeepAlive", rpc_pb2.LeaseKeepAliveRequest(ID=lease), stays_open=True)


async def observers(_etcd, client, count):
    for number in range(count):
        begin(client, "Election/Observe", v3election_pb2.LeaderRequest(name=b"e%d" % number))


async def leases(_etcd, client, count):
    for number in range(1, 4 * count):
        begin(client, "Lease/LeaseGrant", rpc_pb2.LeaseGrantRequest(ID=number, TTL=100))


async def lock_waiters(etcd, client, count):
    for number in range(1, count):
        begin(client, "Lease/LeaseGrant", rpc_pb2.LeaseGrantRequest(ID=number, TTL=100_000))
    await etcd.until(lambda: len(etcd.server.components.inputs.member.machine.leases) == count - 1)
    for number in range(1, count):
        begin(client, "Lock/Lock", v3lock_pb2.LockRequest(name=b"lock", lease=number))


# -- what happens to them


async def the_client_leaves(_etcd, connection):
    await connection.aclose()


async def the_leader_is_lost(etcd, _connection):
    etcd.server.components.replication.replica.resign(1000)
    for _ in range(5):
        await etcd.pass_time(1)


async def a_leader_is_elected(etcd, _connection):
    replica = etcd.server.components.replication.replica
    term = replica.term
    replica.resign(0.1)
    while not (replica.is_leader and replica.term > term):
        await etcd.pass_time(0.1)
    await etcd.pass_time(1)


async def time_passes(etcd, _connection):
    await etcd.pass_time(700)  # longer than the interval of progress notifications


async def the_server_stops(etcd, _connection):
    async with trio.open_nursery() as nursery:
        nursery.start_soon(etcd.server.drain)
        await trio.testing.wait_all_tasks_blocked()
        nursery.cancel_scope.cancel()


async def longest_round(make, event, count):
    async with running(seconds=600) as etcd, AsyncExitStack() as connection:
        other = await connection.enter_async_context(connected(etcd.server, etcd.environment))
        await make(etcd, other.client, count)
        other.client.wrote()
        async with counted() as rounds:
            await event(etcd, connection)
    return rounds.longest


@pytest.mark.full
@pytest.mark.parametrize(
    "event", [the_client_leaves, the_leader_is_lost, a_leader_is_elected, time_passes, the_server_stops]
)
@pytest.mark.parametrize(
    "make", [watch_streams, watchers_of_one_stream, renewal_streams, observers, leases, lock_waiters]
)
async def test_ten_times_as_many_make_no_round_longer(make, event):
    usual, many = await longest_round(make, event, USUAL), await longest_round(make, event, 10 * USUAL)
    assert many < 2 * usual + 15_000


JSON_WATCH = b'{"create_request":{"key":"aw=="}}'
POST = [b"POST /v3/watch HTTP/1.1\r\nHost: h\r\nContent-Length: %d\r\n\r\n%s" % (len(JSON_WATCH), JSON_WATCH)]
WEBSOCKET = [
    b"GET /v3/watch HTTP/1.1\r\nHost: h\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n"
    b"Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n",
    bytes(FrameProtocol(client=True, extensions=[]).send_data(JSON_WATCH)),
]


@pytest.mark.full
@pytest.mark.parametrize("requests", [POST, WEBSOCKET], ids=["post", "websocket"])
async def test_thousands_of_json_watches_on_their_own_connections_end_a_few_at_a_time(requests):
    async with rusd.serve(local_config(), make_environment()) as server:
        port, hub = int(server.client_urls[0].rpartition(":")[2]), server.components.context.hub
        clients = [await trio.open_tcp_stream("127.0.0.1", port) for _ in range(400)]
        for client in clients:
            for request in requests:
                await client.send_all(request)
                await client.receive_some()
        async with counted() as rounds:
            for client in clients:
                client.socket.close()
            while hub.watcher_count:
                await trio.lowlevel.checkpoint()
    # The poller takes at most 32 of them in a round, and fewer on a slow machine.
    assert rounds.longest < rounds.total / 6


async def test_streams_that_end_late_do_not_delay_a_stop():
    """This client never half-closes, so the server must reset each stream after its status."""
    async with running() as etcd:
        await watch_streams(etcd, etcd.client, 300)
        etcd.client.wrote()
        await trio.testing.wait_all_tasks_blocked()
        await etcd.server.drain()  # the clock stands still, so its deadline never comes
