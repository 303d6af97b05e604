"""The scenario with large data: its model, its load, and its verdicts on real servers."""

import contextlib
import random
import re
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest
import trio

from chaos.__main__ import BROKEN, NOTHING, PASSED, main
from chaos.clients.client import Unclear
from chaos.members.restoring import find_tool
from chaos.scenarios import NotReached
from chaos.scenarios.large.load import COMPACTION, LOAD_SECONDS, ConcurrentJobs
from chaos.scenarios.large.model import BLOCK_KEYS, Model, describe_difference
from rusd.testing.process import Program
from tests.support.release import released_program
from tests.support.tools import etcd_binary


def test_the_model_keeps_each_revision() -> None:
    model = Model()
    model.put(1, lease=7)
    model.put(0, lease=0)
    model.put(1, lease=8)
    model.delete(0)
    model.keep()
    model.put(0, lease=0)
    assert [len(model.keys(revision)) // BLOCK_KEYS for revision in range(1, 8)] == [0, 1, 2, 2, 1, 1, 2]
    first, *_, last = model.keys(7)
    assert (first[0], first[2:]) == (b"large/00/0000", (7, 7, 1, 0))
    assert (last[0], last[2:]) == (b"large/01/0999", (2, 4, 2, 8))


@pytest.mark.parametrize(
    "damage",
    [
        lambda keys: keys[:-1],
        lambda keys: keys[1:],
        lambda keys: [*keys, keys[-1]],
        lambda keys: keys[::-1],
        lambda keys: [(keys[0][0], b"other", *keys[0][2:]), *keys[1:]],
        lambda keys: [*keys[:-1], (*keys[-1][:-1], 9)],
    ],
)
def test_any_difference_has_two_short_descriptions_that_differ(damage) -> None:
    model = Model()
    model.put(0, lease=0)
    keys = model.keys(2)
    found, expected = describe_difference(damage(keys), keys)
    assert found != expected
    assert len(found + expected) < 300
    assert describe_difference(list(keys), keys) == ("", "")


async def test_only_a_job_that_waits_for_the_writes_to_stop_gets_a_warning(autojump_clock) -> None:
    scene = AsyncMock(rng=random.Random(1), members=(0,), client=lambda _: contextlib.nullcontext())
    scene.pause, scene.resume, scene.note = Mock(), Mock(), Mock()
    written = []

    async def change():
        written.append(trio.current_time())

    async def starved(_client, _name):
        while not written or trio.current_time() < written[-1] + 2:
            await trio.sleep(1)

    jobs = {
        "a backup": starved,
        "a hash": AsyncMock(side_effect=[Unclear("killed")] * 6 + [None] * 100),
        COMPACTION: (compact := AsyncMock()),
    }
    await ConcurrentJobs(scene, SimpleNamespace(change=change), jobs).play(Mock())
    assert written[-1] > LOAD_SECONDS > 2 * compact.call_count
    ((warning,),) = (call.args for call in scene.note.call_args_list)
    assert warning.startswith("warning: a backup did not finish during")

    jobs["a hash"] = AsyncMock(side_effect=Unclear("required revision has been compacted"))
    with pytest.raises(NotReached, match=r"a hash did not end .*has been compacted"):
        await ConcurrentJobs(scene, SimpleNamespace(change=change), jobs).play(Mock())


def test_a_missing_tool_is_named(tmp_path) -> None:
    with pytest.raises(FileNotFoundError, match=re.escape(f"there is no {tmp_path}/etcdutl")):
        find_tool(Program("etcd", (str(tmp_path / "etcd"),)))


@pytest.mark.full
@pytest.mark.parametrize("server", ["rusd", pytest.param("etcd", marks=pytest.mark.long)])
def test_a_correct_server_never_fails(server, tmp_path, capsys) -> None:
    which = f"--etcd-binary={etcd_binary()}" if server == "etcd" else "--server=rusd"
    status = main([which, "--scenarios=large-data", f"--report={tmp_path}"])
    said = capsys.readouterr().out
    assert "0 of 1 done" in said
    if status == NOTHING and " within " in said:
        pytest.skip("the machine is too busy for the scenario")
    assert (status, "left out" in said) == (PASSED, False), said


@pytest.mark.long
@pytest.mark.parametrize(
    ("release", "finding"),
    [("e07ab007", "after a defragmentation and a restart"), ("2c2abfef", "during a snapshot")],
)
def test_the_faults_of_earlier_releases_are_found(release, finding, tmp_path, capsys) -> None:
    program = released_program(release, tmp_path)
    status = main([f"--etcd-binary={program}", "--scenarios=large-data", f"--report={tmp_path / 'report'}"])
    said = capsys.readouterr().out
    assert (status, finding in said) == (BROKEN, True), said
