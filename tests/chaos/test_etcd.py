"""Finding and building the reference etcd, with a Go that only pretends to build."""

import os
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

import chaos.etcd
from chaos.etcd import MODULE, NoEtcdError, build, find_etcd

PROGRAMS = ("etcd", "etcdctl", "etcdutl")
GO_THAT_BUILDS = """#!/bin/sh
echo "$*" >>"$GO_CALLS"
while [ "$1" != -o ]; do shift; done
touch "$2/etcdctl"
sleep 0.2
touch "$2/etcdutl" "$2/server"
"""
GO_THAT_FAILS = "#!/bin/sh\necho 'go.mod requires go >= 1.26' >&2\nexit 1\n"


def program(path: Path, text: str = "#!/bin/sh\n") -> Path:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)
    path.chmod(0o755)
    return path


@pytest.fixture
def calls(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Put the fake Go on PATH, and return the file that logs its calls."""
    calls = tmp_path / "calls"
    monkeypatch.setenv("GO_CALLS", str(calls))
    monkeypatch.setenv(
        "PATH", f"{program(tmp_path / 'go' / 'go', GO_THAT_BUILDS).parent}:{os.environ['PATH']}"
    )
    return calls


def test_etcd_bin_names_the_binary_or_the_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for name in PROGRAMS:
        program(tmp_path / name)
    for configured in (tmp_path, tmp_path / "etcd"):
        monkeypatch.setenv("ETCD_BIN", str(configured))
        assert [find_etcd(name) for name in PROGRAMS] == [tmp_path / name for name in PROGRAMS]


def test_an_etcd_binary_may_have_any_name(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    binary = program(tmp_path / "etcd-next")
    monkeypatch.setenv("ETCD_BIN", str(binary))
    assert find_etcd() == binary
    with pytest.raises(NoEtcdError, match=f"{tmp_path}/etcdctl is not an executable file"):
        find_etcd("etcdctl")


def test_processes_that_build_at_once_build_once(calls: Path, tmp_path: Path) -> None:
    with ThreadPoolExecutor(4) as pool:
        [folder] = set(pool.map(lambda _: build(MODULE, tmp_path / "cache"), range(4)))
    assert sorted(path.name for path in folder.iterdir()) == sorted(PROGRAMS)
    assert len(calls.read_text().splitlines()) == 1
    assert build(MODULE, tmp_path / "cache") == folder
    assert len(calls.read_text().splitlines()) == 1


def test_different_pins_get_a_separate_build(calls: Path, tmp_path: Path) -> None:
    other = tmp_path / "module"
    other.mkdir()
    (other / "go.mod").write_bytes((MODULE / "go.mod").read_bytes())
    (other / "go.sum").write_text("other sums")
    assert build(other, tmp_path / "cache") != build(MODULE, tmp_path / "cache")


def test_a_build_that_fails_says_why_and_leaves_nothing(calls: Path, tmp_path: Path) -> None:
    program(tmp_path / "go" / "go", GO_THAT_FAILS)
    with pytest.raises(NoEtcdError, match=r"go\.mod requires go"):
        build(MODULE, tmp_path / "cache")
    assert not [path for path in (tmp_path / "cache").iterdir() if path.is_dir()]


def test_without_go_the_error_says_what_to_install(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))
    with pytest.raises(NoEtcdError, match="install Go"):
        build(MODULE, tmp_path / "cache")


def test_without_a_checkout_the_etcd_on_path_is_used(tmp_path: Path) -> None:
    installed = tmp_path / "site-packages" / "etcd.py"
    installed.parent.mkdir()
    installed.write_text(Path(chaos.etcd.__file__).read_text())
    etcd = program(tmp_path / "bin" / "etcd")

    def run(path: str) -> subprocess.CompletedProcess[str]:
        command = [sys.executable, str(installed)]
        return subprocess.run(command, env={"PATH": path}, capture_output=True, text=True, check=False)

    assert run(str(etcd.parent)).stdout == f"{etcd.parent}\n"
    assert "no etcd on PATH: install etcd, or set ETCD_BIN" in run("/nowhere").stderr
