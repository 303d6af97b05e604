"""Collects the tests in a suite that failed after a fault.  Sans-IO.

These don't count as bugs, because few tests expect etcd to fail.  They are listed because some reveal a wrong
result.
"""

import re
from collections.abc import Callable, Iterator

import attrs

from rusd.base.printable import printable
from rusd.base.words import counted
from rusd.explore.fault_kinds import FORMS
from rusd.explore.options import output_lines
from rusd.explore.runs.outcome import Outcome
from rusd.explore.schedules.schedule import Plan

_CHANGING = re.compile(r"\d+([.:]\d+)+|\w*\d\w*\d\w*\d\w*|\d+ ?ms|\S*/(rusd-|tmp)\w{8}")
"""Matches the parts of a test's output that vary between runs: times, ids and temporary folders.

Small numbers are not matched, because line numbers and results tell different failures apart.
"""


@attrs.define
class Listing:
    """One way in which a test fails.

    The output is from the first occurrence.  ``runs`` counts all occurrences, and ``kinds`` lists their
    faults.
    """

    headline: str
    test: str
    output: list[str]
    hints: list[str]
    command: str
    kinds: list[str] = attrs.Factory(list)
    runs: int = 0

    def __str__(self) -> str:
        kinds = ", ".join(self.kinds)
        more = f", and in {counted(self.runs - 1, 'more run')} ({kinds})" if self.runs > 1 else ""
        lines = [f"  {line}" for line in (*self.output, *self.hints)]
        return "\n".join([self.headline + more, *lines, f"Repeat it:  {self.command}"])


class FailedTests:
    """Collects the distinct outputs with which each test failed.

    For each test, this keeps up to ``max_outputs`` outputs in which a mistake was recognized, and the same
    number of other outputs.  That way a wrong result is listed even if the test already failed with an etcd
    error.  ``heading`` replaces the default sentence above the list.
    """

    def __init__(self, max_outputs: int = 5, heading: str = "") -> None:
        self._max_outputs, self._heading = max_outputs, heading
        self._tests: dict[tuple[str, str], dict[tuple[str, bool], Listing]] = {}
        self.omitted = 0
        """The number of failures that no listing shows, because of a limit."""

    def __iter__(self) -> Iterator[Listing]:
        """Yield the listings.  Those with a known mistake come first, because they matter most."""
        listings = [*ways.values() for ways in self._tests.values()]
        return iter(sorted(listings, key=lambda each: (not each.hints, each.test)))

    @property
    def names(self) -> tuple[str, ...]:
        """The names of the failed tests."""
        return tuple(dict.fromkeys(each.test for each in self))

    @property
    def heading(self) -> str:
        """The heading printed above the list of failed tests."""
        return self._heading or (
            f"{counted(len(self.names), 'test')} failed after a fault. That is not a bug if a test only got "
            "etcd's error, so look for wrong results:"
        )

    def add(self, listing: Listing) -> None:
        """Add a failure from a ready-made ``listing``."""
        self._tests.setdefault(("", listing.test), {})[listing.command, False] = listing

    def note(self, plan: Plan, outcome: Outcome, command: Callable[[str], str]) -> None:
        """Record the tests that failed in a run.  ``command`` turns a replay token into a command line."""
        steps = [step for step in outcome.execution.steps if step.fault]
        if not steps or outcome.has_induced_timeout:
            return
        kinds = [FORMS[step.fault].name for step in steps]
        faults = " and ".join(
            f"[{kind}]" + (f' at "{printable(step.move.text)}"' if step.move.text else "")
            for kind, step in zip(kinds, steps, strict=True)
        )
        hints = list(
            dict.fromkeys(printable(f"← {each.text} (rule {each.rule})") for each in outcome.mistakes)
        )
        for actor, tests in outcome.failed_tests.items():
            for test in tests:
                ways = self._tests.setdefault((actor, test.name), {})
                way = _CHANGING.sub("", "\n".join(test.output)), bool(hints)
                if way not in ways and sum(has_hints == way[1] for _, has_hints in ways) < self._max_outputs:
                    output = output_lines(actor, test.output, max_lines=len(test.output))
                    name = printable(test.name)
                    ways[way] = Listing(
                        f"{name} fails after {faults}", name, output, hints, command(plan.token)
                    )
                if listing := ways.get(way):
                    listing.runs += 1
                    listing.kinds = list(dict.fromkeys([*listing.kinds, *kinds]))
                else:
                    self.omitted += 1
