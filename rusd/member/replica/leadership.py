"""Checking whether this member is still the leader, and handing leadership over to another member.

**Checking.**  A process may stop running for a while, for example because the machine sleeps or because of
SIGSTOP.  In the meantime, the other members may elect a new leader.  When the process continues, it still
believes that it is the leader.

Writes and linearizable reads are safe, because both need responses from a majority.  But a leader renews
leases without asking the other members.  So an old leader could renew a lease that the new leader has already
ended.

To prevent this, a leader asks a majority after every pause whether it is still the leader.  Until the
majority has answered, :meth:`Leadership.is_certain` returns False, and the leader does not renew or end
leases.

**Handing over.**  A leader that is about to stop makes another member the leader first
(:meth:`Leadership.hand_over`).  Otherwise, the other members would notice only after an election timeout that
the leader is gone, and the cluster could not accept writes in the meantime.

**Stepping down.**  A network that loses only large packets lets heartbeats pass, but not entries.  The leader
would remain leader, and no write would succeed.  A timeout alone can't detect this, because a slow link or
disk also delays entries.  But a slow link or disk doesn't break connections.  So the leader steps down when
its entries have been stuck for a while, and their connections then break at about the same time
(:meth:`Leadership.entries_lost`).
"""

import contextlib
import math
from collections.abc import Callable, Collection
from functools import partial
from typing import TYPE_CHECKING, Final  # noqa: TID251

import trio

from rusd.base.tasks.timeouts import finish_by
from rusd.member.replica.errors import BadTransfereeError, NotLeaderError, ReplicaError, TransferTimeoutError
from rusd.member.replica.future import Future
from rusd.raft import NOBODY, ChangeRefused, NotLeader, Role, has_majority
from rusd.raft.progress import Progress

if TYPE_CHECKING:
    from rusd.environment import Clock
    from rusd.member.replica.core import Core
    from rusd.member.replica.peers import Peers

LATE_TICKS: Final = 3
"""The process counts as paused after this many heartbeat intervals without a tick (as in etcd)."""

STUCK_TIMEOUTS: Final = 3
"""Entries are stuck if a peer has acknowledged none of them for this many election timeouts."""

ABSTAINING_TIMEOUTS: Final = 6
"""The number of election timeouts to wait before campaigning after stepping down over stuck entries."""


class _Stall:
    """A period in which a peer is missing the entries after ``match`` and acknowledges none of them."""

    def __init__(self, match: int) -> None:
        self.match = match
        self.ticks = 0
        self.lost_at = -math.inf  # when a connection last broke while they were stuck


