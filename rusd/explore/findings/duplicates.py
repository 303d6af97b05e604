"""Decides whether a failure is a known bug again.  Sans-IO.

One bug fails many schedules, but the user should get one finding for each fix that is needed.  There are two
tests for that:

* Before a failure is confirmed, :meth:`KnownFinding.explains` saves that work for a known bug.  The failure
  must have the same *signature*, which is its rule and location, and nothing may point to another cause.
  Example: a service never watches ``k`` again, whichever of its calls has failed.  That is one bug.  If the
  same happens after a compaction, it is a second one, because other code handles that error.
* Findings with different signatures may still be symptoms of one mistake.  If they share a *clue*, only the
  first is shown.  See :func:`clues_of`.
"""

from collections.abc import Hashable

import attrs

from rusd.explore.fault_kinds import traits_of
from rusd.explore.findings.baseline import Baseline, identity_of
from rusd.explore.findings.copies import Copies
from rusd.explore.findings.trace import Finding
from rusd.explore.rules.failure import Failure
from rusd.explore.rules.steady_states import listed
from rusd.explore.schedules.schedule import Plan


@attrs.define
class KnownFinding:
    """A finding, and what is needed to recognize its bug in other runs."""

    finding: Finding
    failure: Failure
    """The failure as its rule reported it, before ``--allow`` or ``--strict`` changed its severity."""
    plan: Plan
    signatures: frozenset[tuple[str, str]]
    """The failure's signature, and any other under which a brief run has shown the same bug."""
    cause: frozenset[str]
    """The mistakes that the trace points out.  If there are none, the kinds of deviations in ``plan``."""
    identity: str
    """The failure's message or location, without the parts that vary between searches."""
    entry: str
    """The finding's line in a baseline."""
    is_replaced: bool = False
    """Whether a later finding with the same signature is more informative."""

    def explains(
        self, failure: Failure, plan: Plan, hints: frozenset[str], baseline: Baseline | None
    ) -> bool:
        """Return whether a failure with one of :attr:`signatures` needs the same fix as this finding.

        ``hints`` are the mistakes that were seen in its run.
        """
        if self.failure.is_warning and not failure.is_warning:  # a warning must not hide a bug
            return False
        if failure.rule.has_many_causes:
            # Nor must a bug that the baseline accepts hide one with another message.
            if baseline and identity_of(failure) != self.identity:
                return False
            # A check can fail for many reasons, so the run must contain everything that caused this finding.
            return self.cause <= hints | deviation_families(plan)
        if self.shows_less_harm_than(failure, plan):
            return False
        advice = failure.advice
        if advice is not None and advice.names_cause and advice is self.failure.advice:  # the same mistake
            return True
        if failure.is_missing_activity and not self.failure.is_warning:
            # A service handles each kind of error in different code, so it must have seen the same ones.
            return errors_of(self.plan) <= errors_of(plan)
        return True

    def shows_less_harm_than(self, failure: Failure, plan: Plan) -> bool:
        """Return whether another run is a better example of this bug, because it also shows the harm."""
        is_comparable = len(plan.deviations) == 1 and errors_of(self.plan) == errors_of(plan)
        return is_comparable and failure.shows_harm and not self.failure.shows_harm


def clues_of(failure: Failure, plan: Plan, copies: Copies) -> frozenset[Hashable]:
    """Return a clue for each activity that a service failed to resume.

    Example: a service never rewrites the keys of a lost lease.  Which of its keys are affected depends on the
    timing, so the same bug can show up with different keys.
    """
    if failure.is_warning or not failure.is_missing_activity:
        return frozenset()
    activities = (f"{failure.actor} {claim.verb} {listed([claim.keys])}" for claim in failure.claims)
    return frozenset((copies.shared(each), errors_of(plan), failure.advice) for each in activities)


def errors_of(plan: Plan) -> frozenset[str]:
    """Return the kinds of errors that a service sees from the faults in ``plan``, such as "stream"."""
    faults = map(traits_of, plan.faults)
    return frozenset(error for each in faults for error in each.symptoms or [each.family or each.name])


def deviation_families(plan: Plan) -> frozenset[str]:
    """Return the family or the name of each fault in ``plan``, and "order" if it also reorders calls."""
    faults = [traits_of(each.fault) for each in plan.deviations]
    return frozenset(each.family or each.name or "order" for each in faults)
