"""Hosts with many unfinished handshakes are slowed down, and other hosts are not."""

from __future__ import annotations

import pytest

from rusd.environment import Channel
from rusd.environment.memory_network import channel_pair
from rusd.rpc.grpc.deadlines import Deadlines
from rusd.rpc.net.admission import Admission
from rusd.rpc.net.limits import ConnectionLimits

LIMITS = ConnectionLimits(handshake_window=2, max_delayed_handshakes=3)


class Clients:
    """Clients with one-letter names, in the order in which they were admitted or refused."""

    def __init__(self) -> None:
        self._now = 0.0
        self.deadlines = Deadlines()
        self.admission = Admission(
            self.deadlines, lambda: self._now, LIMITS, serve=self._serve, refuse=self._refuse
        )
        self._served: list[Channel] = []
        self.admitted = ""
        self.refused = ""

    def connect(self, names: str, host: str = "one") -> None:
        for name in names:
            self.admission.add(channel_pair(first=f"{host}:{name}")[1])

    def _serve(self, channel: Channel) -> None:
        self.admitted += channel.peer[-1]
        self._served.append(channel)
        self.admission.begin_handshake(channel)

    def _refuse(self, channel: Channel) -> None:
        self.refused += channel.peer[-1]

    def leave(self, *, succeeded: bool) -> None:
        self.admission.end_handshake(self._served.pop(), succeeded=succeeded)

    def pass_delay(self, seconds: float = LIMITS.handshake_delay) -> None:
        self._now += seconds
        self.deadlines.expire(self._now)


@pytest.fixture
def clients() -> Clients:
    return Clients()


def test_a_full_window_admits_the_newest_client_after_each_delay(clients: Clients) -> None:
    clients.connect("abcde")
    assert clients.admitted == "ab"
    for expected in ("abe", "abed", "abedc"):
        clients.pass_delay()
        assert clients.admitted == expected
    assert not clients.deadlines


def test_other_hosts_do_not_wait(clients: Clients) -> None:
    clients.connect("abcde")
    clients.connect("x", host="other")
    assert clients.admitted == "abx"


def test_a_finished_handshake_admits_two_more(clients: Clients) -> None:
    clients.connect("abcde")
    clients.pass_delay()
    clients.leave(succeeded=True)
    assert clients.admitted == "abedc"


def test_a_failed_handshake_admits_no_other(clients: Clients) -> None:
    clients.connect("abcde")
    clients.leave(succeeded=False)
    clients.leave(succeeded=False)
    assert clients.admitted == "ab"
    clients.pass_delay()
    clients.leave(succeeded=False)
    assert clients.admitted == "abe"


def test_a_full_queue_refuses_its_oldest_clients(clients: Clients) -> None:
    clients.connect("abcdefg")
    assert clients.refused == "cd"


def test_the_host_with_the_longest_queue_makes_room(clients: Clients) -> None:
    clients.connect("xyz", host="other")
    clients.connect("abcde")
    assert clients.refused == "c"


def test_stalled_handshakes_delay_no_client_after_the_flood(clients: Clients) -> None:
    clients.connect("ab")
    for _ in range(3):
        clients.pass_delay()
    clients.connect("c")
    assert clients.admitted == "abc"


def test_clients_that_have_waited_too_long_are_refused(clients: Clients) -> None:
    clients.connect("abcd")
    clients.pass_delay(LIMITS.first_bytes_timeout)
    assert (clients.admitted, clients.refused) == ("ab", "cd")


def test_connections_that_were_taken_back_are_not_served(clients: Clients) -> None:
    clients.connect("abc")
    assert [channel.peer for channel in clients.admission.take_delayed()] == ["one:c"]
    clients.leave(succeeded=True)
    clients.pass_delay()
    assert clients.admitted == "ab"
