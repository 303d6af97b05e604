"""Each rule and fault is defined by one table row.  Only that row and its implementation use its name."""

import ast
import re
from collections import defaultdict
from pathlib import Path

import pytest

from rusd.explore.envtest.plan import KubeFault
from rusd.explore.fault_kinds import FORMS, KINDS
from rusd.explore.rules.failure import RULES

ROOT = Path(__file__).parents[2]
EXPLORER = ROOT / "rusd/explore"

OTHER_MEANINGS = {
    "error": {"envtest/etcd.py", "fault_kinds.py", "findings/junit.py", "runs/arrivals.py"},
    "delete": {"envtest/signature.py", "schedules/keys.py", "findings/kit_calls.py"},
    "compact": {"findings/kit_calls.py"},  # a command of the test kit
    "outage": {"findings/kit_calls.py"},
}
"""The files that use the same word for something else, such as a log level."""

SECOND_PARTS = {
    "bad-error-path": {"envtest/rules.py"},  # a controller that panics
}
"""The other files that implement a rule or a fault."""


@pytest.fixture(scope="module")
def files_with() -> dict[str, set[str]]:
    """Map each string in the explorer, and each item of a list like "a,b", to the files that contain it."""
    files = defaultdict(set)
    for path in EXPLORER.rglob("*.py"):
        for node in ast.walk(ast.parse(path.read_text(encoding="utf-8"))):
            if isinstance(node, ast.Constant) and isinstance(node.value, str):
                for part in node.value.split(","):
                    files[part].add(path.relative_to(EXPLORER).as_posix())
    for name, known in (*OTHER_MEANINGS.items(), *SECOND_PARTS.items()):
        files[name] -= known
    return files


def test_a_rule_is_named_by_its_row_and_by_the_one_file_that_applies_it(files_with):
    others = {name: files_with[name] - {"rules/failure.py"} for name in RULES}
    assert {name: files for name, files in others.items() if len(files) != 1} == {}


def test_a_fault_is_named_only_by_its_row_and_by_the_files_that_inject_it(files_with):
    own = {"fault_kinds.py", "runs/faults.py", "runs/lasting.py"}
    others = {name: files_with[name] - own for name in FORMS}
    others |= {fault.value: files_with[fault] - {"envtest/plan.py"} for fault in KubeFault if fault}
    assert {name: files for name, files in others.items() if files} == {}


def test_the_manual_explains_each_rule():
    headings = re.findall(r"\n### (.*)", (ROOT / "docs/explore/rules.md").read_text(encoding="utf-8"))
    assert {name for heading in headings for name in re.split(", | and ", heading)} == set(RULES)


def test_the_manual_lists_each_fault():
    items = re.findall(r"\n- `([\w-]+)`: ", (ROOT / "docs/explore.md").read_text(encoding="utf-8"))
    assert set(KINDS) - set(items) == set()
