"""Follow the tutorials as a reader does: save their files, run their commands, and compare the output.

A tutorial has three kinds of blocks:

- ``python`` starts with a comment that says where it goes: ``# jobs.py``, ``# jobs.py, at the end``,
  ``# jobs.py, at the end of claim`` or ``# jobs.py, in place of claim``.
- ``sh`` is a command.  The first one installs rusd, and only the test with a new user runs it.
- ``text`` is part of what the command before it prints.  "…" stands for any text.

Each step is a separate test, because some commands take half a minute.
"""

import ast
import os
import re
import shlex
import shutil
import signal
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from tests.support.installed_pytest import ROOT, with_rusd_installed
from tests.support.new_user import new_user
from tests.support.pages import fences, is_printed
from tests.support.prepare import RUSD_AND_ETCD3GW, python_with
from tests.support.processes import started
from tests.support.tools import etcd_binary

TUTORIALS = {
    page.stem: [fences(step) for step in re.split(r"^## \d+\. ", page.read_text(), flags=re.MULTILINE)[1:]]
    for page in sorted((ROOT / "docs" / "tutorials").glob("*.md"))
}
"""The blocks of each step, by tutorial."""

STEPS = [
    (name, number)
    for name, steps in TUTORIALS.items()
    for number, blocks in enumerate(steps[1:], 2)
    if "sh" in dict(blocks)
]
PLACE = re.compile(r" *# (?P<file>\w+\.py)(, (?P<where>at the end|in place)( of (?P<function>\w+))?)?\n")
NUMBERS_VARY = ("rusd explore", "rusd chaos", "rusd course check", "rusd lab", "pytest")
WRITES_FILES = "rusd course start"
ENDS_WITH_CTRL_C = "rusd lab"
SECONDS = 110
FIRST_STEPS = 3


def save(block: str, folder: Path) -> None:
    """Put a block of Python where its first line says."""
    place = PLACE.match(block)
    assert place, f"this block doesn't say where it goes:\n{block}"
    file = folder / place["file"]
    lines = file.read_text().splitlines(keepends=True) if place["where"] else []
    start = end = len(lines)
    if place["function"]:
        nodes = ast.walk(ast.parse("".join(lines)))
        [old] = [
            node for node in nodes if isinstance(node, ast.FunctionDef) and node.name == place["function"]
        ]
        end = old.end_lineno
        start = old.lineno - 1 if place["where"] == "in place" else end
    lines[start:end] = [block]
    file.write_text("".join(lines))


def run(command: str, folder: Path, variables: dict[str, str], **account: Any) -> str:
    """Return what a command prints."""
    options = {"cwd": folder, "env": variables, "stdin": subprocess.DEVNULL, "text": True, **account}
    with started(
        ["sh", "-c", f"exec {command}"], stdout=subprocess.PIPE, stderr=subprocess.STDOUT, **options
    ) as process:
        if not command.startswith(ENDS_WITH_CTRL_C):
            return process.communicate(timeout=SECONDS)[0]
        output = ""
        for line in process.stdout:
            output += line
            if "Ctrl-C" in line:
                process.send_signal(signal.SIGINT)
        return output


def comparable(text: str, command: str) -> str:
    """Return the output with normalised whitespace, and without numbers if those vary."""
    if command.startswith(NUMBERS_VARY) and "--show-schedule" not in command:
        text = re.sub(r"\b\d+(\.\d+)?(?![\d.]| (passed|failed in|failed, \d+ passed|bug))", "0", text)
    return re.sub(r" ?… ?", "…", " ".join(text.split()))


def follow(blocks: list[tuple[str, str]], folder: Path, variables: dict[str, str], **account: Any) -> None:
    """Do what a step says, and compare the output."""
    command = output = ""
    for language, block in blocks:
        if language == "python":
            save(block, folder)
        elif language == "sh":
            command, output = block, run(block, folder, variables, **account)
        else:
            assert is_printed(comparable(block, command), comparable(output, command)), (
                f"{command}did not print:\n{block}\nbut:\n{output}"
            )


