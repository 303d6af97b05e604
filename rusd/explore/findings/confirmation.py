"""The extra runs that confirm a failure.  :mod:`.checker` decides which of them a failure needs.

Search runs wait only briefly, so a failure in one may just mean that the program is slow.  Example: a run
injects three faults, and 3 s after the last one, a service still has not reopened its watch.

1. :meth:`~Confirmation.simplify` finds out with brief runs that one of the faults is enough.
2. :meth:`~Confirmation.run_again` makes the *confirmation run*, in which the service gets 45 s, and compares
   it with a control run.  :meth:`~Confirmation.run_in_background` can make that run in advance.
3. If the service recovers after 8 s, it was only slow, and later search runs wait longer.  That is why this
   module also has the search's :attr:`~Confirmation.mode`.  The original plan then needs its own
   confirmation run, because all three faults together may do more harm.
4. Otherwise the failure is real.  :meth:`~Confirmation.repeat` and :meth:`~Confirmation.try_on_etcd` add to
   its report whether it happens every time, and on a real etcd.

Terms:

* A :class:`Mode` says how long a run waits.  ``confirms`` gives one rule its full wait.  ``waits_for_actors``
  and ``waits_for_services`` give programs the full ``patience`` before they count as stuck or idle.
* A failure's ``claims`` are what it assumes about runs without faults, such as "the service watches ``k``".
* A run ``has_deviated`` if it has taken all of its plan's deviations, and so has tested that plan.
* ``case.pinned`` is ``case.plan`` plus the order of calls in that run, so that a rerun repeats the order.
"""

import contextlib
import math

import attrs

import rusd
from rusd.explore.findings.control import Control
from rusd.explore.findings.driver import Case, Driver, Purpose, RunRequest, WaitFor, Work
from rusd.explore.findings.listener import Listener
from rusd.explore.findings.result import Result
from rusd.explore.findings.shrinking import shrink
from rusd.explore.options import ExploreError, Options
from rusd.explore.rules.failure import LONGEST_WAIT_RULE, Evidence, Failure
from rusd.explore.runs.outcome import Cutoff, Mode, Outcome
from rusd.explore.schedules.schedule import Plan
from rusd.explore.schedules.targets import Target
from rusd.explore.waits import CONFIRMATION

__tracebackhide__ = True  # pytest shows the line in the test instead

FULL_WAIT_MODE = Mode(
    has_trace=True, waits_for_actors=True, waits_for_services=True, confirms=LONGEST_WAIT_RULE
)
"""The mode for a run that waits long enough to confirm any kind of failure."""

UNSETTLED = "it is not clear whether"
"""The start of the message for a failure that could be neither confirmed nor refuted."""

TRIES = 3
"""The maximum number of attempts at a run that has no usable result.

A program whose timing varies may not follow its plan at the first attempt.
"""
REPEATS = 2
"""How often a confirmed failure is run again, to see whether it happens every time."""

_MAX_IN_OVERTIME = 2
"""The most deviations that a candidate plan can have and still be tried when shrinking after the time limit.

Trying the larger candidates could take minutes.
"""


