"""Generate a schedule from a seed: a list of timed requests and faults, called decisions.

The list, and the seed for the small random delays, fully determine a run.  So a run can be repeated, shrunk
and read.
"""

import random
from collections.abc import Sequence

import attrs

Arguments = tuple[object, ...]

CHANGED = -1
"""In place of a server's number: the server that the latest change of the members was about."""


@attrs.frozen
class Decision:
    """At ``at`` milliseconds, call ``what``, a method of :class:`tests.simulation.faults.Faults`."""

    at: int
    what: str
    arguments: Arguments = ()

    def __str__(self) -> str:
        return f"{self.at:>6} ms  {self.what}({', '.join(map(repr, self.arguments))})"


@attrs.frozen(kw_only=True)
class Profile:
    """A mix of requests and faults.  The floats are average rates per second of simulated time."""

    requests: float = 24.0
    read_backs: float = 0.0
    crashes: float = 0.4
    everybody: float = 0.03
    partitions: float = 0.5
    rotations: float = 0.0
    ambushes: float = 0.0
    cuts: float = 0.3
    storms: float = 0.25
    pauses: float = 0.2
    skews: float = 0.2
    slow_disks: float = 0.3
    snapshots: float = 0.15
    transfers: float = 0.12
    changes: float = 0.0
    removals: float = 0.0
    torn_changes: float = 0.0
    lost_entries: float = 0.04
    watchers: int = 4
    seconds: int = 12


ROUGH = Profile()
"""A bit of everything."""

CHANGING = Profile(changes=0.8, crashes=0.15, transfers=0.2, partitions=0.2, rotations=0.3)
"""Members come and go."""

SHRINKING = Profile(
    removals=0.7, crashes=0.2, everybody=0.02, partitions=0.3, cuts=0.2, pauses=0.1, transfers=0.25
)
"""Members are removed one by one, and leaders remove themselves, until one is left."""

TURNING = Profile(
    requests=8.0,
    crashes=0.25,
    partitions=0.0,
    rotations=1.0,
    cuts=0.1,
    storms=0.6,
    slow_disks=1.0,
    skews=0.3,
    pauses=0.1,
    watchers=2,
    seconds=20,
)
"""One partition after another, each with an old leader in the minority, so that the logs diverge."""

AMBUSHING = Profile(
    requests=6.0,
    crashes=0.0,
    everybody=0.03,
    partitions=0.0,
    ambushes=1.5,
    cuts=0.0,
    storms=0.0,
    slow_disks=0.0,
    skews=0.2,
    pauses=0.0,
    lost_entries=0.0,
    watchers=0,
    seconds=20,
)
"""New leaders are cut off just after their election, again and again, as in figure 8."""

READING = Profile(
    requests=4.0,
    read_backs=6.0,
    crashes=0.1,
    partitions=0.0,
    cuts=0.1,
    storms=0.15,
    slow_disks=0.4,
    pauses=0.05,
    transfers=0.4,
    torn_changes=0.4,
    skews=0.6,
    lost_entries=0.0,
    watchers=0,
    seconds=20,
)
"""Clients read their writes from every server, while leaders are cut off during changes of the members."""

CALM = Profile(
    requests=60.0,
    crashes=0.0,
    everybody=0.0,
    partitions=0.0,
    cuts=0.0,
    storms=0.0,
    pauses=0.0,
    skews=0.0,
    lost_entries=0.0,
    slow_disks=0.05,
    snapshots=0.3,
)
"""No faults, except that the network or a disk is occasionally slow."""

PROFILES = {
    "calm": CALM,
    "rough": ROUGH,
    "changing": CHANGING,
    "shrinking": SHRINKING,
    "turning": TURNING,
    "ambushing": AMBUSHING,
    "reading": READING,
}

REQUESTS = {
    "put": 40,
    "swap": 14,
    "delete": 8,
    "read": 20,
    "look": 6,
    "compact": 4,
    "grant": 4,
    "renew": 4,
    "revoke": 1,
}


