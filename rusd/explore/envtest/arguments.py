"""Builds the command-line flags that select which tests a Go test program runs.  Sans-IO."""

import re
from collections.abc import Collection, Sequence

from rusd.explore.envtest.output import without_number

_RUNNER_FLAG = re.compile(r"--?(test|ginkgo)\.")
_CHOOSES_TESTS = re.compile(r"--?(test\.(run|skip|short)|ginkgo\.(focus|skip|label-filter))\b")
_LONGEST_FOCUS = 100_000  # Linux refuses an argument above 128 KiB
_LABELS = re.compile(r" \[[^]]*\]$")


def kept_flags(arguments: Sequence[str]) -> list[str]:
    """Return a test program's arguments, minus the flags for reports, profiles, limits and parallelism."""
    joined: list[str] = []
    for each in arguments:
        if joined and _RUNNER_FLAG.match(joined[-1]) and "=" not in joined[-1] and each[:1] != "-":
            joined[-1] += f"={each}"
        else:
            joined.append(each)
    return [each for each in joined if _CHOOSES_TESTS.match(each) or not _RUNNER_FLAG.match(each)]


def focused(arguments: Sequence[str], tests: Collection[str]) -> list[str]:
    """Return ``arguments`` with a filter that selects only ``tests``.

    No filter is added if ``tests`` is empty or too long for one argument.  All Ginkgo specs run inside a
    single Go test, so selecting a spec does not filter out the other Go tests.
    """
    if sum(len(_pattern(test).encode()) for test in tests) > _LONGEST_FOCUS:
        return [*arguments]
    if specs := [test for test in tests if _is_spec(test)]:
        others = [each for each in arguments if "-ginkgo.focus=" not in each]  # Ginkgo would run these too
        return [*others, "-ginkgo.focus=" + "|".join(map(_pattern, specs))]
    return [*arguments, "-test.run=" + "|".join(map(_pattern, tests))] if tests else [*arguments]


def without(arguments: Sequence[str], test: str) -> list[str]:
    """Return ``arguments`` with an extra flag that skips ``test``."""
    if _is_spec(test):
        return [*arguments, f"-ginkgo.skip={_pattern(test)}"]
    earlier = [each.partition("=")[2] for each in arguments if "-test.skip=" in each]  # only the last counts
    return [*arguments, "-test.skip=" + "|".join([*earlier[-1:], _pattern(test)])]


def _is_spec(test: str) -> bool:
    return " " in test or not test.startswith("Test")


def _pattern(test: str) -> str:
    if not _is_spec(test):
        return "/".join(f"^{re.escape(part)}$" for part in test.split("/"))
    words = _LABELS.sub("", without_number(test)).split()
    return r"\s+".join(map(re.escape, words)) + r"\s*(\[.*)?$"
