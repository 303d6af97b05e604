"""Control runs, which show how a program behaves without faults.

Runs with faults are compared with them.  The first control run is short, so that verdicts arrive early.  If
copies of the program can run concurrently, the short run and a long one run in parallel with the search.
Otherwise the long run is made when an unconfirmed failure needs it.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

import attrs

from rusd.explore.findings.driver import Driver, Purpose, RunRequest, Work
from rusd.explore.options import ExploreError
from rusd.explore.rules.claims import is_supported
from rusd.explore.rules.failure import Failure
from rusd.explore.runs.judge import Reference
from rusd.explore.runs.outcome import Mode, Outcome
from rusd.explore.schedules.keys import Masks, pattern, use_masks
from rusd.explore.schedules.masks import learn_masks
from rusd.explore.schedules.schedule import Plan
from rusd.explore.waits import CONFIRMATION, OBSERVATION, PROLONGED_OUTAGE, SAMPLE_SECONDS

__tracebackhide__ = True  # pytest shows the line in the test instead

_MARGIN = 1.2
"""The safety factor that is applied to a failure's ``age`` when a longer control run is needed.

The margin lets the next failure reuse the same run.
"""


class Control:
    """Requests fault-free control runs from ``driver``, and stores what they observe.

    ``note`` is called with a progress message before each run.
    """

    def __init__(self, driver: Driver, note: Callable[[str], None], patience: float) -> None:
        self.reference: Reference | None = None
        """The observations from the longest fault-free run."""
        self.masks: Masks = ()
        self.seconds = 0.0
        """How long the services were observed after they became idle."""
        self.long_seconds = OBSERVATION * patience
        self.needed_seconds = 0.0
        """How long a control run must last to reveal all activities, if the first one was too short."""
        self.unreviewed: Outcome | None = None
        """The latest control run, if its own failure or warnings have not been reported yet."""
        self.must_repeat_alone = False
        """Whether a background control run failed, possibly because of another copy of the program."""
        self.has_discoveries = False
        """Whether new activities or random names were discovered, so the search needs a new first run."""
        self.version = 0
        """Incremented when the steady states change in a way that could fail a run that passed before."""
        self._driver = driver
        self._note = note
        self._patience = patience
        self._long_began = 0.0
        self._has_compared_names = False
        self._ends_early = False  # a control run ended early twice, so a longer one is impossible

    def take_base(self, outcome: Outcome) -> None:
        """Use the run of the default schedule as the reference until there is a control run."""
        if not self.seconds:
            self.reference = outcome.reference or Reference()

    def compare_starts(self) -> Work[bool]:
        """Rerun the program to learn which names are random, and return whether any new ones turned up."""
        if self._has_compared_names:
            return False
        self._learn_names((yield RunRequest(Plan(), Mode(masks=self.masks))))
        return self.take_discoveries()

    def take_discoveries(self) -> bool:
        """Return :attr:`has_discoveries`, and reset it."""
        has_discoveries, self.has_discoveries = self.has_discoveries, False
        return has_discoveries

    @property
    def is_first_under_way(self) -> bool:
        """Whether the first control run is still in progress.  No run can pass until it ends."""
        return self._driver.count(Purpose.FIRST_CONTROL_RUN) > 0

    @property
    def is_long_under_way(self) -> bool:
        """Whether the long control run is still in progress."""
        return self._driver.count(Purpose.LONG_CONTROL_RUN) > 0

    @property
    def first_seconds(self) -> float:
        """The first control run's duration, chosen to leave most of a short search for injecting faults."""
        return max(min(self._patience, self._driver.seconds_left / 3), SAMPLE_SECONDS)

    @property
    def seconds_left(self) -> float:
        """The estimated time until a long control run is available."""
        if self.is_long_under_way:
            return max(0.0, self._long_began + self.long_seconds - self._driver.clock())
        return self.long_seconds if self.seconds < self.long_seconds else 0.0

    @property
    def should_begin_with_long_run(self) -> bool:
        """Whether to perform the long control run before the search starts.

        Otherwise every run would have to wait to see whether a service renews one of its leases.
        """
        steady_states = self.reference.steady_states.values() if self.reference else ()
        has_time = self._driver.seconds_left > 2 * self.long_seconds
        return (
            has_time and not self._driver.is_parallel and any(each.unexplained_ttls for each in steady_states)
        )

    def start(self, *, with_first: bool = False) -> None:
        """Start the long control run in the background, plus the short one if ``with_first`` is true."""
        if with_first:
            self._driver.start(self._observe_in_background(self.first_seconds, Purpose.FIRST_CONTROL_RUN))
        if self.seconds < self.long_seconds and not self._ends_early:
            self._driver.start(self._observe_in_background(self.long_seconds, Purpose.LONG_CONTROL_RUN))
            self._long_began = self._driver.clock()

    def start_for(self, failures: Sequence[Failure]) -> float:
        """Start a control run in the background if ``failures`` outlast the long one.  Return its length."""
        if self.seconds < self.long_seconds or self._ends_early or not self._driver.is_parallel:
            return 0.0
        seconds = max(map(self.length_needed_for, failures), default=0.0)
        if seconds and not self.is_long_under_way:
            self._driver.start(self._observe_in_background(seconds, Purpose.LONG_CONTROL_RUN))
        return seconds

    def start_for_replay(self, plan: Plan) -> None:
        """Start a control run in the background that is likely to outlast a failing replay of ``plan``."""
        steady_states = self.reference.steady_states.values() if self.reference else ()
        pauses = [each.pause for state in steady_states for each in state.activities if each.is_frequent]
        wait = PROLONGED_OUTAGE if plan.lasts_minutes else CONFIRMATION
        slow_faults = sum(each.is_costly for each in plan.deviations)
        seconds = max(
            self.long_seconds, (wait + 1 + slow_faults) * self._patience + 3 * max(pauses, default=0)
        )
        if self.seconds < seconds and not self._ends_early:
            self._driver.start(self._observe_in_background(seconds, Purpose.LONG_CONTROL_RUN))

    def succeeds_beside_copy(self, head_start: float) -> bool:
        """Perform the first control run alongside a second copy of the program.  Return whether both work.

        The copy starts ``head_start`` seconds earlier, so it holds any port or lock that both need.
        """
        driver = self._driver
        assert driver.workers is not None
        self._note("checking whether copies of the program can run at once")
        copy = driver.workers.start(Plan(), Mode(observes=self.long_seconds, masks=self.masks))
        try:
            if not copy.wait(head_start):
                driver.start(self._observe_in_background(self.first_seconds, Purpose.FIRST_CONTROL_RUN))
                driver.resume(Purpose.FIRST_CONTROL_RUN, blocks=True)
            return self.seconds > 0 and not copy.wait(0)
        finally:
            copy.cancel()

    def observe(self, seconds: float) -> Work[bool]:
        """Try to ensure that there is a control run lasting at least ``seconds``.  Return True on success."""
        if self.seconds < seconds:
            self._driver.resume(Purpose.LONG_CONTROL_RUN, blocks=True)
        if self.seconds >= seconds or self._ends_early:
            return self.seconds >= seconds
        self._note(f"observing the services for {seconds:.0f} s without faults")
        self.must_repeat_alone = False
        outcome = yield RunRequest(Plan(), Mode(observes=seconds, masks=self.masks))
        if not _has_lasted(outcome):
            again = yield RunRequest(Plan(), Mode(observes=seconds, masks=self.masks, has_trace=True))
            if not _has_lasted(again):
                # A service that dies twice in the same way without a fault has a bug of its own.
                if again.fails and outcome.failure and again.failure:
                    self.unreviewed = again if again.failure.kind == outcome.failure.kind else None
                self._ends_early = True
                return False
            outcome = again
        self._take(outcome, seconds)
        return True

    def supports(self, failures: Sequence[Failure]) -> Work[bool | None]:
        """Return whether a control run shows the normal behaviour that each of ``failures`` says is missing.

        The control run must last as long as the failing run, because a service may release a lock or a watch
        on its own after some time.  The fault is not to blame in that case.  Return None if no such run is
        possible.
        """
        for failure in failures:
            if self.is_long_under_way and self.length_needed_for(failure):  # that run needs no margin
                self._note("waiting for the end of the run without faults")
                self._driver.resume(Purpose.LONG_CONTROL_RUN, blocks=True)
            if (seconds := self.length_needed_for(failure)) and not (yield from self.observe(seconds)):
                return None
        return all(map(self.agrees_with, failures))

    def length_needed_for(self, failure: Failure) -> float:
        """Return the control run length that ``failure`` needs, in seconds, or 0 if it needs no new run."""
        needed = self._needed_age(failure)
        return max(needed, _MARGIN * failure.age) if failure.claims and self._age < needed else 0.0

    def agrees_with(self, failure: Failure) -> bool:
        """Return whether the control runs so far show the normal behaviour that ``failure`` assumes."""
        return is_supported(failure, self.reference.steady_states if self.reference else {})

    def _needed_age(self, failure: Failure) -> float:
        """Return how many seconds the services must run in a control run to confirm ``failure``.

        This is normally at least the length of the long control run, because only that run shows what a
        service does once a minute.  A warning doesn't justify the long run, unless it claims that a service
        never does something.
        """
        if failure.is_warning and not failure.is_missing_activity:
            return failure.age
        return max(failure.age, self.long_seconds)

    @property
    def _age(self) -> float:
        steady_states = self.reference.steady_states.values() if self.reference and self.seconds else ()
        return min((each.seconds for each in steady_states), default=self.seconds)

    def _observe_in_background(self, seconds: float, purpose: Purpose) -> Work[None]:
        """Perform a control run in the background, and use it unless another copy may have interfered."""
        try:
            outcome = yield RunRequest(Plan(), Mode(observes=seconds, masks=self.masks), purpose)
        except ExploreError:  # the program can't start while another copy is running
            return
        self.take_from_background(outcome, seconds)

    def take_from_background(self, outcome: Outcome, seconds: float) -> None:
        """Use a control run of ``seconds`` that overlapped with other runs, unless they disturbed it."""
        self.must_repeat_alone = outcome.failure is not None and not _has_lasted(outcome)
        if not _has_lasted(outcome):
            return
        if not self.seconds:  # otherwise random names would look like interference
            self._learn_names(outcome)
        if seconds >= self.seconds and self._has_tried_known_steady_states(outcome):
            self._take(outcome, seconds)

    def _has_tried_known_steady_states(self, outcome: Outcome) -> bool:
        """Return whether every service started all of its known activities in this run.

        A service may have been prevented from doing so, for example by another copy's lock file.
        """
        assert self.reference is not None
        later = outcome.reference.steady_states if outcome.reference else {}
        known = self.reference.steady_states
        return all(
            name in later and later[name].has_tried(steady_state) for name, steady_state in known.items()
        )

    def _take(self, outcome: Outcome, seconds: float) -> None:
        assert outcome.reference is not None
        self._learn_names(outcome)
        if _activities(outcome.reference) - _activities(self.reference or Reference()):
            self.has_discoveries = True
            self.needed_seconds = seconds if self.seconds else 0.0
        # The first run is too short to show which calls are periodic, such as a poller's.
        corrects_first_run = not self.seconds and _demands(outcome.reference) != _demands(self.reference)
        if self.has_discoveries or corrects_first_run:
            self.version += 1
        self.reference, self.seconds = outcome.reference, seconds
        self.unreviewed = attrs.evolve(outcome, failure=None)

    def _learn_names(self, outcome: Outcome) -> None:
        """Mask the parts of keys that change each time the program starts, such as a pod's name."""
        self._has_compared_names = True
        if self.reference is not None and outcome.reference is not None:
            uses = self.reference.uses
            before = [pattern(each.key) for each in uses]
            self.masks = tuple(dict.fromkeys((*self.masks, *learn_masks(uses, outcome.reference.uses))))
            use_masks(self.masks)
            self.has_discoveries |= before != [pattern(each.key) for each in uses]


def _has_lasted(outcome: Outcome) -> bool:
    """Return whether a control run lasted to its end without a failure.

    A failure of the user's check is ignored, because the check may not expect such a long run.
    """
    return not outcome.overrun and outcome.passes_but_for_check


def _activities(reference: Reference) -> set[object]:
    steady_states = reference.steady_states
    # Without a key, nothing else says that a run must wait for a rare renewal.
    renewals = {
        (name, ttl) for name, steady_state in steady_states.items() for ttl in steady_state.keyless_ttls
    }
    return {
        *renewals,
        *(
            (name, each.name)
            for name, steady_state in steady_states.items()
            for each in steady_state.activities
        ),
    }


def _demands(reference: Reference | None) -> list[object]:
    """Return what the rules expect of the services after a fault."""
    return [
        (
            {(each.name, each.may_expire, each.is_frequent) for each in steady_state.activities},
            steady_state.renews,
            steady_state.renewal_pause is None,
            set(map(pattern, steady_state.writes)),
        )
        for steady_state in (reference.steady_states.values() if reference else ())
    ]
