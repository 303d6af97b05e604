"""``cluster.sh`` changes only its own files and processes."""

from __future__ import annotations

import os
import shutil
import signal
from pathlib import Path

import pytest

from tests.chaos.shell.harness import (
    SECONDS,
    SLEEPER,
    Shell,
    on_both_systems,
    write_program,
)
from tests.support.release import released_source
from tests.support.waiting import eventually

pytestmark = pytest.mark.full


def contents(folder: Path) -> dict[Path, bytes | None]:
    return {path: path.read_bytes() if path.is_file() else None for path in folder.rglob("*")}


def write_files(folder: Path, names: str, text: str) -> None:
    for name in names.split():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)


@pytest.mark.parametrize(
    "names",
    [
        "size",
        "port",
        ".token",
        ".started-with",
        "n0",
        "n0/log",
        "n0/pid",
        "n0/.flags",
        "n0/data/member/notes",
        "size port .token n0/log n0/log-start n0/pid n0/identity n0/data/member/wal/0.wal",
    ],
)
def test_files_with_the_scripts_names_are_left_alone(shell: Shell, names: str) -> None:
    write_files(shell.folder, names, "2\n")
    before = contents(shell.folder)
    assert "is in the way" in shell.run("cluster.sh", "start", "1", status=2)
    assert "no cluster" in shell.run("cluster.sh", "reset")
    assert contents(shell.folder) == before


def test_files_that_the_user_adds_or_replaces_later_are_kept(shell: Shell) -> None:
    shell.run("cluster.sh", "start", "1")
    write_files(shell.folder, ".token n0/hit-as", "mine")
    shell.run("cluster.sh", "kill", "0")
    shell.run("cluster.sh", "reset")
    assert [text for text in contents(shell.folder).values() if text] == [b"mine", b"mine"]


@pytest.mark.parametrize("name", ["port", "n0/log"])
def test_nothing_is_written_through_a_link(shell: Shell, name: str) -> None:
    (shell.folder / "n0").mkdir(parents=True)
    (shell.folder / name).symlink_to(shell.home / "target")
    assert "is in the way" in shell.run("cluster.sh", "start", "1", status=2)
    assert not (shell.home / "target").exists()


@pytest.mark.parametrize("name", ["n0", "n0/data", "n0/data/member"])
def test_nothing_is_deleted_through_a_link(shell: Shell, name: str) -> None:
    shell.run("cluster.sh", "start", "1")
    shell.command_of("n0")
    write_files(shell.folder, "n0/data/member/wal/0.wal", "data")
    target = (shell.folder / name).rename(shell.home / "target")
    (shell.folder / name).symlink_to(target)
    before = contents(target)
    assert "symbolic link" in shell.run("cluster.sh", "reset")
    assert contents(target) == before


@on_both_systems
def test_members_belong_to_a_renamed_folder_but_not_to_a_copy(shell: Shell) -> None:
    if (shell.home / "bin/ps").exists():
        shell.install("lsof")
    shell.run("cluster.sh", "start", "1")
    shell.command_of("n0")
    renamed = shell.folder.rename(shell.home / "-renamed")
    shell.variables["CHAOS_DIR"] = renamed.name
    for copy in (shutil.copy, os.link):
        shutil.copytree(renamed, shell.folder, copy_function=copy)
        assert "not running" in shell.run("cluster.sh", "kill", "0", status=2, CHAOS_DIR="cluster")
        shell.run("cluster.sh", "down", CHAOS_DIR="cluster")
        shell.run("cluster.sh", "reset", CHAOS_DIR="cluster")
    (renamed / "n0/log").unlink()
    assert shell.run("cluster.sh", "kill", "0") == "n0 down\n"


@pytest.mark.parametrize("has_sigpipe", [True, False])
def test_a_closed_output_leaves_the_members_running(shell: Shell, has_sigpipe: bool) -> None:
    reader, writer = os.pipe()
    os.close(reader)
    with open(writer, "wb") as closed:
        for command in (["cluster.sh", "start", "1"], ["kill-loop.sh", "1", "0", "0"]):
            shell.spawn(*command, stdout=closed, stderr=closed, restore_signals=has_sigpipe).wait(SECONDS)
            assert shell.up() == ["n0"]


def test_concurrent_starts_launch_each_member_once(shell: Shell) -> None:
    starts = [shell.spawn("cluster.sh", "start", "1") for _ in range(3)]
    assert [start.wait(SECONDS) for start in starts] == [0, 0, 0]
    assert shell.command_of("n0").count("--name=n0") == 1


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGKILL])
def test_an_interrupted_first_start_leaves_a_cluster_that_can_be_reset(shell: Shell, number: int) -> None:
    shell.use_server(SLEEPER)
    write_program(shell.home / "bin/curl", 'case "$*" in */metrics) echo >polled ;; esac')
    start = shell.spawn("cluster.sh", "start", "1")
    eventually((shell.home / "polled").exists, "the script waits for a leader")
    start.send_signal(number)
    assert start.wait(SECONDS) != 0
    assert shell.up() == ["n0"]
    shell.run("cluster.sh", "reset")
    assert not shell.folder.exists()


@pytest.mark.parametrize("release", ["e07ab007", "2c2abfef", "06f48161"], ids=["0.7.0", "0.8.0", "0.9.0"])
def test_the_folder_of_a_released_script_still_works(shell: Shell, release: str) -> None:
    shell.run(
        str(released_source(release, shell.home) / "chaos/shell/cluster.sh"),
        "start",
        "1",
        CHAOS_SERVER="./server",
    )
    shell.command_of("n0")
    shutil.copytree(shell.folder, shell.home / "copy")
    shell.run("cluster.sh", "reset", CHAOS_DIR="copy")
    assert not (shell.home / "copy").exists()
    assert shell.run("cluster.sh", "stop", "0") == "n0 down\n"
    shell.run("cluster.sh", "start")
    assert shell.up() == ["n0"]
    shell.run("cluster.sh", "reset")
    assert not shell.folder.exists()
