"""The whole result of an exploration as text.  Sans-IO."""

from __future__ import annotations

from collections.abc import Iterator

import attrs

from rusd.base.printable import printable
from rusd.explore.findings.result import Result
from rusd.explore.schedules.coverage import Coverage, count


def describe_result(result: Result) -> str:
    """Return the table for services, the stories, the runs without a verdict, and the coverage."""
    blocks = [*_table(result), *map(str, result.findings), "\n".join(undecided_lines(result.coverage))]
    return "\n\n".join([*filter(None, blocks), last_line(result, has_reasons=False)]) + "\n"


def routine_lines(result: Result) -> list[str]:
    """Return a sentence about the routine of each service."""
    return [printable(f"{name} {routine}.") for name, routine in result.routines.items()]


def undecided_lines(coverage: Coverage) -> Iterator[str]:
    """Yield each reason for which runs have no verdict, with their tokens."""
    tokens: dict[str, list[str]] = {}
    for token, reason in coverage.undecided:
        tokens.setdefault(reason, []).append(token)
    for reason, each in tokens.items():
        yield f"No verdict for {count(len(each), 'run')}: {reason}"
        yield from (f"  --replay {token}" for token in each)


def score(result: Result) -> str:
    """Return for example "2 bugs, 1 warning"."""
    bugs, warnings = len(result.failures), len(result.warnings)
    return (count(bugs, "bug") if bugs else "No bug") + (
        f", {count(warnings, 'warning')}" if warnings else ""
    )


def last_line(result: Result, *, has_reasons: bool = True) -> str:
    """Return the verdict with the coverage.  With ``has_reasons``, it says why runs have no verdict."""
    coverage = result.coverage if has_reasons else attrs.evolve(result.coverage, doubt="", deviation="")
    if result.findings:
        return f"{score(result)}: {coverage}"
    if result.has_judged_no_fault:
        return f"No fault could be judged: {coverage}"
    is_cut = result.coverage.stopped_by in ("an interruption", "an error")
    return f"Nothing was found{' so far' * is_cut}: {coverage}"


def _table(result: Result) -> Iterator[str]:
    if result.routines:
        rows = list(result.rows())
        width = max((len(row.title) for row in rows), default=0)
        yield "\n".join(routine_lines(result))
        yield "\n".join(f"  {row.sign} {row.title:{width}}   {row.text}" for row in rows)
        if result.findings:
            stories = "The stories follow" if result.findings[1:] else "The story follows"
            yield f"{score(result)}, in {result.seconds:.0f} s. {stories}."
