"""The high-level steps used by scenarios, random runs and the search."""

from collections.abc import Callable

from rusd.teaching.course.interface import (
    LEADERS_MESSAGES,
    AppendEntries,
    AppendEntriesReply,
    InstallSnapshot,
    InstallSnapshotReply,
    RequestVote,
    RequestVoteReply,
)
from rusd.teaching.course.progress import Run, Topic
from rusd.teaching.course.world import Kind, Machine, Step

MAX_ROUNDS = 12
MORE_THAN_A_BATCH = 110
"""More entries than most leaders put into one message, if they have a limit."""

_ARRIVALS = frozenset({Kind.DELIVER, Kind.LATE, Kind.AGAIN})
_REPLIES = (RequestVoteReply, AppendEntriesReply, InstallSnapshotReply)


class Director:
    """The high-level operations for scripting a scenario, such as electing a leader or cutting off servers.

    Some Rafts don't reply, save or apply until their next tick.  The director gives such servers an extra
    tick, because most scenarios would not play out otherwise.  ``nudges`` is called before each extra tick,
    and can return False to withhold it.
    """

    def __init__(self, run: Run, nudges: Callable[[], bool] = lambda: True) -> None:
        self.topics = run.topics
        self.world = run.world
        self.servers = list(run.world.machines)
        self._nudges = nudges
        self._run = run
        self._waits_for_ticks = False  # whether such a tick has ever produced a reply

    def do(self, kind: Kind, server: int = 0, other: int = 0, group: tuple[int, ...] = ()) -> None:
        """Take a step, and give a tick to each server that may be waiting for one."""
        if kind is Kind.SNAPSHOT:
            machine = self.world.machines[server]
            if machine.is_up and machine.applied < self.world.checker.commit_index:
                self._run.do(Step(Kind.TICK, server))
        self._run.do(Step(kind, server, other, group))
        if kind in _ARRIVALS:
            for machine in self.world.machines.values():
                if machine.unanswered is not None:
                    self._nudge(machine)

    def _nudge(self, machine: Machine) -> None:
        if (
            machine.is_up
            and (self._waits_for_ticks or not isinstance(machine.unanswered, _REPLIES))
            and self._nudges()
        ):
            network = self.world.network
            before = len(network.in_flight)
            self._run.do(Step(Kind.TICK, machine.number))
            self._waits_for_ticks |= any(
                isinstance(each.message, _REPLIES) for each in network.in_flight[before:]
            )
        machine.unanswered = None

    @property
    def leader(self) -> int:
        """The leader of the highest term so far, or the first server."""
        led = self.world.checker.led
        return max(led, key=led.__getitem__, default=1)

    def others(self, *servers: int) -> list[int]:
        """Return all servers except the given ones."""
        return [each for each in self.servers if each not in servers]

    def cut_off(self, *servers: int) -> None:
        """Partition ``servers`` from the rest.  With no arguments, heal the partition."""
        group = sorted(set(servers))
        self._run.do(Step(Kind.DISCONNECT, group=() if group == self.servers else tuple(group)))

    def flush(self) -> None:
        """Deliver messages and their replies until none are left."""
        for _ in range(MAX_ROUNDS):
            if self.world.network.in_flight:
                self.do(Kind.DELIVER)

    def pass_tick(self) -> None:
        """Deliver the messages in flight and tick every server, as in a fault-free period."""
        for step in (Step(Kind.DELIVER), *(Step(Kind.TICK, server) for server in self.servers)):
            self._run.do(step)

    def campaign(self, server: int) -> None:
        """Make a server's election timeout expire.

        If the server starts a pre-vote, that exchange is completed with the servers that aren't candidates.
        """
        self.do(Kind.TIMEOUT, server)
        for other in self.others(server):
            asking = {
                each.sender for each in self.world.network.in_flight if isinstance(each.message, RequestVote)
            }
            if not asking & {server, other}:
                self.do(Kind.DELIVER, server, other)
                self.do(Kind.DELIVER, other, server)

    def lead_until(self, leader: int, is_done: Callable[[], bool]) -> None:
        """Deliver messages until ``is_done()``, triggering a heartbeat whenever none are in flight."""
        for _ in range(MAX_ROUNDS):
            if not is_done():
                self.do(*((Kind.DELIVER, 0) if self.world.network.in_flight else (Kind.TIMEOUT, leader)))

    def sends_entries(self, leader: int) -> bool:
        """Return whether entries from ``leader`` are in flight to a server that it can reach."""
        return any(isinstance(each, AppendEntries) and each.entries for each in self._messages_of(leader))

    def sends_snapshot(self, leader: int) -> bool:
        """Return whether a snapshot from ``leader`` is in flight to a server that it can reach."""
        return any(isinstance(each, InstallSnapshot) for each in self._messages_of(leader))

    def _messages_of(self, server: int) -> list[object]:
        network = self.world.network
        return [each.message for each in network.in_flight if each.sender == server and network.carries(each)]

    def elect(self, server: int, tries: int = 4) -> None:
        """Make a server time out until it is elected, leaving its first AppendEntries in flight."""
        checker = self.world.checker
        before = checker.term
        if Topic.MEMBERS in self.topics:
            self._forget_leader(server)
        for attempt in range(tries):
            if attempt == 3:  # voters may reject it while they still think that another leader is alive
                for other in self.others(server):
                    self.do(Kind.TIMEOUT, other)
                self.do(Kind.LOSE)
            self.do(Kind.TIMEOUT, server)
            for _ in range(MAX_ROUNDS):
                if checker.led.get(server, 0) > before:
                    return
                if self.world.network.in_flight:
                    self.do(Kind.DELIVER)

    def _forget_leader(self, candidate: int) -> None:
        """Advance time on the servers that a candidate can reach, so that they forget the current leader.

        A server that has recently heard from a leader may ignore vote requests.
        """
        away = self.world.network.disconnected
        for server in self.servers:
            is_leading = (server in away) == (candidate in away)
            for _ in range(MAX_ROUNDS):
                if is_leading:
                    self.do(Kind.TIMEOUT, server)
                    sent = (each.message for each in self.world.network.in_flight if each.sender == server)
                    is_leading = any(isinstance(each, LEADERS_MESSAGES) for each in sent)
                    self.do(Kind.LOSE, server)

    def spread(self, leader: int) -> None:
        """Have the leader bring all reachable followers up to date."""
        for _ in range(2):
            self.flush()
            self.do(Kind.TIMEOUT, leader)
        self.flush()

    def write(self, server: int, count: int = 1) -> None:
        """Submit ``count`` commands to a server, as described in :meth:`ask`."""
        self.ask(Kind.WRITE, server, count)

    def read(self, server: int) -> None:
        """Submit a read to a server, as described in :meth:`ask`."""
        self.ask(Kind.READ, server, 0)

    def change(self, leader: int, member: int) -> None:
        """Ask ``leader`` to add ``member``, or to remove it if present.  Retries ignored requests."""
        membership = self.world.checker.membership
        before = membership.members
        for _ in range(3):
            if membership.members == before:
                self.ask(Kind.REMOVE if member in before else Kind.ADD, leader, member)
                self.spread(leader)

    def ask(self, kind: Kind, server: int, other: int) -> None:
        """Submit a request to a server.

        If it sends nothing right away, advance its clock until it does, for at most four election timeouts.
        """
        before = len(self.world.network.in_flight)
        self.do(kind, server, other)
        if len(self.world.network.in_flight) == before:
            self.do(Kind.TIMEOUT, server)

    def commit(self, leader: int, count: int = 1) -> None:
        """Submit ``count`` commands to ``leader``, and replicate them to all reachable followers."""
        self.write(leader, count)
        self.spread(leader)

    def reboot(self, *servers: int) -> None:
        """Crash and restart ``servers``."""
        for kind in (Kind.CRASH, Kind.RESTART):
            for server in servers:
                self.do(kind, server)

    def settle(self, *away: int, kind: Kind = Kind.SETTLE, server: int = 0, is_idle: bool = False) -> int:
        """Heal all servers except ``away``, require progress, and return the leader.

        If ``is_idle`` is true, the cluster must first finish its work and answer a read without receiving a
        new command.
        """
        self._run.do(Step(kind, server, is_idle, tuple(sorted(away))))
        for machine in self.world.machines.values():
            machine.unanswered = None
        return self.leader


Situation = Callable[[Director], None]
