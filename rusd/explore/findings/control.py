"""Control runs, which show how a program behaves without faults.

A failure of a service counts only if the service does better without the fault.  Example: after a fault, a
service's lock is gone.  If the service also releases that lock after 20 s in a control run, it has no bug.

There are three lengths of control runs, and a longer one replaces a shorter one.  With the default patience:

* The *first* takes 12 s, so that verdicts arrive early.
* The *long* one takes 66 s, and so shows what a service does once a minute.
* A still longer one is made if a failure shows only later than that in its own run.

If copies of the program can run concurrently, control runs overlap with the search.  Otherwise the long run
is made when an unconfirmed failure needs it.

* A service's *steady state* is what it does without faults.  Its *activities* are the parts of that, such as
  watching a key.
* A failure's *claims* are what it assumes about the steady state, such as "the service keeps this lock".
* A control run's *length* counts from when the services are idle.  A failure's *age* counts from the start of
  its run, so it includes the startup.
"""

from collections.abc import Callable, Mapping, Sequence

import attrs

from rusd.explore.findings.driver import Driver, Purpose, RunRequest, Work
from rusd.explore.options import ExploreError
from rusd.explore.rules.claims import is_supported
from rusd.explore.rules.failure import Failure
from rusd.explore.rules.steady_states import SteadyState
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

    ``note`` is called with a progress message before each run.  The constants from :mod:`.waits` are
    multiples of ``patience``.
    """

    def __init__(self, driver: Driver, note: Callable[[str], None], patience: float) -> None:
        self.long_seconds = OBSERVATION * patience
        """The length of the long control run."""
        self.awaited_seconds = self.long_seconds
        """The length of the run that :attr:`seconds_left` is about.  A failure or a replay can raise it."""

        # What is known about the program so far
        self.reference: Reference | None = None
        """The observations from the longest control run, or until then from the search's first run."""
        self.seconds = 0.0
        """The length of that control run."""
        self.masks: Masks = ()
        """Patterns for the parts of keys that are random."""
        self.needed_seconds = 0.0
        """How long a control run must last to reveal all activities, or 0 if the first one is enough.

        This goes into replay tokens.
        """
        self.version = 0
        """Incremented when runs that began earlier may have to be repeated.  See :meth:`is_outdated`."""

        # What the search still has to act on
        self.unreviewed: Outcome | None = None
        """The latest control run, until the checker has reported its failure or warnings and reset this."""
        self.has_discoveries = False
        """Whether new activities or random names were discovered, until :meth:`take_discoveries` is called.

        Unlike a new :attr:`version` alone, this means that there are new schedules to try.
        """
        self.must_repeat_alone = False
        """Whether a background control run failed, possibly because of another copy of the program."""

        self._driver = driver
        self._note = note
        self._patience = patience
        self._long_began = 0.0  # by the driver's clock
        self._has_compared_names = False
        self._ends_early = False  # a control run ended early twice, so a longer one is impossible

    @property
    def has_run(self) -> bool:
        """Whether there has been a usable control run."""
        return self.seconds > 0

    @property
    def _steady_states(self) -> Mapping[str, SteadyState]:
        return self.reference.steady_states if self.reference else {}

    def take_base(self, outcome: Outcome) -> None:
        """Use the run of the default schedule as the reference until there is a control run."""
        if not self.has_run:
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

    # -- making control runs
    #
    # The start methods return at once, and their runs go on in the background.  observe() returns only after
    # its run.  driver.resume(purpose, blocks=True) waits for a background run to end, and takes its result.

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
        """The first control run's length.  It leaves two thirds of a short search for injecting faults."""
        return max(min(self._patience, self._driver.seconds_left / 3), SAMPLE_SECONDS)

    @property
    def seconds_left(self) -> float:
        """The estimated time until a long control run is available."""
        if self.is_long_under_way:
            return max(0.0, self._long_began + self.awaited_seconds - self._driver.clock())
        return self.long_seconds if self.seconds < self.long_seconds else 0.0

    @property
    def should_begin_with_long_run(self) -> bool:
        """Whether to perform the long control run before the search starts.

        Example: a service holds a lease without keys, and the first control run was too short to show whether
        it renews that lease.  Every run would then have to wait to find out.
        """
        has_unclear_lease = any(each.unexplained_ttls for each in self._steady_states.values())
        # Half of the time must be left for the faults.
        has_time = self._driver.seconds_left > 2 * self.long_seconds
        return has_unclear_lease and has_time and not self._driver.is_parallel

    def start(self, *, with_first: bool = False) -> None:
        """Start the long control run in the background, plus the short one if ``with_first`` is true."""
        if with_first:
            self._driver.start(self._observe_in_background(self.first_seconds, Purpose.FIRST_CONTROL_RUN))
        if self.seconds < self.long_seconds and not self._ends_early:
            self._start_long(self.long_seconds)

    def start_for(self, failures: Sequence[Failure]) -> float:
        """Start a control run in the background if ``failures`` outlast the long one.  Return its length."""
        if self.seconds < self.long_seconds or self._ends_early or not self._driver.is_parallel:
            return 0.0
        seconds = max(map(self.length_needed_for, failures), default=0.0)
        if seconds and not self.is_long_under_way:
            self._start_long(seconds)
        return seconds

    def start_for_replay(self, plan: Plan) -> None:
        """Start a control run in the background that is likely to outlast a failing replay of ``plan``."""
        # This is a generous guess at the replay's length: its long wait, one patience more for the run and
        # for each slow fault, and three rounds of the periodic work.  If it is too short, another follows.
        long_wait = PROLONGED_OUTAGE if plan.lasts_minutes else CONFIRMATION
        slow_faults = sum(each.is_costly for each in plan.deviations)
        activities = [*state.activities for state in self._steady_states.values()]
        longest_pause = max((each.pause for each in activities if each.is_frequent), default=0)
        seconds = max(self.long_seconds, (long_wait + 1 + slow_faults) * self._patience + 3 * longest_pause)
        if self.seconds < seconds and not self._ends_early:
            self._start_long(seconds)

    def _start_long(self, seconds: float) -> None:
        self._driver.start(self._observe_in_background(seconds, Purpose.LONG_CONTROL_RUN))
        self._long_began, self.awaited_seconds = self._driver.clock(), seconds

    def succeeds_beside_copy(self, head_start: float) -> bool:
        """Perform the first control run alongside a second copy of the program.  Return whether both work.

        The copy starts ``head_start`` seconds earlier, so it holds any port or lock that both need.
        """
        driver = self._driver
        assert driver.workers is not None
        self._note("checking whether copies of the program can run at once")
        copy = driver.workers.start(Plan(), Mode(observes=self.long_seconds, masks=self.masks))
        try:
            if not copy.wait(head_start):  # it is still running
                driver.start(self._observe_in_background(self.first_seconds, Purpose.FIRST_CONTROL_RUN))
                driver.resume(Purpose.FIRST_CONTROL_RUN, blocks=True)
            return self.has_run and not copy.wait(0)  # the copy ends this early only if it fails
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

    def _observe_in_background(self, seconds: float, purpose: Purpose) -> Work[None]:
        """Perform a control run in the background, and use it unless another copy may have interfered."""
        try:
            outcome = yield RunRequest(Plan(), Mode(observes=seconds, masks=self.masks), purpose)
        except ExploreError:  # the program can't start while another copy is running
            return
        self.take_from_background(outcome, seconds)

    # -- comparing failures with control runs

    def supports(self, failures: Sequence[Failure]) -> Work[bool | None]:
        """Return whether a control run shows the normal behaviour that each of ``failures`` says is missing.

        The control run must last as long as the failing run, because a service may release a lock or a watch
        on its own after some time.  The fault is not to blame in that case.  Return None if no such run is
        possible.
        """
        for failure in failures:
            if self.is_long_under_way and self.length_needed_for(failure):  # that run may be long enough
                self._note("waiting for the end of the run without faults")
                self._driver.resume(Purpose.LONG_CONTROL_RUN, blocks=True)
            if (seconds := self.length_needed_for(failure)) and not (yield from self.observe(seconds)):
                return None
        return all(map(self.agrees_with, failures))

    def length_needed_for(self, failure: Failure) -> float:
        """Return the length of the new control run that ``failure`` needs, or 0 if it needs none.

        Example: a failure at the age of 80 s needs a run of 96 s, unless a control run has reached that age.
        """
        if not failure.claims:
            return 0.0
        # Only the long run shows what a service does once a minute.  A warning doesn't justify that run,
        # unless it claims that a service never does something.
        needs_long_run = not failure.is_warning or failure.is_missing_activity
        needed_age = max(failure.age, self.long_seconds) if needs_long_run else failure.age
        service_ages = [each.seconds for each in self._steady_states.values()]
        reached_age = min(service_ages, default=self.seconds) if self.has_run else 0.0
        return 0.0 if reached_age >= needed_age else max(needed_age, _MARGIN * failure.age)

    def agrees_with(self, failure: Failure) -> bool:
        """Return whether the control runs so far show the normal behaviour that ``failure`` assumes."""
        return is_supported(failure, self._steady_states)

    def is_outdated(self, outcome: Outcome, version: int) -> bool:
        """Return whether a run must be repeated, because the known steady states have changed since it began.

        ``version`` is the value of :attr:`version` at that time.  A passing run may have overlooked an
        activity.  A failing run may have expected one that the service stops on its own.
        """
        return version != self.version and (outcome.failure is None or not self.agrees_with(outcome.failure))

    # -- taking the results of control runs

    def take_from_background(self, outcome: Outcome, seconds: float) -> None:
        """Use a control run of ``seconds`` that overlapped with other runs, unless they disturbed it."""
        self.must_repeat_alone = outcome.failure is not None and not _has_lasted(outcome)
        if not _has_lasted(outcome):
            return
        if not self.has_run:  # otherwise random names would look like interference
            self._learn_names(outcome)
        if seconds >= self.seconds and self._has_tried_known_steady_states(outcome):
            self._take(outcome, seconds)

    def _has_tried_known_steady_states(self, outcome: Outcome) -> bool:
        """Return whether every service started all of its known activities in this run.

        A service may have been prevented from doing so, for example by another copy's lock file.
        """
        old, new = self._steady_states, outcome.reference.steady_states if outcome.reference else {}
        return all(name in new and new[name].has_tried(each) for name, each in old.items())

    def _take(self, outcome: Outcome, seconds: float) -> None:
        """Make a control run the new reference, and note how it differs from the old one."""
        assert outcome.reference is not None
        self._learn_names(outcome)
        old, new = self._steady_states, outcome.reference.steady_states
        if any(_does_more(each, old.get(name, SteadyState())) for name, each in new.items()):
            self.has_discoveries = True
            self.needed_seconds = seconds if self.has_run else 0.0
        # The search's first run is too short to show which calls are periodic, such as a poller's.
        corrects_first_run = not self.has_run and _expectations(new) != _expectations(old)
        if self.has_discoveries or corrects_first_run:
            self.version += 1
        self.reference, self.seconds = outcome.reference, seconds
        self.unreviewed = attrs.evolve(outcome, failure=None)  # only the check can have failed

    def _learn_names(self, outcome: Outcome) -> None:
        """Mask the parts of keys that differ between the reference and ``outcome``, such as a pod's name."""
        self._has_compared_names = True
        if self.reference is not None and outcome.reference is not None:
            uses = self.reference.uses
            keys_before = [pattern(each.key) for each in uses]  # such as pods/web-x7
            self.masks = tuple(dict.fromkeys((*self.masks, *learn_masks(uses, outcome.reference.uses))))
            use_masks(self.masks)  # this is global: from now on, pattern() puts a * for the masked part
            keys_after = [pattern(each.key) for each in uses]
            self.has_discoveries |= keys_after != keys_before


def _has_lasted(outcome: Outcome) -> bool:
    """Return whether a control run lasted to its end, without a failure or a limit cutting it short.

    A failure of the user's check is ignored, because the check may not expect such a long run.
    """
    return not outcome.overrun and outcome.passes_but_for_check


def _does_more(new: SteadyState, old: SteadyState) -> bool:
    """Return whether a service has a new activity, or renews a new lease.

    Only leases without keys need their own test, because keeping a key alive is an activity.  They are
    compared by their TTLs.
    """
    new_activities = {each.name for each in new.activities} - {each.name for each in old.activities}
    return bool(new_activities or new.keyless_ttls - old.keyless_ttls)


def _expectations(steady_states: Mapping[str, SteadyState]) -> list[dict[str, object]]:
    """Return what the rules expect of each service after a fault, without the timings, which always vary."""
    return [
        {
            "activities": {(each.name, each.may_expire, each.is_frequent) for each in state.activities},
            "releases": set(state.longest_holds),
            "renews": state.renews,
            "renews often": state.renewal_pause is not None,
            "writes": set(map(pattern, state.writes)),
        }
        for state in steady_states.values()
    ]
