"""The table of real bugs, and how the searches of their versions are counted."""

from dataclasses import replace

from benchmarks.bugs.build import RECIPES
from benchmarks.bugs.pairs import load
from benchmarks.bugs.score import Score, Search, totals

PASSES = Search.read(0, "")
LOST = Search.read(
    1,
    "found after 52 s: no-recovery: nodes/1 is gone (suspected after 8 s)\n"
    "withdrawn after 60 s: hang: a waits (it has passed)\nfound after 70 s: no-recovery: again\n",
)
BOTH = Search.read(1, "found after 9 s: endless-retry: revision 4\nfound after 30 s: missed-events: svc/1\n")
RETRIES = Search.read(1, "found after 11 s: endless-retry: revision 4\n")
WARNS = Search.read(0, "found after 5 s: Warning, no-backoff: 370 calls per second\n")
CRASHED = Search.read(1, "Traceback (most recent call last):\n")


def test_a_bug_is_found_only_if_a_rule_distinguishes_the_versions():
    plain = replace(load()[0], remaining={})
    searches = {
        "found": (LOST, PASSES),
        "alike": (LOST, LOST),
        "warned": (WARNS, PASSES),
        "crashed": (LOST, CRASHED),
        "missed": (PASSES, PASSES),
    }
    scores = [Score(replace(plain, name=name), *both) for name, both in searches.items()]
    scores.append(Score(replace(plain, remaining={"endless-retry": "Another bug."}), BOTH, RETRIES))
    assert [score.seconds for score in scores] == [52, None, None, None, None, 30]
    assert totals(scores).splitlines() == [
        "Found 2 of 6, after a median of 41 s. They were first suspected after a median of 19 s.",
        "Only a warning: warned.",
        "No verdict: crashed.",
        "False failures: alike (no-recovery).",
        "Withdrawn suspicions: 3 in the versions with the bug, 1 in the fixed ones.",
    ]


def test_another_bug_of_both_versions_never_counts_as_found():
    pair = replace(load()[0], remaining={"endless-retry: revision": "Another bug."})
    assert Score(pair, RETRIES, PASSES).seconds is None
    bad = Search.read(
        1, "found after 9 s: endless-retry: revision 4\nfound after 30 s: endless-retry: login\n"
    )
    assert (Score(pair, bad, RETRIES).seconds, Score(pair, bad, RETRIES).false_failures) == (30, [])


def test_each_pair_has_a_program_and_gives_the_explorer_no_hint():
    pairs = load()
    assert len(pairs) >= 20
    assert all(pair.program.exists() for pair in pairs)
    assert {pair.program.suffix for pair in pairs} == RECIPES.keys()
    flags = {word for pair in pairs for word in pair.arguments if word.startswith("--")}
    assert flags <= {"--service", "--actor", "--setup", "--auth", "--endpoints"}
