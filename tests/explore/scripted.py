"""Runs an exploration without processes or real time.  A script supplies the outcome of each run."""

from collections import Counter
from dataclasses import dataclass, field

import attrs

from rusd.control.calls import KeyRange
from rusd.explore import ExploreError
from rusd.explore.fault_kinds import FORMS
from rusd.explore.findings.baseline import Baseline
from rusd.explore.findings.exploration import Exploration
from rusd.explore.findings.trace import Line
from rusd.explore.options import Options, choose_faults
from rusd.explore.rules.steady_states import Activity, SteadyState
from rusd.explore.runs.judge import FaultWindow, Reference
from rusd.explore.runs.outcome import TIME_IS_UP, Cutoff, Mode, Outcome
from rusd.explore.schedules.equivalence import EVERYTHING, Execution, Step
from rusd.explore.schedules.names import IDLE_LABEL, Label, MoveName
from rusd.explore.schedules.schedule import Kind, Move, Plan, Scheduler

AT_CALLS = ("lost", "applied")
"""These faults hit calls.  The others hit idle services."""


@dataclass
class RunState:
    """The state of a run, passed to the script after startup and after each fault at an idle service.

    ``faults`` were injected since the script was last called, and ``earlier`` before that.  ``repetition``
    counts the earlier runs with the same plan and purpose.  ``concurrent_runs`` is the number of other runs
    in progress.
    """

    plan: Plan
    mode: Mode
    repetition: int
    concurrent_runs: int
    services: str
    faults: list[str] = field(default_factory=list)
    earlier: list[str] = field(default_factory=list)


def reference(watched="k", services="a", seconds=0.0, uses=()):
    """Return the fault-free behaviour of services that watch one key per letter in ``watched``."""
    keys = [KeyRange(key.encode()) for key in watched]
    activities, tried = (
        tuple(Activity("watch", key) for key in keys),
        frozenset(("watch", key) for key in keys),
    )
    return Reference({name: SteadyState(activities, seconds, tried=tried) for name in services}, uses=uses)


def purpose(mode):
    """Return a short description of a run's purpose."""
    words = (
        mode.observes and f"control run of {mode.observes:.0f} s",
        mode.confirms and f"confirms {mode.confirms}",
        mode.has_trace and not mode.confirms and "with trace",
        mode.serial_order and f"in the order {''.join(mode.serial_order)}",
        mode.real_time_leases and "real-time leases",
        mode.on_etcd and "on etcd",
    )
    return ", ".join(filter(None, words))


