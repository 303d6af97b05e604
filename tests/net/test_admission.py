"""Hosts with many unfinished handshakes are slowed down, and other hosts are not."""

from __future__ import annotations

import pytest
import trio
import trio.testing

from rusd.grpc.deadlines import Deadlines
from rusd.net.admission import Admission
from rusd.net.limits import ConnectionLimits

LIMITS = ConnectionLimits(handshake_window=2, max_delayed_handshakes=3)


class Clients:
    """Clients with names of one letter, in the order in which they were admitted or refused."""

    def __init__(self, nursery: trio.Nursery) -> None:
        self._nursery = nursery
        self._now = 0.0
        self.deadlines = Deadlines()
        self._admission = Admission(self.deadlines, lambda: self._now, LIMITS)
        self.scopes: dict[str, trio.CancelScope] = {}
        self.admitted = ""
        self.refused = ""

    async def connect(self, names: str, host: str = "one") -> None:
        for name in names:
            self._nursery.start_soon(self._enter, name, host)
            await trio.testing.wait_all_tasks_blocked()

    async def _enter(self, name: str, host: str) -> None:
        with trio.CancelScope() as self.scopes[name]:
            await self._admission.enter(host, self.scopes[name])
            self.admitted += name
            return
        self.refused += name

    async def leave(self, *, succeeded: bool) -> None:
        self._admission.leave("one", succeeded=succeeded)
        await trio.testing.wait_all_tasks_blocked()

    async def pass_delay(self) -> None:
        self._now += LIMITS.handshake_delay
        self.deadlines.expire(self._now)
        await trio.testing.wait_all_tasks_blocked()


@pytest.fixture
def clients(nursery: trio.Nursery) -> Clients:
    return Clients(nursery)


async def test_a_full_window_admits_the_newest_client_after_each_delay(clients: Clients) -> None:
    await clients.connect("abcde")
    assert clients.admitted == "ab"
    for expected in ("abe", "abed", "abedc"):
        await clients.pass_delay()
        assert clients.admitted == expected
    assert not clients.deadlines


async def test_other_hosts_do_not_wait(clients: Clients) -> None:
    await clients.connect("abcde")
    await clients.connect("x", host="other")
    assert clients.admitted == "abx"


async def test_a_finished_handshake_admits_two_more(clients: Clients) -> None:
    await clients.connect("abcde")
    await clients.pass_delay()
    await clients.leave(succeeded=True)
    assert sorted(clients.admitted) == list("abcde")


async def test_a_failed_handshake_admits_no_other(clients: Clients) -> None:
    await clients.connect("abcde")
    await clients.leave(succeeded=False)
    await clients.leave(succeeded=False)
    assert clients.admitted == "ab"
    await clients.pass_delay()
    await clients.leave(succeeded=False)
    assert clients.admitted == "abe"


async def test_a_full_queue_refuses_its_oldest_clients(clients: Clients) -> None:
    await clients.connect("abcdefg")
    assert clients.refused == "cd"


async def test_the_host_with_the_longest_queue_makes_room(clients: Clients) -> None:
    await clients.connect("xyz", host="other")
    await clients.connect("abcde")
    assert clients.refused == "c"


async def test_stalled_handshakes_delay_no_client_after_the_flood(clients: Clients) -> None:
    await clients.connect("ab")
    for _ in range(3):
        await clients.pass_delay()
    await clients.connect("c")
    assert clients.admitted == "abc"


async def test_a_client_that_has_timed_out_takes_no_place(clients: Clients) -> None:
    await clients.connect("abc")
    clients.scopes["c"].cancel()
    await clients.leave(succeeded=False)
    await clients.pass_delay()
    await clients.connect("de")
    assert (clients.admitted, clients.refused) == ("abd", "c")
