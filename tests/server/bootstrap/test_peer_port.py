"""The peer port of a member that does not belong to a cluster yet."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import pytest
import trio

from rusd.environment import Channel, Environment
from rusd.member.peers import PeerError, fetch_members
from rusd.rpc.http2 import PREFACE
from rusd.server.bootstrap.peer_port import MAX_CONNECTIONS, REQUEST_SECONDS, answer_before_founding
from rusd.testing import MemoryTransport, TrioClock, make_environment
from tests.support.channels import fail_next_accept

PORT = 2380


@asynccontextmanager
async def member_without_cluster(failed_accepts: int = 0) -> AsyncIterator[Environment]:
    environment = make_environment(clock=TrioClock(), transport=MemoryTransport())
    listener = await environment.transport.listen("127.0.0.1", PORT)
    for _ in range(failed_accepts):
        fail_next_accept(listener)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(answer_before_founding, [listener], environment.clock)
        yield environment
        nursery.cancel_scope.cancel()
    listener.close()


async def ends(channel: Channel) -> None:
    while (received := channel.try_receive(1024)) != b"":
        assert received is None
        await channel.wait_readable()


async def test_it_responds_immediately_that_there_is_no_cluster(autojump_clock: Any) -> None:
    async with member_without_cluster() as environment:
        start = trio.current_time()
        with pytest.raises(PeerError, match="unexpected http status 503"):
            await fetch_members(environment, [f"http://127.0.0.1:{PORT}"])
        assert trio.current_time() == start


@pytest.mark.parametrize("sent", [PREFACE, b"\x16\x03\x01", b""])
async def test_it_closes_connections_that_do_not_speak_http(sent: bytes, autojump_clock: Any) -> None:
    async with member_without_cluster() as environment:
        channel = await environment.transport.connect("127.0.0.1", PORT)
        channel.try_send(sent)
        with trio.fail_after(REQUEST_SECONDS + 1):
            await ends(channel)


async def test_silent_connections_do_not_keep_others_waiting_for_long(autojump_clock: Any) -> None:
    async with member_without_cluster() as environment:
        silent = [await environment.transport.connect("127.0.0.1", PORT) for _ in range(MAX_CONNECTIONS)]
        with pytest.raises(PeerError, match="503"):
            await fetch_members(environment, [f"http://127.0.0.1:{PORT}"], timeout=REQUEST_SECONDS + 1)
        for channel in silent:
            await ends(channel)


async def test_it_pauses_after_a_failed_accept_and_responds_later(autojump_clock):
    async with member_without_cluster(failed_accepts=MAX_CONNECTIONS) as environment:
        start = trio.current_time()
        with pytest.raises(PeerError, match="503"):
            await fetch_members(environment, [f"http://127.0.0.1:{PORT}"], timeout=10)
        assert trio.current_time() > start
