"""Parses a test runner's output to find the failed tests.  Sans-IO."""

import re
from collections.abc import Sequence

import attrs

_COLOUR = re.compile(r"\x1b\[[0-9;]*m")
_SHOWN_LINES = 20


@attrs.frozen
class FailedTest:
    """A failed test's name, and what the test runner printed about it."""

    name: str
    output: tuple[str, ...]


class _Runner:
    """The regular expressions that recognize one test runner's failure reports.

    A report starts at a line that matches ``heading`` and stops before one that matches ``end``.  Other
    programs print similar lines, so ``sign`` must also match somewhere in the output.
    """

    def __init__(self, heading: str, end: str, sign: str = "") -> None:
        self.heading, self.end, self.sign = map(re.compile, (heading, end, sign))


_RUNNERS = {
    "go test": _Runner(r"\s*--- FAIL: (\S+) \(", r"\s*--- |=== |(FAIL|ok|PASS)\b"),
    "pytest": _Runner(r"_+ (?:ERROR at \w+ of )?(\S*[^\s_].*?) _+$", r"===", r"=+ (FAILURES|ERRORS) =+$"),
    "pytest --tb=no": _Runner(r"(?:FAILED|ERROR) \S+?\.py::(\S+)", r""),
    "unittest": _Runner(r"(?:FAIL|ERROR): (\w+) \(", r"={70}|Ran \d+ test", r"Ran \d+ tests? in "),
    "cargo test": _Runner(r"---- (\S+) stdout ----", r"failures:"),
    "TAP, as printed by bats and node": _Runner(
        r"\s*not ok \d+ (?:- )?(.+)", r"\s*(ok \d|1\.\.\d|\.\.\.$|# Subtest)"
    ),
    "node --test": _Runner(r"\s*✖ (.+) \([\d.]+ms\)", r"\s*[✔▶ℹ] |test at "),  # noqa: RUF001
    "Jest": _Runner(r"\s*● (?!Console)(.+)", r"Test Suites:|(PASS|FAIL) ", r"Tests: .*failed"),
    "Vitest": _Runner(r"\s*FAIL +\S+ > (.+)", r"⎯"),
    "Mocha, RSpec": _Runner(r"  \d+\) (.+)", r"Finished in|\s*(✔|\d+ passing)", r"\s*\d+ failing|Failures:$"),
    "Maven": _Runner(r"\[ERROR\] (?!Tests run)(\S+).* <<< (?:FAILURE|ERROR)!", r"\[(INFO|ERROR)\]"),
    "Gradle": _Runner(r"(\S+ > .+) FAILED$", r"\S"),
    "dotnet test": _Runner(r"\s+Failed (\S+) \[", r"\s+Passed |Failed!"),
}


def failed_tests(printed: Sequence[str]) -> tuple[FailedTest, ...]:
    """Return the failed tests, if ``printed`` is the output of a known test runner."""
    lines = [_COLOUR.sub("", line) for line in printed]
    for runner in _RUNNERS.values():
        headings = {i: found[1] for i, line in enumerate(lines) if (found := runner.heading.match(line))}
        if not headings or not any(map(runner.sign.match, lines)):
            continue
        reports: dict[str, list[str]] = {}
        for start, name in headings.items():
            end = start + 1
            while end < len(lines) and end not in headings and not runner.end.match(lines[end]):
                end += 1
            report = [*_verbose_go_log(lines[:start], name), *lines[start:end]]
            reports[name] = max(reports.get(name, []), report, key=len)  # some runners name a test twice
        return tuple(
            FailedTest(name, _shortened(report))
            for name, report in reports.items()
            if not any(other.startswith(f"{name}/") for other in reports)  # report only the failed subtest
        )
    return ()


def _verbose_go_log(before: Sequence[str], name: str) -> list[str]:
    """Return a test's log, which ``go test -v`` prints before the test's result."""
    log, is_own = [], False
    for line in before:
        if line.lstrip().startswith(("=== ", "--- ")):
            is_own = line.startswith("=== ") and line.split()[-1] == name
        elif is_own:
            log.append(line)
    return log


def _shortened(lines: Sequence[str]) -> tuple[str, ...]:
    """Trim the middle of a long report, since the message may come before or after the traceback."""
    half = _SHOWN_LINES // 2
    if len(lines) <= _SHOWN_LINES + 1:
        return tuple(lines)
    return (*lines[:half], f"… {len(lines) - 2 * half} lines omitted", *lines[-half:])
