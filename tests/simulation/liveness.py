"""Check that the cluster recovers after the faults.

It must elect a leader in bounded time and few terms, serve requests, bring all members up to date, and then
keep its leader.  All times are counted in ticks of the simulated cluster.
"""

from rusd.member.replica.leadership import LATE_TICKS
from rusd.raft import Configuration
from tests.simulation import properties
from tests.simulation.properties import Violation
lazy from tests.simulation.faults import Faults
lazy from tests.simulation.process import Process
lazy from tests.simulation.world import World

SETTLING_TIMEOUTS = 2.5
"""Election timeouts to wait for the messages that the faults delayed."""

LEADER_TIMEOUTS = 12
"""Election timeouts within which all members must follow one leader."""

MAX_TERMS = 5
"""The maximum number of terms that this may take."""

TERMS_PER_REMOVED_SERVER = 2
"""Without PreVote, the extra terms allowed for each server that is unaware of its removal (thesis 4.2.3)."""

GIVING_WAY_TIMEOUTS = 5
"""Election timeouts within which a leader must step down if its entries are being lost."""

CATCH_UP_TIMEOUTS = 12
"""Election timeouts within which all members must have applied all entries."""


class Liveness:
    """The second half of a run, once the faults are over."""

    def __init__(self, world: World, faults: Faults) -> None:
        self._world = world
        self._faults = faults
        self._timeout = world.settings.election_ticks * world.settings.tick_milliseconds

    def check(self) -> None:
        """Run the cluster without faults, and raise :class:`Violation` if it doesn't recover."""
        for watcher in self._world.watchers:
            watcher.hurry()
        self._pass(SETTLING_TIMEOUTS)
        leader = self._find_leader()
        self._catch_up(leader)
        if self._world.settings.is_quiet:
            leader.pause(LATE_TICKS * self._world.settings.tick_milliseconds)
            self._require_stable_leader(leader, "although it was only paused for a moment")
            if not leader.leadership.is_certain():
                raise Violation(
                    properties.PROGRESS, f"{leader} still doubts that it leads, so no lease expires"
                )
            if len(leader.node.configuration.voters) > 2:
                self._come_back(leader)
                if self._world.chance.seed % 8 == 0:  # because it takes long
                    leader = self._give_way(leader)
                self._step_down(leader)
        self._compare_states()

    def _pass(self, timeouts: float) -> None:
        self._world.scheduler.run_until(self._world.scheduler.now + int(timeouts * self._timeout))

    def _members(self, leader: Process) -> list[Process | None]:
        return [self._world.hosts[member].process for member in sorted(leader.node.configuration.members)]

    def _find_leader(self) -> Process:
        world = self._world
        before = max(process.node.term for process in world.processes())
        for _ in range(LEADER_TIMEOUTS * world.settings.election_ticks):
            self._pass(1 / world.settings.election_ticks)
            for leader in world.leaders()[:1]:
                if leader.node.id not in leader.node.configuration.voters:
                    continue  # it leads until its own removal is committed (thesis 4.2.2)
                members = self._members(leader)
                if all(member is not None and member.node.leader_id == leader.node.id for member in members):
                    self._require_few_terms(leader, before)
                    self._send_clients_to_members(leader)
                    return leader
        states = [
            f"{p}: {p.node.role.value} term {p.node.term} of {p.node.leader_id}" for p in world.processes()
        ]
        raise Violation(
            properties.LEADER_FOUND, f"not after {LEADER_TIMEOUTS} election timeouts: {'; '.join(states)}"
        )

    def _send_clients_to_members(self, leader: Process) -> None:
        """Stop sending requests to removed servers, which keep running and may not know of their removal."""
        for process in self._world.processes():
            if process.host.id not in leader.node.configuration.members:
                process.retired = True
                process.serving = False

    def _require_few_terms(self, leader: Process, before: int) -> None:
        world, terms = self._world, leader.node.term - before
        world.coverage["terms to recover"] += terms
        max_terms = MAX_TERMS
        if not world.settings.pre_vote:
            max_terms += TERMS_PER_REMOVED_SERVER * len(
                [p for p in world.processes() if _is_unaware_of_removal(p, leader)]
            )
        if terms > max_terms:
            raise Violation(properties.TERMS_STAY, f"{terms} terms passed until there was a leader")

    def _catch_up(self, leader: Process) -> None:
        """Wait until all members have applied old and new writes, and the watchers have received them."""
        world, clients = self._world, self._world.clients
        answered = clients.answered
        for number in range(CATCH_UP_TIMEOUTS):
            clients.ask("put", leader.host, number)
            clients.ask("read", leader.host, 2)
            self._pass(1)
            done = clients.answered >= answered + 2 and self._all_caught_up(leader)
            if done and all(watcher.is_up_to_date for watcher in world.watchers):
                return
        if clients.answered < answered + 2:
            raise Violation(properties.PROGRESS, f"{leader} does not respond")
        if not self._all_caught_up(leader):
            states = [f"{p}: {p.core.applied_index}" for p in world.processes()]
            raise Violation(
                properties.CAUGHT_UP, f"of {world.model.index} entries, applied: {', '.join(states)}"
            )
        late = [watcher.next for watcher in world.watchers if not watcher.is_up_to_date]
        raise Violation(properties.PROGRESS, f"watchers are at {late}, the store at {world.model.revision}")

    def _all_caught_up(self, leader: Process) -> bool:
        applied = self._world.model.index
        return all(
            member is not None and member.core.applied_index >= applied for member in self._members(leader)
        )

    def _require_stable_leader(self, leader: Process, why: str) -> None:
        term = leader.node.term
        self._pass(3)
        if not leader.leads or leader.node.term != term:
            now = next(iter(self._world.leaders()), None)
            text = f"{leader} led term {term}, now {now} leads {now.node.term if now else 0}, {why}"
            raise Violation(properties.LEADER_STAYS, text)

    def _come_back(self, leader: Process) -> None:
        """Cut off a follower for a while.  Neither its absence nor its return may disturb the leader."""
        hosts, me = self._world.hosts, leader.host.id
        voter = min(leader.node.configuration.voters - {me})
        links = [(voter, other) for other in hosts] + [(other, voter) for other in hosts]
        self._require_stable_leader_without(links, leader, f"{voter} came back")
        self._require_stable_leader_without([(me, voter)], leader, f"{voter} could not hear it")

    def _require_stable_leader_without(self, links: list[tuple[int, int]], leader: Process, why: str) -> None:
        number = self._world.network.partition(links)
        self._pass(4)
        self._world.network.heal(number)
        self._require_stable_leader(leader, why)

    def _give_way(self, leader: Process) -> Process:
        """Check that the leader stays while its entries reach a majority, and steps down when they don't."""
        world, me = self._world, leader.host.id
        peers = tuple(sorted(leader.node.configuration.voters - {me}))
        for unreached in (peers[:1], peers):
            self._faults.lose_entries(me, unreached, GIVING_WAY_TIMEOUTS * self._timeout)
            world.clients.ask("put", leader.host, 1)
            self._pass(GIVING_WAY_TIMEOUTS)
            if unreached != peers:
                self._require_stable_leader(leader, f"only {unreached[0]} got no entries")
        if leader.leads:
            raise Violation(properties.GIVES_WAY, f"{leader} still leads")
        world.network.heal_all()
        successor = self._find_leader()
        self._catch_up(successor)
        return successor

    def _step_down(self, leader: Process) -> None:
        """Cut off the leader.  It must step down, and the others must elect a new one."""
        world, me = self._world, leader.host.id
        links = [(me, other) for other in world.hosts] + [(other, me) for other in world.hosts]
        number = world.network.partition(links)
        self._pass(2.5)
        if leader.leads:
            raise Violation(
                properties.STEPS_DOWN, f"{leader} still leads, {2.5} election timeouts after the cut"
            )
        world.network.heal(number)
        self._catch_up(self._find_leader())

    def _compare_states(self) -> None:
        """Check all invariants, and that servers with the same applied index have the same state."""
        states: dict[int, tuple[object, Process]] = {}
        for process in self._world.processes():
            _finish_entry(process)
            process.core.check()
            process.machine.check()
            process.hub.check()
            process.wal.check()
            state = _state_of(process)
            known, other = states.setdefault(process.core.applied_index, (state, process))
            if known != state:
                raise Violation(properties.CAUGHT_UP, f"{process} has {state}, {other} has {known}")


def _is_unaware_of_removal(process: Process, leader: Process) -> bool:
    """Return whether the server considers itself a voter although the leader has removed it."""
    return process.host.id in process.node.configuration.voters - leader.node.configuration.members


def _finish_entry(process: Process) -> None:
    """Finish a partly applied entry, whose changes are visible before it counts as applied."""
    while not process.core.between_entries:
        process.do(process.applying.apply)


def _state_of(process: Process) -> object:
    """Return the hash of the keys, the leases and the members.  Check that Raft has the same members."""
    machine = process.machine
    job = machine.store.hash_kv(0)
    while not job.step(1000):
        pass
    leases = sorted((lease, machine.leases.ttl(lease)) for lease in machine.leases.ids())
    members = machine.members.all()
    counted = process.node.configuration_at(process.core.applied_index)
    voters = frozenset(member.id for member in members if not member.is_learner)
    learners = frozenset(member.id for member in members if member.is_learner)
    if Configuration(voters, learners) != counted:
        text = f"{process} has members {members}, Raft counts {counted}"
        raise Violation(properties.CAUGHT_UP, text)
    return machine.store.current_revision, job.result, leases, members, machine.members.removed()
