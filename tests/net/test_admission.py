"""Hosts with many unfinished handshakes are slowed down, and other hosts are not."""

from __future__ import annotations

import pytest
import trio
import trio.testing

from rusd.grpc.deadlines import Deadlines
from rusd.net.admission import DELAY_SECONDS, Admission


class Clients:
    """Clients with names of one letter, before a window of two handshakes and a queue of three."""

    def __init__(self, nursery: trio.Nursery) -> None:
        self._nursery = nursery
        self._now = 0.0
        self.deadlines = Deadlines()
        self._admission = Admission(self.deadlines, lambda: self._now, max_waiting=3, window=2)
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
        self._now += DELAY_SECONDS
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


async def test_a_finished_handshake_passes_its_place_on(clients: Clients) -> None:
    await clients.connect("abcde")
    await clients.pass_delay()
    await clients.leave(succeeded=True)
    assert clients.admitted == "abed"


async def test_a_failed_handshake_only_frees_a_place_in_the_window(clients: Clients) -> None:
    await clients.connect("abcde")
    await clients.pass_delay()
    await clients.leave(succeeded=False)
    assert clients.admitted == "abe"
    await clients.leave(succeeded=False)
    assert clients.admitted == "abed"


async def test_a_full_queue_refuses_its_oldest_clients(clients: Clients) -> None:
    await clients.connect("abcdefg")
    assert clients.refused == "cd"


async def test_a_client_that_has_timed_out_takes_no_place(clients: Clients) -> None:
    await clients.connect("abc")
    clients.scopes["c"].cancel()
    await clients.leave(succeeded=False)
    await clients.pass_delay()
    await clients.connect("de")
    assert (clients.admitted, clients.refused) == ("abd", "c")
