"""Marks and the list of slow tests, which decide where a test runs."""

import re
import shutil
import subprocess
import sys

import pytest

from tests.support import full, slow
from tests.support.prepare import python_with
from tests.support.tools import etcd_binary, program


@pytest.mark.parametrize("ask", [etcd_binary, lambda: program("go"), lambda: python_with(["etcd3gw"])])
def test_a_quick_test_that_asks_for_a_program_is_told_the_mark(ask) -> None:
    with pytest.raises(pytest.fail.Exception, match=r"add @pytest\.mark\.full"):
        ask()


@pytest.mark.full
def test_a_full_test_gets_the_program() -> None:
    assert program("sh") == shutil.which("sh")


def test_each_listed_full_test_exists() -> None:
    for line in full.LINES:
        path, *names = line.split("::")
        assert (full.TESTS / path).exists(), line
        for name in names:
            assert re.search(rf"\b{name}\b", (full.TESTS / path).read_text()), line


@pytest.mark.full
def test_a_listed_test_is_full_and_not_quick() -> None:
    folder, file, function = (
        "tests/" + next(line for line in full.LINES if re.search(kind, line))
        for kind in (r"^\w+$", r"\.py$", "::")
    )

    def collected(marks: str) -> str:
        paths = (folder, file, function.partition("::")[0])
        command = [sys.executable, "-m", "pytest", "--collect-only", "-q", "-m", marks, *paths]
        return subprocess.check_output(command, cwd=full.TESTS.parent, text=True, timeout=100)

    quick, others = collected(full.QUICK), collected("full")
    for listed in (folder, file, function):
        assert listed in others and listed not in quick


def test_each_slow_test_exists() -> None:
    for line in slow.entries():
        file, _, name = line.partition("::")
        function = name.partition("[")[0].partition("*")[0]
        assert f"def {function}" in (slow.LIST.parent / file).read_text(), line


@pytest.mark.parametrize(
    ("test", "is_listed"),
    [
        ("a.py::test_one[x]", True),
        ("a.py::test_two", False),
        ("b.py::test_any[1]", True),
        ("b.py::t1", False),
    ],
)
def test_a_line_of_the_list_is_a_prefix_of_a_test_id(test: str, is_listed: bool) -> None:
    assert slow.is_listed(f"tests/{test}", ["a.py::test_one", "b.py::*[1]"]) == is_listed


def test_an_empty_list_leaves_out_no_test() -> None:
    assert not slow.is_listed("tests/a.py::test_one", [])
