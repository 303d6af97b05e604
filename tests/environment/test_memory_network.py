from typing import Any

import pytest
import trio
import trio.testing

from rusd.environment.memory_network import MemoryTransport
from tests.support.channels import channel_pair


async def test_bytes_arrive_in_order_followed_by_the_end_of_the_stream() -> None:
    one, other = channel_pair("a:1", "b:2")
    assert (one.peer, other.peer) == ("b:2", "a:1")
    assert other.try_receive(10) is None
    assert one.try_send(b"hello ") == 6
    assert one.try_send(b"world") == 5
    one.close()
    await other.wait_readable()
    assert other.try_receive(5) == b"hello"
    assert other.try_receive(100) == b" world"
    await other.wait_readable()
    assert other.try_receive(100) == b""


async def test_a_full_buffer_accepts_nothing_until_it_is_read() -> None:
    one, other = channel_pair(buffer_bytes=4)
    assert one.try_send(b"abcdef") == 4
    assert one.try_send(b"ef") == 0
    waited = []

    async def write() -> None:
        await one.wait_writable()
        waited.append(one.try_send(b"ef"))

    async with trio.open_nursery() as nursery:
        nursery.start_soon(write)
        await trio.testing.wait_all_tasks_blocked()
        assert not waited
        assert other.try_receive(3) == b"abc"
    assert waited == [2]
    assert other.try_receive(10) == b"def"


async def test_sending_to_a_closed_end_is_a_broken_pipe() -> None:
    one, other = channel_pair()
    other.close()
    await one.wait_writable()
    with pytest.raises(BrokenPipeError):
        one.try_send(b"x")


async def test_closing_wakes_waiting_tasks() -> None:
    one, _ = channel_pair(buffer_bytes=1)
    one.try_send(b"x")
    errors = []

    async def wait(what: Any) -> None:
        try:
            await what()
        except trio.ClosedResourceError as error:
            errors.append(error)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(wait, one.wait_readable)
        nursery.start_soon(wait, one.wait_writable)
        await trio.testing.wait_all_tasks_blocked()
        one.close()
    assert len(errors) == 2
    one.close()
    with pytest.raises(OSError, match="Bad file descriptor"):
        one.try_send(b"x")


async def test_a_reset_breaks_both_ends_and_loses_bytes_in_flight() -> None:
    one, other = channel_pair()
    one.try_send(b"lost")
    one.reset()
    for end in (one, other):
        await end.wait_readable()
        await end.wait_writable()
        with pytest.raises(ConnectionResetError):
            end.try_receive(10)
        with pytest.raises(ConnectionResetError):
            end.try_send(b"x")


async def test_ports_are_assigned_and_released() -> None:
    network = MemoryTransport()
    first, second = await network.listen("127.0.0.1", 0), await network.listen("localhost", 0)
    assert first.address[1] != second.address[1]
    with pytest.raises(OSError, match="in use"):
        await network.listen("127.0.0.1", first.address[1])
    first.close()
    await network.listen("127.0.0.1", first.address[1])


async def test_connecting_reaches_the_listener_by_any_of_its_names() -> None:
    network = MemoryTransport()
    listener = await network.listen("0.0.0.0", 2379)
    for host in ("localhost", "127.0.0.1", "10.0.0.1"):
        here = await network.connect(host, 2379)
        there = await listener.accept()
        assert here.peer.endswith(":2379")
        assert there.peer.startswith("127.0.0.1:")
        here.try_send(host.encode())
        assert there.try_receive(100) == host.encode()


async def test_connections_without_a_listener_are_refused() -> None:
    network = MemoryTransport()
    with pytest.raises(ConnectionRefusedError):
        await network.connect("127.0.0.1", 1)
    listener = await network.listen("127.0.0.1", 1)
    waiting = await network.connect("127.0.0.1", 1)
    listener.close()
    with pytest.raises(ConnectionResetError):
        waiting.try_receive(1)
    with pytest.raises(ConnectionRefusedError):
        await network.connect("127.0.0.1", 1)


async def test_closing_a_listener_wakes_its_accept() -> None:
    network = MemoryTransport()
    listener = await network.listen("127.0.0.1", 0)

    async def accept() -> None:
        with pytest.raises(trio.ClosedResourceError):
            await listener.accept()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(accept)
        await trio.testing.wait_all_tasks_blocked()
        listener.close()


async def test_bytes_sent_over_a_cut_link_are_held_until_it_is_healed() -> None:
    network = MemoryTransport()
    server, client = network.machine("server"), network.machine("client")
    listener = await server.listen("127.0.0.1", 0)
    here = await client.connect(*listener.address)
    there = await listener.accept()
    network.part([("client", "server")])
    assert here.try_send(b"question") == 8
    assert there.try_receive(100) is None
    assert there.try_send(b"news") == 4  # the other direction still works
    await here.wait_readable()
    assert here.try_receive(100) == b"news"
    here.close()
    with trio.move_on_after(0.01) as waiting:
        await there.wait_readable()
    assert waiting.cancelled_caught  # not even the end arrives
    network.heal()
    await there.wait_readable()
    assert there.try_receive(100) == b"question"
    assert there.try_receive(100) == b""


async def test_bytes_arrive_after_the_latency_and_in_order(autojump_clock: Any) -> None:
    latencies = iter((3.0, 1.0, 5.0))
    network = MemoryTransport(latency=lambda: next(latencies))
    listener = await network.listen("127.0.0.1", 0)
    here = await network.connect(*listener.address)
    there = await listener.accept()
    start = trio.current_time()
    here.try_send(b"a")
    here.try_send(b"b")  # would arrive first
    here.try_send(b"c")
    here.close()
    assert there.try_receive(100) is None
    for expected in ((3.0, b"ab"), (5.0, b"c"), (5.0, b"")):
        await there.wait_readable()
        assert (trio.current_time() - start, there.try_receive(100)) == expected


async def test_connecting_over_a_cut_link_waits() -> None:
    network = MemoryTransport()
    listener = await network.machine("server").listen("127.0.0.1", 0)
    network.part([("server", "client")])
    with trio.move_on_after(0.01) as waiting:
        await network.machine("client").connect(*listener.address)
    assert waiting.cancelled_caught
    await network.machine("other").connect(*listener.address)
    network.heal()
    await network.machine("client").connect(*listener.address)


async def test_unix_sockets_are_found_by_their_path() -> None:
    network = MemoryTransport()
    listener = await network.listen_unix("/run/etcd.sock")
    assert listener.name == "/run/etcd.sock"
    with pytest.raises(OSError, match="in use"):
        await network.listen_unix("/run/etcd.sock")
    here = await network.connect_unix("/run/etcd.sock")
    there = await listener.accept()
    assert (here.peer, there.peer) == ("/run/etcd.sock", "@")
    listener.close()
    with pytest.raises(ConnectionRefusedError):
        await network.connect_unix("/run/etcd.sock")