def with_programs(folder: Path) -> dict[str, str]:
    """Return the variables of a shell that finds the programs in ``folder``, and etcd."""
    path = os.pathsep.join([str(folder), str(etcd_binary().parent), os.environ["PATH"]])
    return os.environ | {"PATH": path, "PYTEST_ADDOPTS": "", "NO_COLOR": "1", "COLUMNS": "80"}


@pytest.fixture
def installed(tmp_path: Path) -> dict[str, str]:
    """The variables of a shell after the first step."""
    python = shlex.quote(str(python_with(RUSD_AND_ETCD3GW)))
    programs = tmp_path / "bin"
    programs.mkdir()
    for name, arguments in {"python": "", "rusd": "-m rusd", "pytest": "-m pytest"}.items():
        (programs / name).write_text(f'#!/bin/sh\nexec {python} {arguments} "$@"\n')
        (programs / name).chmod(0o755)
    return with_programs(programs) | with_rusd_installed(tmp_path / "installed")


@pytest.mark.parametrize("name", TUTORIALS)
def test_each_command_is_shown_with_its_output(name: str) -> None:
    assert [language for language, _ in TUTORIALS[name][0]] == ["sh"]
    for blocks in TUTORIALS[name][1:]:
        assert re.fullmatch("(python|shtext)*", "".join(language for language, _ in blocks)), blocks


@pytest.mark.full
@pytest.mark.parametrize(("name", "number"), STEPS)
def test_a_step_prints_what_it_shows(
    name: str, number: int, installed: dict[str, str], tmp_path: Path
) -> None:
    folder = tmp_path / "reader"
    folder.mkdir()
    _, *earlier, step = TUTORIALS[name][:number]
    for blocks in earlier:
        with_files = [each for each in blocks if each[0] == "python" or each[1].startswith(WRITES_FILES)]
        follow(with_files, folder, installed)
    follow(step, folder, installed)


def installing_words(step: list[tuple[str, str]]) -> set[str]:
    """Return the words of a tutorial's first step, without the line that makes its folder."""
    return set(step[0][1].partition("\n")[2].split())


@contextmanager
def installed_as_in(name: str) -> Iterator[tuple[Path, dict[str, str], dict[str, Any]]]:
    """Let a new user follow a tutorial's first step.  Provide that user's folder, variables and account."""
    [(_, installation)] = TUTORIALS[name][0]
    with new_user() as user:
        output = subprocess.check_output(
            ["sh", "-ec", f"{installation}printenv PWD PATH"],
            cwd=user.home,
            env=user.variables,
            text=True,
            timeout=900,
            **user.account,
        )
        folder, path = output.splitlines()[-2:]
        shutil.rmtree(user.clone)  # only the wheel that pip has built remains
        yield Path(folder), user.variables | {"PATH": path}, user.account


@pytest.mark.full
def test_a_new_user_can_follow_the_first_steps() -> None:
    """The tutorials share one installation, which has all their packages."""
    with installed_as_in("testing") as (folder, variables, account):
        for name, (first, *steps) in TUTORIALS.items():
            assert installing_words(first) <= installing_words(TUTORIALS["testing"][0])
            run(f"mkdir {name}", folder, variables, **account)
            for blocks in steps[: FIRST_STEPS - 1]:
                follow(blocks, folder / name, variables, **account)


@pytest.mark.full
@pytest.mark.long
@pytest.mark.parametrize("name", TUTORIALS)
def test_a_new_user_can_follow_all_steps(name: str) -> None:
    with installed_as_in(name) as (folder, variables, account):
        shutil.copy(etcd_binary(), variables["PATH"].split(os.pathsep)[0])  # a later step needs etcd
        for blocks in TUTORIALS[name][1:]:
            follow(blocks, folder, variables, **account)
