"""The files of ``rusd vendor go`` and ``rusd vendor node`` leave a project's linters and package alone."""

import json
import re
from pathlib import Path

import pytest

from rusd.vendoring.command import main
from tests.support.prepare import CACHE, installing, python_with
from tests.support.tools import program
from tests.test_linters import errors, lint, run
from tests.vendoring.test_command import URL, small_wheel

pytestmark = pytest.mark.interop

FORMATTERS = ("@biomejs/biome@2.6.13", "prettier@3.10.3")


def vendor(language: str, folder: Path, source: str | Path = URL) -> Path:
    assert main([language, str(folder), f"--from={source}"]) == 0
    return folder


def test_typos_finds_nothing(tmp_path: Path) -> None:
    for language in "go", "node":
        vendor(language, tmp_path / language)
    assert errors(tmp_path, python_with(["typos==1.52.0"]).with_name("typos"), "--hidden") == ""


def test_each_go_file_is_formatted_and_has_the_marker_for_gosec(tmp_path: Path) -> None:
    """gosec itself takes minutes to build, so it runs only in the long tests."""
    assert run(vendor("go", tmp_path), program("gofmt"), "-d", ".") == (0, "")
    assert {"\n// #nosec " in file.read_text().split("\npackage ")[0] for file in tmp_path.glob("*.go")} == {
        True
    }


@pytest.mark.long
def test_gosec_finds_nothing(tmp_path: Path) -> None:
    (vendor("go", tmp_path) / "go.mod").write_text("module example.invalid/lib\n\ngo 1.22\n")
    assert errors(tmp_path, program("go"), "run", "github.com/securego/gosec/v2/cmd/gosec@v2.30.0", ".") == ""


def test_biome_and_prettier_find_nothing(tmp_path: Path) -> None:
    tools = CACHE / "-".join(FORMATTERS).replace("/", "-")
    with installing("formatters"):
        if not (done := tools / "installed").exists():
            tools.mkdir(exist_ok=True)
            flags = ("--prefix=.", "--no-audit", "--no-fund", "--ignore-scripts")
            assert errors(tools, program("npm"), "install", *flags, *FORMATTERS) == ""
            done.touch()
    vendor("node", tmp_path)
    assert errors(tmp_path, tools / "node_modules/.bin/biome", "ci", "--error-on-warnings", ".") == ""
    assert errors(tmp_path, tools / "node_modules/.bin/prettier", "--check", ".") == ""


def test_eslint_finds_nothing_with_or_without_the_marker(tmp_path: Path) -> None:
    module, bare = vendor("node", tmp_path) / "index.cjs", tmp_path / "bare.cjs"
    bare.write_text(re.sub(r"/\* eslint.*", "", module.read_text()))
    assert lint([module, bare]) == ""
    assert all("/* eslint-disable */" in file.read_text()[:500] for file in tmp_path.glob("index.*"))


@pytest.mark.parametrize("settings", [{}, {"files": ["test/**"]}], ids=["default", "files"])
def test_npm_publishes_only_the_users_files(settings: dict[str, list[str]], tmp_path: Path) -> None:
    for version in "12":
        folder = vendor("node", tmp_path / "package" / "test", small_wheel(tmp_path, version))
    (folder / "own.js").touch()
    (folder.parent / "package.json").write_text(json.dumps({"name": "a", "version": "1.0.0"} | settings))
    _, output = run(folder.parent, program("npm"), "pack", "--dry-run", "--json", "--offline")
    assert re.findall(r'"path": "(.*)"', output) == ["package.json", "test/own.js"]


@pytest.mark.parametrize("name", [".gitignore", ".npmignore", "package.json"])
def test_the_users_rules_for_npm_stay_in_force(name: str, tmp_path: Path, capsys) -> None:
    (tmp_path / name).write_text("secret\n")
    vendor("node", tmp_path)
    assert {file.read_text() for file in tmp_path.glob(".npmignore")} <= {"secret\n"}
    assert "Warning: npm may publish" in capsys.readouterr().out
