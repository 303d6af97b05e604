"""Run a schedule's decisions.  Each public method of :class:`Faults` is a request or a fault."""

import contextlib
from functools import partial

from etcdpb import rusd_pb2
from rusd.member.replica import ReplicaError
from rusd.raft import ProposalDropped
from rusd.store.state import MemberError
from tests.simulation.host import Crash
from tests.simulation.network import NO_MESSAGE_FAULTS, MessageFaults
from tests.simulation.process import READ_TIMEOUT_MILLISECONDS
from tests.simulation.schedule import CHANGED
from tests.simulation.watchers import Watcher
lazy from tests.simulation.host import SimulatedMachine
lazy from tests.simulation.process import Process
lazy from tests.simulation.schedule import Decision
lazy from tests.simulation.world import World


def _transfer(process: Process, target: int) -> None:
    with contextlib.suppress(ProposalDropped):
        process.node.transfer_leadership(target)


class Faults:
    """The actions on ``world``.  :mod:`tests.simulation.schedule` generates their arguments."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._storms = 0
        self._is_over = False
        self._ambushes: list[tuple[tuple[int, ...], int, int]] = []
        self._read_delays: tuple[int, ...] = ()
        self._last_changed = 1  # the server that the latest change of the members was about
        world.safety.on_elected = self._elected

    def end(self) -> None:
        """End all faults: cancel the ambushes, heal the network, and restore all hosts."""
        self._is_over = True
        self._world.network.heal_all()
        for host in self._world.hosts.values():
            host.end_faults()

    def do(self, decision: Decision) -> None:
        """Run one decision."""
        action = getattr(self, decision.what)
        self._world.trace.decided(decision, action)
        action(*decision.arguments)

    def _host(self, number: int) -> SimulatedMachine:
        """Return the host with this number. 0 means the newest leader, or host 1 if there is no leader."""
        if number == CHANGED:
            return self._world.hosts[self._last_changed]
        if number:
            return self._world.hosts[number]
        leaders = self._world.leaders()
        return leaders[0].host if leaders else self._world.hosts[1]

    # -- work -------------------------------------------------------------------------

    def ask(self, what: str, host: int, choice: int) -> None:
        """A client sends a request to ``host``."""
        self._world.clients.ask(what, self._host(host), choice)

    def read_after_elections(self, delays: tuple[int, ...]) -> None:
        """From now on, clients read from every server this many milliseconds after each election."""
        self._read_delays = delays

    def watch(self, number: int, start: int, max_poll_ms: int) -> None:
        """A client starts a watch."""
        self._world.watchers.append(Watcher(self._world, number, start=start, max_poll_ms=max_poll_ms))

    def snapshot(self, host: int) -> None:
        """A server takes a snapshot, whether it is due or not."""
        process = self._host(host).process
        if process is not None:
            process.do(process.snapshots.take)

    def transfer(self, target: int) -> None:
        """Each leader transfers its leadership to ``target``."""
        for process in self._world.leaders():
            self._world.coverage["transfers"] += 1
            process.handle(partial(_transfer, process, self._host(target).id))

    def change(self, what: str, choice: int) -> None:
        """A server, not necessarily the leader, is asked to change the membership."""
        serving = [process for process in self._world.processes() if process.serving]
        if not serving:
            return
        process = serving[choice % len(serving)]
        members = process.machine.members
        voters = [member.id for member in members.all() if not member.is_learner]
        learners = [member.id for member in members.all() if member.is_learner]
        non_members = [me for me in self._world.hosts if not members.get(me) and not members.is_removed(me)]
        kind, candidates = {
            "add": (rusd_pb2.ConfigurationChange.ADD_MEMBER, non_members),
            "learn": (rusd_pb2.ConfigurationChange.ADD_LEARNER, non_members),
            "promote": (rusd_pb2.ConfigurationChange.PROMOTE_LEARNER, learners),
            "remove": (rusd_pb2.ConfigurationChange.REMOVE_MEMBER, voters[2:] + learners),
        }[what]
        if not candidates:
            return
        self._propose_change(process, kind, candidates[choice // 7 % len(candidates)])

    def remove(self, leader: bool, choice: int) -> None:
        """A leader removes itself, or any server is asked to remove any voter except the last one."""
        asked = [each for each in self._world.processes() if each.leads or (each.serving and not leader)]
        if not asked:
            return
        process = asked[choice % len(asked)]
        voters = [member.id for member in process.machine.members.all() if not member.is_learner]
        if len(voters) < 2:
            return
        gone = process.host.id if leader else voters[choice // 7 % len(voters)]
        self._propose_change(process, rusd_pb2.ConfigurationChange.REMOVE_MEMBER, gone)

    def replace(self, leader: bool, choice: int) -> None:
        """The leader takes the next step to replace a voter, or itself: add a learner, promote it, remove."""
        process = self._host(0).process
        if process is None or not process.serving:
            return
        members, change = process.machine.members, rusd_pb2.ConfigurationChange
        voters = [member.id for member in members.all() if not member.is_learner]
        learners = [member.id for member in members.all() if member.is_learner]
        unused = [me for me in self._world.hosts if not members.get(me) and not members.is_removed(me)]
        if len(voters) > 3:
            gone = process.host.id if leader else voters[choice % len(voters)]
            self._propose_change(process, change.REMOVE_MEMBER, gone)
        elif learners:
            self._propose_change(process, change.PROMOTE_LEARNER, learners[0])
        elif unused:
            self._propose_change(process, change.ADD_LEARNER, unused[0])

    def _propose_change(self, process: Process, kind: rusd_pb2.ConfigurationChange.Type, member: int) -> None:
        change = rusd_pb2.ConfigurationChange(type=kind, member=rusd_pb2.Member(id=member))
        self._last_changed = member

        def settled(_result: object, error: Exception | None) -> None:
            self._world.coverage["changes answered"] += error is None

        def propose() -> None:
            with contextlib.suppress(ReplicaError, MemberError):
                process.core.propose_configuration(change, settled, process.seconds)

        process.handle(propose)

    # -- crashes ----------------------------------------------------------------------

    def crash(
        self,
        host: int,
        survival: float | None,
        down: int,
        recovery: int,
        by_disk: bool,
        last: int,
        written: int,
    ) -> None:
        """A process dies at one of its next effects or disk operations."""
        crash = Crash(survival, down, recovery)
        if by_disk:
            self._host(host).crash_soon(crash, disk_operations=last, written=written)
        else:
            self._host(host).crash_soon(crash, effects=last)

    def crash_everybody(self, survival: float, down: int) -> None:
        """The power fails on all machines at once."""
        for host in self._world.hosts.values():
            host.crash_soon(Crash(survival, down))
            host.die()

    def pause(self, host: int, milliseconds: int) -> None:
        """A process is paused for a while, and then resumes."""
        process = self._host(host).process
        if process is not None:
            self._world.coverage["pauses"] += 1
            process.pause(milliseconds)

    # -- the network --------------------------------------------------------------------

    def partition(self, side: tuple[int, ...], milliseconds: int) -> None:
        """Cut all links between ``side`` and the other servers, in both directions."""
        self._world.coverage["partitions"] += 1
        ours = {self._host(number).id for number in side}
        others = [host for host in self._world.hosts if host not in ours]
        links = [(a, b) for a in ours for b in others] + [(b, a) for a in ours for b in others]
        self._cut_links(links, milliseconds)

    def rotate(self, side: tuple[int, ...], requests: int) -> None:
        """Give the leader some writes, then replace all current cuts with a :meth:`partition`."""
        for number in range(requests % 4):
            self.ask("put", 0, number)
        self._world.network.heal_all_cuts()
        self.partition(side, 3000)

    def heal(self) -> None:
        """Restore all links."""
        self._world.network.heal_all_cuts()

    def ambush(self, side: tuple[int, ...], delay: int, requests: int) -> None:
        """Like :meth:`rotate`, but wait until just after the next election."""
        self._ambushes.append((side, delay, requests))

    def _elected(self) -> None:
        for read_delay in self._read_delays:
            self._world.scheduler.after(read_delay, self._world.clients.read_everywhere)
        if self._ambushes and not self._is_over:
            side, delay, requests = self._ambushes.pop()
            self._ambushes.clear()
            self._world.scheduler.after(delay, lambda: self._spring(side, requests))

    def _spring(self, side: tuple[int, ...], requests: int) -> None:
        if not self._is_over:
            self.rotate(side, requests)

    def cut(self, from_: int, to: int, milliseconds: int) -> None:
        """Cut the link from one server to another, in that direction only."""
        self._world.coverage["one-way cuts"] += 1
        self._cut_links([(self._host(from_).id, self._host(to).id)], milliseconds)

    def _cut_links(self, links: list[tuple[int, int]], milliseconds: int) -> None:
        number = self._world.network.partition(links)
        self._world.scheduler.after(milliseconds, lambda: self._world.network.heal(number))

    def lose_entries(self, host: int, peers: tuple[int, ...], milliseconds: int) -> None:
        """Drop entries from ``host`` to ``peers``, but not heartbeats, as when large packets are lost."""
        sender, scheduler = self._host(host), self._world.scheduler
        links = {(sender.id, peer) for peer in peers}
        self._world.network.without_entries |= links

        def break_connections(left: int) -> None:
            if left < 0:
                self._world.network.without_entries -= links
                return
            for _, peer in sorted(links & self._world.network.without_entries):
                if sender.process is not None:
                    sender.process.handle(partial(sender.process.entries_lost, peer))
            scheduler.after(
                READ_TIMEOUT_MILLISECONDS, lambda: break_connections(left - READ_TIMEOUT_MILLISECONDS)
            )

        break_connections(milliseconds)

    def storm(self, drop: float, duplicate: float, slow: float, slow_by: int, milliseconds: int) -> None:
        """Drop, duplicate and delay messages, until the time is up or another storm starts."""
        self._world.coverage["storms"] += 1
        self._storms += 1
        storm = self._storms
        self._world.network.message_faults = MessageFaults(drop, duplicate, slow, slow_by)

        def end() -> None:
            if storm == self._storms:
                self._world.network.message_faults = NO_MESSAGE_FAULTS

        self._world.scheduler.after(milliseconds, end)

    # -- time and disks -------------------------------------------------------------------

    def skew(self, host: int, tick_every: int, milliseconds: int) -> None:
        """One server's clock ticks too fast or too slowly."""
        server = self._host(host)
        server.tick_every = tick_every
        self._world.scheduler.after(milliseconds, server.restore)

    def slow_disk(self, host: int, slow_by: int, milliseconds: int) -> None:
        """Every sync of one server takes much longer."""
        server = self._host(host)
        server.slow_disk_by = slow_by
        self._world.scheduler.after(milliseconds, server.restore)