def draw(seed: int, size: int, profile: Profile) -> list[Decision]:
    """Return the schedule of ``seed`` for ``size`` servers, sorted by time."""
    decisions = _ScheduleBuilder(random.Random(f"{seed}/schedule"), size, profile).decisions()
    return sorted(decisions, key=lambda decision: decision.at)


class _ScheduleBuilder:
    def __init__(self, chance: random.Random, size: int, profile: Profile) -> None:
        self._chance = chance
        self._size = size
        self._profile = profile

    def decisions(self) -> list[Decision]:
        profile = self._profile
        found = self._requests() + self._watchers()
        for what, rate in (
            ("crash", profile.crashes),
            ("crash_everybody", profile.everybody),
            ("partition", profile.partitions),
            ("rotate", profile.rotations),
            ("ambush", profile.ambushes),
            ("cut", profile.cuts),
            ("storm", profile.storms),
            ("pause", profile.pauses),
            ("skew", profile.skews),
            ("slow_disk", profile.slow_disks),
            ("snapshot", profile.snapshots),
            ("transfer", profile.transfers),
            ("change", profile.changes),
            ("remove", profile.removals),
            ("lose_entries", profile.lost_entries),
        ):
            for at in self._times(rate):
                arguments: Arguments = getattr(self, f"_{what}")()
                found.append(Decision(at, what, arguments))
        return found + self._read_backs() + self._torn_changes()

    def _times(self, rate: float) -> list[int]:
        """Return random times, about ``rate`` per second.

        The first 600 ms are left for the first election.
        """
        end = self._profile.seconds * 1000
        times: list[int] = []
        at = 600.0
        while rate and (at := at + self._chance.expovariate(rate) * 1000) < end:
            times.append(int(at))
        return times

    def _host(self) -> int:
        """Return a server's number, or 0 for the leader at that time."""
        return 0 if self._chance.random() < 0.4 else self._chance.randint(1, self._size)

    def _milliseconds(self, low: int, high: int) -> int:
        return self._chance.randint(low, high)

    def _requests(self) -> list[Decision]:
        """Return the requests: mostly a trickle, and sometimes a burst."""
        names, weights = list(REQUESTS), list(REQUESTS.values())
        found: list[Decision] = []
        for at in self._times(self._profile.requests / 3):
            host = self._host()
            for _ in range(self._chance.choice((1, 1, 1, 3, 9))):
                (what,) = self._chance.choices(names, weights)
                arguments = (what, host, self._chance.getrandbits(30))
                found.append(Decision(at + self._chance.randint(0, 30), "ask", arguments))
        return found

    def _read_backs(self) -> list[Decision]:
        """Return reads at the moments when a server most likely lags: after a write, or an election."""
        found = [
            Decision(at, "ask", ("read_back", self._host(), self._chance.getrandbits(30)))
            for at in self._times(self._profile.read_backs)
        ]
        if found:
            delays = tuple(self._milliseconds(most // 2, most) for most in (8, 16, 32, 64, 128))
            found.append(Decision(0, "read_after_elections", (delays,)))
        return found

    def _torn_changes(self) -> list[Decision]:
        """Return changes of the members, each followed by a partition while its entry is being replicated.

        The leader keeps up to two servers on its side, often the one that the change is about.
        """
        found: list[Decision] = []
        for at in self._times(self._profile.torn_changes):
            found.append(Decision(at - 400, "heal"))  # or the change would seldom reach a majority
            anyone = self._chance.randint(1, self._size)
            side = self._chance.choice(({CHANGED}, {CHANGED}, {anyone}, {CHANGED, anyone}))
            found.append(Decision(at, "replace", self._remove()))
            found.append(Decision(at + self._milliseconds(4, 20), "rotate", (tuple(sorted({0, *side})), 0)))
        return found

    def _watchers(self) -> list[Decision]:
        return [
            Decision(
                self._milliseconds(600, self._profile.seconds * 700),
                "watch",
                (number, self._chance.choice((0, 0, 2, 5, 60)), self._chance.choice((60, 200, 2000))),
            )
            for number in range(self._profile.watchers)
        ]

    # -- the arguments of each fault --------------------------------------------------

    def _crash(self) -> Arguments:
        """Choose the host, what survives, and at which disk operation or effect the process dies."""
        survival = self._chance.choice((None, 0.0, 0.0, 0.3, 0.7, 1.0))
        by_disk = self._chance.random() < 0.5
        last = self._chance.choice((1, 1, 2, 3, 5, 9, 20) if by_disk else (1, 3, 4, 6, 8, 13, 45))
        recovery = self._chance.choice((0, 0, 0, 1, 2, 4))
        written = self._milliseconds(0, 1500)
        return self._host(), survival, self._milliseconds(50, 2500), recovery, by_disk, last, written

    def _crash_everybody(self) -> Arguments:
        return self._chance.choice((0.0, 0.0, 0.5)), self._milliseconds(50, 1000)

    def _partition(self) -> Arguments:
        """Choose a minority to cut off, often with the leader in it."""
        side = self._chance.sample(range(1, self._size + 1), self._chance.randint(0, max(1, self._size // 2)))
        if not side or (len(side) < self._size // 2 and self._chance.random() < 0.5):
            side.append(0)
        return tuple(sorted(side)), self._milliseconds(300, 4000)

    def _rotate(self) -> Arguments:
        """Choose the minority for a new partition: usually the leader, and perhaps other servers."""
        side = [0] if self._chance.random() < 0.7 else []
        side += self._chance.sample(range(1, self._size + 1), self._chance.randint(0, self._size // 2))
        return (tuple(sorted(set(side))), self._milliseconds(0, 12))

    def _ambush(self) -> Arguments:
        """Choose who is cut off with the next leader, how long after its election, and how many writes."""
        companions = self._chance.randint(0, self._size // 2 - 1) if self._size > 3 else 0
        side = self._chance.sample(range(1, self._size + 1), companions)
        return tuple(sorted({0, *side})), self._chance.choice((0, 3, 15, 25, 40)), self._milliseconds(0, 3)

    def _cut(self) -> Arguments:
        """Choose one direction of one link."""
        return self._host(), self._host(), self._milliseconds(300, 3000)

    def _lose_entries(self) -> Arguments:
        """Choose the peers that get no entries from the leader: usually most or all of them."""
        peers = tuple(peer for peer in range(1, self._size + 1) if self._chance.random() < 0.8)
        return 0, peers, self._milliseconds(1000, 4000)

    def _storm(self) -> Arguments:
        drop, duplicate, slow = (self._chance.choice((0.0, 0.1, 0.3)) for _ in range(3))
        return drop, duplicate, slow, self._milliseconds(20, 900), self._milliseconds(300, 4000)

    def _pause(self) -> Arguments:
        return self._host(), self._milliseconds(100, 3500)

    def _skew(self) -> Arguments:
        return self._host(), self._chance.choice((25, 50, 70, 160)), self._milliseconds(1000, 5000)

    def _slow_disk(self) -> Arguments:
        return self._host(), self._milliseconds(20, 700), self._milliseconds(500, 4000)

    def _snapshot(self) -> Arguments:
        return (self._host(),)

    def _transfer(self) -> Arguments:
        return (self._host(),)

    def _change(self) -> Arguments:
        return self._chance.choice(("add", "learn", "promote", "remove", "remove")), self._chance.getrandbits(
            20
        )

    def _remove(self) -> Arguments:
        """Choose whether the leader removes itself, and otherwise which voter is removed."""
        return self._chance.random() < 0.4, self._chance.getrandbits(20)


def describe(decisions: Sequence[Decision]) -> str:
    """Return one line for each decision."""
    return "\n".join(map(str, decisions))
