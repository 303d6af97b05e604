"""The tests of a suite that have failed after a fault.  Sans-IO.

They are no bugs, because few tests expect that etcd fails.  But some show a wrong result, so they are listed.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator

import attrs

from rusd.base.printable import printable
from rusd.explore.fault_kinds import FORMS
from rusd.explore.options import output_lines
from rusd.explore.runs.outcome import Outcome
from rusd.explore.schedules.coverage import count
from rusd.explore.schedules.schedule import Plan


@attrs.define
class Listing:
    """A test that has failed in so many ``runs`` with one ``kind`` of fault, and the first of them."""

    test: str
    kind: str
    faults: str
    lines: list[str]
    command: str
    has_hints: bool
    runs: int = 0

    @property
    def title(self) -> str:
        """One line that names the test and the fault."""
        return f"{self.test} fails after {self.faults} ({count(self.runs, 'run')} with {self.kind})"

    def __str__(self) -> str:
        return "\n".join([self.title, *(f"  {line}" for line in self.lines), f"Repeat it:  {self.command}"])


class FailedTests:
    """Each test with each kind of fault once."""

    def __init__(self) -> None:
        self._listings: dict[tuple[str, str, str], Listing] = {}

    def __iter__(self) -> Iterator[Listing]:
        """Yield the listings.  Those with a known mistake come first, because they matter most."""
        return iter(sorted(self._listings.values(), key=lambda each: (not each.has_hints, each.test)))

    @property
    def names(self) -> tuple[str, ...]:
        """The names of the tests."""
        return tuple(dict.fromkeys(each.test for each in self))

    def note(self, plan: Plan, outcome: Outcome, command: Callable[[str], str]) -> None:
        """Take the failed tests of a run.  ``command`` returns what repeats it, for its token."""
        steps = [step for step in outcome.trace.steps if step.fault]
        if not steps or outcome.is_disturbed:
            return
        kind = FORMS[steps[0].fault].name
        faults = " and ".join(
            f"[{FORMS[step.fault].name}]" + (f' at "{step.move.text}"' if step.move.text else "")
            for step in steps
        )
        hints = [printable(f"← {mistake.text} (rule {mistake.rule})") for mistake in outcome.mistakes]
        for actor, tests in outcome.failed_tests.items():
            for test in tests:
                known = self._listings.get(key := (actor, test.name, kind))
                if known is None and steps[1:] and test.name in self.names:
                    continue  # the other fault is enough, probably
                if known is None or (hints and not known.has_hints):
                    lines = [*output_lines(actor, test.output, most=len(test.output)), *dict.fromkeys(hints)]
                    known = self._listings[key] = Listing(
                        printable(test.name),
                        kind,
                        printable(faults),
                        lines,
                        command(plan.token),
                        bool(hints),
                        known.runs if known else 0,
                    )
                known.runs += 1
