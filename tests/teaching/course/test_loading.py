"""A learner's file runs the same way each time, and its errors report their line."""

import pickle
import random
from pathlib import Path

import pytest

from rusd.teaching.course.loading import CodeError, Program


def run(body: str, seed: int = 1) -> object:
    """Return the result of a function whose body starts on line 3."""
    source = "class Raft:\n  def run():\n" + "".join(f"    {line}\n" for line in body.splitlines())
    program = Program("raft.py", source, max_iterations=2000)
    return program.call(program.load(seed).run)


@pytest.mark.parametrize(
    ("body", "expected"),
    [
        ("x = 1\n[][x]", "raft.py:4: IndexError: list index out of range"),
        ("raise SystemExit(3)", "raft.py:3: SystemExit: 3"),
        ("raise BaseException('x')", "raft.py:3: BaseException: x"),
        ("[].index(Raft())", "raft.py:3: ValueError: (?!.*0x)"),
        ("input('go on?')", "raft.py:3: EOFError: .* cannot wait for input"),
        ("Raft.run()", "raft.py:3: RecursionError"),
        ("x = 1\nif x", "raft.py:4: SyntaxError"),
        ("break", "raft.py:3: SyntaxError"),
        ("import time", "raft.py:3: ImportError: .* has no clock"),
        ("from concurrent.futures import Future", "raft.py:3: ImportError: .* has no threads"),
        ("x = 1\nwhile x: pass", "raft.py:4: this loop does not end"),
        ("while True:\n  for _ in range(50): pass", "raft.py:3: this loop"),
        ("for _ in range(2):\n  while True: pass", "raft.py:4: this loop"),
        ("def f(): return [x for x in range(50)]\nwhile True: f()", "raft.py:4: this loop"),
        ("log = [1]\nfor x in log: log.append(x)", "raft.py:4: this loop"),
        ("import itertools\nany(x < 0 for x in itertools.count())", "raft.py:4: this loop"),
        ("try:\n  while True: pass\nexcept: pass", "raft.py:4: this loop"),
    ],
)
def test_an_error_reports_its_line(body: str, expected: str) -> None:
    with pytest.raises(CodeError, match=expected) as caught:
        run(body)
    assert caught.value.stack_trace[-1].startswith(expected.partition(": ")[0] + ", in ")


@pytest.mark.parametrize(
    "body",
    [
        "import random\nreturn random.random()",
        "from random import randint\nreturn randint(0, 10**9)",
        "import random\nreturn random.Random().random()",
        "import random\nreturn random.SystemRandom().random()",
        "import random\nrandom.seed()\nreturn random.random()",
    ],
)
def test_random_numbers_depend_only_on_the_seed(body: str) -> None:
    state = random.getstate()
    assert run(body, seed=1) == run(body, seed=1) != run(body, seed=2)
    assert random.getstate() == state


def in_a_folder(folder: Path, files: dict[str, str]) -> Program:
    for name, text in files.items():
        (folder / name).parent.mkdir(exist_ok=True)
        (folder / name).write_text(text)
    return Program(str(folder / "raft.py"), files["raft.py"], max_iterations=2000)


@pytest.mark.parametrize(
    "files",
    [
        {"raft.py": "from queue import Raft", "queue.py": "{}"},
        {"raft.py": "import parts.core\nRaft = parts.core.Raft", "parts/core.py": "{}"},
        {"raft.py": "from parts import core\nRaft = core.Raft", "parts/core.py": "{}"},
        {
            "raft.py": "from parts import *",
            "parts/__init__.py": "from .core import Raft",
            "parts/core.py": "{}",
        },
        {"raft.py": "X = 1\nfrom core import Raft", "core.py": "from raft import X\n{}"},
    ],
)
def test_a_sibling_module_is_reloaded_with_each_seed(files: dict[str, str], tmp_path: Path) -> None:
    core = "import random\nclass Raft: drawn = random.random()"
    program = in_a_folder(tmp_path, {name: text.format(core) for name, text in files.items()})
    assert program.load(1).drawn == program.load(1).drawn != program.load(2).drawn
    raft = program.load(1)
    assert pickle.loads(pickle.dumps(raft)) is raft


@pytest.mark.parametrize(
    ("text", "expected"),
    [("while True: pass", "this loop does not end"), ("if", "SyntaxError"), ("import time", "ImportError")],
)
def test_an_error_in_a_sibling_module_reports_its_line(text: str, expected: str, tmp_path: Path) -> None:
    with pytest.raises(CodeError, match=f"quorum.py:2: {expected}") as caught:
        in_a_folder(tmp_path, {"raft.py": "import quorum", "quorum.py": f"\n{text}"}).load(1)
    assert "raft.py:1, in <module>: import quorum" in caught.value.stack_trace[0]


def test_the_current_folder_is_not_searched(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "elsewhere.py").write_text("class Raft: pass")
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(tmp_path)  # as `python -m rusd` does
    with pytest.raises(CodeError, match="No module named 'elsewhere'"):
        Program("mine/raft.py", "from elsewhere import Raft").load(1)


def test_ctrl_c_is_not_reported_as_an_error_in_the_code() -> None:
    with pytest.raises(KeyboardInterrupt):
        run("raise KeyboardInterrupt")


def test_a_breakpoint_does_not_stop_the_search() -> None:
    assert run("breakpoint()\nreturn 1") == 1


def test_dataclasses_with_annotations_in_strings_work() -> None:
    source = (
        "from __future__ import annotations\nimport dataclasses\n@dataclasses.dataclass\nclass Raft: x: int"
    )
    assert Program("raft.py", source).load(1)(3).x == 3


@pytest.mark.parametrize(
    ("content", "expected"),
    [(b"", "has no class Raft"), (b"\xff\xfe", "not a UTF-8 Python source"), (b"\n\nx\0", "null bytes")],
)
def test_a_file_without_a_raft_is_rejected(content: bytes, expected: str, tmp_path: Path) -> None:
    file = tmp_path / "raft.py"
    file.write_bytes(content)
    with pytest.raises(CodeError, match=expected):
        Program.read(str(file)).load(1)


def test_an_error_names_a_path_that_contains_the_separators_of_a_stack_trace() -> None:
    path = "week 3: Raft, in Python/raft.py"
    with pytest.raises(CodeError, match=f"^{path}:1: ZeroDivisionError") as caught:
        Program(path, "1 / 0").load(1)
    assert caught.value.stack_trace == [f"{path}:1, in <module>: 1 / 0"]
