"""Fixtures for the interoperability tests: a server, and clients in other languages."""

import os
import shlex
import subprocess
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path

import pytest

from tests.interop.etcdctl import Etcdctl
from tests.support import prepare
from tests.support.processes import Server, kind_under_test

ROOT = Path(__file__).resolve().parents[2]
RUN_SECONDS = 300.0


@pytest.fixture
def server(tmp_path: Path) -> Iterator[Server]:
    """A fresh server under test."""
    with Server(kind_under_test(), tmp_path, ["--bcrypt-cost=4"]) as server:
        yield server


@pytest.fixture(params=["without access control", "as a user"])
def login(request: pytest.FixtureRequest, server: Server, tmp_path: Path) -> dict[str, str]:
    """Run a test twice; the second time, its client must log in.

    Return the environment variables with the client's credentials.
    """
    return log_in(server, tmp_path) if request.param == "as a user" else {}


def log_in(server: Server, folder: Path, *flags: str) -> dict[str, str]:
    """Enable access control, and return the environment variables with a client's credentials.

    ``flags`` are for etcdctl.
    """
    etcdctl = Etcdctl(server, folder)
    for command in (("user", "add", "root:secret"), ("auth", "enable")):
        done = etcdctl.run(*flags, *command)
        assert done.status == 0, done
    return {"CLIENT_USER": "root", "CLIENT_PASSWORD": "secret"}


@pytest.fixture
def installed(tmp_path: Path) -> dict[str, str]:
    """An environment in which ``rusd`` is installed."""
    command = tmp_path / "bin" / "rusd"
    command.parent.mkdir()
    command.write_text(f'#!/bin/sh\nexec {shlex.quote(sys.executable)} -m rusd "$@"\n')
    command.chmod(0o755)
    return {"PATH": f"{command.parent}{os.pathsep}{os.environ['PATH']}", "PYTHONPATH": str(ROOT)}


@pytest.fixture
def go_client() -> str:
    """The compiled program from the ``go`` folder."""
    return prepare.go_program(prepare.GO_CLIENT)


@pytest.fixture
def node_folder() -> Path:
    """A folder with the Node packages, from which scripts can be run."""
    return prepare.node_folder()


def run(
    command: Sequence[str],
    *,
    folder: Path | None = None,
    extra: dict[str, str] | None = None,
    seconds: float = RUN_SECONDS,
) -> list[str]:
    """Run a program that must succeed, and return the checks it says have passed."""
    done = subprocess.run(
        command,
        cwd=folder,
        env={**os.environ, **(extra or {})},
        capture_output=True,
        text=True,
        timeout=seconds,
        check=False,
    )
    assert done.returncode == 0, (
        f"{' '.join(command)} exited with {done.returncode}:\n{done.stdout}\n{done.stderr}"
    )
    return [line.removeprefix("ok ") for line in done.stdout.splitlines() if line.startswith("ok ")]
