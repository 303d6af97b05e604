"""One run: waits until the actors are quiet, lets the scheduler choose a move, makes it, and so on.

The director only connects the parts: :mod:`.waiting` decides the state, :mod:`.steps` and :mod:`.faults`
make the moves, :mod:`.supervisor` restarts services, and :mod:`.judge` applies the rules to the history.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Mapping, Sequence

import attrs
import trio

from rusd.control.leaderless import requires_leader
from rusd.control.methods import QUEUEING, RENEWAL
from rusd.explore.fault_kinds import FORMS
from rusd.explore.history import End, FaultBegan, Start, Wait
from rusd.explore.programs.functions import Ending
from rusd.explore.programs.host import Host
from rusd.explore.rules.hangs import names
from rusd.explore.rules.routines import Routine
from rusd.explore.runs import faults
from rusd.explore.runs.arrivals import Arrivals
from rusd.explore.runs.client import Client, Offer
from rusd.explore.runs.judge import Judge
from rusd.explore.runs.leases import LeaseTimers
from rusd.explore.runs.places import FaultPlaces
from rusd.explore.runs.quiet import Quiet
from rusd.explore.runs.steps import CurrentStep, Steps
from rusd.explore.runs.supervisor import Supervisor
from rusd.explore.runs.waiting import Demands, LearnedTimings, Limits, State, Waiting
from rusd.explore.schedules.equivalence import EVERYTHING, Step, Trace, actor_span
from rusd.explore.schedules.keys import span
from rusd.explore.schedules.schedule import Kind, Move, Plan, Scheduler, stem
from rusd.explore.waits import BUSY_SECONDS, LINGER_SECONDS, LISTENING_SECONDS, TIMER_SECONDS


@attrs.frozen
class Script:
    """The instructions for a run."""

    plan: Plan
    faults: Sequence[str]
    """The kinds of faults that the user allows."""
    limits: Limits
    timings: LearnedTimings
    turns: Sequence[str] = ()
    """If given, the actors run one after the other in this order, and not side by side."""
    has_sources: bool = False
    """Whether to record at which line of its source an actor makes a call or waits.  A story shows that."""
    routines: Mapping[str, Routine] = attrs.Factory(dict)
    """The routine of each service without a fault.  Services that end by themselves are left out."""
    note: Callable[[str], None] = lambda text: None
    """Shows the user what the run is waiting for."""


@attrs.define
class Observations:
    """The observations of a run besides its history."""

    timers: dict[str, float]
    """The actors that have gone on by themselves although they seemed to wait, with the seconds."""
    sleepers: set[str] = attrs.Factory(set)
    """The actors that have slept for so long that the others went on without them."""
    is_disturbed: bool = False
    """Whether a client has timed out while the explorer was holding it or another actor back."""
    overrun: str = ""
    """Why the run was ended early, without a verdict."""
    unconnected: Client | None = None
    """A service that has never made a call."""


class Director:
    """Runs the clients of ``steps`` as ``script`` says, in the event loop of their server."""

    def __init__(self, steps: Steps, judge: Judge, script: Script, arrivals: Arrivals, host: Host) -> None:
        self.seen = Observations(dict(script.plan.timers))
        self._steps = steps
        self._history = steps.history
        self._judge = judge
        self._script = script
        self._arrivals = arrivals
        clients = sorted(steps.clients, key=lambda each: not each.is_service)  # services get the first turns
        self._clients = {each.name: each for each in clients}
        self._supervisors = {
            name: Supervisor(stays=name in script.routines or script.timings.senders.get(name, False))
            for name in steps.history.services
        }
        self._scheduler = Scheduler(script.plan.departures, list(self._clients))
        self._quiet = Quiet(
            host, [client.actor for client in clients], steps.server.faults.timeline, self._absorb
        )
        timers, is_real_etcd = dict(script.plan.timers), steps.server.is_real_etcd
        self._periodic = {
            f"{name}.{label}": seconds
            for name, routine in script.routines.items()
            for label, seconds in routine.periodic_moves().items()
        }
        self._waiting = Waiting(
            clients, script.limits, script.timings, timers, is_real_etcd=is_real_etcd, periodic=self._periodic
        )
        self.places = FaultPlaces(script.plan.places, self._periodic)
        self._lease_timers = LeaseTimers(steps.history)
        self._began = trio.current_time()
        self._made_at: dict[str, float] = {}  # the last time of each periodic move
        self._idle_since = 0.0  # when the services first seemed to be idle
        self._expected = script.plan.expected
        self._first: tuple[Move, ...] = ()
        self._made: list[Step] = []
        self._step: CurrentStep | None = None
        self._lasting: list[CurrentStep] = []  # the faults of this episode
        self._passed_over: set[str] = set()  # asleep while others have moved
        self._rested: set[str] = set()  # the services whose idle move was made in this episode

    @property
    def trace(self) -> Trace:
        """The run so far, for the search."""
        step = self._step  # if the time was up in the middle of a step
        last = [Step(step.move, step.fault, frozenset(), frozenset(), ())] if step else []
        return Trace(tuple(self._clients), self._first, (*self._made, *last))

    @property
    def has_departed(self) -> bool:
        """Whether all departures of the plan were taken."""
        return not self._scheduler.left

    async def run(self) -> None:
        """Start the actors, and make moves until they have ended or something has gone wrong."""
        actors = [name for name, client in self._clients.items() if not client.is_service]
        await self._start_services(has_actors=bool(actors))
        for group in [[name] for name in self._script.turns] or [actors]:
            if not self._is_over:
                for name in group:
                    self._start(self._clients[name])
            while moves := await self._next_moves():
                left = len(self._scheduler.left)
                await self._make(*self._scheduler.choose(moves))
                if len(self._scheduler.left) < left:
                    self._waiting.note_departure()
        self._steps.flush()
        self._judge.review(trio.current_time(), is_at_rest=False)

    @property
    def _is_over(self) -> bool:
        return self._judge.failure is not None or bool(self.seen.overrun)

    # -- waiting

    async def _start_services(self, *, has_actors: bool) -> None:
        """Start the services.  The actors follow at the first call, or their own would time out meanwhile."""
        services, script = [self._clients[name] for name in self._supervisors], self._script
        for client in services:
            self._start(client)
        # Requests can come only when a service that waits for them has begun to listen.
        listens = LISTENING_SECONDS if any(client.actor.can_crash for client in services) else 0.0
        while services and has_actors and (not script.timings.connects_late or self._quiet.slept < listens):
            await self._quiet.look()
            if any(each.has_connected for each in services) or not self._waits_for_start() or self._is_over:
                return
            script.timings.connects_late |= self._quiet.slept >= script.limits.head_start

    async def _settle(self) -> None:
        """Wait until each actor has made a call, has ended, or waits."""
        self._quiet.restart()
        self._waiting.begin_settling()
        while True:
            await self._quiet.look()
            if self._waiting.has_settled(self._quiet, self._pass_renewals):
                break
        for client in self._clients.values():
            client.reaction.is_blocked = True

    async def _next_moves(self) -> tuple[Move, ...]:
        """Return the possible moves as soon as there are any, or none at the end of the run."""
        await self._settle()
        step = self._step
        if step is not None:
            await self._steps.finish(step)
            if step.has_changed_keys:
                self._quiet.note_progress()
        while (moves := await self._moves_now()) is None:
            await self._quiet.look(is_lazy=self._waiting.state is State.AWAITING and self._quiet.is_served)
            self._pass_renewals()
            if not all(client.reaction.is_blocked for client in self._clients.values()):
                await self._settle()
        if self._expected_now not in (None, {move.name for move in moves}):
            self._expected = ()  # the program does not repeat itself, so later moves would not come either
        self._step = None
        if step is None:
            self._first = moves
        else:
            reads = frozenset(step.reads | set(map(span, step.client.awaited)))
            self._made.append(Step(step.move, step.fault, reads, frozenset(step.writes), moves))
        return moves

    async def _moves_now(self) -> tuple[Move, ...] | None:
        """Act on the state of the run.  Return the possible moves, none at its end, or None to wait."""
        waiting, limits, now = self._waiting, self._script.limits, trio.current_time()
        self._steps.flush()
        if await self._end_due_leases():
            return None
        self._steps.note_holdings()
        moves = tuple(move for client in self._clients.values() for move in client.moves(self._faults_for))
        waiting.hurries = limits.may_hurry and all(each.is_at_rest for each in self._scheduler.left[:1])
        waiting.has_faults_left = bool(self._scheduler.left)
        who = names(client.name for client in waiting.actors or self._clients.values())
        match waiting.decide(self._quiet, moves, now, self._review(moves, now)):
            case State.EXPECTING | State.SETTLING:
                return None
            case State.READY | State.BLOCKED | State.AWAITING:
                return moves or None
            case State.ORPHANED:
                ends = [self._clients[client.name].leases_end() for client in waiting.orphaned]
                return (*(() if waiting.is_routine else moves), *ends)
            case State.IDLE:
                return self._idle_moves()
            case State.STUCK:
                return await self._unblock(moves)
            case State.TOO_LONG:
                self.seen.overrun = f"{who} did not end within {limits.steps} calls"
            case State.STALLED:
                self.seen.overrun = f"{who} neither ended nor made progress for {limits.stall:g} s"
        return ()

    def _idle_moves(self) -> tuple[Move, ...]:
        """Return the move at which a fault can strike the next idle service, or none to end the run."""
        passed = {*self._script.timings.senders, *self._rested}
        services = [self._clients[name] for name in self._supervisors if name not in passed]
        idle = next((client for client in services if client.life.is_live), None)
        if idle is None or self._judge.has_new_roles or self._script.turns:
            return ()
        return (idle.idle(self._faults_for(idle, None, Kind.IDLE)),)

    # -- what the plan and the rules demand

    def _review(self, moves: Sequence[Move], now: float) -> Demands:
        """Apply the rules that need no rest, and return what they and the plan ask of the run."""
        # An actor that retries, or a service that keeps exiting, must be watched until a rule is sure.
        has_suspicion = self._judge.review(now, is_at_rest=False)
        # A client whose request waits at a member without a leader is quiet through no fault of its own.
        awaits_timeout = any(client.reaction.awaits_timeout for client in self._clients.values())
        if has_suspicion or awaits_timeout:
            self._waiting.forgive_steps()
        if awaits_timeout:
            self._quiet.note_progress()
        if not self._history.faults and (rejected := self._arrivals.find_rejected()):
            self.seen.overrun = f"{rejected.name} has never connected"
        return Demands(
            lacks_move=self._misses(moves),
            has_fault_first=self._waiting.is_fault_due and any(map(self.places.counts, moves)),
            is_over=lambda: self._is_over,
            is_suspended=lambda: self._waits_for_start() or has_suspicion or awaits_timeout,
            needs_more_time=self._needs_more_time,
        )

    @property
    def _expected_now(self) -> frozenset[str] | None:
        step = len(self._scheduler.offered)
        return self._expected[step] if step < len(self._expected) else None

    def _misses(self, moves: Sequence[Move]) -> bool:
        """Return whether a move is missing that the plan counts on."""
        present = {move.name for move in moves}
        if (expected := self._expected_now) is not None:  # the director itself adds these two kinds later
            return any(".leases." not in name and ".idle." not in name for name in expected - present)
        return bool(moves) and self._scheduler.wanted(moves) not in {"", *present}

    def _waits_for_start(self) -> bool:
        """Return whether a service has yet to be started again, or to make its first call."""
        script = self._script
        for name, supervisor in self._supervisors.items():
            client = self._clients[name]
            # A service may wait for an actor, which a fault may have stopped.  Then its missing call is no
            # error, and only a run with the full patience waits for it.
            is_excused = script.timings.connects_late and bool(self._history.faults)
            is_excused_now = is_excused and not script.limits.is_patient
            if self._arrivals.is_sender(client) or client.has_connected or is_excused_now:
                continue
            if self._arrivals.may_come(client, is_pending=supervisor.is_pending):
                script.note(self._arrivals.describe_wait(client))
                self._waiting.forgive_steps()
                return True
            self._steps.flush()  # a rule may know why it has ended, which says more
            self._judge.review(trio.current_time(), is_at_rest=False)
            if self._judge.failure is None and not is_excused:
                self.seen.unconnected, self.seen.overrun = client, f"{name} has never connected"
                return False
        return any(supervisor.is_pending for supervisor in self._supervisors.values())

    def _needs_more_time(self) -> bool:
        """Apply the rules to services that are at rest, and return whether the run must go on watching."""
        if self._is_over:
            return False
        judge = self._judge
        must_wait = judge.review(trio.current_time(), is_at_rest=True)
        self._idle_since = self._idle_since or trio.current_time()
        if observe := self._script.limits.observe:  # a control run lasts so long, whatever the rules suspect
            must_wait = self._waiting.is_observing = trio.current_time() < self._idle_since + observe
        self.seen.overrun = judge.doubt if judge.failure is None else ""
        if judge.failure is not None or judge.doubt:
            return False
        if must_wait and (failure := judge.suspected) is not None:
            self._script.note(f"waiting for {failure.actor} to recover")
        if must_wait or self._is_still_starting() or self._awaits_planned_call() or self._awaits_place():
            self._waiting.forgive_steps()
            self._quiet.extend()
            return True
        return False

    def _is_still_starting(self) -> bool:
        """Return whether the services have yet to begin their routines, which the faults are to meet."""
        left, script, now = self._scheduler.left, self._script, trio.current_time()
        if self._history.faults or script.turns or (script.plan.departures and not left):
            return False
        is_for_rest = bool(left) and left[0].is_at_rest  # the next fault strikes an idle service
        if self._judge.is_warming_up(now, needs_rare=not is_for_rest):
            return True
        # On a busy machine, a slow start looks like rest, and the fault would find no watch or lease.
        is_busy = self._quiet.stall < LINGER_SECONDS and now - self._idle_since < script.limits.fault
        return is_for_rest and is_busy and not self._judge.has_routines

    def _awaits_planned_call(self) -> bool:
        """Return whether the next departure is at a move that comes by the clock, and is not overdue."""
        planned = [each.at for each in self._scheduler.left[:1] if not each.is_at_rest]
        if not planned or (name := stem(planned[0])) not in self._periodic:
            return False
        if planned[0].partition("@")[0] in {step.move.name for step in self._made}:
            return False
        last_fault_at = self._history.faults[-1].at if self._history.faults else self._began
        since = max(self._made_at.get(name, self._began), last_fault_at)
        return trio.current_time() < since + 1.5 * self._periodic[name] + LINGER_SECONDS

    def _awaits_place(self) -> bool:
        """Return whether the story has a call before the next fault which has not come yet, and still may."""
        if not self._history.faults or not self.places.is_early(self._scheduler.left):
            return False
        return trio.current_time() < self._history.faults[-1].at + self._script.limits.fault + BUSY_SECONDS

    # -- leases, and actors that are stuck

    def _running_leases(self, client: Client) -> list[int]:
        """Return the leases of a client whose time passes now."""
        if not self._script.limits.hurries_leases:  # all leases follow the clock, as on etcd
            return self._steps.ledger.leases_of(client.name)
        is_held = client.offers or client.events.pending  # by the explorer, so it can't renew in time
        return self._steps.leases(client) if client.life.is_live and not is_held else []

    async def _end_due_leases(self) -> bool:
        """End the leases that were not renewed in time, and return whether there were any."""
        for client in self._clients.values():
            if due := self._lease_timers.due(self._steps.ledger.leases_of(client.name)):
                client.life.orphans = [lease for lease in client.life.orphans if lease not in due]
                step = CurrentStep(client.leases_end(), "", client, None, trio.current_time(), "")
                await self._steps.end_leases(step, due, "lets a lease run out")
                if self._step is not None:
                    self._step.writes.add(EVERYTHING)
                self._quiet.note_progress()
                return True
        return False

    async def _unblock(self, moves: tuple[Move, ...]) -> tuple[Move, ...]:
        """Let the leases run out that a real etcd would end next, or else judge the hang."""
        actors = [self._clients[client.name] for client in self._waiting.actors]
        if leases := await self._blocking_leases(actors):
            actors[0].life.orphans = leases
            return (*moves, actors[0].leases_end())
        for client in actors:
            accesses = [offer.held.call.access for offer in client.offers]
            polled = [keys for access in accesses for keys in access.reads]
            wanted = [*client.queues, *(keys for access in accesses for keys in access.writes)]
            found = list(await self._steps.ledger.read([*client.awaited, *polled, *wanted]))
            source, now = client.actor.line() if self._script.has_sources else "", trio.current_time()
            wait = Wait(client.name, now, client.awaited, polled, wanted, found, bool(accesses), source)
            self._history.add(wait)
        self._judge.note_hang(self._script.limits.patience)
        return ()

    async def _blocking_leases(self, actors: Sequence[Client]) -> list[int]:
        """Return the leases that hold a key which ``actors`` wait for, and that no live client renews."""
        polled = [offer.held.call.access for client in actors for offer in client.offers]
        keys = [keys for access in polled for keys in (*access.reads, *access.writes)]
        found = await self._steps.ledger.read(
            [*keys, *(keys for client in actors for keys in client.awaited)]
        )
        live = [client for client in self._clients.values() if client.life.is_live]
        ended = self._clients.keys() - {client.name for client in live}
        renewed = {
            entry.call.request.ID
            for entry in self._steps.server.faults.timeline
            if entry.call is not None and entry.call == RENEWAL and entry.client not in ended
        }
        leases = [each.lease for each in sorted(found.values()) if each.lease and each.lease not in renewed]
        in_use = {lease for client in live for lease in self._steps.leases(client)}
        if others := list(dict.fromkeys(lease for lease in leases if lease not in in_use)):
            return others
        # A live actor may only be late with its first renewal, which a short wait would not show.
        is_planned = actors[0].leases_end().name in (self._expected_now or ())
        return leases[:1] if self._script.limits.is_patient or is_planned else []

    def _pass_renewals(self) -> bool:
        """Let the renewals through that are no moves.  Return whether an actor may have waited for one."""
        may_have_waited = False
        for client in self._clients.values():
            had_offers = bool(client.offers)
            client.pass_background_renewals(self._expected_now)
            may_have_waited |= had_offers and not client.offers
        return may_have_waited

    # -- what the actors do

    def _start(self, client: Client) -> None:
        token, timeline = trio.lowlevel.current_trio_token(), self._steps.server.faults.timeline

        def notify() -> None:
            with contextlib.suppress(trio.RunFinishedError):
                token.run_sync_soon(timeline.notify)

        client.life.is_live, client.life.was_crashed = True, False
        client.wake("")
        # No call of a sender is to be waited for.
        client.reaction.is_blocked = client.name in self._script.timings.senders
        client.stop_observing()
        self._steps.later(Start(client.name, trio.current_time()))
        client.actor.start(client.address, notify)

    def _absorb(self) -> bool:
        """Deal with what the actors have done.  Return whether the server is still working on a call."""
        is_busy, is_real_etcd = False, self._steps.server.is_real_etcd
        running = [lease for client in self._clients.values() for lease in self._running_leases(client)]
        self._lease_timers.tick(trio.current_time(), running)
        for client in self._clients.values():
            self._absorb_answers(client)
            was_waiting = client.reaction.is_blocked and not client.offers
            new = self._absorb_calls(client)
            ending = client.actor.ending if client.life.is_live else None
            # A renewal doesn't show that a client has gone on, because a thread of its library sends it.
            if ending is not None or any(offer.held.call != RENEWAL for offer in new):
                self._note_activity(client, was_waiting=was_waiting, has_called=bool(new))
            if ending is not None:
                self._note_end(client, ending)
                is_busy = True  # its connections may still be open
            supervisor, has_orphans = self._supervisors.get(client.name), bool(client.life.orphans)
            if supervisor and supervisor.take_start(trio.current_time(), has_former_leases=has_orphans):
                self._start(client)
            # A real etcd doesn't tell whether a call for a lock is waiting in its queue.
            working = [each for each in client.unanswered if not each.is_waiting]
            is_busy |= any(not (is_real_etcd and each.call in QUEUEING) for each in working)
        return is_busy

    def _absorb_calls(self, client: Client) -> list[Offer]:
        """Return the new calls that are explored.  The others count as a part of the current step."""
        new, passed = client.take_calls()
        if self._step is not None:  # what a call outside the prefix does is not followed
            self._step.writes |= {span(keys) for call in passed for keys in call.access.writes}
            self._step.reads |= {span(keys) for call in passed for keys in call.access.reads}
        if any(call.startswith("KV/") for call in passed):
            self._quiet.note_progress()
        return new

    def _note_activity(self, client: Client, *, was_waiting: bool, has_called: bool) -> None:
        """Note that a client has made a call or has ended, and whether that was a surprise."""
        if was_waiting and client.awaited and not client.gets_unheld_events:
            self._note_timer(client)
        # The others have moved without it, so the search misses the orders in which it comes first.
        if has_called and self._waiting.state is not State.SETTLING and client.name in self._passed_over:
            self.seen.sleepers.add(client.name)
        self._passed_over.discard(client.name)
        client.reaction.is_blocked = False

    def _absorb_answers(self, client: Client) -> None:
        step = self._step
        for entry in self._steps.take_answers(client, step.entry if step else None):
            if entry.gave_up and client.life.is_live and not client.life.was_crashed:
                self._note_timer(client)
            client.wake()
            client.note_progress()
            if step is not None and entry.call is not None:
                step.writes |= {actor_span(client.name), *map(span, entry.call.access.writes)}
        for offer in client.take_withdrawn():
            # Its client has given up because the explorer held the call, so a failure may be our doing.
            is_timeout = client.reaction.is_blocked or trio.current_time() - offer.since > TIMER_SECONDS
            if is_timeout and offer.held.call != RENEWAL:
                self.seen.is_disturbed = True
                self._script.timings.has_short_timeouts |= client.is_service
            client.wake()

    def _note_timer(self, client: Client) -> None:
        """Note that an actor which seemed to wait for an event has gone on without one."""
        seconds = trio.current_time() - client.reaction.woken_at
        if seconds > TIMER_SECONDS:  # a timeout, which is our doing if we have held back what it waited for
            others = [each for each in self._clients.values() if each.life.is_live and each is not client]
            could_move = any(each.offers or not each.reaction.is_blocked for each in others)
            self.seen.is_disturbed |= not client.is_service and bool(could_move or client.events.pending)
        elif not any(each.is_slow for each in self._script.plan.departures):
            # It has a short timer.  Later runs wait for that, with a margin.
            self.seen.timers.setdefault(client.name, round(min(1.5 * seconds + 0.01, TIMER_SECONDS), 3))

    def _note_end(self, client: Client, ending: Ending) -> None:
        now, has_failed = trio.current_time(), ending.error is not None
        if has_failed:  # it may have stopped waiting without withdrawing its call
            self.seen.is_disturbed |= any(now - each.since > TIMER_SECONDS for each in client.offers)
        client.life.is_live = False
        client.life.orphans = self._steps.ledger.leases_of(client.name)
        self._quiet.note_progress()
        is_restarted, fault_count = False, len(self._history.faults)
        if (supervisor := self._supervisors.get(client.name)) and not self._is_fatal(client, ending):
            is_restarted = supervisor.note_end(
                now, has_failed=has_failed, has_connected=client.has_connected, faults=fault_count
            )
        self._arrivals.note_end(client, ending, is_restarted=is_restarted)
        client.life.gave_up |= fault_count > 0 and (has_failed or is_restarted)
        self._steps.later(client)
        self._steps.later(_end_record(client, ending, now, is_restarted=is_restarted))

    def _is_fatal(self, client: Client, ending: Ending) -> bool:
        """Return whether a restart would hide a bug: a failed assertion, or a program that can't run."""
        is_broken = not self._history.faults and bool(ending.bug or not ending.has_started)
        return not client.life.was_crashed and (ending.is_assertion or is_broken)

    # -- moves

    def _faults_for(self, client: Client, offer: Offer | None, kind: Kind) -> tuple[str, ...]:
        target = faults.Target(
            kind,
            offer.held.call if offer else None,
            client.life.is_live,
            is_first=not self._rested if kind is Kind.IDLE else offer is not None and offer.number == 1,
            is_opening=not client.usage.has_steps,
            can_crash=client.actor.can_crash,
            has_leases=bool(self._steps.leases(client)),
            has_watches=kind is Kind.IDLE and bool(self._steps.server.faults.watches(client.name)),
            has_logged_in=client.usage.has_logged_in,
            has_endpoints=client.usage.has_endpoints,
            requires_leader=offer is not None and requires_leader(offer.held.entry.source),
            is_first_of_kind=offer is not None and offer.is_first_of_kind,
            last_read=self._steps.last_read(client) if offer else b"",
        )
        return faults.faults_for(target, self._script.faults)

    async def _make(self, move: Move, fault: str) -> None:
        client, now = self._clients[move.actor], trio.current_time()
        self.places.note_move(move, fault)
        self._waiting.is_fault_due = not self._waiting.actors and self.places.is_due(self._scheduler.left)
        if self._waiting.note_move(move, fault, now):
            self._quiet.note_progress()
        if move.kind <= Kind.POLL:  # the search tries other moves in place of these
            self._note_absent_actors(client)
        # With several calls at once, or a call that has already failed, the actor may be at another line.
        has_source = self._script.has_sources and len(client.offers) == 1 and move.kind is not Kind.LATE
        source = client.actor.line() if has_source else ""
        offer = client.begin(move, fault)
        step = self._step = CurrentStep(move, fault, client, offer, now, fault, source=source)
        step.reads |= set(map(span, client.awaited))
        step.longest_silence = self._script.limits.silence
        if stem(move.name) in self._periodic:
            self._made_at[stem(move.name)] = now
        if move.kind is Kind.IDLE:
            self._rested.add(client.name)
        await (self._begin_fault(step) if fault else self._steps.make(step))

    def _note_absent_actors(self, mover: Client) -> None:
        """Note the actors that miss a step although they wait for nothing in etcd."""
        for each in self._clients.values():
            if each.life.is_live and not (each.is_service or each.offers or each.awaited or each is mover):
                (self.seen.sleepers if each.is_in_sleep() else self._passed_over).add(each.name)

    async def _begin_fault(self, step: CurrentStep) -> None:
        if is_at_rest := step.move.kind is Kind.IDLE:
            self._begin_episode()
        self._lasting.append(step)
        fault = faults.CLASSES[step.fault]
        victims = tuple(self._clients) if FORMS[step.fault].hits_all else (step.client.name,)
        self._history.add(FaultBegan(step.client.name, step.at, step.fault, victims, is_at_rest))
        patience = self._script.limits.fault
        if fault.meets_periodic_calls:  # it takes half of this
            patience += 2 * max((each for each in self._periodic.values() if each <= patience), default=0.0)
        await fault.begin(step, self._steps, patience)
        self._quiet.note_progress()

    def _begin_episode(self) -> None:
        for step in self._lasting:
            faults.CLASSES[step.fault].end(step.client)
        self._lasting.clear()
        self._rested.clear()
        self._judge.close_episode()
        for client in self._clients.values():
            client.begin_episode(len(self._judge.episodes))


def _end_record(client: Client, ending: Ending, now: float, *, is_restarted: bool) -> End:
    how = "killed" if client.life.was_crashed else ending.how
    details = ending.details or tuple(f"{client.name}  | {line}" for line in ending.last_lines)
    tests = tuple(test.name for test in ending.failed_tests)
    return End(client.name, now, how, ending.summary, details, ending.place, ending.bug, is_restarted, tests)
