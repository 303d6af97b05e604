"""The examples in docs/testing.md and its page for other languages.

Those in Python run as a project that has only rusd and its clients.
"""

from __future__ import annotations

import os
import re
import subprocess
import textwrap
from pathlib import Path

import pytest

from tests.interop.conftest import ROOT
from tests.support.installed_pytest import run_pytest
from tests.support.prepare import RUSD_AND_CLIENTS, python_with
from tests.support.tools import etcd_binary, program
from tests.test_cli import Running, running

pytestmark = pytest.mark.interop

PAGE = (ROOT / "docs" / "testing.md").read_text()
DETAILS = (ROOT / "docs" / "testing" / "details.md").read_text()
OTHER_LANGUAGES = (ROOT / "docs" / "testing" / "other-languages.md").read_text()
CRASH_POINTS = (ROOT / "docs" / "testing" / "crash-points.md").read_text()


IN_WORDS = """
import os
import subprocess

import aetcd
import grpc
import pytest

from etcdpb.rpc_pb2 import PutRequest, PutResponse

def test_etcdctl(etcd):
    subprocess.run(["etcdctl", "put", "greeting", "hello"], env=os.environ | etcd.env, check=True)

def test_grpcio(etcd):
    with grpc.insecure_channel(etcd.endpoint) as channel:
        path = "/etcdserverpb.KV/Put"
        put = channel.unary_unary(path, PutRequest.SerializeToString, PutResponse.FromString)
        assert put(PutRequest(key=b"greeting", value=b"hello")).header.revision == 2

@pytest.mark.asyncio
async def test_aetcd(etcd):
    async with aetcd.Client(host=etcd.host, port=etcd.port) as client:
        await client.put(b"greeting", b"hello")
        assert (await client.get(b"greeting")).value == b"hello"

def test_a_restore(etcd, client):
    saved = etcd.checkpoint(exclude=["own/"])
    client.put("jobs/1", "done")
    assert (etcd.restore(saved), etcd.items()) == (1, {})

def test_the_flag_in_the_ini_file(client):
    with pytest.raises(Exception, match="request is too large"):
        client.put("greeting", "hello" * 1000)

def test_a_watch_ends_with_its_client(client):
    client.add_watch_callback("greeting", print)
"""
"""Tests for what the page says without an example."""


def indented(begin: str, page: str) -> list[str]:
    """Return the indented blocks of the page whose first line begins with ``begin``."""
    blocks = re.finditer(rf"^    {re.escape(begin)}.*\n(    .*\n)*", page, re.MULTILINE)
    return [textwrap.dedent(block[0]) for block in blocks]


@pytest.fixture
def project(tmp_path: Path) -> Path:
    """A project whose tests are the examples."""
    examples = re.findall(r"^```python\n(.*?)^```", PAGE + CRASH_POINTS, re.MULTILINE | re.DOTALL)
    assert len(examples) > 7
    settings = [block.removeprefix("[pytest]\n") for block in indented("[pytest]", DETAILS)]
    assert len(settings) == 2
    folder = tmp_path / "project"
    folder.mkdir()
    (folder / "pytest.ini").write_text("\n".join(["[pytest]", *settings]))
    for number, example in enumerate(examples):
        if example.startswith("# conftest.py"):
            both = example.replace("import etcd3", "import aetcd\nimport etcd3")
            (folder / "conftest.py").write_text(both)
        else:
            (folder / f"test_{number}.py").write_text(example)
    (folder / "test_in_words.py").write_text(IN_WORDS)
    return folder


@pytest.fixture
def python() -> str:
    return str(python_with(RUSD_AND_CLIENTS))


def test_the_examples_pass_on_rusd_and_on_etcd(project: Path, python: str) -> None:
    path = f"{etcd_binary('etcdctl').parent}{os.pathsep}{os.environ['PATH']}"
    for flags in ([], [f"--etcd-binary={etcd_binary()}"]):
        result = run_pytest(project, "-rs", *flags, python=python, PATH=path)
        assert result.status == pytest.ExitCode.OK, result.output
        assert ("frozen_time needs rusd" in result.output) is bool(flags)
        assert ("skipped" in result.output) is bool(flags)
        assert "warnings summary" not in result.output


def test_the_examples_of_races_fail_for_the_mistakes_that_they_are_about(project: Path, python: str) -> None:
    for path in project.glob("test_*.py"):
        text = path.read_text().replace("compare=[still_mine]", "compare=[]")
        path.write_text(text.replace("timeout=5, start_revision=read.header.revision + 1", "timeout=0.5"))
    result = run_pytest(project, "-k", "before_the_watch or lost_its_lock", python=python)
    assert "2 failed" in result.output
    assert "WatchTimedOut" in result.output
    assert "assert b'slow' == b'fast'" in result.output


def test_the_page_shows_the_example_for_node() -> None:
    (shown,) = re.findall(r"^```js\n(.*?)^```", OTHER_LANGUAGES, re.MULTILINE | re.DOTALL)
    assert shown == (ROOT / "examples" / "testing" / "node" / "greetings.test.js").read_text()


def paste(begin: str, server: Running) -> str:
    """Run the commands that begin with ``begin``, and return their output."""
    (script,) = indented(begin, OTHER_LANGUAGES)
    script = script.replace("http://127.0.0.1:2390", server.ready["control_url"])
    done = subprocess.run(
        ["sh", "-eu", "-c", script], capture_output=True, text=True, timeout=60, check=False
    )
    assert done.returncode == 0, done
    return done.stdout


def flags_after(begin: str) -> list[str]:
    (command,) = indented(begin, OTHER_LANGUAGES)
    return command.removeprefix(begin).replace("127.0.0.1:2390", "127.0.0.1:0").split()


def test_the_commands_for_other_languages_work(tmp_path: Path) -> None:
    program("curl")
    with running(tmp_path, *flags_after("rusd --data-dir :memory:"), data=":memory:") as server:
        output = paste("api=", server)
    assert output.startswith('{"result":1}{"result":2}')
    assert 'but no call came"]{}{"result":1}' in output


def test_the_commands_for_a_cluster_work(tmp_path: Path) -> None:
    program("curl")
    cluster = Running(tmp_path, "cluster", *flags_after("rusd cluster"))
    try:
        assert paste("cluster=", cluster).endswith('{"result":2}' + "{}" * 7)
    finally:
        cluster.kill()