class Confirmation:
    """Requests the extra runs that confirm a failure, and adapts the search's waits in :attr:`mode`."""

    def __init__(self, driver: Driver, control: Control, result: Result, listener: Listener) -> None:
        self._driver = driver
        self._control = control
        self._result = result
        self._listener = listener
        # The base of `mode`.  At the time limit, a search run still finishes its brief wait for a recovery.
        self._mode = Mode(outlasts_deadline=True)
        self._passed: set[Plan] = set()  # see take_passed()
        self._in_background: set[tuple[Plan, str]] = set()  # (plan, rule) of each confirmation run
        self.partly_shrunk: set[Plan] = set()
        """The plans that may have unnecessary deviations, because time ran out while they were shrunk."""
        self.unshrunk: set[Plan] = set()
        """The plans that were confirmed as they are, because their shrunk form passed with a longer wait."""

    # -- the settings of runs

    @property
    def mode(self) -> Mode:
        """The mode used for ordinary search runs."""
        return self.with_learned_state(attrs.evolve(self._mode, deadline=self._driver.deadline))

    def with_learned_state(self, mode: Mode) -> Mode:
        """Return ``mode`` updated with what earlier runs revealed about the program."""
        mode = attrs.evolve(mode, reference=self._control.reference, masks=self._control.masks)
        return attrs.evolve(mode, real_time_leases=self._mode.real_time_leases)

    def confirming_mode(self, failure: Failure) -> Mode:
        """Return the mode for a run that confirms or refutes ``failure``.  It ignores the time limit."""
        return attrs.evolve(
            self.mode,
            has_trace=True,
            waits_for_actors=True,
            # A check may have failed only because it ran before the services had finished their work.
            waits_for_services=failure.rule.evidence is Evidence.CHECK,
            confirms=failure.kind,
            deadline=math.inf,
        )

    def start_over(self) -> None:
        """Forget all schedules, because the search is restarting."""
        self._passed, self._in_background = set(), set()

    # -- the time that a confirmation takes

    @property
    def is_too_late(self) -> bool:
        """Whether to skip optional long waits, because time is up and the search has already found a bug.

        Until a bug is found, no wait for a failure is optional.  Otherwise the search could pass despite
        having seen a failure.
        """
        return self._driver.seconds_left <= 0 and bool(self._result.failures)

    def is_too_late_for(self, warning: Failure, options: Options) -> bool:
        """Return whether to skip the long wait for a warning, so that the search ends soon.

        Even without a bug, it is skipped once the search is a whole long wait past its time limit.
        """
        is_far_over = self._driver.seconds_left < -CONFIRMATION * options.patience
        return self.is_too_late or (is_far_over and warning.kind not in options.strict)

    def estimate_wait(self, failure: Failure, outcome: Outcome) -> tuple[float, str]:
        """Return the estimated seconds needed to confirm a failure, and a description of the wait."""
        control, patience = self._control, outcome.options.patience
        needs_long_wait = outcome.is_unconfirmed or (failure.is_warning and failure.rule.is_slow)
        if not needs_long_wait:
            until_alone = control.seconds_left if control.is_long_under_way else 0.0
            return until_alone + (1 + REPEATS) * outcome.seconds, "a rerun while no other copy runs"
        awaits_recovery = outcome.has_services and failure.rule.evidence is not Evidence.CHECK
        wait = CONFIRMATION * patience if awaits_recovery else patience
        seconds, text = wait + outcome.seconds, f"a rerun in which it gets {wait:.0f} s to recover"
        if failure.claims and (left := control.seconds_left):  # it also needs the long control run
            seconds = max(seconds, left) if control.is_long_under_way else seconds + left
            text += f", and for a {control.awaited_seconds:.0f} s run without faults"
        return seconds, text

    def _announce(self, failure: Failure, seconds: float) -> None:
        self._listener.confirming(f"{failure.kind}: {failure.headline}", seconds)

    # -- shrinking

    def simplify(self, case: Case, suspected: Failure, purpose: Purpose | None) -> Work[Case]:
        """Shrink a schedule first, if it showed a warning or a failure that is slow to confirm.

        Shrinking uses short waits, so this way only one long run is needed.
        """
        if not suspected.rule.is_slow and case.outcome.failure is not None:
            return case
        try:
            return (yield from self.shrink(case, suspected, purpose))
        except ExploreError:
            if purpose is None:
                raise
            return case  # the program can't start while another copy is running

    def shrink(self, case: Case, failure: Failure, purpose: Purpose | None = None) -> Work[Case]:
        """Remove every deviation that is not needed to reproduce ``failure`` in a run with short waits."""
        smallest, has_skipped = case, False

        def still_fails(plan: Plan) -> Work[bool]:
            nonlocal smallest, has_skipped
            if len(plan.deviations) > _MAX_IN_OVERTIME and self._driver.seconds_left <= 0:
                has_skipped = True
                return False
            self._listener.show("shrinking")
            found = None if plan in self._passed else (yield from self._try_briefly(plan, failure, purpose))
            smallest = found or smallest
            return found is not None

        yield from shrink(case.plan, still_fails)
        # A fault may seem to need earlier faults only because its call is named by counting from the last of
        # them.  If a service makes that call in a loop, the search may know it under a name that needs none.
        plan = smallest.plan
        is_in_loop = len(plan.deviations) > 1 and plan.deviations[-1].is_in_loop
        if is_in_loop and (last_alone := self._result.targets.direct.get(Target.of(plan.deviations[-1]))):
            yield from still_fails(Plan((last_alone,), timers=plan.timers))
        # The plan is known to be minimal if the plans with one deviation less were short enough to be tried.
        if has_skipped and len(smallest.plan.deviations) - 1 > _MAX_IN_OVERTIME:
            self.partly_shrunk.add(smallest.plan)
        return smallest

    def _try_briefly(self, plan: Plan, failure: Failure, purpose: Purpose | None = None) -> Work[Case | None]:
        """Run ``plan`` with short waits.  Return the run if it follows the plan and shows ``failure``."""
        outcome = yield RunRequest(plan, attrs.evolve(self.mode, deadline=math.inf), purpose)
        return Case(plan, outcome) if outcome.has_deviated and shows(outcome, failure) else None

    def take_passed(self, case: Case) -> None:
        """Remember a passing schedule with a single deviation, so that shrinking need not retry it."""
        plan, outcome = case
        if len(plan.deviations) == 1 and not (outcome.failure or outcome.doubt or outcome.warnings):
            self._passed.add(plan)

    def forget_passed(self) -> None:
        """Forget which schedules passed, because the services' known steady states have changed."""
        self._passed.clear()

    # -- the confirmation run

    def run_in_background(self, case: Case, suspected: Failure) -> Work[Outcome | None]:
        """Make a confirmation run in parallel with the search, as a first attempt for :meth:`run_again`.

        Return None if the run would be a duplicate, was disturbed by another copy, or is obsolete.
        :meth:`run_again` then makes its own, and this waits until it may do so.
        """
        if (key := (case.plan, suspected.kind)) in self._in_background:
            # Another schedule was simplified to the same plan, so its verdict may make this run unnecessary.
            while key in self._in_background:
                yield WaitFor.OTHER_CONFIRMATION
            return None
        while True:
            version = self._control.version
            self._in_background.add(key)
            outcome = yield from self._try_in_background(case, suspected)
            self._in_background.remove(key)
            is_up_to_date = self._control.version == version  # no control run has revealed anything new
            if outcome is None or is_up_to_date or _is_still_valid(outcome, suspected):
                return outcome
            # The run is obsolete.  It is repeated here if possible, because run_again() pauses the search.
            if not self._driver.is_parallel:
                return None

    def _try_in_background(self, case: Case, suspected: Failure) -> Work[Outcome | None]:
        """Make one confirmation run, and wait for the control runs that it will be compared with.

        If another copy of the program may have disturbed it, wait until no copy runs, and return None.
        """
        seconds, _ = self.estimate_wait(suspected, case.outcome)
        self._announce(suspected, seconds)
        outcome = None
        with contextlib.suppress(ExploreError):  # the program may not start while another copy runs
            outcome = yield RunRequest(case.pinned, self.confirming_mode(suspected), Purpose.CONFIRMATION)
            needs_long_control_run = any(each.claims for each in _shown_by(outcome))
            yield WaitFor.ALL_CONTROL_RUNS if needs_long_control_run else WaitFor.FIRST_CONTROL_RUN
            if seconds := self._control.start_for(_shown_by(outcome)):  # it needs a still longer one
                self._announce(suspected, seconds)
                yield WaitFor.ALL_CONTROL_RUNS
        if outcome is None or (outcome.failure is not None and not may_overlap(outcome.failure)):
            yield WaitFor.ALONE
            return None
        return outcome

    def run_again(self, case: Case, suspected: Failure, made: Outcome | None = None) -> Work[Outcome]:
        """Return a confirmation run that has been checked against the control run.

        ``made`` is the first attempt, if there already is one.  The run is retried if it could not follow its
        plan, or if it passes for some reason other than the longer wait.
        """
        # A warning, or a failure that rests on a timeout, goes away if the program was only slow.
        may_be_slow = case.outcome.is_unconfirmed or case.outcome.failure is None
        for attempt in range(TRIES):
            mode = self.confirming_mode(suspected)
            if attempt == 0 and made is not None:
                outcome = made
            else:
                seconds, _ = self.estimate_wait(suspected, case.outcome)
                self._announce(suspected, seconds)
                outcome = yield RunRequest(case.pinned, mode)
            outcome = yield from self._compare_with_control(outcome, case.pinned, mode)
            is_retry_futile = outcome.cutoff in (Cutoff.UNSETTLED, Cutoff.RUN_LIMIT)
            if outcome.fails or shows(outcome, suspected) or is_retry_futile:
                break
            if may_be_slow and outcome.failure is None and outcome.has_deviated:
                self._learn_patience(outcome, suspected)
                break
        return outcome

    def run_with_trace(self, plan: Plan) -> Work[Outcome]:
        """Run a replayed or remembered plan with a trace, waiting long enough to confirm any failure."""
        mode = self.with_learned_state(attrs.evolve(FULL_WAIT_MODE, deadline=self._driver.deadline))
        outcome = yield RunRequest(plan, mode)
        return (yield from self._compare_with_control(outcome, plan, mode))

    def _compare_with_control(self, outcome: Outcome, plan: Plan, mode: Mode) -> Work[Outcome]:
        """Return ``outcome``, a run of ``plan``, if a control run supports its failure and warnings.

        Otherwise the run is repeated with what the control run has shown.  If the two never agree, the
        outcome is marked as unsettled.
        """
        for attempt in range(TRIES):
            if attempt > 0:
                outcome = yield RunRequest(plan, self.with_learned_state(mode))
            for failure in _shown_by(outcome):
                if seconds := self._control.length_needed_for(failure):
                    self._announce(failure, seconds)
            is_supported = yield from self._control.supports(_shown_by(outcome))
            if is_supported:
                return outcome
            is_too_late_for_warning = outcome.failure is None and self.is_too_late
            if is_supported is None or is_too_late_for_warning:  # None: no control run can last long enough
                break
        headline = _shown_by(outcome)[0].headline
        doubt = f"{UNSETTLED} {headline}, because the runs without faults differ or end early"
        return attrs.evolve(outcome, failure=None, windows=(), overrun=doubt, cutoff=Cutoff.UNSETTLED)

    def _learn_patience(self, passed: Outcome, suspected: Failure) -> None:
        """Lengthen the search's waits after a service turned out to be slow rather than broken.

        Otherwise the service would raise the same false alarm for every fault.  It now gets 1.5 times as
        long as it took, but no more than in a confirmation run.
        """
        grace = dict(self._mode.grace)  # the search's wait for each rule, in seconds
        if self._control.agrees_with(suspected):  # otherwise the run waited for the wrong thing
            # The margin keeps a slightly slower recovery from raising the same false alarm again.
            seconds = min(1.5 * passed.longest_wait, CONFIRMATION * passed.options.patience)
            grace[suspected.kind] = max(seconds, grace.get(suspected.kind, 0))
        waits_for_actors = self._mode.waits_for_actors or suspected.rule.evidence is Evidence.HANG
        self._mode = attrs.evolve(self._mode, waits_for_actors=waits_for_actors, grace=grace)

    # -- other explanations for a failure

    def with_real_time_leases(self, case: Case) -> Work[Outcome | None]:
        """Retry a failed run with leases that expire in real time.  Return the new run if that fixes it.

        In that case, all later runs use real time too.  Normally the explorer pauses and fast-forwards the
        lease clock, which breaks a program that checks a lease's remaining TTL or sleeps until it expires.
        """
        plan, failure = case.plan, case.outcome.failure
        if failure is None or self._mode.real_time_leases or not _may_be_due_to_lease_time(case, failure):
            return None
        again = yield RunRequest(plan, attrs.evolve(self.confirming_mode(failure), real_time_leases=True))
        if again.failure is not None or again.doubt or not again.has_deviated:
            return None
        if not fails_alike((yield RunRequest(plan, self.confirming_mode(failure))), failure):
            return None  # it now passes without real time too, so it failed by chance
        self._mode = attrs.evolve(self._mode, real_time_leases=True, waits_for_actors=True)
        return again

    def with_earlier_faults(self, joined: Plan | None, suspected: Failure) -> Work[Case | None]:
        """Try to reproduce a failure together with the faults that preceded it in the same run.

        ``joined`` is the plan with all of those faults.  Return a confirmation run with only the necessary
        ones, or None if the failure does not recur.
        """
        if joined is None or (suspected.is_warning and self.is_too_late):
            return None
        whole = yield from self._try_briefly(joined, suspected)
        if whole is None:
            return None
        smallest = yield from self.shrink(whole, suspected)
        rerun = Case(smallest.plan, (yield from self.run_again(smallest, suspected)))
        if was_oversimplified(whole, rerun, suspected):
            self.unshrunk.add(whole.plan)
            return Case(whole.plan, (yield from self.run_again(whole, suspected)))
        return rerun

    # -- after a failure is confirmed

    def repeat(self, case: Case) -> Work[int]:
        """Rerun a failing case a few times, and return how many times the failure recurs."""
        failure = case.outcome.failure
        assert failure is not None
        if failure.rule.is_slow:  # it was seen twice already
            return REPEATS
        self._listener.show("repeating")
        mode, repeats = attrs.evolve(self.mode, waits_for_actors=False, deadline=math.inf), 0
        for _ in range(REPEATS):
            outcome = yield RunRequest(case.pinned, mode)
            seems_to_hang = outcome.failure is not None and outcome.failure.rule.evidence is Evidence.HANG
            if seems_to_hang and not fails_alike(outcome, failure):  # the failure may come after a pause
                outcome = yield RunRequest(case.pinned, attrs.evolve(mode, waits_for_actors=True))
            if fails_alike(outcome, failure):
                repeats += 1
        return repeats

    def try_on_etcd(self, case: Case, failure: Failure) -> Work[tuple[bool | None, str]]:
        """Replay a failure on a real etcd.  Return whether it recurs (None if unknown), and a message."""
        self._listener.show("replaying on etcd")
        has_faults = bool(case.plan.faults)
        # A hang needs no long wait, because the run on rusd showed that none of the program's timers ends it.
        short_waits = self.with_learned_state(Mode(waits_for_services=True, grace=self._mode.grace))
        mode = self.confirming_mode(failure) if failure.rule.is_slow else short_waits
        mode = attrs.evolve(mode, on_etcd=True, real_time_leases=mode.real_time_leases or not has_faults)
        done = "injected these faults and ordered the calls" if has_faults else "put the calls in this order"
        setting = f"behind a proxy that {done}"
        for _ in range(TRIES):
            try:
                outcome = yield RunRequest(case.pinned, mode)
            except (rusd.StartError, ExploreError, ValueError) as error:
                return None, f"It could not be replayed on a real etcd: {error}"
            if not outcome.on_etcd:
                return None, "It was not replayed on a real etcd, because the test starts its own server."
            # A mistake that only corrupts the data breaks no rule during the run, so the data is compared.
            is_data_bug = case.outcome.failure is None and bool(case.outcome.mistakes)
            has_same_harm = is_data_bug and outcome.data == case.outcome.data
            if outcome.has_deviated and (shows(outcome, failure) or has_same_harm):
                return True, f"The same happens on a real etcd, {setting}."
        advice = "If the program does not depend on timing, report this."
        return False, f"It does NOT happen on a real etcd, {setting}. {advice}"


