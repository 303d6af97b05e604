"""A link blocks, delays or throttles data according to its rules, until they are removed."""

from unittest.mock import AsyncMock

import pytest
import trio
from trio.testing import MockClock, wait_all_tasks_blocked

from rusd.testing.network.links import PACKET_BYTES, PIECE_BYTES, Flow, Link, Network, Rule


async def passed(link: Link, size: int = 1) -> float:
    """Return how long ``size`` bytes take to pass."""
    begun = trio.current_time()
    await link.passage(size)
    return trio.current_time() - begun


async def test_a_link_without_rules_lets_all_pass(autojump_clock: MockClock) -> None:
    assert await passed(Link(), 1_000_000) == 0


async def test_delay_and_rate_add_up(autojump_clock: MockClock) -> None:
    link = Link()
    link.add(Rule(delay=0.25))
    link.add(Rule(delay=0.5))
    assert await passed(link) == 0.75
    link.add(Rule(rate=100))
    assert await passed(link, 50) == 1.25


async def test_nothing_passes_until_the_last_hold_is_gone(autojump_clock: MockClock) -> None:
    link = Link()
    one, other = Rule(hold=True), Rule(hold=True)
    link.add(one)
    link.add(other)
    through: list[float] = []

    async def carry() -> None:
        through.append(await passed(link))

    async with trio.open_nursery() as nursery:
        nursery.start_soon(carry)
        await trio.sleep(1)
        link.remove(one)
        await wait_all_tasks_blocked()
        assert through == []
        await trio.sleep(1)
        link.remove(other)
    assert through == [2]


async def test_removing_a_delay_releases_the_data(autojump_clock: MockClock) -> None:
    link, rule = Link(), Rule(delay=60)
    link.add(rule)
    through: list[float] = []

    async def carry() -> None:
        through.append(await passed(link))

    async with trio.open_nursery() as nursery:
        nursery.start_soon(carry)
        await trio.sleep(1)
        link.remove(rule)
    assert through == [1]


def test_rules_apply_only_to_their_links() -> None:
    network, rule = Network(), Rule(hold=True)
    network.add([(0, 1), (0, 2)], rule)
    assert network.link(0, 1).held
    assert network.link(0, 2).held
    assert not network.link(1, 0).held
    assert not network.link(None, 1).held
    network.remove([(0, 1), (2, 1)], rule)
    assert not network.link(0, 1).held
    assert network.link(0, 2).held


def test_an_observer_learns_all_links_that_are_cut() -> None:
    network, first, second = Network(), Rule(hold=True), Rule(hold=True)
    seen: list[object] = []
    network.observe(seen.append)
    network.add([(0, 1)], first)
    network.add([(2, 0)], Rule(delay=1))
    network.add([(1, 0), (0, 1)], second)
    network.remove([(1, 0), (0, 1)], second)
    assert seen == [((0, 1),), ((0, 1), (1, 0)), ((0, 1),)]


def link_with(*rules: Rule) -> Link:
    link = Link()
    for rule in rules:
        link.add(rule)
    return link


async def arrivals(link: Link, *sent: tuple[float, bytes]) -> list[tuple[float, bytes]]:
    """Send each piece at its time, and return the pieces with their arrival.  An empty one is the end."""
    pieces, arrived = iter(sent), []

    async def receive(_: int) -> bytes:
        at, piece = next(pieces)
        await trio.sleep_until(at)
        return piece

    async def send(piece: bytes) -> None:
        arrived.append((trio.current_time(), piece))

    assert await Flow(link, receive, send).run()
    return [*arrived, (trio.current_time(), b"")]


async def test_each_piece_and_the_end_are_late_by_exactly_the_delay(autojump_clock: MockClock) -> None:
    sent = [*((0, bytes([number]) * PIECE_BYTES) for number in range(16)), (1, b"x"), (3, b"")]
    assert await arrivals(link_with(Rule(delay=2)), *sent) == [(at + 2, piece) for at, piece in sent]


@pytest.mark.parametrize(("delay", "times"), [(0, [3, 3, 4, 5]), (2, [3, 4, 6, 7]), (20, [20, 22, 24, 25])])
async def test_a_new_delay_applies_to_data_in_flight_and_keeps_its_order(
    delay: float, times: list[float], autojump_clock: MockClock
) -> None:
    link = link_with(first := Rule(delay=10))

    async def change() -> None:
        await trio.sleep(3)
        link.remove(first)
        link.add(Rule(delay=delay))

    async with trio.open_nursery() as nursery:
        nursery.start_soon(change)
        arrived = await arrivals(link, (0, b"a"), (2, b"b"), (4, b"c"), (5, b""))
    assert arrived == list(zip(times, [b"a", b"b", b"c", b""], strict=True))


@pytest.mark.parametrize(("delay", "size", "reads"), [(1, 1000, 3), (1, 1, 24), (0, 1, 1)])
async def test_a_flow_stops_reading_when_its_window_is_full(
    delay: float, size: int, reads: int, autojump_clock: MockClock
) -> None:
    receive = AsyncMock(side_effect=[bytes(size)] * 100)
    with trio.move_on_after(60):
        await Flow(link_with(Rule(delay=delay)), receive, lambda _: trio.sleep_forever(), 3000).run()
    assert receive.await_count == reads


async def test_data_in_flight_arrives_although_its_sender_has_died(autojump_clock: MockClock) -> None:
    receive, send = AsyncMock(side_effect=[b"last", trio.BrokenResourceError]), AsyncMock()
    assert not await Flow(link_with(Rule(delay=1)), receive, send).run()
    send.assert_awaited_once_with(b"last")


@pytest.mark.parametrize(
    ("rule", "seconds"), [(Rule(rate=PACKET_BYTES), 13), (Rule(bandwidth=PACKET_BYTES), 16)]
)
async def test_connections_share_a_bandwidth_but_not_a_rate(
    rule: Rule, seconds: float, autojump_clock: MockClock
) -> None:
    link, packet = link_with(rule, Rule(delay=10)), (0.0, bytes(PACKET_BYTES))
    async with trio.open_nursery() as nursery:
        for _ in range(2):
            nursery.start_soon(arrivals, link, packet, packet, packet, (0.0, b""))
    assert trio.current_time() == seconds
