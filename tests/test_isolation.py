"""rusd's own processes inherit nothing from a user's project, and the user's programs keep all of it."""

import json
import os
import subprocess
import sys
import sysconfig
from pathlib import Path

import pytest

from rusd.isolation import own_environment
from rusd.testing.process import Program, this_rusd
from tests.test_cli import DEADLINE, MODULE, ROOT, environment

PROTOBUF = "PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION"
ON_LINUX = pytest.mark.skipif(sys.platform != "linux", reason="needs Linux's dynamic linker or /proc")


@pytest.fixture
def project(tmp_path: Path) -> dict[str, str]:
    """The environment of a project whose modules have the same names as rusd's."""
    for name in ("etcdpb", "google", "trio", "secrets", "yaml"):
        (tmp_path / f"{name}.py").write_text(f"raise SystemExit('the {name} of the project')")
    return environment(PYTHONPATH=f"{tmp_path}:{ROOT}", **{PROTOBUF: "cpp"})


def output(*command, **options) -> str:
    return subprocess.check_output(command, text=True, timeout=DEADLINE, **options)


@pytest.mark.parametrize("hook", [False, True], ids=["in place", "with a restart"])
def test_the_server_ignores_the_project_and_the_command_keeps_it(project, tmp_path, hook) -> None:
    if hook:
        (tmp_path / "sitecustomize.py").write_text("import socket; del socket.socketpair")
    project |= {"OPENSSL_CONF": "", "LC_CTYPE": "C.UTF-8"}
    show = (sys.executable, "-ISc", "import json, os; print(json.dumps(dict(os.environ)))")
    plain = json.loads(output(*show, env=project))
    got = json.loads(output(*MODULE, "run", "--", *show, env=project, cwd=tmp_path))
    changed = {name for name, _ in plain.items() ^ got.items()}
    commands = (ROOT / "docs/reference/commands.md").read_text()
    details = (ROOT / "docs/reference/testing/run.md").read_text()
    listed = commands.partition("The command gets these variables:")[2].partition("<!-- end -->")[0]
    listed += details.partition("your command gets two more.")[2].partition("\n\n")[0]
    assert [name for name in changed if f"`{name}`" not in listed] == []


@ON_LINUX
def test_only_the_command_has_the_preloaded_library_and_the_locale_stays_unset() -> None:
    variables = {"PATH": os.defpath, "PYTHONPATH": str(ROOT), "LD_PRELOAD": "libresolv.so.2"}
    script = "for pid in $PPID $$; do grep -cm1 libresolv /proc/$pid/maps; done; echo ${LC_CTYPE-unset}"
    assert output(*MODULE, "run", "--members=0", "sh", "-c", script, env=variables) == "0\n1\nunset\n"


def test_only_a_users_own_server_program_gets_the_project(project, monkeypatch) -> None:
    foreign = {"PYTHONPATH": project["PYTHONPATH"], PROTOBUF: "cpp", "PYTHONWARNINGS": "error"}
    for name, value in foreign.items():
        monkeypatch.setenv(name, value)
    assert not foreign.items() & this_rusd().variables().items()
    assert foreign.items() <= Program("script", ("./script",)).variables().items()


@ON_LINUX
@pytest.mark.parametrize(("name", "is_kept"), [("libssl.so.3", False), ("libproject.so", True)])
def test_the_library_path_is_dropped_if_it_shadows_a_library(name, is_kept, tmp_path, monkeypatch) -> None:
    if "LD_LIBRARY_PATH" in os.environ:
        pytest.skip("this Python may need its library path")
    (tmp_path / name).touch()
    monkeypatch.setenv("LD_LIBRARY_PATH", str(tmp_path))
    assert ("LD_LIBRARY_PATH" in own_environment()) == is_kept


def test_rusd_and_its_requirements_can_come_from_pythonpath(tmp_path) -> None:
    (tmp_path / "packages").symlink_to(sysconfig.get_path("purelib"))
    variables = environment(PYTHONPATH=f"{ROOT}:{tmp_path / 'packages'}", PYTHONWARNINGS="ignore")
    command = (sys.executable, "-Sm", "rusd", "run", "--members=0", "etcdutl", "version")
    assert "rusdutl version" in output(*command, env=variables, cwd=tmp_path)


@pytest.mark.full
def test_a_scenario_file_imports_from_the_project(project, tmp_path) -> None:
    (tmp_path / "helper.py").write_text("print('the helper is imported')")
    (tmp_path / "mine.py").write_text(
        "import helper\nfrom rusd.chaos.scenarios import scenario\n"
        "@scenario('nothing')\nasync def mine(scene): pass"
    )
    command = (*MODULE, "chaos", "--scenarios=mine.py", "--show-schedule")
    assert "the helper is imported" in output(*command, env=project, cwd=tmp_path)


def test_a_relative_library_path_needs_no_current_folder(tmp_path, monkeypatch) -> None:
    name = "DYLD_LIBRARY_PATH" if sys.platform == "darwin" else "LD_LIBRARY_PATH"
    monkeypatch.setenv(name, "lib:")
    monkeypatch.delenv("PYTHONPATH", raising=False)
    monkeypatch.chdir(tmp_path)
    tmp_path.rmdir()
    assert own_environment()[name] == "lib:"