def _may_be_due_to_lease_time(case: Case, failure: Failure) -> bool:
    """Return whether a program that uses leases failed without a fault, and not by hanging or stalling."""
    is_stuck = failure.rule.is_slow or failure.rule.evidence is Evidence.HANG
    return case.outcome.has_leases and not case.plan.faults and not is_stuck


def _shown_by(outcome: Outcome) -> list[Failure]:
    """Return a run's failure, if any, and its warnings."""
    return [each for each in (outcome.failure, *outcome.warnings) if each is not None]


def _is_still_valid(outcome: Outcome, suspected: Failure) -> bool:
    """Return whether a confirmation run is still valid after the known steady states have changed.

    Example: a control run has just revealed that a service also writes once a minute.  The confirmation run
    did not wait for that write, so its pass proves nothing.  If it shows ``suspected`` again, that counts.
    """
    if outcome.failure is None:
        return shows(outcome, suspected)  # as a warning
    # A failure with claims rests on the old steady states, so it counts only if the suspected one did too.
    return bool(suspected.claims) or not outcome.failure.claims


def may_overlap(failure: Failure) -> bool:
    """Return whether a failure may be confirmed in parallel with other runs.

    This pays off for failures that need a long wait.  A service that keeps exiting is excluded, because it
    may have run into a lock held by another copy.
    """
    return failure.rule.is_slow and not failure.keeps_exiting


def was_oversimplified(original: Case, rerun: Case, suspected: Failure) -> bool:
    """Return whether a simpler plan has passed its ``rerun``, which says nothing about the ``original``.

    Example: a service is slow after a failed write, but stops for good if its watch broke earlier.  Both
    look the same in the brief runs that shrink a plan, so those remove the broken watch.
    """
    outcome = rerun.outcome
    has_passed = outcome.failure is None and not outcome.doubt and not shows(outcome, suspected)
    return has_passed and rerun.plan != original.plan


def shows(outcome: Outcome, failure: Failure) -> bool:
    """Return whether a run reproduces ``failure``, either as a failure or as a warning."""
    if failure.is_warning:
        return any(each.signature == failure.signature for each in outcome.warnings)
    return fails_alike(outcome, failure)


def fails_alike(outcome: Outcome, failure: Failure) -> bool:
    """Return whether a run ended with a failure equivalent to ``failure``.

    All loops of one program count as equivalent, because a brief run can mistake an endless retry for a
    missing recovery.
    """
    ours = outcome.failure
    if ours is None or not outcome.fails:
        return False
    is_same_loop = ours.rule.is_loop and failure.rule.is_loop and ours.actor == failure.actor
    return is_same_loop or ours.signature == failure.signature
