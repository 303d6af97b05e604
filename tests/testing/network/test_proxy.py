"""The proxy between members, on loopback: bytes pass, are held one way, break, or vanish."""

import contextlib
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from unittest.mock import Mock

import attrs
import pytest
import trio
from trio.testing import MockClock, wait_all_tasks_blocked

from chaos.history import UNKNOWN, Call, Recorder
from chaos.programs.calls import Taps
from rusd.testing.network.links import Network, Rule
from rusd.testing.network.proxy import APPLICATION, Directory, Proxy, open_listeners

PATIENCE = 120.0
A_WHILE = 0.1
HEAD = b"GET /raft HTTP/1.1\r\nX-Server-From: %x\r\n\r\n"


@attrs.define
class Bench:
    """Member 1 behind a proxy; its clients identify themselves as member 0."""

    proxy: Proxy
    port: int
    accepted: trio.MemoryReceiveChannel[trio.SocketStream]
    stack: AsyncExitStack

    @property
    def network(self) -> Network:
        return self.proxy.network

    async def dialled(self) -> trio.SocketStream:
        """Open a connection without sending anything.  It is closed at the end of the test."""
        return await self.stack.enter_async_context(await trio.open_tcp_stream("127.0.0.1", self.port))

    async def connected(self) -> tuple[trio.SocketStream, trio.SocketStream]:
        """Both ends of a connection from member 0 to member 1, identified already."""
        near = await self.dialled()
        head = HEAD % 0xA0
        await near.send_all(head)
        far = await self.accepted.receive()
        assert await exactly(far, len(head)) == head
        return near, far


@asynccontextmanager
async def bench(only_sender: int | None = None) -> AsyncIterator[Bench]:
    """A proxy that serves, and a member behind it that only accepts."""
    sender, receiver = trio.open_memory_channel[trio.SocketStream](10)

    async def accept(stream: trio.SocketStream) -> None:
        await sender.send(stream)
        await trio.sleep_forever()

    proxy = Proxy(Network(), Directory({"a0": 0, "b1": 1}))
    (listener, port), (target, target_port) = await open_listeners(2)
    with trio.fail_after(PATIENCE):
        async with trio.open_nursery() as nursery:
            await nursery.start(trio.serve_listeners, accept, [target])
            await nursery.start(partial(proxy.serve, 1, listener, target_port, sender=only_sender))
            async with AsyncExitStack() as stack:
                yield Bench(proxy, port, receiver, stack)
            nursery.cancel_scope.cancel()


async def exactly(stream: trio.SocketStream, count: int) -> bytes:
    """Read exactly ``count`` bytes."""
    data = b""
    while len(data) < count:
        piece = await stream.receive_some(count - len(data))
        assert piece, "the connection ended"
        data += piece
    return data


async def silent(stream: trio.SocketStream) -> bool:
    """Return whether nothing arrives for a while."""
    with trio.move_on_after(A_WHILE) as scope:
        await stream.receive_some(1)
    return scope.cancelled_caught


async def test_data_and_half_closes_pass_in_both_directions() -> None:
    async with bench() as rig:
        near, far = await rig.connected()
        await near.send_all(b"there")
        assert await exactly(far, 5) == b"there"
        await far.send_all(b"back")
        assert await exactly(near, 4) == b"back"
        await near.send_eof()
        assert await far.receive_some(1) == b""
        await far.send_all(b"still")
        assert await exactly(near, 5) == b"still"


async def test_all_data_of_a_new_connection_and_its_half_close_take_one_delay(mock_clock: MockClock) -> None:
    data, has_left = bytes(range(256)) * 2048, trio.Event()
    async with bench(only_sender=APPLICATION) as rig:
        rig.proxy.observe(lambda _: Mock(client_left=has_left.set))
        rig.network.add([(APPLICATION, 1)], Rule(delay=PATIENCE * 0.6))  # there is no time for a second one
        near = await rig.dialled()
        await near.send_all(data)
        await near.send_eof()
        await has_left.wait()
        await wait_all_tasks_blocked()
        assert rig.network.link(APPLICATION, 1).passed == 0
        mock_clock.jump(PATIENCE * 0.6)
        mock_clock.rate = 1
        far = await rig.accepted.receive()
        assert await exactly(far, len(data)) == data
        assert await far.receive_some(1) == b""
        await far.send_all(b"still")
        assert await exactly(near, 5) == b"still"


async def test_a_tap_learns_that_the_member_has_left_before_the_application_does() -> None:
    tap = Mock()
    async with bench(only_sender=APPLICATION) as rig:
        rig.proxy.observe(lambda _: tap)
        near, far = await rig.connected()
        tap.server_left.assert_not_called()
        await far.aclose()
        assert await near.receive_some(1) == b""
        tap.server_left.assert_called_once()


