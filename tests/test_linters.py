"""New shell, Go and JavaScript files pass their usual linters, and the GitHub workflows pass actionlint."""

import os
import re
import subprocess
from collections.abc import Iterable
from pathlib import Path

import pytest

from tests.support.prepare import BUILD_SECONDS, CACHE, LIKE_ETCD, ROOT, installing
from tests.support.tools import missing, program

pytestmark = pytest.mark.full

LAST_UNCHECKED_COMMIT = "e07ab007"
"""The files of this commit are older than the check, and are exempt from it."""

ALWAYS_CHECKED = ("chaos/shell", ".ci")

ESLINT = ("eslint@10.17.0", "@eslint/js@10.0.1", "globals@17.16.0")
ESLINT_CONFIG = """
const { browser, node } = require("globals");
const { recommended } = require("@eslint/js").configs;
module.exports = [recommended, { languageOptions: { globals: { ...browser, ...node } } }];
"""


def run(folder: Path, *command: str | Path) -> tuple[int, str]:
    """Return the exit status and the output."""
    done = subprocess.run(
        command,
        cwd=folder,
        env=os.environ | LIKE_ETCD,
        capture_output=True,
        text=True,
        timeout=BUILD_SECONDS,
        check=False,
    )
    return done.returncode, done.stdout + done.stderr


def errors(folder: Path, *command: str | Path) -> str:
    """Return the output of a command that fails, and otherwise an empty string."""
    status, output = run(folder, *command)
    return f"{command[0]} exited with status {status}:\n{output}" if status else ""


def checked_files(root: Path, commit: str) -> set[Path]:
    """Return the files that were added after ``commit``, committed or not, and :data:`ALWAYS_CHECKED`."""
    names = []
    for command, *arguments in (
        ("diff", "--name-only", "--find-renames", "--diff-filter=A", commit),
        ("ls-files", "--others", "--exclude-standard"),
        ("ls-files", *ALWAYS_CHECKED),
    ):
        status, output = run(root, program("git"), command, "-z", *arguments)
        if status:
            missing(f"git can't list the files that are newer than {commit}: {output}")
        names += output.split("\0")
    return {root / name for name in names if (root / name).is_file() and "vendor" not in Path(name).parts}


def lint_go(file: Path) -> str:
    _, found = run(file.parent, program("gofmt"), "-d", file)
    if not any((folder / "go.mod").exists() for folder in file.parents):
        return found  # without a module, go vet can't resolve imports
    with installing("go"):
        output = errors(file.parent, program("go"), "vet", ".")
    # go vet checks a whole package, which may also have exempt files.
    blamed = re.findall(r"([^\s/]+\.go):\d+", output)
    return found if blamed and file.name not in blamed else found + output


def lint_javascript(file: Path) -> str:
    folder = CACHE / ESLINT[0]
    config = folder / "eslint.config.cjs"
    with installing("eslint"):
        if not config.exists() or config.read_text() != ESLINT_CONFIG:
            folder.mkdir(exist_ok=True)
            flags = ("--prefix=.", "--no-audit", "--no-fund", "--ignore-scripts")
            assert errors(folder, program("npm"), "install", *flags, *ESLINT) == ""
            config.write_text(ESLINT_CONFIG)
    return errors(file.parent, folder / "node_modules/.bin/eslint", "--max-warnings=0", "-c", config, file)


def lint(files: Iterable[Path]) -> str:
    """Return what the linters find."""
    found = ""
    for file in sorted(files):
        if file.suffix == ".go":
            found += lint_go(file)
        elif file.suffix in {".js", ".cjs", ".mjs"}:
            found += lint_javascript(file)
        elif file.suffix == ".sh" or re.match(rb"#!.*\b(ba|da)?sh\b", file.read_bytes()):
            found += errors(
                ROOT, program("shellcheck"), "--external-sources", "--source-path=SCRIPTDIR", file
            )
    return found


def test_new_files_pass_their_linters() -> None:
    found = lint(checked_files(ROOT, LAST_UNCHECKED_COMMIT))
    assert not found, found


@pytest.mark.parametrize(
    ("name", "good", "bad", "finding"),
    [
        ("script", '#!/bin/sh\nls "$1"\n', "#!/bin/sh\nls $1\n", "SC2086"),
        ("page.js", "export const a = document;\n", "export const a = b;\n", "no-undef"),
        ("new.go", "package a\n", "package  a\n", "-package  a"),
        ("new.go", "package a\n", "package a\n\nfunc New(y int) { y = y }\n", "self-assignment of y"),
    ],
    ids=["shellcheck", "eslint", "gofmt", "go vet"],
)
def test_a_mistake_counts_only_in_a_new_file(
    name: str, good: str, bad: str, finding: str, tmp_path: Path
) -> None:
    (tmp_path / "go.mod").write_text("module example.test/a\n")
    (tmp_path / "old.go").write_text("package  a\n\nfunc Old(x int) { x = x }\n")
    git = program("git")
    assert errors(tmp_path, git, "init") + errors(tmp_path, git, "add", ".") == ""
    before = run(tmp_path, git, "write-tree")[1].strip()

    (tmp_path / name).write_text(good)
    assert checked_files(tmp_path, before) == {tmp_path / name}
    assert lint([tmp_path / name]) == ""
    (tmp_path / name).write_text(bad)
    assert errors(tmp_path, git, "add", ".") == ""
    assert finding in lint(checked_files(tmp_path, before))


@pytest.mark.parametrize("workflow", sorted(ROOT.glob(".github/workflows/*.yml")), ids=lambda path: path.name)
def test_a_workflow_passes_actionlint_and_pins_its_runners(workflow: Path) -> None:
    assert not re.findall(r"(?:ubuntu|macos)-latest", workflow.read_text()), "its programs change over time"
    assert not errors(ROOT, program("actionlint"), workflow)
