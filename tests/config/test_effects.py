"""Each flag has a test of its effect in ``effects.txt``, and that test really notices a mistake."""

import subprocess
import sys
from pathlib import Path

import pytest

from rusd.config import FLAGS
from tests.config.ignoring.plugin import EFFECTS, mistakes

ROOT = Path(__file__).parents[2]


def test_each_flag_with_an_effect_has_a_test():
    wanted = {name for name, flag in FLAGS.items() if not flag.no_effect}
    assert set(EFFECTS) == wanted, "test the flag's effect, and name that test in tests/config/effects.txt"


def test_the_listed_tests_exist():
    for test in EFFECTS.values():
        path, _, name = test.partition("[")[0].partition("::")
        assert f"def {name}(" in (ROOT / "tests" / path).read_text(encoding="utf-8"), test


@pytest.mark.full
@pytest.mark.hang_seconds(900)
def test_each_listed_test_fails_if_its_flag_is_ignored_or_confused():
    tests = sorted({f"tests/{test}" for test in EFFECTS.values()})
    command = [sys.executable, "-m", "pytest", "-q", "-p", "tests.config.ignoring.plugin", *tests]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=800, check=False)
    lines = done.stdout.splitlines()
    assert [line for line in lines if line.startswith("passes with")] == []
    failures = sum(line.startswith("fails with") for line in lines)
    assert failures == sum(len(mistakes(flag)) for flag in EFFECTS), done.stdout + done.stderr
