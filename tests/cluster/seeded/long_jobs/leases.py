"""Clients that renew and inspect each other's leases, and the oracle for the leases' time.

The oracle: a lease lasts for its TTL after its grant, and after each renewal.  A new leader can't serve
before it has applied its backlog.  From then on, it gives each lease its TTL, or the time of its checkpoint.
"""

import itertools
import math
from collections import defaultdict

import trio

from etcdpb import rpc_pb2
from tests.cluster.seeded.long_jobs.connection import Connection, Writer
from tests.cluster.seeded.long_jobs.model import Model
from tests.cluster.seeded.long_jobs.oracle import Oracle
from tests.cluster.seeded.long_jobs.plan import MIN_SPREAD_PER_SECOND
from tests.cluster.seeded.long_jobs.requests import Requests
from tests.cluster.seeded.world import World

FIRST_ID = 1_000_000
"""The leases of other workloads have lower ids."""

RENEWED_SECONDS = 3.0
"""How long after its grant clients keep renewing a lease."""

IDLE_LEASES = 12
IDLE_SECONDS = 10.0
"""How long the idle leases age before the load.  A stale checkpoint then costs more time than a backlog."""

DEPOSED_SECONDS = 0.6
"""As in etcd, a leader that is cut off renews leases until it notices.  They may end this much earlier."""

SAMPLE_SECONDS = 0.05
"""How much later than a leader the test may learn that this leader has caught up."""


class Deadlines:
    """The earliest time at which each lease may expire.  Call :meth:`check_expiries` after each step."""

    def __init__(self, world: World, model: Model) -> None:
        self._world = world
        self._model = model
        self._granted_at: dict[int, float] = {}
        self._renewed_at: dict[int, float] = defaultdict(lambda: -math.inf)
        self._checked_expiries = 0

    def granted(self, lease: int, began: float) -> None:
        self._granted_at[lease] = began

    def renewed(self, lease: int, began: float) -> None:
        self._renewed_at[lease] = max(self._renewed_at[lease], began)

    def may_precede_leader(self, lease: int, term: int) -> bool:
        """Return whether ``lease`` may have existed when the leader of ``term`` started its timers."""
        return self._granted_at[lease] <= self._world.caught_up_at.get(term, math.inf)

    def earliest(self, lease: int, ttl: int, term: int) -> float:
        """Return the time before which the leader of ``term`` must not let ``lease`` expire."""
        caught_up = self._world.caught_up_at.get(term, math.inf) - SAMPLE_SECONDS
        inherited = self._model.inherited[term].get(lease)
        renewed_at = self._renewed_at[lease]
        if inherited is None:
            return max(self._granted_at.get(lease, 0), renewed_at - DEPOSED_SECONDS) + ttl
        # As in etcd, a checkpoint that was in flight during an earlier renewal still counts.
        if inherited < ttl and renewed_at < caught_up + DEPOSED_SECONDS:
            return caught_up + inherited
        return max(caught_up + inherited, renewed_at - DEPOSED_SECONDS + ttl)

    def check_expiries(self) -> None:
        now, expiries = trio.current_time(), self._model.expiries
        for lease, ttl, term in expiries[self._checked_expiries :]:
            earliest = self.earliest(lease, ttl, term)
            until = "its leader had caught up" if earliest == math.inf else f"{earliest:.3f}"
            self._world.require(
                now >= earliest, f"lease {lease} of {ttl} s expired in term {term}, before {until}"
            )
        self._checked_expiries = len(expiries)


