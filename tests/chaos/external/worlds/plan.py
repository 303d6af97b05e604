"""The choices that a seed makes: the cluster, the addresses, the scripts, and what else happens."""

import random
from collections.abc import Mapping
from enum import Enum, auto

import attrs

HOLD_SECONDS = 4.0
TOKEN_SECONDS = 6
QUOTA_BYTES = 1024 * 1024


class _Choice(Enum):
    def __repr__(self) -> str:
        return self.name


class Way(_Choice):
    """How the addresses lead to the members."""

    DIRECT = auto()
    FAILING_OVER = auto()  # an address for each member, which leads to another one while that is down
    ALL_BUT_ONE = auto()  # direct, but the user has forgotten a member
    ONE_MEMBER = auto()
    STANDBY = auto()  # one address, which leads to another member only while the first is down
    ROUND_ROBIN = auto()
    WEIGHTED = auto()  # one member gets only every 21st connection


class Harm(_Choice):
    """How a member goes down."""

    STOP = auto()
    CUT_OFF = auto()  # clients reach it, but its peers don't
    HANG = auto()  # it accepts connections, and all bytes wait until it is back
    REPLACE = auto()  # it is removed, and comes back with an empty disk and a new id
    REPLACE_AS_LEARNER = auto()  # the same, and it gets its vote some seconds later


REPLACEMENTS = (Harm.REPLACE, Harm.REPLACE_AS_LEARNER)


class Flaw(_Choice):
    """What is wrong with a pair of scripts."""

    NONE = auto()
    IDLE = auto()  # both do nothing
    LATE = auto()  # --break returns at once, and the member goes down later and comes back by itself
    OTHER_MEMBER = auto()  # both hit the next member
    HEAL_IS_IDLE = auto()
    BREAK_FAILS = auto()  # before it has an effect
    BREAK_FAILS_HALFWAY = auto()
    HEAL_FAILS = auto()


class Step(_Choice):
    """A step of the run.  Those of the scripts count when they first happen."""

    START = auto()
    BREAK = auto()
    HEAL = auto()


@attrs.frozen
class Moment:
    """A time, as seconds after a step."""

    after: Step
    seconds: float


@attrs.frozen
class Script:
    """A ``--break`` with its ``--heal``.

    They find their member by ``variable``.  Each takes ``seconds`` before it acts.  The member needs
    ``start_seconds`` more after ``--heal`` has returned.  ``late_seconds`` is the delay of ``Flaw.LATE``.
    """

    harm: Harm
    flaw: Flaw
    variable: str
    seconds: float
    start_seconds: float
    late_seconds: float


@attrs.frozen
class Accident:
    """An outage that no script caused.  Without a moment, the member is down before the run."""

    at: Moment | None
    member: int
    harm: Harm
    seconds: float


@attrs.frozen
class Filling:
    """Another client fills the database until only ``room_bytes`` are left.

    Without a moment, this happens before the run.
    """

    at: Moment | None
    room_bytes: int


@attrs.frozen
class Compaction:
    """A proxy refuses watches for ``seconds``.  At the end of that time, another client compacts."""

    at: Moment
    seconds: float


@attrs.frozen
class Restore:
    """All members are restored from a backup that is ``age_seconds`` old, with ``--bump-revision``.

    Without a moment, the backup is from before the run.  In a move, the owner first locks the tool out, so
    nothing is lost.
    """

    backup_at: Moment | None
    age_seconds: float
    bump: int
    is_move: bool


@attrs.frozen
class Addresses:
    """The addresses that the user gives.

    ``first`` is the member that a single address prefers.  A proxy that ``checks_health`` avoids all members
    that are down, and any other only those that refuse connections.  Every ``cut_seconds``, it resets all
    connections.  With ``has_learner``, the learner is treated like a voter.

    With ``is_sluggish``, responses are late on all but new connections.  Most worlds have that, because
    the tool then polls less often, which saves CPU time.
    """

    way: Way
    first: int
    has_metrics: bool
    checks_health: bool
    cut_seconds: float | None
    is_sluggish: bool
    has_learner: bool


@attrs.frozen
class Plan:
    """One world.  ``tokens`` is the kind of token that a login gives, or empty without access control.

    The history is also checked in windows, with pieces of ``piece_bytes``.  While it runs, the tool keeps
    only ``recent_records`` in memory.
    """

    seed: int
    voters: int
    has_learner: bool
    latency_seconds: float
    tokens: str
    is_compacted: bool
    addresses: Addresses
    scripts: tuple[Script, ...]
    workload: str
    duration: float | None
    accident: Accident | None
    filling: Filling | None
    interruption: Moment | None
    compactions: tuple[Compaction, ...] = ()
    restores: tuple[Restore, ...] = ()
    piece_bytes: int = 0
    recent_records: int = 0

    @property
    def shows_one_member(self) -> bool:
        """Whether the tool sees the other members only through one member's metrics."""
        return self.addresses.way in (Way.ONE_MEMBER, Way.STANDBY)

    @property
    def recovery(self) -> float:
        """The value of ``--recovery-timeout``.  Verifying members through metrics is slow."""
        return 20.0 if self.shows_one_member else 12.0


class _Dice(random.Random):
    def one_of[T](self, weights: Mapping[T, float]) -> T:
        return self.choices(list(weights), list(weights.values()))[0]

    def chance(self, probability: float) -> bool:
        return self.random() < probability

    def seconds(self, minimum: float, maximum: float) -> float:
        return round(self.uniform(minimum, maximum), 2)


