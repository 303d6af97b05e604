"""Poll what the members report about themselves, through the Status call and ``/metrics``.

Status shows the leader, the version and the size of the database.  The metrics replace it if the tool may not
call it.  They also show three things that the reads in :mod:`~chaos.external.health` miss:

* A very quick restart, because the start time of the process changes.
* A *cut*: two members that both answer, but have no connection to each other.
* The outage of a *hidden* member, to which a proxy never leads, because its peers lose their connection.

An outage *begins* with one symptom, and counts as the effect of a fault once a second one *confirms* it.  A
``position`` is the index of an address, and ``is_direct`` means that each member has its own address.
"""

import itertools
from collections import Counter

import trio

from etcdpb import rpc_pb2

from ..clients.client import CallError, Client
from ..history import Status
from .membership import Membership
from .metrics import Links, Metrics
from .outages import ASK_SECONDS, Outages
from .remote import Remote
from .space import Space

METRICS_PAUSE_SECONDS = 0.5
RESTART_SECONDS = 2.0
"""A member has restarted if its start time moves by more than this."""
AFTER_OUTAGE_SECONDS = 2.0
"""How long after a member's outage the tool polls its metrics, to see whether it has restarted."""
TRIES = 3
"""After this many consecutive errors, assume that a member does not serve its metrics or its status."""
STATUS_AGAIN_SECONDS = 60.0
"""How long the tool then waits before it asks for that member's status again."""
_STATUS = "/etcdserverpb.Maintenance/Status"


class StatusMonitor:
    """Tracks the ``leader``, the free ``space`` and the ``links`` between members.  Updates ``outages``."""

    def __init__(self, remote: Remote, members: Membership, outages: Outages) -> None:
        self.leader = 0
        """The leader's id, from Status, or behind a proxy from the metrics.  It is 0 if it is unknown."""
        self.space = Space()
        self.links = Links()
        self._remote = remote
        self._members = members
        self._outages = outages
        self._now = remote.recorder.now
        self._positions_with_metrics: set[int] = set()
        # These are indexed by member id.
        self._started_at: dict[int, float] = {}
        self._status_errors = Counter[int]()  # consecutive errors; a success removes the member
        self._next_status_at: dict[int, float] = {}

    async def ask(self, client: Client, position: int, member: int) -> None:
        """Call Status on ``member``, through ``client``'s open connection.  Raises :class:`CallError`."""
        if self._now() < self._next_status_at.get(member, 0.0):
            return
        try:
            status = await client.call(_STATUS, rpc_pb2.StatusRequest(), rpc_pb2.StatusResponse, ASK_SECONDS)
        except CallError:
            self._status_errors[member] += 1
            if self._status_errors[member] >= TRIES:  # some etcd versions restrict Status to root
                self._next_status_at[member] = self._now() + STATUS_AGAIN_SECONDS
                self.leader = 0
            raise
        del self._status_errors[member]
        self.leader = status.leader
        self._remote.recorder.note_version(status.version)
        self.space.note(status.dbSize, status.dbSizeQuota)
        if self._members.is_direct:
            leader, revision = self._members.positions.get(status.leader, -1), status.header.revision
            record = Status(position, self._now(), leader, status.raftTerm, status.raftIndex, revision)
            self._remote.recorder.add(record)

    def _is_status_failing(self) -> bool:
        """Return whether the latest Status call to any member failed."""
        return bool(self._status_errors)

    async def find_cuts(self) -> list[frozenset[int]]:
        """Return the pairs of members whose metrics both show no connection to the other."""
        if not self._members.is_direct:
            return []
        pages = [await self._remote.metrics(position) for position in sorted(self._positions_with_metrics)]
        peers = {page.member: page.peers for page in pages if page and page.peers}
        pairs = itertools.combinations(peers, 2)
        return [frozenset((a, b)) for a, b in pairs if a not in peers[b] and b not in peers[a]]

    async def watch_metrics(self, position: int, task_status: trio.TaskStatus[None]) -> None:
        """Poll ``/metrics``, if the address serves it.  Signal ``task_status`` after the first attempts."""
        for _ in range(TRIES):
            if await self._read_metrics(position):
                self._positions_with_metrics.add(position)
                break
        task_status.started()
        while position in self._positions_with_metrics:
            await trio.sleep(METRICS_PAUSE_SECONDS)
            if self._needs_metrics(position):
                await self._read_metrics(position)

    def _needs_metrics(self, position: int) -> bool:
        """Return whether to poll ``/metrics`` at an address now.

        A member with its own address and a working Status call needs this only when it has just come back
        from an outage, to see whether it has restarted.
        """
        if not self._members.is_direct or self._is_status_failing():
            return True
        recent_outages = self._outages.since(self._now() - AFTER_OUTAGE_SECONDS)
        were_down = {one.member for one in recent_outages if one.position == position}
        return any(member not in self._outages.current for member in were_down)

    async def _read_metrics(self, position: int) -> bool:
        """Fetch and use the metrics at an address.  Return whether there were any."""
        if (metrics := await self._remote.metrics(position)) is None:
            self.links.note(Metrics(self._now()))  # an empty sample, so that no peer counts as connected
            return False
        if self._members.voters:  # etcd's grpc-proxy would report its own version
            self._remote.recorder.note_version(metrics.version)
        self.space.note(metrics.size, metrics.quota)
        if metrics.started - self._started_at.get(metrics.member, metrics.started) > RESTART_SECONDS:
            self._outages.note_restart(metrics.member)
        self._started_at[metrics.member] = metrics.started
        if not self._members.is_direct:
            self._note_links(metrics, position)
            if self._is_status_failing() and metrics.member:
                # A follower's metrics don't name the leader, so the leader is then unknown.
                self.leader = metrics.member if metrics.is_leader else 0
        return True

    def _note_links(self, metrics: Metrics, position: int) -> None:
        """Update the outages from the peer connections that a member reports in ``metrics``.

        For example, a proxy leads only to member A, and a script kills B.  The tool has no connection to B
        that could fail, so B's outage begins when A stops listing B as a peer, and ends when A lists B again.
        """
        newly_disconnected, newly_connected = self.links.note(metrics)
        ever_answered = self._members.last_read_at.keys()  # the other voters are hidden
        for member in (newly_disconnected & self._members.voters.keys()) - ever_answered:
            self._outages.begin(member, position, metrics.asked)
        # A missing peer confirms any outage, even if the connection was lost before the tool noticed.
        for member, outage in self._outages.current.items():
            if metrics.peers and member != metrics.member and member not in metrics.peers:
                self._outages.confirm(outage)
        if self._members.hides_members:
            for member in newly_connected:
                self._outages.end(member)
