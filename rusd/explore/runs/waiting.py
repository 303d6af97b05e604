"""Decides the :class:`State` of a run.  Sans-IO: the facts and the time come from outside.

:meth:`Waiting.has_settled` says when the clients have reacted to a move, and :meth:`Waiting.decide` says what
comes then.  The director acts on that state, and never changes it.

Time never decides that something is wrong, only that the next move may be made.  If that is too early, an
actor has been slow, which a correct program must bear.  The exception is a hang, for which all threads must
have slept for the whole patience.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Collection, Mapping, Sequence
from enum import Enum, auto
from typing import Protocol

import attrs

from rusd.control.methods import RENEWAL
from rusd.explore.runs.actor_state import Life, Reaction
from rusd.explore.schedules.keys import label_of
from rusd.explore.schedules.schedule import Kind, Move, stem
from rusd.explore.waits import (
    BUSY_SECONDS,
    ETCD_LAG_SECONDS,
    LEAST_CONNECT_SECONDS,
    LINGER_SECONDS,
    MOST_CALLS,
    PATIENCE_SECONDS,
    TIMER_SECONDS,
)

_BUSY_FROM, _BUSY_SHARE = 3, 0.05
"""If a thread has stayed awake so many times in a row, the wait for it is cut to this share."""

_CROWD = 8
"""With so many held calls, a service is not waited for.  On a busy machine, the last would time out."""

_RENEWAL = label_of(RENEWAL, None)

_HURRIED_STEPS = 2
"""In a run that hurries, services are idle after so many routine calls in a row."""

_CHATTER_TIMES = 5
"""Services that keep making new kinds of calls get so many times :attr:`Limits.chatter` to come to rest."""

_SPINS_PER_SECOND = 250
"""With so many polls for each second of patience, an actor that never sleeps counts as waiting too."""


class State(Enum):
    """Where a run stands.  After each move it is ``SETTLING``, and then in any of the other states."""

    SETTLING = auto()
    """Some actor still reacts to the last move."""
    EXPECTING = auto()
    """A move that the plan counts on has not come yet."""
    READY = auto()
    """The next move can be made."""
    BLOCKED = auto()
    """Every actor waits or polls, but not for long enough to mean anything."""
    ORPHANED = auto()
    """Every actor waits or polls, so the leases of those that have ended run out."""
    STUCK = auto()
    """The actors have waited for the whole patience."""
    AWAITING = auto()
    """The services are at rest, but a rule or the plan needs more time, or a service has yet to start."""
    IDLE = auto()
    """Only services are left, they have nothing to do or follow their routine, and nothing is awaited."""
    TOO_LONG = auto()
    """The run has too many steps for a verdict."""
    STALLED = auto()
    """The actors are awake, but have made no progress for too long."""
    OVER = auto()
    """The run has failed, or can have no verdict."""


@attrs.frozen
class Demands:
    """The demands of the plan and the rules on a run at this moment.

    The functions apply rules and can end the run, so they are called only if the state depends on them.
    """

    lacks_move: bool = False
    """Whether a move is missing that the plan counts on."""
    has_fault_first: bool = False
    """Whether a replayed fault at an idle service must come before the calls that are held."""
    is_over: Callable[[], bool] = lambda: False
    """Return whether the run has failed, or can have no verdict."""
    is_suspended: Callable[[], bool] = lambda: False
    """Return whether quiet clients prove nothing now, for example because a service is being restarted."""
    needs_more_time: Callable[[], bool] = lambda: False
    """Return whether services that are at rest must be watched for longer, for example to see a recovery."""


class ThreadFacts(Protocol):
    """The known state of the threads.  :class:`~rusd.explore.runs.quiet.Quiet` explains it."""

    is_still: bool
    is_served: bool
    silence: float
    stall: float
    slept: float

    @property
    def elapsed(self) -> float: ...

    @property
    def since_progress(self) -> float: ...

    def sleeps_on(self) -> bool: ...

    def has_woken(self) -> bool: ...


class ClientFacts(Protocol):
    """The known state of an actor.  :class:`~rusd.explore.runs.client.Client` explains it."""

    name: str
    is_service: bool
    life: Life
    reaction: Reaction

    @property
    def offers(self) -> Sequence[object]: ...

    @property
    def awaited(self) -> Sequence[object]: ...

    @property
    def is_routine(self) -> bool: ...

    @property
    def has_new_call(self) -> bool: ...

    def is_in_sleep(self) -> bool: ...


@attrs.define
class LearnedTimings:
    """The timing of the program, as the runs so far have shown it."""

    waits_elsewhere: set[tuple[str, str]] = attrs.Factory(set)
    """Actors, with the move after which it was in vain to wait for them."""
    busy_streak: int = 0
    """How many times in a row some thread has stayed awake."""
    connects_late: bool = False
    """Whether the services make their first call only after the actors have started."""
    callers: set[str] = attrs.Factory(set)
    """The services that have made a call."""
    senders: dict[str, bool] = attrs.Factory(dict)
    """The services that only send requests to another one, each with whether it keeps running."""
    has_short_timeouts: bool = False
    """Whether a call of a service has timed out while it was held."""


@attrs.frozen
class Limits:
    """How long a run waits, in seconds, and how long it may be."""

    patience: float
    """All threads must sleep so long for a hang."""
    idle: float
    """Services must sleep so long before the check; a quarter of it if they wait for events."""
    stall: float
    """A run gives no verdict after so long without progress."""
    is_patient: bool
    """Whether ``patience`` is the full one, and not the shorter one of the search."""
    steps: int = MOST_CALLS
    routine_steps: int = 8
    """After the last actor has ended, services that only repeat their calls are idle after so many."""
    may_hurry: bool = False
    """Whether the run may stop waiting for such calls as soon as its plan has no use for them."""
    quiet: float = 0.0
    """Services that make no calls must sleep so long before they are idle, whatever they wait for."""
    connect: float = LEAST_CONNECT_SECONDS
    """A service must make its first call within so long, over all its starts."""
    head_start: float = PATIENCE_SECONDS
    """The actors start without a first call of a service if the services have slept so long."""
    fault: float = PATIENCE_SECONDS
    """The full patience, of which a lasting fault takes a share."""
    chatter: float = float("inf")
    """Services that keep making new calls are idle after so long without an actor or a fault."""
    silence: float = 0.0
    """An etcd that answers nothing stays so for up to this long, while a client still waits."""
    observe: float = 0.0
    """A control run goes on for so long after the services have first come to rest."""
    hurries_leases: bool = True
    """Whether the leases that an actor leaves behind end early even without a fault."""


class Waiting:
    """Follows the moves of one run, and decides its state.

    ``timers`` has, for some actors, the seconds after which they go on without the event that they wait for.
    ``periodic`` has the :func:`~rusd.explore.schedules.schedule.stem` of each move that comes by the clock.
    """

    def __init__(
        self,
        clients: Sequence[ClientFacts],
        limits: Limits,
        timings: LearnedTimings,
        timers: Mapping[str, float],
        *,
        is_real_etcd: bool = False,
        periodic: Collection[str] = (),
    ) -> None:
        self.state = State.SETTLING
        self.is_routine = False
        """Whether the services were found to do nothing but repeat their calls."""
        self.hurries = False
        """Whether services are idle after two routine calls, because no later fault needs a call."""
        self.has_faults_left = False
        """Whether the plan has further departures."""
        self.is_fault_due = False
        """Whether the story that is replayed has a fault before the next call."""
        self.is_observing = False
        """Whether the services are only watched, so that none of them waits for another."""
        self._clients = clients
        self._periodic = periodic
        self._has_repeated: dict[str, bool] = {}  # whether the last move of a client came by the clock
        self._limits = limits
        self._timings = timings
        self._timers = timers
        self._is_real_etcd = is_real_etcd
        self._all_called_at = 0.0  # the seconds from the last move until no client was running
        self._spins = 0  # since the last progress
        self._pollers: set[str] = set()
        self._has_had_fault = False
        self._steps = 0
        self._routine_steps = 0  # in a row
        self._routine_since: float | None = None
        self._alone_since: float | None = None  # of the services
        self._alone_steps = 0
        self._new_call_at = -math.inf  # of the latest call of a kind that had not come before

    @property
    def actors(self) -> list[ClientFacts]:
        """The actors that have not ended, without the services."""
        return [client for client in self._live if not client.is_service]

    @property
    def orphaned(self) -> list[ClientFacts]:
        """The clients whose former leases run out when nothing else can happen.

        That needs a client that may be waiting for it: an actor, or the next life of a service that gave up.
        """
        if not (self._limits.hurries_leases or self._has_had_fault):
            return []
        return [each for each in self._clients if each.life.orphans and (self.actors or each.life.gave_up)]

    @property
    def _live(self) -> list[ClientFacts]:
        return [client for client in self._clients if client.life.is_live]

    @property
    def _idle_seconds(self) -> float:
        """The long wait is for the end of a replay.  Before a fault, it would change the story."""
        return 0.0 if self.hurries and self.has_faults_left else self._limits.idle

    def note_move(self, move: Move, fault: str, now: float) -> bool:
        """Note that ``move`` is made, and return whether it is progress."""
        self._has_had_fault |= bool(fault)
        self._note_routine(move, fault, now)
        self._note_chatter(move, fault, now)
        if move.kind is Kind.IDLE and fault:  # a new episode begins, with limits of its own
            self._steps, self._routine_steps, self._routine_since = 0, 0, now
        if move.kind is Kind.SPIN:
            self._spins += 1
            self._pollers.add(move.actor)
            return False
        self._steps += 1
        if move.kind is not Kind.RENEWAL:  # an actor that is stuck still renews its lease
            self._spins, self._pollers = 0, set()
        return move.kind is not Kind.RENEWAL

    def _note_routine(self, move: Move, fault: str, now: float) -> None:
        """Count the moves in a row in which the services, with no actor left, only repeat themselves."""
        is_periodic = not fault and stem(move.name) in self._periodic
        # The rules know what must follow a renewal after a fault, so it needs no further wait.
        is_renewal = self._has_had_fault and not fault and stem(move.name) == f"{move.actor}.{_RENEWAL}"
        self._has_repeated[move.actor] = is_periodic or is_renewal
        is_routine = is_periodic or all(each.is_routine for each in self._clients)
        if is_routine and not self.actors and move.kind is not Kind.LEASES_END:
            self._routine_steps += 1
        elif move.kind is not Kind.IDLE:
            self._routine_steps, self._routine_since = 0, now

    def _note_chatter(self, move: Move, fault: str, now: float) -> None:
        """Measure for how long the services have made calls with nothing to react to."""
        if fault or self.actors or move.kind is Kind.LEASES_END or self._alone_since is None:
            self._alone_since, self._alone_steps = now, 0
        self._alone_steps += 1
        if move.kind is Kind.CALL and move.name.endswith(".1"):
            self._new_call_at = now

    def note_departure(self) -> None:
        """Count the routine calls from here, because those that follow a departure show its effect."""
        self._routine_steps = 0

    def forgive_steps(self) -> None:
        """Do not count the steps so far, because a rule is waiting to see whether they go on."""
        self._steps = 0

    def begin_settling(self) -> None:
        """Note that an actor has something to react to."""
        self.state, self._all_called_at = State.SETTLING, 0.0

    def has_settled(self, threads: ThreadFacts, release_renewals: Callable[[], bool]) -> bool:
        """Return whether each actor has made a call, has ended, or waits.

        ``release_renewals`` lets renewals of leases through, and returns whether an actor has waited for one.
        """
        timings, elapsed = self._timings, threads.elapsed
        if elapsed > TIMER_SECONDS:
            release_renewals()
        # A killed client counts as live until its end is noticed, and only then can its leases run out.
        if any(client.life.was_crashed for client in self._live) and elapsed < self._limits.stall:
            return False
        is_crowded = not self.actors and any(len(each.offers) >= _CROWD for each in self._live)
        if (is_crowded or self.is_observing) and threads.is_served:
            return True
        running = [each for each in self._live if not each.reaction.is_blocked and not each.offers]
        # A thread may never sleep, for example one that computes.  So the wait for sleep has a limit.
        longest = BUSY_SECONDS if running else TIMER_SECONDS
        if timings.busy_streak >= _BUSY_FROM:
            longest *= _BUSY_SHARE
        lag = ETCD_LAG_SECONDS if self._is_real_etcd and any(each.awaited for each in self._live) else 0.0
        linger = max([lag, *map(self._linger, running)])
        self._all_called_at = elapsed if running else self._all_called_at
        is_overdue = elapsed > longest + linger + (0.0 if running else self._all_called_at)
        if not is_overdue and not threads.is_still:
            return False
        if release_renewals() or (not is_overdue and threads.silence < linger):
            return False
        timings.busy_streak = 0 if threads.is_still else timings.busy_streak + 1
        if threads.silence >= LINGER_SECONDS:  # the wait was in vain, so later runs skip it
            timings.waits_elsewhere |= {(client.name, client.reaction.last_move) for client in running}
        return True

    def decide(self, threads: ThreadFacts, moves: Sequence[Move], now: float, demands: Demands) -> State:
        """Return the state of a run that has settled, and in which ``moves`` are possible."""
        self.state = self._decide(threads, moves, now, demands)
        return self.state

    def _decide(self, threads: ThreadFacts, moves: Sequence[Move], now: float, demands: Demands) -> State:
        """Return the first state that applies."""
        actors = self.actors
        if demands.is_over():
            return State.OVER
        if demands.lacks_move and threads.silence < LINGER_SECONDS and threads.elapsed < BUSY_SECONDS:
            return State.EXPECTING
        if self.is_observing and not self.orphaned:  # a control run has no limit of steps
            return _state_at_rest(demands)
        if self._steps >= self._limits.steps:
            return State.TOO_LONG
        self.is_routine = not actors and self._follow_routine(moves, now)
        if not self.is_routine and self._has_useful_move(moves):
            return _state_at_rest(demands) if demands.has_fault_first else State.READY
        if self.orphaned and not self._may_wake_up(threads, moves):
            return State.ORPHANED
        if not actors and (self.is_routine or self._are_idle(threads)):
            return _state_at_rest(demands)
        if actors and self._is_stuck(threads):
            return _unless_suspended(State.STUCK, demands)
        return _unless_suspended(State.STALLED, demands) if self._has_stalled(threads) else State.BLOCKED

    def _has_useful_move(self, moves: Sequence[Move]) -> bool:
        """Return whether a move can show something new.  Even a spin can, if a key has changed since."""
        return any(each.has_new_call for each in self._clients) or any(
            each.kind < Kind.SPIN for each in moves
        )

    def _may_wake_up(self, threads: ThreadFacts, moves: Sequence[Move]) -> bool:
        """Return whether the actors may only be pausing, because none of them waits for anything in etcd."""
        is_asleep = bool(self.actors) and not moves and not any(each.awaited for each in self.actors)
        return is_asleep and threads.stall < min(self._limits.patience, LINGER_SECONDS)

    def _has_stalled(self, threads: ThreadFacts) -> bool:
        # Each poll takes time in which not all threads sleep, so pollers need longer to reach their patience.
        return threads.since_progress > self._limits.stall * (4 if self._all_poll() else 1)

    def _linger(self, client: ClientFacts) -> float:
        """Return how long a client without a call must have slept to count as waiting for another one."""
        reaction = client.reaction
        has_repeated = reaction.has_repeated or self._has_repeated.get(client.name)
        if self.hurries and (has_repeated or self._delays_recovery(client)):
            return 0.0  # its next heartbeat would come first, so that the others would never get a turn
        if self.is_fault_due and reaction.expects_retry:
            return 0.0  # in the story that is replayed, the next fault came before the retry
        # A watcher is most likely waiting for its event.  After an error, it may be pausing before a retry.
        waits_for_event = client.awaited and not reaction.expects_retry
        if waits_for_event or (client.name, reaction.last_move) in self._timings.waits_elsewhere:
            return self._timers.get(client.name, 0.0)
        if self._timings.has_short_timeouts and not self.actors and any(each.offers for each in self._live):
            return TIMER_SECONDS  # or a service that works once a second would keep its turn
        # A program that is slow to start, or an actor that calls sleep, would miss its races.
        will_come = not reaction.last_move or (not client.is_service and client.is_in_sleep())
        return BUSY_SECONDS if will_come and not client.awaited else LINGER_SECONDS

    def _delays_recovery(self, client: ClientFacts) -> bool:
        """Return whether a wait for ``client`` would hold up another one that has work after a fault."""
        others = [each for each in self._live if each is not client]
        return self._has_had_fault and any(each.offers or not each.is_routine for each in others)

    def _follow_routine(self, moves: Sequence[Move], now: float) -> bool:
        """Return whether services that never stop calling, such as pollers, count as idle by now."""
        limits = self._limits
        alone = 0.0 if self._alone_since is None else now - self._alone_since
        # A large program may still be starting while it makes new kinds of calls.
        is_chatter = min(alone, max(now - self._new_call_at, alone / _CHATTER_TIMES)) >= limits.chatter
        # On a busy machine, the few steps of a recovery can take as long.
        if is_chatter and (not moves or self._alone_steps > limits.routine_steps):
            return True
        is_long = self._routine_since is None or now - self._routine_since >= self._idle_seconds
        hurries = self.hurries and not any(map(self._is_new_work, moves))
        return is_long and self._routine_steps >= (_HURRIED_STEPS if hurries else limits.routine_steps)

    def _is_new_work(self, move: Move) -> bool:
        """Return whether ``move`` is outside the routine, as when a poll has found a job."""
        is_unusual = Kind.CALL <= move.kind <= Kind.LATE and stem(move.name) not in self._periodic
        return is_unusual and any(each.name == move.actor and not each.is_routine for each in self._clients)

    def _are_idle(self, threads: ThreadFacts) -> bool:
        """Return whether the services have slept for long enough that the check may run."""
        idle, live = self._idle_seconds, self._live
        if not live or threads.stall >= max(idle, self._limits.quiet):
            return True
        if self._limits.quiet and threads.stall < self._limits.quiet:
            return False
        # Watchers have most likely done their work, unless one of them is in a long call of sleep.
        return all(each.awaited for each in live) and threads.stall >= idle / 4 and not threads.sleeps_on()

    def _is_stuck(self, threads: ThreadFacts) -> bool:
        """Return whether the actors have waited or polled for the whole patience."""
        patience = self._limits.patience
        if self._all_poll():
            is_tireless = self._spins >= _SPINS_PER_SECOND * patience and threads.since_progress >= patience
            return (is_tireless or threads.slept >= patience) and not threads.sleeps_on()
        if threads.stall < patience or not threads.is_still or threads.sleeps_on():
            return False
        # An actor may count down with several sleeps.  One that watches or polls may sleep while it waits.
        sleeping = [
            client for client in self.actors if not client.awaited and client.name not in self._pollers
        ]
        if any(client.is_in_sleep() for client in sleeping):
            return False
        # Check this last, because an actor may have left sleep() since the last look.
        return not threads.has_woken()

    def _all_poll(self) -> bool:
        return bool(self.actors) and all(client.offers for client in self.actors)


def _state_at_rest(demands: Demands) -> State:
    """Return the state of a run in which only idle services are left."""
    must_wait = demands.is_suspended() or demands.needs_more_time()
    if demands.is_over():
        return State.OVER
    return State.AWAITING if must_wait else State.IDLE


def _unless_suspended(state: State, demands: Demands) -> State:
    """Return ``state``, which blames the actors, unless they have a reason to make no progress."""
    if not demands.is_suspended():
        return state
    return State.OVER if demands.is_over() else State.BLOCKED


Habits = LearnedTimings  # its name in earlier releases
Subject = ClientFacts  # likewise
