"""A release's archive.  These tests pack the pure Python wheel, because compiling takes minutes."""

import json
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from scripts import archive
from tests.support.tools import etcd_binary

pytestmark = [
    pytest.mark.long,
    pytest.mark.skipif(sys.platform != "linux", reason="the archive is for Linux"),
]


@pytest.fixture(scope="module")
def root(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The unpacked archive, in a folder with a space in its name."""
    folder = tmp_path_factory.mktemp("a release")
    packed = archive.archive(archive.pure_wheel(folder), folder)
    subprocess.run(["tar", "-xf", packed], cwd=folder, check=True, timeout=900)
    return folder / packed.name.removesuffix(".tar.gz")


def output(*command: str | Path, folder: Path) -> str:
    """Run a command with environment variables that are meant for another Python."""
    (folder / "trio.py").write_text("raise SystemExit('a module of another program was imported')")
    hostile = {"PYTHONPATH": str(folder), "PYTHONHOME": str(folder), "PATH": "/usr/bin:/bin"}
    done = subprocess.run(
        command, cwd=folder, env=hostile, capture_output=True, text=True, timeout=300, check=False
    )
    assert done.returncode == 0, done
    return done.stdout


@pytest.mark.parametrize(
    ("command", "expected"),
    [
        ("etcd --version", "etcd Version: 3.7.5"),
        ("etcdutl --help", "snapshot"),
        ("rusdutl --help", "snapshot"),
        ("rusd learn figure-8", "leader"),
        ("rusd lab --help", "usage: rusd lab"),
        ("rusd course solution", "class "),
    ],
)
def test_the_commands_run(root: Path, tmp_path: Path, command: str, expected: str) -> None:
    name, *arguments = command.split()
    assert expected in output(root / "bin" / name, *arguments, folder=tmp_path)


def test_a_link_to_etcd_serves_etcdctl(root: Path, tmp_path: Path) -> None:
    (tmp_path / "etcd").symlink_to(root / "bin" / "etcd")
    ports = ["--listen-client-urls=http://127.0.0.1:0", "--listen-peer-urls=http://127.0.0.1:0"]
    command = [tmp_path / "etcd", "--data-dir=:memory:", "--ready-file=-", *ports]
    with subprocess.Popen(command, env={}, stdout=subprocess.PIPE) as server:
        try:
            (url,) = json.loads(server.stdout.readline())["client_urls"]
            put = output(etcd_binary("etcdctl"), f"--endpoints={url}", "put", "a", "1", folder=tmp_path)
            maps = Path(f"/proc/{server.pid}/maps").read_text()
            assert Path(f"/proc/{server.pid}/comm").read_text() == "etcd\n"
            assert Path(f"/proc/{server.pid}/cmdline").read_text().startswith(f"{command[0]}\0{command[1]}\0")
        finally:
            server.kill()
    assert put == "OK\n"
    libraries = {Path(line.split(maxsplit=5)[-1]) for line in maps.splitlines() if ".so" in line}
    foreign = [path.name for path in libraries if root not in path.parents]
    assert [name for name in foreign if not archive.C_LIBRARY.match(name)] == []


def test_the_explorer_runs_commands(root: Path, tmp_path: Path) -> None:
    actor = f"{etcd_binary('etcdctl')} put a 1"
    assert "Nothing was found" in output(
        root / "bin" / "rusd", "explore", "--faults=none", "--actor", actor, folder=tmp_path
    )


def test_the_grader_prints_the_same_trace_each_time(root: Path, tmp_path: Path) -> None:
    (tmp_path / "raft.py").write_text('raise SystemError(hash("a text"))')
    command = [root / "bin" / "rusd", "course", "check", tmp_path / "raft.py"]
    first, second = (subprocess.run(command, capture_output=True, check=False, timeout=100) for _ in range(2))
    assert b"SystemError" in first.stdout + first.stderr
    assert (first.stdout, first.stderr) == (second.stdout, second.stderr)


def test_a_copied_command_says_what_it_needs(root: Path, tmp_path: Path) -> None:
    done = subprocess.run(
        [shutil.copy(root / "bin" / "etcd", tmp_path)], capture_output=True, check=False, timeout=100
    )
    assert done.returncode == 127
    assert b"Make a symbolic link" in done.stderr
