"""docs/explore/found.md agrees with its example programs, and its commands reproduce the bugs."""

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.prepare import go_program, python_with
from tests.support.tools import etcd_binary

ROOT = Path(__file__).resolve().parents[2]
FOLDER = ROOT / "examples" / "explore" / "found"
PAGE = (ROOT / "docs" / "explore" / "found.md").read_text()
REQUIREMENTS = (FOLDER / "python" / "requirements.txt").read_text().splitlines()

SCRIPT = (FOLDER / "run").read_text()
COMMANDS = dict(re.findall(r"^([\w-]+)\)\n(.*?);;", SCRIPT, re.MULTILINE | re.DOTALL))
BUGS = dict(re.findall(r"^\| `([\w-]+)`[^|]+\|[^|]+\| `([a-z-]+)` \|", PAGE, re.MULTILINE))
"""Maps each bug's name in the script to its rule."""

GO_MODULES = {
    "go-kit": "github.com/go-kit/kit",
    "go-zero": "github.com/zeromicro/go-zero",
    "crypt": "github.com/sagikazarmark/crypt",
    "etcdv3": "github.com/kvtools/etcdv3",
    "client for Go": "go.etcd.io/etcd/client/v3",
}


def test_the_page_counts_its_bugs_and_replays_each_on_a_real_etcd():
    assert f"the {len(BUGS)} bugs below" in PAGE
    assert {name for name, command in COMMANDS.items() if "--etcd-binary etcd" in command} == set(BUGS)


def test_the_script_uses_all_programs_and_no_others():
    in_go = re.findall(r'^\t"([\w-]+)":', (FOLDER / "go" / "main.go").read_text(), re.MULTILINE)
    assert set(re.findall(r"bin/found ([\w-]+)", SCRIPT)) == set(in_go)
    in_zero = re.findall(r'case "(\w+)":', (FOLDER / "go" / "zero" / "main.go").read_text())
    assert set(re.findall(r"bin/zero (\w+)", SCRIPT)) == set(in_zero)
    files = {path for pattern in ("python/*.py", "java/*.java", "*.sh") for path in FOLDER.glob(pattern)}
    assert {FOLDER / name for name in re.findall(r"[\w./-]+\.(?:py|java|sh)\b", SCRIPT)} == files


def test_the_page_names_the_versions_that_are_installed():
    versions = dict(requirement.partition(";")[0].split("==") for requirement in REQUIREMENTS)
    in_go = dict(re.findall(r"^\t(\S+) v(\S+)", (FOLDER / "go" / "go.mod").read_text(), re.MULTILINE))
    versions |= {name: in_go[module] for name, module in GO_MODULES.items()}
    maven = (FOLDER / "java" / "pom.xml").read_text()
    versions["etcd-java"] = re.search(r"etcd-java</artifactId>\s*<version>(.*?)<", maven)[1]
    for name, version in versions.items():
        assert set(re.findall(rf"(?<![\w-]){name} (\d[\d.]*\d)", PAGE)) == {version}, name


BUILDER = """#!/bin/sh
case $* in *"$BROKEN"*) exit 1 ;; esac
case $* in
    *"-m venv"*) mkdir -p venv/bin && cp "$0" venv/bin/pip ;;
    "install -r "*) ! grep -F "$BROKEN" "$3" && cat "$3" >>built ;;
    *) echo "$*" >>built ;;
esac
"""
"""A stand-in for Go, Python, pip and Maven that fails if it is asked for ``$BROKEN``."""

PARTS = {name: name for name in ("bin/found", "bin/zero", *(line.partition("=")[0] for line in REQUIREMENTS))}
PARTS["etcd-java"] = "copy-dependencies"
"""Maps each part of the build to a word of its command."""


@pytest.mark.parametrize("broken", [*PARTS, None])
def test_a_library_that_cannot_be_built_is_named_and_does_not_stop_the_others(broken, tmp_path):
    shutil.copy(FOLDER / "run", tmp_path)
    (tmp_path / "python").symlink_to(FOLDER / "python")
    for name in "go", "python3.14", "mvn":
        (tmp_path / name).write_text(BUILDER)
        (tmp_path / name).chmod(0o755)
    variables = {"PATH": f"{tmp_path}:{os.defpath}", "PYTHON": "python3.14", "BROKEN": PARTS.get(broken, "?")}
    done = subprocess.run(
        [tmp_path / "run", "build"], env=variables, capture_output=True, text=True, check=False
    )
    built = (tmp_path / "built").read_text()
    # etcd3gw is also a part of async-etcd3gw's name.
    failed = [name for name, word in PARTS.items() if variables["BROKEN"] in word]
    assert [name for name, word in PARTS.items() if word not in built] == failed
    assert done.returncode == bool(broken)
    assert not broken or f"built: {' '.join(failed)}." in done.stderr


def test_the_search_for_a_library_that_needs_an_older_python_says_so(tmp_path):
    script = shutil.copy(FOLDER / "run", tmp_path)
    done = subprocess.run([script, "etcd-client-py"], capture_output=True, text=True, check=False)
    assert done.returncode == 2
    assert "PYTHON=python3.14" in done.stderr


@pytest.mark.long
@pytest.mark.parametrize("name", ["kit-instancer", "etcd3gw-lock"])
def test_a_command_shows_its_bug_on_a_real_etcd_too(name, tmp_path):
    shutil.copy(FOLDER / "run", tmp_path)
    (tmp_path / "bin").mkdir()
    if "bin/found" in COMMANDS[name]:
        (tmp_path / "bin" / "found").symlink_to(go_program(FOLDER / "go"))
    else:
        (tmp_path / "venv").symlink_to(python_with(REQUIREMENTS).parents[1])
        (tmp_path / "python").symlink_to(FOLDER / "python")
    path = f"{Path(sys.executable).parent}:{etcd_binary().parent}:{os.environ['PATH']}"
    done = subprocess.run(
        ["./run", name],
        cwd=tmp_path,
        env=os.environ | {"PATH": path},
        capture_output=True,
        text=True,
        timeout=600,
        check=False,
    )
    assert done.returncode == 1, done.stdout + done.stderr
    assert f"Rule {BUGS[name]}:" in done.stdout
    assert "The same happens on a real etcd, behind a proxy that " in done.stdout
