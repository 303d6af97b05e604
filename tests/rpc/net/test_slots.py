"""How descriptors are divided, and which connection makes room."""

import socket
import sys
from typing import Any

import attrs
import pytest
import trio
import trio.testing

from rusd.rpc.net import HttpRequest, HttpResponse
from rusd.rpc.net.slots import Slots, share_descriptors
from tests.floods.conftest import FRAMES, message, request


@attrs.define(eq=False)
class Connection:
    busy: bool = False
    closed: bool = False
    reads: int = 0

    def activity(self) -> int:
        return self.reads

    def is_busy(self) -> bool:
        return self.busy

    def is_transferring(self) -> bool:
        return False

    def close(self) -> None:
        self.closed = True


@pytest.mark.parametrize("limit", [256, 1024, 4096, 65_536, 1_048_576])
@pytest.mark.parametrize("listeners", [4, 20])
def test_all_shares_together_leave_descriptors_for_the_log(limit: int, listeners: int) -> None:
    shares = share_descriptors(listeners, limit)
    assert limit - sum(attrs.astuple(shares)) - 4 * listeners == 62


def test_the_oldest_idle_connection_makes_room_but_no_new_one() -> None:
    slots = Slots(4, closes_idle=True, grace_seconds=1.0)
    connections = [Connection(busy=True), Connection(), Connection(), Connection()]
    for now, connection in enumerate(connections):
        slots.add(connection, now)
    slots.make_room(3.5)
    assert [connection.closed for connection in connections] == [False, True, False, False]
    slots.make_room(3.5)
    slots.make_room(3.5)
    assert [connection.closed for connection in connections] == [False, True, True, False]


def test_a_client_between_two_calls_is_kept_until_it_goes_silent() -> None:
    slots = Slots(1, closes_idle=True, grace_seconds=1.0, spares_active=True)
    connection = Connection()
    slots.add(connection, 0)
    for now in range(5):
        connection.reads += 1
        slots.make_room(now)
    slots.make_room(4.5)
    assert not connection.closed
    slots.make_room(5)
    assert connection.closed


ANSWER_BYTES = 12_000
CALL = FRAMES.headers(1, request("/test.Test/Large")) + FRAMES.data(1, message(b""), end=True)


@pytest.mark.parametrize(
    ("before", "after"),
    [
        pytest.param(
            FRAMES.preface + FRAMES.settings((4, 10)) + CALL,
            FRAMES.window_update(1, 60_000),
            id="behind the window",
        ),
        pytest.param(FRAMES.preface + FRAMES.settings() + CALL[:-3], CALL[-3:], id="half a call"),
        pytest.param(FRAMES.preface + FRAMES.settings() + CALL, FRAMES.ping(), id="in the socket"),
        pytest.param(b"GET / HTTP/1.1\r\nHost: h\r\n\r\n", b"GET", id="HTTP/1.1 in the socket"),
        pytest.param(b"PUT / HTTP/1.1\r\nHost: h\r\nContent-Length: 2\r\n\r\n1", b"2", id="half a body"),
    ],
)
@pytest.mark.skipif(sys.platform != "linux", reason="only Linux tells what a socket has not sent")
async def test_a_client_that_pauses_in_a_transfer_keeps_its_slot_until_the_end(
    serve: Any, service: Any, before: bytes, after: bytes
) -> None:
    async def respond(_: HttpRequest) -> HttpResponse:
        return HttpResponse(200, body=b"~" * ANSWER_BYTES)

    service.registry.inline("/test.Test/Large", bytes, lambda *_: b"~" * ANSWER_BYTES)
    slots = Slots(10, closes_idle=True, grace_seconds=0, spares_active=True)
    async with serve(service.registry, respond, slots=slots) as running:
        with trio.socket.socket() as client, trio.fail_after(60):
            client.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1024)
            await client.connect(("127.0.0.1", running.port))
            await client.send(before)
            await trio.testing.wait_all_tasks_blocked(0.01)
            for _ in range(3):
                slots.make_room(running.environment.clock.monotonic())
            await client.send(after)
            received = 0
            while received < ANSWER_BYTES:
                data = await client.recv(ANSWER_BYTES)
                assert data
                received += data.count(b"~")
            while running.server.connections:
                slots.make_room(running.environment.clock.monotonic())
                await trio.lowlevel.checkpoint()
