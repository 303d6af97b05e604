"""Parse a member's ``/metrics``, and use them to check on members that a proxy hides.

``etcd_network_active_peers`` alone proves little.  Since 3.5, etcd keeps listing a peer there for minutes
after the peer is paused or its packets start being dropped.  So a peer counts as alive only if its messages
still arrive.
"""

import re
from collections import deque
from collections.abc import Mapping

import attrs

RECENT_SECONDS = 2.0
_ANONYMOUS = 0
_NUMBER = r"(-?\d{1,20}(?:\.\d+)?(?:e\+\d\d)?)"
_ID = '"([0-9a-f]+)"'


@attrs.frozen
class Metrics:
    """One sample of ``member``'s metrics, requested at the time ``asked``.  Unknown values are 0.

    ``peers`` are the members it is connected to.  ``received`` and ``sent`` count bytes by peer.
    """

    asked: float
    member: int = 0
    peers: frozenset[int] = frozenset()
    received: Mapping[int, int] = attrs.Factory(dict)
    sent: Mapping[int, int] = attrs.Factory(dict)
    size: int = 0
    quota: int = 0
    started: float = 0.0
    """The start time of the member's process.  It can vary by a second without a restart."""
    is_leader: bool = False
    version: str = ""

    @classmethod
    def parse(cls, page: str, asked: float) -> Metrics:
        """Parse the text of a ``/metrics`` response that was requested at the time ``asked``."""

        def lines(pattern: str) -> list[tuple[str, ...]]:
            return [one.groups() for one in re.finditer(f"\n{pattern} {_NUMBER}(?=\n)", page)]

        def by_peer(name: str, label: str) -> dict[int, int]:
            found = lines(rf"etcd_network_peer_{name}_bytes_total\{{{label}={_ID}\}}")
            return {int(peer, 16): int(float(number)) for peer, number in found}

        def gauge(name: str) -> float:
            return next((float(number) for (number,) in lines(name)), 0.0)

        links = lines(rf"etcd_network_active_peers\{{Local={_ID},Remote={_ID}\}}")
        ids = links or lines(rf"etcd_server_id\{{server_id={_ID}\}}")
        versions = lines(r'etcd_server_version\{server_version="([\w.+-]+)"\}')
        return cls(
            asked,
            member=int(ids[0][0], 16) if ids else 0,
            peers=frozenset(int(peer, 16) for _, peer, is_active in links if float(is_active) > 0),
            received=by_peer("received", "From"),
            sent=by_peer("sent", "To"),
            size=int(gauge("etcd_mvcc_db_total_size_in_bytes")),
            quota=int(gauge("etcd_server_quota_backend_bytes")),
            started=gauge("process_start_time_seconds"),
            is_leader=bool(gauge("etcd_server_is_leader")),
            version=versions[0][0] if versions else "",
        )


def proof_seconds(peers: int) -> float:
    """Return how long a follower must be watched to tell whether one of its ``peers`` is silent.

    Each peer sends a heartbeat every 5/3 s.  Waiting two intervals per peer reveals a silent peer even if
    each of the others happens to send one extra heartbeat.
    """
    return 3.5 * max(peers, 2)


class Links:
    """Tracks the connections between members, using each member's recent metrics."""

    def __init__(self) -> None:
        self._pages: dict[int, deque[Metrics]] = {}
        self._connected: frozenset[int] = frozenset()

    def note(self, page: Metrics) -> tuple[frozenset[int], frozenset[int]]:
        """Record a metrics sample.  Return the newly disconnected and the newly connected members."""
        pages = self._pages.setdefault(page.member, deque())
        pages.append(page)
        while len(pages) > 1 and pages[1].asked <= page.asked - proof_seconds(len(page.peers)):
            pages.popleft()
        before = self._connected
        if not page.peers:  # the member itself is down or cut off, which says nothing about the others
            self._connected = frozenset()
            return frozenset(), frozenset()
        self._connected = page.peers | {page.member}
        return before - self._connected, self._connected - before

    def alive(self, healed: float, asked: float) -> set[int]:
        """Return the peers that are shown to be alive by a sample taken at the time ``asked`` or later.

        Samples from before the time ``healed`` are ignored.
        """
        alive: set[int] = set()
        for all_pages in self._pages.values():
            pages = [one for one in all_pages if one.asked >= healed]
            if pages and pages[-1].asked >= asked:
                alive |= {one for one in pages[-1].peers if _talks(one, pages) or _keeps_alive(one, pages)}
        return alive


def _talks(peer: int, pages: list[Metrics]) -> bool:
    """Return whether ``peer`` recently sent Raft messages, as a leader and its followers do."""
    last = pages[-1]
    recent = [one for one in pages if one.asked >= last.asked - RECENT_SECONDS]
    return last.received.get(peer, 0) > recent[0].received.get(peer, 0)


def _keeps_alive(peer: int, pages: list[Metrics]) -> bool:
    """Return whether ``peer`` still sends connection heartbeats, as followers do to each other.

    etcd counts the heartbeats of all peers together, under the id 0.  But each peer must send as many bytes
    as it receives, so the total shows whether one is silent.
    """
    first, last = pages[0], pages[-1]
    if last.asked - first.asked < proof_seconds(len(last.peers)):
        return False
    if any(one.peers != last.peers for one in pages):
        return False
    if _ANONYMOUS not in last.received:  # rusd, which drops a silent peer after 5 s
        return True
    # The whole period is more accurate, but a peer that just went silent shows up only at its end.
    recent = [one for one in pages if one.asked <= last.asked - RECENT_SECONDS][-1]
    return _add_up(peer, first, last) and _add_up(peer, recent, last)


def _add_up(peer: int, first: Metrics, last: Metrics) -> bool:
    """Return whether the heartbeats received between two samples account for all peers.

    Each peer is expected to send as many heartbeats as the member sent to ``peer``.
    """
    of_one = last.sent.get(peer, 0) - first.sent.get(peer, 0)
    of_all = last.received[_ANONYMOUS] - first.received.get(_ANONYMOUS, 0)
    return of_one > 0 and of_all / of_one > len(last.peers) - 0.5
