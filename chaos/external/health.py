"""Monitor the health of the members of the user's cluster.

A member is up if it answers a linearizable read, which requires a quorum and up-to-date state.  Only the id
in the response identifies the member, because an address may belong to a load balancer.

The tool therefore keeps making new connections to each address, and *follows* each member that it finds: it
holds that connection open, and reads on it five times a second.  For example, when a member is killed:

1. The open connection to it fails, which *begins* an outage (``_follow``).  That alone is not proof, because
   a proxy can close the connection to a healthy member.
2. A new connection also fails, or keeps reaching other members.  That *confirms* the outage (``_identify``).
3. After the restart, the member answers on a new connection.  That *ends* the outage (``_read``).  So does
   the member's replacement by another (``_note_replacements``).

Only a confirmed outage counts as the effect of a fault.  But while any outage lasts, the member doesn't count
as having answered.

A ``member`` is an etcd member id, and a ``position`` is the index of an address in ``--endpoints``.  Either
each member has its own address (``is_direct``), or they are behind a load balancer or another proxy.  If that
never leads to some of them (``hides_members``), only their peers' metrics show that they are running.
"""

from collections import Counter
from contextlib import suppress

import attrs
import trio

from ..clients.client import CallError, Client, Failed, NoLogin, NotSent
from ..clients.translate import to_message
from ..history import RUNNING, Life
from ..model import Range
from .membership import Membership
from .outages import ASK_SECONDS, Outage, Outages
from .preconditions import Observation
from .remote import REACH_SECONDS, Remote, Survey, list_voters
from .status import StatusMonitor

FRESH_SECONDS = 2.0
"""The maximum age of a response that still proves that a member is up."""
PAUSE_SECONDS = 0.2
"""The usual pause between two polls."""
SEARCH_SECONDS = 0.03
"""The pause between new connections to load balancers, for all addresses together."""
IDLE_SECONDS = 1.0
"""The extra pause between new connections, while there is no outage and no call to :meth:`Health.hurry`."""
LONG_OUTAGE_SECONDS = 60.0
"""After an outage has lasted this long, the tool searches for the member only at the idle rate."""
MISSED_CONNECTIONS = 7
"""How many new connections a member must miss after an error before it is considered down.

Only the member's usual share of the connections counts as missed.  With a load balancer that chooses at
random, the chance that a healthy member misses this many is less than one in a thousand.
"""
SMALL_SHARE = 0.1
"""A load balancer rarely reaches a member that gets less than this share of its connections."""


@attrs.define
class _AddressState:
    """The results of new connections to one address."""

    member: int = 0
    """The id of the member that the latest connection reached, or 0 if the connection failed."""
    reached_at: float = 0.0
    """When the latest connection that reached a member was attempted."""
    refusal: str = ""
    """The latest connection's error message, if a member rejected the request."""
    counts: Counter[int] = attrs.Factory(Counter)
    """The number of connections that reached each member while no member was down."""

    def share(self, member: int) -> float:
        """Return the fraction of the connections that usually reach ``member``."""
        return self.counts[member] / max(1, self.counts.total())


