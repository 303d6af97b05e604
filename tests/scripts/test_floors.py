"""The floors for branch coverage."""

import json
from pathlib import Path

import pytest

from scripts.floors import COUNTS, check


@pytest.fixture
def report(tmp_path: Path) -> Path:
    files = {
        "rusd/store/a.py": (1, 1, 1000, 1000),
        "rusd/store/mvcc/b.py": (2, 3, 7999, 9000),
        "rusd/cli.py": (1, 2, 0, 0),
        "chaos/faults/c.py": (0, 5, 0, 2),
    }
    summaries = {name: {"summary": dict(zip(COUNTS, each, strict=True))} for name, each in files.items()}
    (path := tmp_path / "report.json").write_text(json.dumps({"files": summaries}))
    return path


def test_the_files_of_a_package_are_added_up(report: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert check(report, {"rusd/store": 89}) == []
    assert [line.split() for line in capsys.readouterr().out.splitlines()[1:]] == [
        ["chaos", "0.0", "0.0"],
        ["rusd", "50.0", "100.0"],
        ["rusd/store", "75.0", "89.9", "89"],
    ]


def test_a_package_just_below_its_floor_fails(report: Path) -> None:
    (failure,) = check(report, {"rusd/store": 90})
    assert "89.9 % of the branches in rusd/store, but its floor is 90 %" in failure


def test_a_package_that_was_not_measured_fails(report: Path) -> None:
    assert check(report, {"rusd/raft": 90}) == ["rusd/raft has a floor, but was not measured"]
