"""``etcd.explore`` under pytest, in a project that has rusd installed."""

import re

import pytest

from tests.support.installed_pytest import run_pytest
from tests.support.tools import etcd_binary

TESTS = """
import unittest
import pytest
from rusd.testing import Etcd
from tests.explore.programs import blind_increment, increment, put

events = []

@pytest.fixture(scope="module")
def shared():
    events.append("module")

@pytest.fixture
def own(shared):
    events.append("up")
    yield
    events.append("down")

def test_good(etcd, own, tmp_path, capsys, caplog):
    (tmp_path / "new").mkdir()
    etcd.put("n", "0")
    run = etcd.explore(increment, increment, faults=[], depth=1)
    assert etcd.get("n") == b"2" and not run.gave_up

def test_fixtures_were_fresh():
    assert events == ["module"] + ["up", "down"] * 3

@pytest.mark.trio
async def test_async(etcd):
    await etcd.explore(lambda address: put(address, "k", 1), faults=["lost"])

def test_session(etcd_session):
    etcd_session.explore(lambda address: put(address, "k", 1))

class TestUnit(unittest.TestCase):
    def test_unit(self):
        with Etcd() as etcd:
            etcd.explore(lambda address: put(address, "k", 1))
            self.assertEqual(etcd.get("k"), b"1")

def test_bad(etcd):
    print("before the actors")
    etcd.put("n", "0")
    etcd.explore(blind_increment, blind_increment)
    assert etcd.get("n") == b"2", "an increment is lost"
"""


@pytest.fixture
def project(tmp_path):
    folder = tmp_path / "project"
    folder.mkdir()
    (folder / "test_it.py").write_text(TESTS)
    return folder


@pytest.mark.full
def test_a_test_is_repeated_with_fresh_fixtures_and_its_finding_replays(project):
    run = run_pytest(project, "--etcd-report=story.html")
    assert "3 failed, 3 passed" in run.output, run.output
    assert "test_it.py::test_good: all 3 schedules with up to 1 fault or change of order" in run.output
    assert "test_it.py::test_async: all 4 schedules" in run.output
    assert "use the etcd fixture instead of etcd_session" in run.output
    assert "an increment is lost (run 3 of the search; no fault)" in run.output
    assert "None != b'1' (run 3 of the search; 1 fault)" in run.output
    assert "etcd timeline" not in run.output and "entries are hidden" not in run.output
    assert run.output.count("before the actors") == 1
    assert "an increment is lost" in (project / "story-test_bad.html").read_text()
    assert "test_unit" in (project / "story.html").read_text()
    command = re.search(r"Repeat it:  pytest (.*test_bad.*)", run.output)[1]
    assert "an increment is lost (replayed; no fault)" in run_pytest(project, *command.split()).output


@pytest.mark.full
def test_with_a_real_etcd_the_search_runs_on_rusd_and_the_finding_on_etcd(project):
    path = etcd_binary()
    run = run_pytest(project, "-k", "test_bad", f"--etcd-binary={path}")
    assert "The same happens on a real etcd, behind a proxy that " in run.output, run.output


@pytest.mark.full
def test_an_invalid_token_is_rejected_before_any_test(project):
    run = run_pytest(project, "--etcd-replay=nonsense")
    assert run.status == pytest.ExitCode.USAGE_ERROR
    assert "not a replay token" in run.output


LONG_ACTOR = """
import pytest
import rusd.explore
from rusd.explore.runs import collector
from tests.explore.programs import blind_increment


class EarlyLimit(collector.RunLimit):
    def __init__(self, script):
        super().__init__(script)
        self.first_deadline -= self.seconds


@pytest.fixture(autouse=True)
def each_run_seems_long(monkeypatch):
    monkeypatch.setattr(collector, "RunLimit", EarlyLimit)


def test_fixture(etcd):
    etcd.put("n", "0")
    etcd.explore(blind_increment, faults="lost")


def test_function():
    rusd.explore.run_test(test_fixture, remember=False)
"""


@pytest.mark.full
@pytest.mark.parametrize("flag", ["--capture=fd", "--capture=sys", "--capture=no", "-n1"])
def test_the_advice_for_a_long_actor_appears_once_although_the_output_is_captured(project, flag):
    (project / "test_it.py").write_text(LONG_ACTOR)
    run = run_pytest(project, flag)
    assert run.status == pytest.ExitCode.OK, run.output
    advised = re.findall(r"test_it.py::(\w+): Still waiting for a to exit", run.output)
    assert advised == ["test_fixture", "test_function"], run.output
    assert run.output.count("run it as a service") == 2


SUBTESTS = """
import unittest
import pytest
from rusd.testing import Etcd
from tests.explore.programs import put

def explored(etcd):
    etcd.explore(lambda at: put(at, "k", "a"), lambda at: put(at, "k", "b"), faults=[])
    return etcd.get("k")

@pytest.mark.parametrize("expected", [b"a", b"b"])  # the first run fails, or a later one
def test_after(etcd, subtests, expected):
    value = explored(etcd)
    with subtests.test():
        assert value == expected

def test_around(etcd, subtests):
    with subtests.test():
        etcd.explore(lambda at: put(at, "k", "a") or 1 / 0)

class TestUnit(unittest.TestCase):
    def test_unit(self):
        with Etcd() as etcd:
            value = explored(etcd)
        with self.subTest():
            self.assertEqual(value, b"b")

def test_good(etcd, subtests):
    value = explored(etcd)
    with subtests.test():
        pytest.skip()
    with subtests.test():
        assert value

def test_without_the_explorer(subtests):
    for number in range(2):
        with subtests.test():
            assert number > 1
"""


@pytest.mark.full
@pytest.mark.skipif(not hasattr(pytest, "Subtests"), reason="needs pytest 9")
def test_a_failed_subtest_is_a_failed_check(project):
    (project / "test_it.py").write_text(SUBTESTS)
    output = run_pytest(project, "-rf").output
    repeated = set(re.findall(r"Repeat it:  pytest '?test_it.py::([\w:]+)", output))
    assert repeated == {"test_after", "test_around", "TestUnit::test_unit"}, output
    assert re.findall(r"^SUBFAILED.*::(\w+)", output, re.MULTILINE) == ["test_without_the_explorer"] * 2
    assert "7 failed, 1 passed" in output