class Health:
    """Tracks which members are up, while :meth:`observe` runs."""

    def __init__(self, remote: Remote, survey: Survey) -> None:
        self.members = Membership(remote, survey)
        # The report's timeline has a row for each address, so it can draw only members that have their own.
        self.outages = Outages(remote.recorder, self.members.name, draws_members=self.members.is_direct)
        self.status = StatusMonitor(remote, self.members, self.outages)
        self.revision = 0
        """The revision in the latest response."""
        self._remote = remote
        self._now = remote.recorder.now
        self._addresses = [_AddressState() for _ in remote.urls]
        self._followed: set[int] = set()  # the members with an open connection
        self._complete_voters = set(survey.voters)  # the latest member list with no voter missing
        self._hurry_until = 0.0
        self._idle_searches = trio.lowlevel.ParkingLot()  # the searches in an idle pause, which hurry() ends

    # -- observations ---------------------------------------------------------------------------

    async def poll(self, begun: float, healed: float) -> Observation:
        """Fetch the member list, and combine it with the recent observations made after the time ``begun``.

        ``healed`` is when the latest script ended.  Metrics from before then don't show that a peer is up.
        """
        self.hurry()
        voters: dict[int, str] = {}
        with suppress(CallError):
            async with self._remote.client(self.best_position) as client:
                voters = await self._update_voters(client)
        since = max(begun, self._now() - FRESH_SECONDS)
        reached = [one.member if one.reached_at > since else 0 for one in self._addresses]
        refusals = (one.refusal for one in self._addresses if one.refusal and one.reached_at <= since)
        heard_by_peers = self.status.links.alive(healed, since) if self.members.hides_members else ()
        return Observation(
            voters=voters,
            voters_at_start=self.members.voters_at_start,
            answered=self.answered(since),
            heard=heard_by_peers,
            addresses=list(zip(self._remote.urls, reached, strict=True)) if self.members.is_direct else (),
            names=list(map(self._remote.name, range(self._remote.size))),
            leader=self.status.leader,
            refusal=next(refusals, ""),
            shortage=self.status.space.shortage,
        )

    @property
    def best_position(self) -> int:
        """The index of the address that responded most recently."""
        return max(range(self._remote.size), key=lambda position: self._addresses[position].reached_at)

    def answered(self, since: float) -> set[int]:
        """Return the members that answered a read sent after ``since`` and are not in an outage."""
        recent = {member for member, sent in self.members.last_read_at.items() if sent > since}
        return recent - self.outages.current.keys()

    def positions_up(self, since: float) -> list[int]:
        """Return the indexes of the addresses at which a new connection succeeded after ``since``."""
        addresses = enumerate(self._addresses)
        return [position for position, one in addresses if one.member and one.reached_at > since]

    def missing_members(self, since: float) -> list[str]:
        """Return the names of the members that responded earlier, but not after ``since``."""
        missing = (self.members.last_read_at.keys() & self.members.voters.keys()) - self.answered(since)
        if self.members.hides_members:
            # A load balancer uses a spare member only for a while.  After that, it is enough that its peers
            # hear from it.  No fault depends on this answer, so metrics from before a script count too.
            missing -= self.status.links.alive(healed=0.0, asked=since)
        return sorted({self.members.name(member) for member in missing | self.outages.current.keys()})

    # -- new connections ------------------------------------------------------------------------

    async def observe(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Poll the cluster until cancelled.  Signal ``task_status`` once all reachable members are found."""
        members = self.members
        for position in members.positions.values():
            self._remote.recorder.add(Life(position, 0.0, RUNNING))
        expected = set(members.positions if members.is_direct else members.voters)
        async with trio.open_nursery() as nursery:  # its tasks run until cancelled
            # Wait for two things at once: the first metrics from each address, and a read from each member.
            async with trio.open_nursery() as first_metrics:
                for position in range(self._remote.size):
                    nursery.start_soon(self._search, position, nursery, name=f"health of n{position + 1}")
                    first_metrics.start_soon(nursery.start, self.status.watch_metrics, position)
                with trio.move_on_after(REACH_SECONDS):
                    while not (members.last_read_at and expected.issubset(members.last_read_at)):
                        self.hurry()
                        await trio.sleep(PAUSE_SECONDS)
            await trio.sleep(PAUSE_SECONDS)  # for the status of the member that was found last
            members.hides_members = not members.is_direct and not expected.issubset(members.last_read_at)
            task_status.started()

    def hurry(self) -> None:
        """Wake the idle searches, and keep them awake briefly.  A caller repeats this while it waits."""
        self._hurry_until = self._now() + IDLE_SECONDS
        self._idle_searches.unpark_all()

    async def _search(self, position: int, nursery: trio.Nursery) -> None:
        """Keep opening new connections to one address: quickly while a member is missing, else slowly."""
        while True:
            await nursery.start(self._connect, position)  # returns after the connection's first read
            # Only a load balancer that reaches all members needs many attempts to find a particular one.
            is_balanced = not (self.members.is_direct or self.members.hides_members)
            await trio.sleep(SEARCH_SECONDS * self._remote.size if is_balanced else PAUSE_SECONDS)
            outages = self.outages.current.values()
            is_member_missing = any(self._now() <= one.begun + LONG_OUTAGE_SECONDS for one in outages)
            if not is_member_missing and self._now() > self._hurry_until:
                with trio.move_on_after(IDLE_SECONDS):
                    await self._idle_searches.park()

    async def _connect(self, position: int, task_status: trio.TaskStatus[None]) -> None:
        """Open a new connection, and signal ``task_status`` once it is known which member it reaches.

        If no other connection is following that member, keep this one open to follow it.
        """
        async with self._remote.client(position) as client:
            member = await self._identify(client, position)
            task_status.started()
            if not member or member in self._followed:
                return
            if self.members.is_direct and self.members.positions.get(member) != position:
                return  # the address has failed over to a member that has its own
            self._followed.add(member)
            try:
                await self._follow(client, position, member)
            finally:
                self._followed.remove(member)
            await self._identify(client, position)  # retry immediately, because the outage may be short

    async def _identify(self, client: Client, position: int) -> int:
        """Return the id of the member that responds on a new connection, or 0.

        Either result may confirm the outages that began at this address.
        """
        address, sent = self._addresses[position], self._now()
        outages = [one for one in self.outages.current.values() if one.position == position]
        try:
            member = await self._read(client)
        except CallError as error:
            address.refusal = str(error) if _is_refusal(error) else ""
            if not address.refusal:
                address.member = 0
                self._confirm_by_error(outages, address, is_timeout=self._now() - sent >= ASK_SECONDS)
            return 0
        address.member, address.reached_at, address.refusal = member, sent, ""
        if self.members.is_direct:
            self.members.positions.setdefault(member, position)  # a script may have replaced a member
        if not outages:
            address.counts[member] += 1
        self._confirm_by_miss(outages, address)
        return member

    def _confirm_by_error(self, outages: list[Outage], address: _AddressState, *, is_timeout: bool) -> None:
        """Confirm ``outages``, because a new connection to their ``address`` has failed too.

        The exception is a load balancer that resets connections and rarely chooses a member.  One reset
        begins that member's outage, and another is likely before the tool finds the healthy member again.
        A script that does nothing would then seem to have an effect.
        """
        may_be_reset = not self.members.is_direct and not is_timeout
        for outage in outages:
            if not (may_be_reset and address.share(outage.member) < SMALL_SHARE):
                self.outages.confirm(outage, by_timeout=is_timeout)

    def _confirm_by_miss(self, outages: list[Outage], address: _AddressState) -> None:
        """Count a connection that reached another member, and confirm ``outages`` if that can't be chance.

        For example, if a member used to get a third of the connections, 21 must go to other members.  The
        outage of the member that was reached has just ended, so it can no longer be confirmed.
        """
        for outage in outages:
            outage.misses += 1
            if self.members.is_direct or outage.misses * address.share(outage.member) >= MISSED_CONNECTIONS:
                self.outages.confirm(outage)

    async def _read(self, client: Client) -> int:
        """Send a linearizable read, end the responding member's outage, and return that member's id.

        Raises :class:`CallError`.
        """
        sent = self._now()
        header = (await client.call(*to_message(Range("health")), ASK_SECONDS)).header
        member: int = header.member_id
        self.members.last_read_at[member] = max(sent, self.members.last_read_at.get(member, sent))
        self.outages.end(member)
        self.outages.note_term(header.raft_term)  # a higher term shows an election
        self.revision = header.revision
        return member

    # -- the open connection to each member -----------------------------------------------------

    async def _follow(self, client: Client, position: int, member: int) -> None:
        """Poll ``member`` on one connection, and begin an outage when the connection fails."""
        reached = {member}  # some load balancers choose a member for each call
        while True:
            sent = self._now()
            try:
                is_new = self.members.voters and member not in self.members.voters
                if is_new and self.outages.current:  # it may have replaced the member that is down
                    await self._update_voters(client)
                await self.status.ask(client, position, member)
                await trio.sleep(PAUSE_SECONDS)
                sent = self._now()
                reached.add(await self._read(client))
            except CallError as error:
                if not _is_refusal(error):
                    break
                await trio.sleep(PAUSE_SECONDS)
        if self.members.voters:  # ignore a member that neither votes nor has its own address
            reached = reached & (self.members.voters.keys() | self.members.positions.keys())
        for one in reached:
            self.outages.begin(one, position, sent)
        self.hurry()

    # -- replaced members -----------------------------------------------------------------------

    async def _update_voters(self, client: Client) -> dict[int, str]:
        """Fetch the member list, and return the voters' names by id.  Raises :class:`CallError`."""
        _, voters = await list_voters(client, ASK_SECONDS)
        self.members.voters = voters
        self.members.names |= {member: voter.name for member, voter in voters.items() if voter.name}
        if len(voters) >= self.members.voters_at_start:
            self._note_replacements(set(voters))
        return {member: voter.name for member, voter in voters.items()}

    def _note_replacements(self, voters: set[int]) -> None:
        """End the outage of each replaced member, and give its share of connections to its replacement.

        A fault has one target, so there is normally one old and one new id.  More are paired in any order.
        """
        for member in self.outages.current.keys() - voters:
            self.outages.end(member)
        for old, new in zip(self._complete_voters - voters, voters - self._complete_voters, strict=False):
            for address in self._addresses:
                address.counts[new] += address.counts.pop(old, 0)
        self._complete_voters = voters


def _is_refusal(error: CallError) -> bool:
    """Return whether a member rejected the request or the login is missing.  Neither means an outage."""
    return isinstance(error, NoLogin) or (isinstance(error, Failed) and not isinstance(error, NotSent))