async def test_one_way_is_cut_while_the_other_works_and_nothing_is_lost() -> None:
    async with bench() as rig:
        near, far = await rig.connected()
        rule = Rule(hold=True)
        rig.network.add([(0, 1)], rule)
        await near.send_all(b"held")
        assert await silent(far)
        await far.send_all(b"back")
        assert await exactly(near, 4) == b"back"
        rig.network.remove([(0, 1)], rule)
        assert await exactly(far, 4) == b"held"


async def test_responses_follow_the_rules_of_the_reverse_link() -> None:
    async with bench() as rig:
        near, far = await rig.connected()
        rig.network.add([(1, 0)], Rule(hold=True))
        await near.send_all(b"there")
        assert await exactly(far, 5) == b"there"
        await far.send_all(b"back")
        assert await silent(near)


async def test_new_connections_are_accepted_but_get_nowhere() -> None:
    async with bench() as rig:
        rig.network.add([(0, 1)], Rule(hold=True))
        near = await rig.dialled()
        await near.send_all(HEAD % 0xA0)
        with trio.move_on_after(A_WHILE) as scope:
            await rig.accepted.receive()
        assert scope.cancelled_caught


async def test_a_rule_for_other_links_changes_nothing() -> None:
    async with bench() as rig:
        near, far = await rig.connected()
        rig.network.add([(2, 1), (0, 2), (1, 2)], Rule(hold=True))
        await near.send_all(b"x")
        assert await exactly(far, 1) == b"x"


async def test_a_reset_breaks_both_ends() -> None:
    async with bench() as rig:
        near, far = await rig.connected()
        assert rig.proxy.reset([(1, 0)]) == 0
        assert rig.proxy.reset([(0, 1)]) == 1
        for end in (near, far):
            with pytest.raises(trio.BrokenResourceError):
                await end.receive_some(1)


async def test_a_half_open_connection_swallows_what_is_sent() -> None:
    async with bench() as rig:
        near, far = await rig.connected()
        broken = rig.proxy.half_open([(0, 1)])
        assert len(broken) == 1
        with pytest.raises(trio.BrokenResourceError):
            await far.receive_some(1)
        await near.send_all(b"into the void")
        await near.send_all(b"again")
        assert await silent(near)
        assert rig.proxy.drop(broken) == 1
        with pytest.raises(trio.BrokenResourceError):
            await near.receive_some(1)


async def test_a_member_that_is_down_ends_the_connection() -> None:
    async with trio.open_nursery() as nursery:
        proxy = Proxy(Network(), Directory())
        ((listener, port), (closed, closed_port)) = await open_listeners(2)
        await closed.aclose()
        await nursery.start(proxy.serve, 1, listener, closed_port)
        with trio.fail_after(PATIENCE):
            async with await trio.open_tcp_stream("127.0.0.1", port) as near:
                await near.send_all(HEAD % 0xA0)
                with contextlib.suppress(trio.BrokenResourceError):  # unread bytes make it a reset
                    assert await near.receive_some(1) == b""
        nursery.cancel_scope.cancel()


async def test_an_applications_connections_need_no_first_bytes_and_have_links_of_their_own() -> None:
    async with bench(only_sender=APPLICATION) as rig:
        rig.network.add({(0, 1), (1, 0)}, Rule(hold=True))
        near = await rig.dialled()
        far = await rig.accepted.receive()
        await far.send_all(b"hello")
        assert await exactly(near, 5) == b"hello"
        rule = Rule(hold=True)
        rig.network.add({(APPLICATION, 1)}, rule)
        await near.send_all(b"there")
        assert await silent(far)
        rig.network.remove({(APPLICATION, 1)}, rule)
        assert await exactly(far, 5) == b"there"


async def test_the_tap_learns_during_a_cut_that_the_application_has_called_and_given_up() -> None:
    recorder, rule = Recorder(trio.current_time), Rule(hold=True)
    request = b"POST /v3/kv/put HTTP/1.1\r\nHost: a\r\nContent-Length: 2\r\n\r\n{}"
    async with bench(only_sender=APPLICATION) as rig:
        rig.proxy.observe(Taps(recorder).open)
        rig.network.add({(APPLICATION, 1)}, rule)
        near = await rig.dialled()
        await near.send_all(request)
        await near.aclose()
        while not recorder.history.records:
            await trio.lowlevel.checkpoint()
        assert [call.outcome for call in recorder.history.of(Call)] == [UNKNOWN]
        rig.network.remove({(APPLICATION, 1)}, rule)
        assert await exactly(await rig.accepted.receive(), len(request)) == request