class Leadership:
    """Checks whether this member is still the leader, and transfers leadership.

    ``wake`` is called after this object has given the core something to do.  All times are in seconds.
    """

    def __init__(
        self,
        core: Core,
        clock: Clock,
        wake: Callable[[], None],
        *,
        tick_interval: float,
        request_timeout: float,
    ) -> None:
        self._core = core
        self._node = core.node
        self._clock = clock
        self._wake = wake
        self._tick_interval = tick_interval
        self._request_timeout = request_timeout
        self._last_tick = clock.monotonic()
        # The term in which this leader was paused.  It is set to 0 when a majority has confirmed that this
        # member still leads.
        self._doubted_term = 0
        self._pauses = 0
        self._asking = False  # whether a majority is being asked
        self._change = trio.Event()  # set by changed(), which then makes a new one
        self._stalls: dict[Progress, _Stall] = {}  # each term has new keys
        self._last_leader = NOBODY
        self.leaders_seen = 0
        """The number of leader changes that this member has seen."""

    def changed(self) -> None:
        """Called when the role, the term, the leader or the members change, or a peer becomes unreachable."""
        leader = self._node.leader_id
        if leader not in (self._last_leader, NOBODY):
            self.leaders_seen += 1
        self._last_leader = leader
        change, self._change = self._change, trio.Event()
        change.set()

    def peer_connected(self) -> None:
        """Called when a peer can be reached again.  A leader sends its heartbeats immediately.

        The peer then starts catching up, on average, half a heartbeat interval earlier.  That is 4 % of the
        time for 200,000 writes (benchmark "catch-up-idle").
        """
        if self._node.role is Role.LEADER:
            self._node.broadcast_heartbeat(0)  # no round of reads has this number
            self._wake()

    # -- checking ------------------------------------------------------------------------

    def ticked(self, now: float) -> None:
        """Called on every tick.

        If the process was paused, ask a majority to confirm that this member is still the leader.
        """
        if self._is_late(now):
            self._doubted_term = self._node.term
            self._pauses += 1
        self._last_tick = now
        if self._is_doubted() and not self._asking:
            self._ask()
        self._update_stalls()
        for stall in self._stalls.values():
            stall.ticks += 1

    def is_certain(self) -> bool:
        """Return whether this member can be sure that it is the leader.

        If the process was paused, this returns False until a majority confirms its leadership.
        """
        node = self._node
        if node.role is not Role.LEADER:
            return False
        if node.is_sole_leader:
            return True
        return not self._is_late(self._clock.monotonic()) and not self._is_doubted()

    async def confirm(self) -> bool:
        """Return whether this member is the leader.

        If in doubt, ask a majority first.  Returns False if a majority doesn't respond.
        """
        term = self._node.term
        if self._node.role is not Role.LEADER:
            return False
        if self.is_certain():
            return True
        future = Future()
        try:
            if not self._core.read_index(future.settle):
                self._wake()
                await future.wait()
        except ReplicaError:
            return False
        return self._leads_in(term)

    def _ask(self) -> None:
        settle = partial(self._settle, self._pauses)
        self._asking = True
        if self._core.read_index(settle):
            settle(None, None)

    def _settle(self, pauses: int, _result: object, error: Exception | None) -> None:
        """Mark leadership as confirmed, unless the majority may have responded before the latest pause."""
        self._asking = False
        if error is None and pauses == self._pauses and self._leads_in(self._doubted_term):
            self._doubted_term = 0

    def _leads_in(self, term: int) -> bool:
        return self._node.role is Role.LEADER and self._node.term == term

    def _is_late(self, now: float) -> bool:
        return now - self._last_tick >= LATE_TICKS * self._tick_interval

    def _is_doubted(self) -> bool:
        return self._doubted_term == self._node.term and self._node.role is Role.LEADER

    # -- stepping down ---------------------------------------------------------------------

    def entries_lost(self, peer: int, read_timeout: float = 5.0) -> bool:
        """Called when the connection that carries entries to ``peer`` breaks.

        Step down if the entries can't reach a majority, and the other voters can elect a leader by
        themselves.  Return whether this member stepped down.

        Only connections that broke within the last ``read_timeout`` seconds count.  On a link that loses
        packets, each new connection breaks again within that time.  So a connection that has lasted longer is
        healthy, however slow it is.
        """
        node = self._node
        self._update_stalls()
        stall = self._stalls.get(node.progress[peer]) if peer in node.progress else None
        if stall is None or stall.ticks < STUCK_TIMEOUTS * node.options.election_ticks:
            return False
        now = stall.lost_at = self._clock.monotonic()
        lost = {progress for progress, each in self._stalls.items() if now - each.lost_at <= read_timeout}
        voters = node.configuration.voters
        alive = {voter for voter in voters - {node.id} if self._is_alive(voter)}
        reached = {voter for voter in alive if node.progress[voter] not in lost}
        if has_majority(voters, reached | {node.id}) or not has_majority(voters, alive):
            return False
        node.give_way(self._choose_successor(alive), ABSTAINING_TIMEOUTS * node.options.election_ticks)
        self._wake()
        return True

    def _update_stalls(self) -> None:
        before, self._stalls = self._stalls, {}
        for progress in self._node.progress.values():
            if progress.match < self._node.log.last_index:
                stall = before.get(progress)
                if stall is None or stall.match != progress.match:
                    stall = _Stall(progress.match)
                self._stalls[progress] = stall

    def _is_alive(self, peer: int) -> bool:
        progress = self._node.progress[peer]
        return progress.active or progress.was_active

    # -- handing over ----------------------------------------------------------------------

    async def transfer(self, target: int, timeout: float | None = None) -> None:
        """Transfer leadership to ``target``, and wait until it takes over.

        Raises :class:`NotLeaderError` if this member is not the leader, :class:`BadTransfereeError` if
        ``target`` is not a voter, and :class:`TransferTimeoutError` if ``target`` doesn't take over within
        ``timeout`` seconds.  ``timeout`` defaults to the request timeout.
        """
        try:
            self._node.transfer_leadership(target)
        except NotLeader as error:
            raise NotLeaderError from error
        except ChangeRefused as refusal:
            raise BadTransfereeError from refusal
        self._wake()
        deadline = self._clock.monotonic() + (self._request_timeout if timeout is None else timeout)
        while self._node.leader_id != target:
            if self._clock.monotonic() >= deadline:
                raise TransferTimeoutError
            await self.wait_for_change(deadline)

    async def hand_over(self, peers: Peers, timeout: float) -> bool:
        """Try to transfer leadership, and return whether another member is now the leader.

        Each connected voter is tried in turn, because one may fail to take over, for example if it is also
        shutting down.

        Returns False immediately if this member and the connected voters don't form a majority, since no
        election could succeed.  Takes at most ``timeout`` seconds.
        """
        node, clock = self._node, self._clock
        # How long to wait for one voter.  Raft itself also gives up after one election timeout.
        voter_timeout = node.options.election_ticks * self._tick_interval
        deadline = clock.monotonic() + timeout
        successor, successor_deadline = NOBODY, clock.monotonic() + voter_timeout
        tried: set[int] = set()
        while node.leader_id in (NOBODY, node.id):
            now = clock.monotonic()
            voters = node.configuration.voters
            connected = {voter for voter in voters - {node.id} if peers.active_since(voter) is not None}
            if now >= deadline or not has_majority(voters, connected | {node.id}):
                return False
            if node.role is not Role.LEADER:  # an election is in progress
                if now >= successor_deadline:
                    return False
            elif successor not in connected or now >= successor_deadline:
                successor, successor_deadline = self._choose_successor(connected - tried), now + voter_timeout
                if successor == NOBODY:
                    return False
                tried.add(successor)
                node.transfer_leadership(successor)
                self._wake()
            await self.wait_for_change(min(deadline, successor_deadline))
        return True

    def _choose_successor(self, voters: Collection[int]) -> int:
        """Return the voter that can take over soonest, or 0 if ``voters`` is empty.

        Voters that have answered recently are preferred.  Among these, the voter with the longest log is
        chosen, because the leader has to send the missing entries first.
        """
        progress = self._node.progress
        return max(
            voters,
            key=lambda peer: (self._is_alive(peer), progress[peer].match),
            default=NOBODY,
        )

    async def wait_for_change(self, deadline: float | None = None) -> None:
        """Wait until :meth:`changed` is called or the optional ``deadline`` passes."""
        # Fetch the event before the first checkpoint, so that no change is missed between the caller checking
        # the state and this method starting to wait.
        change = self._change
        if deadline is None:
            await change.wait()
            return
        with contextlib.suppress(trio.TooSlowError):
            await finish_by(self._clock, deadline, change.wait)