def choose(seed: int) -> Plan:
    """Return the world of ``seed``.  Most worlds are short, because CPU time limits the number of seeds."""
    dice = _Dice(seed)
    voters = dice.one_of({1: 3, 3: 20, 5: 1})
    has_learner = dice.chance(0.1)
    addresses = _addresses(dice, voters, has_learner=has_learner)
    scripts = tuple(_script(dice, voters, addresses.way) for _ in range(dice.one_of({0: 1, 1: 6, 2: 2})))
    duration = dice.one_of({8.0: 12, 16.0: 10, None: 1}) if scripts else 8.0
    if len(scripts) == 1 and scripts[0].harm in REPLACEMENTS:  # so that the successor gets a fault too
        scripts, duration = scripts * 2, 16.0
    plan = Plan(
        seed=seed,
        voters=voters,
        has_learner=has_learner,
        latency_seconds=0.02 if dice.chance(0.15) else 0.0,
        tokens=dice.one_of({"": 6, "simple": 1, "jwt": 1}),
        is_compacted=dice.chance(0.15),
        addresses=addresses,
        scripts=scripts,
        workload=dice.choice(("register", "cas", "append", "counter", "txn", "lease", "lock", "watch")),
        duration=duration,
        accident=_accident(dice, voters, scripts) if dice.chance(0.25) else None,
        filling=_filling(dice, scripts) if dice.chance(0.1) else None,
        interruption=_moment(dice, scripts) if dice.chance(0.2) else None,
    )
    # These choices come last, so that they change none of those above.
    is_restored = dice.chance(0.3) and _can_be_restored(plan)
    return attrs.evolve(
        plan,
        compactions=tuple(
            Compaction(_moment(dice, scripts), dice.seconds(0.5, 7))
            for _ in range(dice.one_of({0: 5, 1: 3, 3: 2}))
        ),
        restores=tuple(_restore(dice, scripts) for _ in range(dice.one_of({1: 4, 2: 1}) * is_restored)),
        piece_bytes=dice.choice((1500, 4000, 10_000)),
        recent_records=dice.choice((40, 150, 4000)),
    )


def _can_be_restored(plan: Plan) -> bool:
    """Return whether the members stay the founders, and a backup would not change the room in the quota."""
    return not (plan.has_learner or plan.filling or any(one.harm in REPLACEMENTS for one in plan.scripts))


def _restore(dice: _Dice, scripts: tuple[Script, ...]) -> Restore:
    at = _moment(dice, scripts) if dice.chance(0.85) else None
    bump = dice.one_of({0: 2, dice.randint(1, 40): 3, 10**9: 5})
    return Restore(at, dice.seconds(0, 4 if at else 12), bump, is_move=bool(at) and dice.chance(0.3))


def _addresses(dice: _Dice, voters: int, *, has_learner: bool) -> Addresses:
    ways = {
        Way.DIRECT: 8,
        Way.FAILING_OVER: 3,
        Way.ALL_BUT_ONE: 1,
        Way.ONE_MEMBER: 4,
        Way.STANDBY: 2,
        Way.ROUND_ROBIN: 3,
        Way.WEIGHTED: 3,
    }
    way = dice.one_of(ways) if voters > 1 else Way.DIRECT
    has_proxy = way not in (Way.DIRECT, Way.ALL_BUT_ONE, Way.ONE_MEMBER)
    return Addresses(
        way=way,
        first=dice.randrange(voters),
        has_metrics=dice.chance(0.75),
        checks_health=has_proxy and dice.chance(0.5),
        cut_seconds=dice.seconds(1, 6) if has_proxy and dice.chance(0.25) else None,
        is_sluggish=dice.chance(0.85),
        has_learner=has_learner and dice.chance(0.5),
    )


def _script(dice: _Dice, voters: int, way: Way) -> Script:
    harms = {Harm.STOP: 6, Harm.CUT_OFF: 2, Harm.HANG: 2, Harm.REPLACE: 2, Harm.REPLACE_AS_LEARNER: 1}
    harm = dice.one_of(harms) if voters > 1 else dice.choice((Harm.STOP, Harm.HANG))
    # Users of one address seldom write scripts that need more than the number.
    names = {"MEMBER_NAME": 4, "MEMBER_HOST": 1, "MEMBER_ENDPOINT": 1, "LEADER": 1}
    variable = dice.one_of(names | {"MEMBER": 3 if way in (Way.DIRECT, Way.FAILING_OVER) else 40})
    return Script(
        harm=harm,
        flaw=dice.one_of(
            dict.fromkeys(Flaw, 1) | {Flaw.NONE: 16, Flaw.IDLE: 4, Flaw.LATE: 2, Flaw.HEAL_IS_IDLE: 2}
        ),
        variable=variable,
        seconds=dice.seconds(0.5, 4) if dice.chance(0.2) else 0.0,
        start_seconds=dice.seconds(0.5, 5) if dice.chance(0.3) else 0.0,
        late_seconds=dice.seconds(1, 12),
    )


def _moment(dice: _Dice, scripts: tuple[Script, ...]) -> Moment:
    after = dice.choice(list(Step)) if scripts else Step.START
    return Moment(after, 0.0 if dice.chance(0.15) else dice.seconds(0, 8 if after is Step.START else 4))


def _accident(dice: _Dice, voters: int, scripts: tuple[Script, ...]) -> Accident:
    at = _moment(dice, scripts) if dice.chance(0.65) else None
    harm = dice.one_of({Harm.STOP: 2, Harm.HANG: 1, Harm.CUT_OFF: 1 if voters > 1 else 0})
    seconds = dice.seconds(3, 12) if dice.chance(0.7 if at else 0.2) else float("inf")
    return Accident(at, dice.randrange(voters), harm, seconds)


def _filling(dice: _Dice, scripts: tuple[Script, ...]) -> Filling:
    at = _moment(dice, scripts) if dice.chance(0.3) else None
    return Filling(at, 1024 * dice.one_of({8: 3, 264: 1}))
