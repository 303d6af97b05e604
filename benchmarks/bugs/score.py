"""The explorer's verdicts on the two versions of each pair, and the totals."""

import re
import statistics
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from .pairs import Pair

ANNOUNCEMENT = re.compile(
    r"^found after ([\d.]+) s: (Warning, )?([\w-]+: .*?)(?: \(suspected after (\d+) s\))?$", re.MULTILINE
)
WITHDRAWAL = re.compile(r"^withdrawn after ", re.MULTILINE)


@dataclass(frozen=True)
class Search:
    """The result of one search. It maps each finding, as `rule: headline`, to when it was found."""

    failures: Mapping[str, float]
    warnings: Mapping[str, float]
    has_verdict: bool
    # When each failure was first shown, whether or not it was confirmed yet.
    first_shown: Mapping[str, float]
    withdrawn: int

    @classmethod
    def read(cls, status: int, output: str) -> Search:
        """Parse the exit status and the output of `rusd explore`."""
        failures: dict[str, float] = {}
        warnings: dict[str, float] = {}
        first_shown: dict[str, float] = {}
        for seconds, warning, finding, suspected in ANNOUNCEMENT.findall(output):
            if not warning:
                first_shown.setdefault(finding, float(suspected or seconds))
            (warnings if warning else failures).setdefault(finding, float(seconds))
        # Python also exits with 1 when it crashes, so the status must agree with the announcements.
        has_verdict = status == (1 if failures else 0)
        return cls(failures, warnings, has_verdict, first_shown, len(WITHDRAWAL.findall(output)))

    def __str__(self) -> str:
        words = [f"{_rule(finding)} ({seconds:.0f} s)" for finding, seconds in self.failures.items()]
        if not self.has_verdict:
            words.append("no verdict")
        return ", ".join([*(words or ["passes"]), *(f"warning {_rule(each)}" for each in self.warnings)])


@dataclass(frozen=True)
class Score:
    """The searches of both versions of a pair."""

    pair: Pair
    bad: Search
    fixed: Search

    @property
    def seconds(self) -> float | None:
        """When a rule first distinguished the bad version from the fixed one, or None if no rule did."""
        return self._earliest(self.bad.failures)

    @property
    def suspected_seconds(self) -> float | None:
        """When such a finding was first shown, possibly before it was confirmed."""
        return self._earliest(self.bad.first_shown)

    def _earliest(self, times: Mapping[str, float]) -> float | None:
        if not (self.bad.has_verdict and self.fixed.has_verdict):
            return None
        findings = [each for each in self._unexplained(self.bad) if _rule(each) not in self.false_failures]
        return min((times[each] for each in findings), default=None)

    @property
    def only_warned(self) -> bool:
        """Whether only a warning distinguished the versions."""
        differ = bool({*map(_rule, self.bad.warnings)} - {*map(_rule, self.fixed.warnings)})
        return differ and self.fixed.has_verdict and self.seconds is None

    @property
    def false_failures(self) -> list[str]:
        """The rules that failed the fixed version, although the table lists no such bug for it."""
        return list(dict.fromkeys(map(_rule, self._unexplained(self.fixed))))

    def _unexplained(self, search: Search) -> list[str]:
        """Return the failures that are not due to another bug which both versions have."""
        return [finding for finding in search.failures if not finding.startswith(tuple(self.pair.remaining))]

    def __str__(self) -> str:
        if self.seconds is not None:
            verdict = f"suspected {self.suspected_seconds:3.0f} s, found {self.seconds:3.0f} s"
        else:
            verdict = "only a warning" if self.only_warned else "not found"
        return (
            f"{self.pair.name:22} {verdict:29} {self.pair.bad}: {self.bad}; {self.pair.fixed}: {self.fixed}"
        )


def _rule(finding: str) -> str:
    return finding.partition(":")[0]


def totals(scores: Sequence[Score]) -> str:
    """Return the last lines of the report."""
    times = [score.seconds for score in scores if score.seconds is not None]
    median = f", after a median of {statistics.median(times):.0f} s" if times else ""
    lists = {
        "Only a warning": [score.pair.name for score in scores if score.only_warned],
        "No verdict": [s.pair.name for s in scores if not (s.bad.has_verdict and s.fixed.has_verdict)],
        "False failures": [f"{s.pair.name} ({rule})" for s in scores for rule in s.false_failures],
    }
    lines = [f"{title}: {', '.join(names) or 'none'}." for title, names in lists.items()]
    if suspected := [score.suspected_seconds for score in scores if score.suspected_seconds is not None]:
        median += f". They were first suspected after a median of {statistics.median(suspected):.0f} s"
    bad, fixed = sum(s.bad.withdrawn for s in scores), sum(s.fixed.withdrawn for s in scores)
    lines.append(f"Withdrawn suspicions: {bad} in the versions with the bug, {fixed} in the fixed ones.")
    return "\n".join([f"Found {len(times)} of {len(scores)}{median}.", *lines])
