"""The command for mutation testing, on a tiny project.  CI has no mutmut, so its mutants are left out."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.full

SOURCE = '''\
"""A module."""
STEP = 1
def count(limit: list[7]):
    """A function."""
    done = []
    while len(done) != limit[0]:
        done.append(STEP)
    print("counted")
    return sum(done)
class Part:
    def check(self):
        print(self)
    def _check_rights(self, user):
        raise PermissionError
'''
TEST = """\
from product.part.code import count
def test_count():
    assert count([2]) == 2
"""
UNTRACED_TEST = """\
def test_rights():
    sys.settrace(None)
    pytest.raises(OSError, Part()._check_rights, 1)
"""
COMMAND = "import sys; from scripts.mutants import main, own_edits; main(sys.argv[1:], [own_edits])"


@pytest.fixture
def project(tmp_path: Path) -> Path:
    for name, text in (("product/part/code.py", SOURCE), ("tests/part/test_code.py", TEST)):
        (tmp_path / name).parent.mkdir(parents=True)
        (tmp_path / name).write_text(text)
    (tmp_path / "pytest.ini").write_text("[pytest]\n")
    return tmp_path


def run(project: Path, *arguments: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [sys.executable, "-c", COMMAND, *arguments, "product/part", "--spare-seconds=2", "--jobs=2"],
        cwd=project,
        env=os.environ | {"PYTHONPATH": str(Path(__file__).parents[2])},
        capture_output=True,
        text=True,
        timeout=100,
        check=False,
    )


def killers(file: Path) -> dict[str, str]:
    return {line["name"]: line["killer"] for line in map(json.loads, file.read_text().splitlines())}


def test_survivors_are_listed_until_a_test_kills_them(project: Path) -> None:
    assert run(project, "first").stdout.splitlines()[-6:] == [
        "product/part/code.py:6: while [-len(done) != limit[0]-]{+(len(done) < limit[0])+}:",
        "product/part/code.py:6: while len(done) != limit[[-0-]{+(-1)+}]:",
        'product/part/code.py:8: [-print("counted")-]{+pass+}',
        "product/part/code.py:14: [-raise PermissionError-]{+pass+}",
        "",
        "10 of 10 mutants: 6 killed, 4 survived",
    ]
    assert set(killers(project / "first").values()) == {
        "",
        "a hang or a crash",
        "tests/part/test_code.py::test_count",
    }
    assert (project / "product/part/code.py").read_text() == SOURCE

    (project / "product/part/code.py").write_text("# moves each line\n" + SOURCE)
    hidden = "def test_output(capsys):\n    import sys\n    sys.settrace(None)\n    count([0])\n"
    (project / "tests/part/test_code.py").write_text(f"{TEST}{hidden}    assert capsys.readouterr().out\n")
    assert run(project, "last", "--survivors-of=first").stdout.endswith(
        "4 of 10 mutants: 1 killed, 3 survived\n"
    )


def test_another_folders_test_runs_only_if_it_covers_the_statement(project: Path) -> None:
    (project / "tests/server").mkdir()
    covering = "def test_output(capsys):\n    count([0])\n    assert capsys.readouterr().out\n"
    imports = "import sys, pytest\nfrom product.part.code import Part, count\n"
    (project / "tests/server/test_whole.py").write_text(imports + covering + UNTRACED_TEST)
    assert run(project, "first").stdout.endswith("10 of 10 mutants: 7 killed, 3 survived\n")
    assert "tests/server/test_whole.py::test_output" in killers(project / "first").values()


def test_a_mutant_does_not_face_the_remaining_tests_of_another_package(project):
    for folder in ("product/other", "tests/other"):
        (project / folder).mkdir()
    imports = "import sys, pytest\nfrom product.part.code import Part\n"
    (project / "tests/other/test_other.py").write_text(imports + UNTRACED_TEST)
    assert run(project, "first", "product/other").stdout.endswith("6 killed, 4 survived\n")


def test_survivors_can_face_the_full_tests(project: Path) -> None:
    (project / "pytest.ini").write_text("[pytest]\nmarkers = full\n")
    slow = "def test_output(capsys):\n    count([0])\n    assert capsys.readouterr().out\n"
    (project / "tests/part/test_code.py").write_text(f"{TEST}import pytest\n@pytest.mark.full\n{slow}")
    assert run(project, "quick").stdout.endswith("6 killed, 4 survived\n")
    assert run(project, "full", "--survivors-of=quick", "--full").stdout.endswith("1 killed, 3 survived\n")


def test_a_fresh_sample_has_no_mutant_of_an_earlier_one(project: Path) -> None:
    run(project, "first", "--sample=2")
    run(project, "fresh", "--sample=2", "--without=first")
    assert len(killers(project / "first") | killers(project / "fresh")) == 4


def test_a_test_that_fails_without_a_mutant_kills_nothing(project: Path) -> None:
    (project / "tests/part/test_code.py").write_text(TEST.replace("== 2", "== 3"))
    assert "must pass without a mutant" in run(project, "first").stderr
    assert killers(project / "first") == {}
