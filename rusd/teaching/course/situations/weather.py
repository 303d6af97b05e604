"""Runs with random faults."""

import random
from collections.abc import Callable, Sequence

from rusd.teaching.course.progress import Run, Topic
from rusd.teaching.course.situations.director import Director
from rusd.teaching.course.world import Kind


class Weather:
    """A run with random faults, whose fault profile depends on the seed.

    Each seed favours different faults, because triggering a bug takes a few kinds of fault occurring often.
    Some runs omit many kinds entirely, because one fault can undo what another has set up.  This is swarm
    testing (Groce et al., 2012).  Some runs keep duplicates of early messages and deliver them near the end.
    """

    def __init__(self, run: Run, seed: str) -> None:
        self._random = random.Random(seed)
        self._keeps_duplicates = self._random.random() < 0.3
        withholds_ticks = self._random.random() < 0.4
        self._play = Director(run, lambda: not withholds_ticks or self._random.random() < 0.8)

    def blow(self, moves: int = 40) -> None:
        """Make random moves, and sometimes require progress from a bare majority."""
        self.wander(moves)
        if self._happens(Topic.MEMBERS, 0.5):
            self._play.settle(kind=Kind.CHANGE, server=self._random.choice(self._play.servers))
        if self._random.random() < 0.5:
            self._play.settle(*self._minority(), is_idle=self._random.random() < 0.5)

    def wander(self, moves: int) -> None:
        """Make random moves."""
        play, choose = self._play, self._random
        table: list[tuple[Topic, int, Callable[[], None]]] = [
            (Topic.ELECTIONS, 6, lambda: play.do(Kind.DELIVER)),
            (Topic.ELECTIONS, 4, play.flush),
            (Topic.ELECTIONS, 4, lambda: self._on_a_link(Kind.DELIVER)),
            (Topic.ELECTIONS, 3, lambda: self._on_a_link(Kind.LOSE)),
            (Topic.ELECTIONS, 2, lambda: self._on_a_link(Kind.DELAY)),
            (Topic.ELECTIONS, 1, lambda: self._on_a_link(Kind.DUPLICATE)),
            (Topic.ELECTIONS, 0 if self._keeps_duplicates else 2, lambda: self._on_a_link(Kind.LATE)),
            (Topic.ELECTIONS, 1, lambda: play.do(Kind.TIMEOUT, self._any())),
            (Topic.ELECTIONS, 1, lambda: play.do(Kind.TICK, self._any())),
            (Topic.ELECTIONS, 4, lambda: play.do(Kind.TIMEOUT, self._leader())),
            (Topic.ELECTIONS, 3, lambda: play.elect(self._any(), tries=2)),
            (Topic.ELECTIONS, 2, lambda: play.cut_off(*self._minority())),
            (Topic.ELECTIONS, 1, play.cut_off),
            (Topic.ELECTIONS, 2, self._rivals),
            (Topic.WRITES, 2, self._depose_leader),
            (Topic.WRITES, 2, self._overtake),
            (Topic.WRITES, 2, self._comeback),
            (Topic.WRITES, 2, self._straggler),
            (Topic.WRITES, 2, self._lose_replies),
            (Topic.WRITES, 5, lambda: play.do(Kind.WRITE, self._leader(), choose.choice((1, 1, 2)))),
            (Topic.WRITES, 2, lambda: play.commit(self._leader())),
            (Topic.CRASHES, 2, lambda: play.reboot(self._any())),
            (Topic.CRASHES, 1, lambda: play.do(Kind.CRASH, self._leader())),
            (Topic.CRASHES, 1, lambda: play.do(Kind.FAIL_SAVE, self._any(), choose.choice((1, 1, 2)))),
            (Topic.CRASHES, 2, self._crash_on_message),
            (Topic.CRASHES, 1, self._confirm_and_restart),
            (Topic.FIGURE_8, 3, self._brief_leader),
            (Topic.SNAPSHOTS, 4, lambda: play.do(Kind.SNAPSHOT, self._any())),
            (Topic.READS, 4, lambda: play.do(Kind.READ, self._leader())),
            (Topic.READS, 2, self._early_read),
            (Topic.READS, 2, self._overlapping_reads),
            (Topic.MEMBERS, 8, lambda: play.change(self._leader(), choose.choice(play.servers))),
            (Topic.MEMBERS, 4, self._request),
            (Topic.MEMBERS, 6, self._unfinished_change),
        ]
        possible = [(weight, move) for topic, weight, move in table if topic in play.topics]
        factors = choose.choice(((1, 1, 4), (0, 1, 4), (0, 0, 1)))
        weights = [weight * choose.choice(factors) for weight, _ in possible]
        weights[0] = weights[0] or 1
        play.elect(self._any())
        for done, (_, move) in enumerate(choose.choices(possible, weights, k=moves)):
            move()
            if self._keeps_duplicates:
                self._on_a_link(Kind.DUPLICATE if done < moves * 2 // 3 else Kind.LATE)
            for number, machine in play.world.machines.items():
                if not machine.is_up and choose.random() < 0.3:
                    play.do(Kind.RESTART, number)

    def _any(self) -> int:
        if self._happens(Topic.MEMBERS, 0.8):
            return self._random.choice(sorted(self._play.world.checker.membership.members))
        return self._random.choice(self._play.servers)

    def _leader(self) -> int:
        return self._play.leader if self._random.random() < 0.75 else self._any()

    def _minority(self) -> set[int]:
        return {
            self._leader() if self._random.random() < 0.5 else self._any() for _ in self._play.servers[1::2]
        }

    def _on_a_link(self, kind: Kind) -> None:
        world = self._play.world
        envelopes = (world.delayed if kind is Kind.LATE else world.network).in_flight
        if envelopes:
            envelope = self._random.choice(envelopes)
            self._play.do(
                kind, envelope.sender, self._random.choice((0, envelope.receiver, envelope.receiver))
            )

    def _rivals(self) -> None:
        """Have two servers campaign at once, so that they compete if their terms are equal."""
        play = self._play
        one, other = self._random.sample(play.servers, 2)
        play.campaign(one)
        play.campaign(other)
        play.do(Kind.DELAY, other)
        for _ in range(self._random.randint(1, 3)):
            if self._happens(Topic.CRASHES, 0.5):
                self._crash_on_message()
            play.do(Kind.DELIVER)
        if Topic.CRASHES in play.topics:
            play.reboot(self._any())
        play.do(Kind.LATE, other)

    def _depose_leader(self) -> None:
        """Depose the leader without its knowledge while messages to it are in flight.

        The old leader is left in a minority partition.
        """
        play, old = self._play, self._play.leader
        play.do(Kind.TIMEOUT, old)
        play.do(Kind.DELIVER, old)
        play.do(Kind.DELAY, 0, old)
        self._replace(old)
        play.commit(play.leader)
        play.do(Kind.READ if Topic.READS in play.topics else Kind.WRITE, old, 1)
        if self._random.random() < 0.5:
            play.spread(old)
        if self._random.random() < 0.5:
            play.cut_off()
            play.do(Kind.LATE, 0, old)

    def _side(self, server: int) -> list[int]:
        """Return a random minority of maximum size that includes ``server``."""
        return [server, *self._random.sample(self._play.others(server), len(self._play.servers) // 2 - 1)]

    def _replace(self, old: int, side: Sequence[int] = ()) -> None:
        """Partition ``old`` and its minority ``side`` from the rest, and elect one of the others."""
        side = side or self._side(old)
        self._play.cut_off(*side)
        self._play.elect(self._random.choice(self._play.others(*side)), tries=3)

    def _comeback(self) -> None:
        """Depose a leader so that it loses entries, re-elect it, and deliver its old term's messages."""
        play, choose, old = self._play, self._random, self._play.leader
        side = self._side(old)
        play.cut_off(*side)
        play.write(old, choose.randint(1, 3))
        if Topic.READS in play.topics:
            play.read(old)
        for _ in range(2):
            play.do(Kind.DUPLICATE)
            play.do(Kind.DELIVER)
        if self._happens(Topic.CRASHES, 0.3):
            play.reboot(old)
        self._replace(old, side)
        play.cut_off(*side[1:])
        play.commit(play.leader)
        play.elect(old, tries=2)
        asks = self._happens(Topic.READS, 0.5)
        if asks:
            play.commit(old)
        play.flush()
        play.cut_off(*self._side(old))
        if asks:
            play.do(Kind.READ, old)
        play.commit(old, choose.randint(1, 2))
        play.cut_off()
        play.do(Kind.LATE)

    def _straggler(self) -> None:
        """Make a server fall behind, then partly catch up.  If it is the leader, its log also diverges."""
        play, choose, late = self._play, self._random, self._leader()
        play.cut_off(late)
        play.write(late, choose.randint(1, 4))
        if late == play.leader:
            self._replace(late, [late])
        play.commit(play.leader, choose.randint(1, 2))
        if self._happens(Topic.SNAPSHOTS, 0.7):
            play.do(Kind.SNAPSHOT, play.leader)
        if choose.random() < 0.3:  # the next leader has to find where the logs agree
            play.elect(choose.choice(play.others(late, play.leader)), tries=2)
        away = play.others(late, play.leader)[: len(play.servers) // 2]
        if choose.random() < 0.4:  # the next commit depends on what the straggler says
            play.cut_off(*away)
            play.write(play.leader)
        else:
            play.cut_off()
            play.do(Kind.TIMEOUT, play.leader)
        for _ in range(choose.randint(1, 5)):
            if choose.random() < 0.4:
                play.do(choose.choice((Kind.DUPLICATE, Kind.DUPLICATE, Kind.LOSE)))
            play.do(Kind.DELIVER)
            if self._happens(Topic.READS, 0.3):
                play.do(Kind.READ, play.leader)
            if choose.random() < 0.15:
                self._advance_without(late)
        if self._happens(Topic.CRASHES, 0.3):
            play.reboot(late)
        if choose.random() < 0.4:
            play.elect(late, tries=2)
        elif choose.random() < 0.25:  # the next election would hide that it is stuck
            play.settle(is_idle=True)

    def _happens(self, topic: Topic, chance: float) -> bool:
        return topic in self._play.topics and self._random.random() < chance

    def _lose_replies(self) -> None:
        """Drop or delay a follower's replies for a while, so that the leader underestimates its progress."""
        play, choose, leader = self._play, self._random, self._play.leader
        follower = choose.choice(play.others(leader))
        for _ in range(choose.randint(1, 3)):
            play.write(leader)
            play.do(Kind.DELIVER, leader)
            play.do(choose.choice((Kind.LOSE, Kind.DELAY)), follower)
            if choose.random() < 0.6:
                play.do(Kind.DELIVER, 0, leader)
        if Topic.SNAPSHOTS in play.topics:
            play.do(Kind.SNAPSHOT, choose.choice((leader, follower)))
        play.write(leader)
        play.do(Kind.DELIVER, leader, follower)

    def _advance_without(self, late: int) -> None:
        """Delay the messages to and from the server ``late`` while the others make progress."""
        play = self._play
        play.do(Kind.DELAY, late)
        play.do(Kind.DELAY, 0, late)
        play.cut_off(late)
        play.commit(play.leader)
        if Topic.SNAPSHOTS in play.topics:
            play.do(Kind.SNAPSHOT, play.leader)
        play.cut_off()
        play.do(Kind.LATE, late)
        play.do(Kind.LATE, 0, late)

    def _confirm_and_restart(self) -> None:
        """Restart a follower while its acknowledgement is in flight."""
        play, leader = self._play, self._play.leader
        follower = self._random.choice(play.others(leader))
        play.write(leader)
        play.do(Kind.DELIVER, leader, follower)
        play.reboot(follower)
        play.do(Kind.DELIVER, follower, leader)

    def _overtake(self) -> None:
        """Deliver one of the leader's messages out of order."""
        play, leader = self._play, self._play.leader
        follower = self._random.choice(play.others(leader))
        play.write(leader)
        play.do(self._random.choice((Kind.DELAY, Kind.DUPLICATE)), leader, follower)
        play.write(leader)
        play.flush()
        if Topic.SNAPSHOTS in play.topics:
            play.do(Kind.SNAPSHOT, self._random.choice((leader, follower)))
        play.do(Kind.LATE, leader, follower)

    def _crash_on_message(self) -> None:
        """Crash a server during or just after message handling."""
        play, server = self._play, self._any()
        play.do(Kind.FAIL_SAVE, server, self._random.randint(0, 2))
        play.do(Kind.DELIVER, 0, server)
        play.reboot(server)

    def _early_read(self) -> None:
        """Ask a new leader for a read when only the old one knows of the latest commit."""
        play, old = self._play, self._play.leader
        play.write(old)
        play.do(Kind.DELIVER)
        play.do(Kind.DELIVER)
        play.do(Kind.LOSE)
        play.elect(self._random.choice(play.others(old)), tries=2)
        play.do(Kind.READ, play.leader)

    def _overlapping_reads(self) -> None:
        """Request a second read while the replies for the first are in flight, some of them duplicated."""
        play, leader = self._play, self._play.leader
        if self._random.random() < 0.5:
            play.cut_off(*self._side(leader))
        for _ in range(2):
            play.read(leader)
            play.do(Kind.DUPLICATE, 0, leader)
            play.do(Kind.DELIVER)
        play.do(Kind.LATE, 0, leader)
        play.flush()

    def _brief_leader(self) -> None:
        """Elect a leader, give it a command, and immediately partition it away."""
        leader = self._any()
        self._play.elect(leader, tries=2)
        self._play.do(Kind.WRITE, leader, 1)
        self._play.cut_off(leader)

    def _request(self) -> None:
        """Request a random membership change, which may be a no-op."""
        choose = self._random.choice
        self._play.ask(choose((Kind.ADD, Kind.REMOVE)), self._leader(), choose(self._play.servers))

    def _unfinished_change(self) -> None:
        """Have a partly connected leader attempt a membership change, then have a random server campaign."""
        play, choose, leader = self._play, self._random, self._play.leader
        play.cut_off(leader, *choose.sample(play.others(leader), choose.randint(0, 2)))
        play.change(leader, choose.choice(play.servers))
        if choose.random() < 0.5:
            play.cut_off(*choose.sample(play.servers, 2))
        play.elect(self._any(), tries=2)