class LeaseJobs:
    def __init__(
        self, world: World, oracle: Oracle, writer: Writer, requests: Requests, deadlines: Deadlines
    ) -> None:
        self._world = world
        self._random = world.random
        self._oracle = oracle
        self._model = oracle.model
        self._writer = writer
        self._requests = requests
        self._deadlines = deadlines
        self._ever_renewed: set[int] = set()
        self._ids = itertools.count(FIRST_ID)
        self._sessions: dict[int, float] = {}  # when each of the leases that clients renew was granted
        self._idle: list[int] = []
        self._revived: list[int] = []

    async def _grant(self, connection: Connection, ttl: int) -> int:
        lease = next(self._ids)
        self._deadlines.granted(lease, trio.current_time())
        await self._writer.write(connection, "Lease/LeaseGrant", rpc_pb2.LeaseGrantRequest(ID=lease, TTL=ttl))
        return lease

    async def lease(self, connection: Connection) -> None:
        """Attach many keys to a new lease and list them.  Then revoke it, or let it expire."""
        lease = await self._grant(connection, 1)
        await self._writer.write(connection, "KV/Txn", self._requests.puts(self._requests.span(60), lease))
        await self._look_up(connection, lease)
        if self._random.random() < 0.5:
            await self._writer.write(connection, "Lease/LeaseRevoke", rpc_pb2.LeaseRevokeRequest(ID=lease))

    async def session(self, connection: Connection) -> None:
        """Grant a lease that the other clients renew for a while, and attach a key to it."""
        lease = await self._grant(connection, self._random.randint(2, 4))
        self._sessions[lease] = trio.current_time()
        put = self._requests.put(self._requests.span(1).start, lease)
        await self._writer.write(connection, "KV/Put", put)

    async def renew(self, connection: Connection) -> None:
        """Renew some leases on one stream, without waiting for the responses in between."""
        oldest = trio.current_time() - RENEWED_SECONDS
        # Every third lease is renewed rarely, so that it gets a checkpoint in between.
        leases = [
            lease
            for lease, granted_at in self._sessions.items()
            if granted_at > oldest and self._random.random() < (0.8 if lease % 3 else 0.15)
        ]
        leases += [FIRST_ID - 1, self._any_lease()] * (self._random.random() < 0.2)
        self._random.shuffle(leases)
        await self._renew(connection, leases)

    async def grant_idle(self, connection: Connection) -> None:
        """Grant long leases, and wait until their checkpoints are well below their TTL."""
        self._idle = [await self._grant(connection, 600) for _ in range(IDLE_LEASES)]
        await trio.sleep(IDLE_SECONDS)

    async def revive(self, connection: Connection) -> None:
        """Renew an idle lease for the first time, and look up the latest ones that were renewed."""
        if self._idle:
            self._revived.append(self._idle.pop())
            await self._renew(connection, self._revived[-1:])
        for lease in self._revived[-4:]:
            await self._look_up(connection, lease)

    async def _renew(self, connection: Connection, leases: list[int]) -> None:
        async with connection.stream("Lease/LeaseKeepAlive") as stream:
            first, began = self._oracle.start().first, trio.current_time()
            lowest = self._world.lowest_applied_index()
            self._ever_renewed.update(leases)
            for lease in leases:
                await stream.send(rpc_pb2.LeaseKeepAliveRequest(ID=lease))
            stream.end()
            for lease in leases:
                response = await stream.receive()
                assert response.ID == lease, (
                    f"the renewal of lease {lease} got the response for {response.ID}"
                )
                # A leader renews a lease until it has applied the revocation.
                self._check_renewal(lowest if response.TTL else first, began, response)
            assert await stream.receive() is None, "a stream has more responses than renewals"

    def _check_renewal(
        self, first_index: int, began: float, response: rpc_pb2.LeaseKeepAliveResponse
    ) -> None:
        if response.TTL:
            self._deadlines.renewed(response.ID, began)
        elif self._world.may_have_two_leaders(began):  # as in etcd, the old one doesn't know a new lease
            return
        self._oracle.observe_lease(response.ID, response.TTL, first_index)

    async def ask(self, connection: Connection) -> None:
        """Look up another client's lease, and list all leases."""
        await self._look_up(connection, self._any_lease())
        first = connection.machine.replica.applied_index
        if (
            response := await connection.ask_or_denied("Lease/LeaseLeases", rpc_pb2.LeaseLeasesRequest())
        ) is None:
            return
        listed = {each.ID for each in response.leases}
        states = [set(each.leases) for each in self._model.positions_from(first).values()]
        assert set.intersection(*states) <= listed <= set.union(*states), (
            f"the leases {sorted(listed)} were listed, not {sorted(states[0])} or {sorted(states[-1])}"
        )
        for lease in sorted(states[0] - listed):
            self._oracle.observe_lease(lease, 0, first)

    def _any_lease(self) -> int:
        leases = [lease for lease in self._model.granted_ttls if FIRST_ID <= lease < 2 * FIRST_ID]
        return self._random.choice(leases[-12:] or [FIRST_ID - 1])

    async def _look_up(self, connection: Connection, lease: int) -> None:
        request = rpc_pb2.LeaseTimeToLiveRequest(ID=lease, keys=self._random.random() < 0.7)
        await connection.log_in()
        start, term = self._oracle.start(), self._model.term
        promised = self._deadlines.earliest(lease, self._model.granted_ttls.get(lease, 0), term)
        response = await connection.ask("Lease/LeaseTimeToLive", request)
        self._oracle.observe_lease(lease, response.grantedTTL, start.first)
        if request.keys:
            self._oracle.check_leased(start, response)
        if not response.grantedTTL:
            assert (response.TTL, response.keys) == (-1, []), f"lease {lease} is gone, but has {response}"
        elif term == self._model.term:
            if promised == math.inf:  # the leader was still catching up when the call began
                promised = self._world.caught_up_at.get(term, math.inf) + self._model.inherited[term][lease]
            left = promised - SAMPLE_SECONDS - trio.current_time()
            assert response.TTL > left - 1, (
                f"lease {lease} has {response.TTL} s left, not at least {left:.2f}"
            )
            most = self._max_ttl(lease, term)
            assert most >= response.TTL, f"lease {lease} has {response.TTL} s left, not at most {most:.2f}"

    def _max_ttl(self, lease: int, term: int) -> float:
        model, ttl = self._model, self._model.granted_ttls[lease]
        if not self._deadlines.may_precede_leader(lease, term):
            return ttl
        inherited = model.inherited[term].get(lease, ttl)
        # A new leader adds an election timeout, and spreads out the leases that would expire together.
        extension = 1 + max(len(each.leases) for each in model.positions.values()) / MIN_SPREAD_PER_SECOND
        return (max(ttl, inherited) if lease in self._ever_renewed else inherited) + extension
