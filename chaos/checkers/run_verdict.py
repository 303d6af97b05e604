"""The verdict on a whole run, and the phrases that the terminal and the reports use for it.

A run fails if it has a violation.  Otherwise it is NOT TESTED if it proves nothing, for example because no
fault had an effect, or else it passes.  :func:`chaos.checkers.judge.judge` creates the verdict.
"""

import math
from collections import Counter

import attrs

from rusd.base.words import counted

from ..history import ACCEPTED, COMMAND, HELD, MARKS, NOT_REACHED, VIOLATED, Played, Run
from . import durability, known
from .usage import Usage, describe_outcomes
from .verdict import Violation


@attrs.frozen
class Verdict:
    """The result of all checks."""

    run: Run | None
    """The run's settings, unless the history lacks them."""
    violations: tuple[Violation, ...]
    outcomes: Counter[str]
    """The number of operations with each outcome."""
    troubles: tuple[str, ...]
    """The problems that were noticed, but don't fail the run."""
    faults: tuple[str, ...] = ()
    """The names of the faults that occurred."""
    seconds: float = 0.0
    """How long the clients actually ran."""
    usage: Usage | None = None
    """A summary of the calls of the user's application, if there was one."""
    untested: str = ""
    """Why a run without violations proves nothing."""
    refusals: tuple[str, ...] = ()
    """Which faults turned out to be impossible, and why."""
    scenarios: tuple[Played, ...] = ()
    """The results of the scenarios that preceded the run."""
    reached: str = ""
    """If the run is itself a scenario, how many of its target situations it reached."""
    notes: tuple[str, ...] = ()
    """What the checks covered, and what they left out."""
    accepted: tuple[Violation, ...] = ()
    """The violations that don't count, because the user allows these known bugs."""
    bugs: dict[Violation, str] = attrs.Factory(dict)
    """Maps each violation that is a known etcd bug to the bug's name."""
    version: str = ""
    """The name and version of the tested server, if they are known."""
    is_unfinished: bool = False
    """Whether the run ended early, so that only a part of it was checked."""
    was_killed: bool = False
    """Whether the history just stops, so that it lacks any fault that was in progress."""
    unknown_keys: tuple[str, ...] = ()
    """The keys for which the search for a linearizable order has no result.  They don't affect ``passed``."""

    @property
    def passed(self) -> bool:
        return not self.violations and not self.untested

    @property
    def word(self) -> str:
        """PASS, FAIL or NOT TESTED."""
        if self.violations:
            return "FAIL"
        return "NOT TESTED" if self.untested else "PASS"

    @property
    def in_order(self) -> list[Violation]:
        """The violations in chronological order.  Violations without a time come last."""
        return sorted(self.violations, key=lambda one: math.inf if one.at is None else one.at)

    @property
    def to_show(self) -> list[Violation]:
        """The violations in display order, which is chronological with two exceptions.

        The earliest lost write comes first, because it is the most serious.  Known bugs come last, so that
        they don't hide another failure.
        """
        ordered = sorted(self.in_order, key=lambda one: one in self.bugs)
        lost = [one for one in ordered if one.rule == durability.RULE][:1]
        return lost + [one for one in ordered if one not in lost]

    @property
    def shown_at(self) -> float | None:
        """The time of the violation that is shown first, if it has one."""
        return next((one.at for one in self.to_show), None)

    @property
    def violation_phrase(self) -> str:
        """What a passing run did not find: "violation", or "violation other than known bugs".

        The summary prints this after the word "no".
        """
        has_accepted = self.accepted or any(one.outcome == ACCEPTED for one in self.scenarios)
        return "violation other than known bugs" if has_accepted else "violation"

    @property
    def is_summary(self) -> bool:
        """Whether there were only scenarios, and no random faults."""
        return bool(self.scenarios) and self.run is not None and not self.run.duration

    @property
    def unplayed(self) -> list[str]:
        """The kinds of random fault that were enabled, but were never scheduled or had no effect."""
        if self.run is None or self.run.scenario or self.was_killed:
            return []
        return [name for name in self.run.faults if name not in self.faults]

    @property
    def work(self) -> str:
        """A summary of how many scenarios, operations or calls were run."""
        parts = []
        if self.scenarios:
            counts = Counter(one.outcome for one in self.scenarios)
            outcomes = ", ".join(f"{counts[outcome]} {outcome}" for outcome in MARKS if counts[outcome])
            parts.append(f"{counted(len(self.scenarios), 'scenario')} ({outcomes})")
        if self.usage is not None:
            parts.append(str(self.usage))
        elif self.run is not None and self.run.scenario and not self.outcomes:
            parts.append("the requests that the scenario checked itself")
        elif not self.is_summary:
            parts.append(
                f"{counted(self.outcomes.total(), 'operation')} ({describe_outcomes(self.outcomes)})"
            )
        return " and ".join(parts)

    @property
    def partial_result(self) -> str:
        """What the checks found in a run that ended early without a violation, or an empty string."""
        has_requests = bool(self.usage.outcomes or self.usage.hidden) if self.usage else bool(self.outcomes)
        has_scenarios = any(one.outcome in (HELD, ACCEPTED) for one in self.scenarios)
        if self.is_unfinished and self.untested and (has_requests or has_scenarios):
            return f"no {self.violation_phrase} in what was recorded: {self.work}"
        return ""

    def outcome(self, held: str) -> tuple[str, str, str]:
        """Return the outcome, detail and rule for a :class:`Played`.  ``held`` is the detail of a pass."""
        if self.untested:
            return NOT_REACHED, self.untested, ""
        if not (found := self.to_show or self.accepted):
            return HELD, held, ""
        text = found[0].text
        has_started_etcd = self.run is not None and not (self.run.is_rusd or self.run.endpoints)
        if has_started_etcd and found[0].rule != COMMAND:
            text += f"\n{known.remark(found, self.bugs, self.version)}"
        if found[1:]:
            text += f"\n… and {counted(len(found) - 1, 'more violation')}; see the report"
        return VIOLATED if self.violations else ACCEPTED, text, found[0].rule

    def line(self) -> str:
        """Return the result as one line, such as "FAIL rusd nodes=3 seed=1 ...: 2 watch; 90 operations"."""
        head = " ".join([self.word, *self._settings()])
        if self.violations:
            rules = Counter(violation.rule for violation in self.violations)
            broken = ", ".join(f"{number} {rule}" for rule, number in sorted(rules.items()))
            return f"{head}: {broken}; {self.work}"
        result = self.untested or f"{self.work}, no {self.violation_phrase}"
        return f"{head}: {result}"

    def _settings(self) -> list[str]:
        """Return the words that describe the run in :meth:`line`."""
        if (run := self.run) is None:
            return []
        if self.is_summary:
            return [run.server, f"seed={run.seed}", *(["tls"] if run.tls else [])]
        nodes = [f"nodes={run.nodes}"] if run.nodes else []  # a proxy can hide them
        seconds = round(self.seconds, 1 if self.seconds < 10 else 0)
        switches = {"tls": run.tls, "auth": run.auth, "stale-reads": run.stale_reads}
        enabled = [name for name, is_on in switches.items() if is_on]
        faults = ",".join(self.faults) or ("unknown" if self.was_killed and run.faults else "none")
        return [
            run.server,
            *nodes,
            f"seed={run.seed}",
            f"duration={seconds:g}s",
            *enabled,
            f"faults={faults}",
        ]