class World:
    """Fakes the program, clock, workers, memory and listener for one exploration.

    ``script`` is called with an :class:`RunState`, and returns the fields in which the outcome differs from a
    pass, or None.  It may also return ``warnings``, or raise :class:`ExploreError`.  ``services`` and
    ``actors`` have one letter per program.  ``log`` lists the runs and the progress messages.
    """

    def __init__(
        self,
        script,
        *,
        services="a",
        actors="",
        workers=0,
        faults="break-watch",
        replay=None,
        remembered=None,
        has_etcd=False,
        accepts_all=False,
        has_only_services=False,
        **options,
    ):
        self.log, self.now, self.count, self.error = [], 0.0, workers, ""
        self.confirmations = []
        self.remembered = remembered and Plan.from_token(remembered)
        self._script, self._services, self._actors = script, services, actors
        self._options = Options(choose_faults(faults), **{"first": False, "depth": 1} | options)
        self._repetitions, self._background, self._shown = Counter(), [], set()
        exploration = Exploration(
            self,
            str,
            self,
            replay=replay and Plan.from_token(replay),
            has_etcd=has_etcd,
            seconds=self._options.time,
            baseline=Baseline("known", accepts_all=True) if accepts_all else None,
            host=self,
            has_only_services=has_only_services,
        )
        self.result = exploration.result
        try:
            exploration.finish(self.play(*exploration.beginning), self.play, self if workers else None)
        except (ExploreError, KeyboardInterrupt) as error:
            self.error = str(error)

    def say(self, text):
        self.log.append(f"{self.now:6.1f}  {text}")

    def monotonic(self):
        return self.now

    def sleep(self, seconds):
        self.now = round(self.now + seconds, 1)
        assert self.now < 20_000, "the search does not end"

    # -- the workers

    def play(self, plan, mode):
        return self._begin("run", plan, mode).outcome()

    def start(self, plan, mode):
        return self._begin("start", plan, mode)

    def play_many(self, plans, mode):
        return [running.outcome() for running in [self.start(plan, mode) for plan in plans]]

    @property
    def is_overloaded(self):
        return False

    def has_room(self, begun, *, is_urgent):
        return begun < self.count

    def measure(self, outcome):
        pass

    def _begin(self, verb, plan, mode):
        name = attrs.evolve(plan, injection_points=()).token + (
            f" ({purpose(mode)})" if purpose(mode) else ""
        )
        self.say(f"{verb} {name}")
        self._background = [each for each in self._background if each.end > self.now]
        state = RunState(plan, mode, self._repetitions[name], len(self._background), self._services)
        self._repetitions[name] += 1
        try:
            result = self._outcome(state)
        except ExploreError as error:
            result = error
        self._background.append(running := _Running(self, name, result))
        return running

    # -- the program

    def _outcome(self, run):
        mode, names = run.mode, tuple(self._actors + self._services)
        scheduler, steps, windows = Scheduler(run.plan.deviations, names), [], []
        moves = first = self._calls(names, 0)
        changes = None
        while True:
            if changes is None and not any(move.kind is Kind.CALL for move in moves):
                changes = dict(self._script(run) or {})
                hits = tuple(FORMS[fault].name for fault in run.faults)
                windows.append(FaultWindow(hits, warnings=tuple(changes.pop("warnings", ()))))
                if changes.get("failure") or changes.get("overrun"):
                    break
            if not moves:
                break
            move, fault = scheduler.choose(moves)
            moves = tuple(each for each in moves if each is not move)
            if fault and move.kind is Kind.IDLE:
                run.earlier, run.faults, changes = run.earlier + run.faults, [], None
                moves = self._calls(move.actor, len(windows))
            elif not moves and move.kind is Kind.CALL:
                moves = self._idle_moves(len(windows))
            run.faults += [fault] if fault else []
            steps.append(Step(move, fault, frozenset(), frozenset([EVERYTHING]), moves))
        faults = run.earlier + run.faults
        trace = [*(Line("a", "put k", fault=FORMS[each].name) for each in faults), Line("a", "exits")]
        usual = reference(services=self._services, seconds=mode.observes)
        outcome = Outcome(
            self._options,
            Execution(names, first, tuple(steps)),
            failure=None,
            lines=trace if mode.has_trace else (),
            timers={},
            has_deviated=not scheduler.left,
            has_induced_timeout=False,
            overrun="",
            services=tuple(self._services),
            has_check=False,
            on_etcd=mode.on_etcd,
            sleepers=set(),
            silent=(),
            commands=dict.fromkeys(names, "./program"),
            is_unconfirmed=False,
            longest_wait=0.0,
            windows=windows,
            hints=frozenset(),
            mistakes=(),
            data=None,
            reference=None if faults else usual,
            observed=mode.observes,
            seconds=len(windows) + mode.observes,
        )
        return self._with_waits(attrs.evolve(outcome, **changes), mode)

    def _calls(self, names, window):
        faults = tuple(each for each in self._options.faults if each in AT_CALLS)
        return tuple(
            Move(MoveName(name, Label("put", "k"), 1, window), faults=faults, text="put k") for name in names
        )

    def _idle_moves(self, window):
        faults = tuple(each for each in self._options.faults if each not in AT_CALLS)
        return tuple(
            Move(MoveName(name, IDLE_LABEL, 1, window), Kind.IDLE, faults) for name in self._services
        )

    def _with_waits(self, outcome, mode):
        """Add the wait for an unconfirmed failure to a run's duration, up to its deadline."""
        wait = mode.waits(self._options.patience, has_check=False).usual if outcome.is_unconfirmed else 0.0
        seconds, left = outcome.seconds + wait + outcome.longest_wait, max(mode.deadline - self.now, 0.1)
        if seconds <= left or (mode.outlasts_deadline and outcome.failure):
            return attrs.evolve(outcome, seconds=seconds)
        return attrs.evolve(
            outcome,
            seconds=left,
            failure=None,
            is_unconfirmed=False,
            overrun=TIME_IS_UP,
            cutoff=Cutoff.TIME_UP,
        )

    # -- the memory

    def recall(self):
        return self.remembered

    def keep(self, plan):
        self.remembered = plan

    def forget(self):
        self.remembered = None

    # -- the listener

    def show(self, text):
        pass

    def advise(self, text):
        pass

    def estimate(self, first, runs, budget):
        pass

    def steady_states(self, result):
        pass

    def rows(self, rows):
        for row in rows:
            if (row.sign, row.title) not in self._shown:
                self._shown.add((row.sign, row.title))
                self.say(f"  so far: {row.sign} {row.title}")

    def suspected(self, unconfirmed):
        self.say(f"  suspected for {unconfirmed.seconds:.0f} s: {unconfirmed.title}")

    def confirming(self, title, seconds):
        self.confirmations.append((title, round(seconds)))

    def withdrawn(self, unconfirmed, reason):
        self.say(f"  withdrawn: {unconfirmed.title} ({reason})")

    def found(self, finding, unconfirmed):
        self.say(f"  found: {finding.title} ({finding.origin})")


class _Running:
    def __init__(self, world, name, result):
        self._world, self._name, self._result = world, name, result
        self.end = round(world.now + max(0.1, getattr(result, "seconds", 0.0)), 1)

    def wait(self, seconds):
        self._world.sleep(max(0.0, min(seconds, self.end - self._world.now)))
        return self._world.now >= self.end

    def outcome(self):
        self.wait(self.end)
        if isinstance(self._result, ExploreError):
            raise self._result
        return self._result

    def cancel(self):
        if self._world.now < self.end:
            self._world.say(f"cancel {self._name}")
            self.end, self._result = self._world.now, ExploreError("the run was cancelled")
