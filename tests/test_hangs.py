"""A test that hangs fails and is named, and the other tests still run."""

import pytest

from tests.support.installed_pytest import run_pytest

TESTS = """
import signal
import pytest
import trio
import trio.testing
from tests.support import hangs
from tests.support.processes import started

async def wait_for_an_answer():
    await trio.sleep_forever()

async def main():
    async with trio.open_nursery() as nursery:
        nursery.start_soon(wait_for_an_answer, name="the client")
        await trio.testing.wait_all_tasks_blocked()
        signal.setitimer(signal.ITIMER_REAL, 0.001)  # the time is up

def test_stuck():
    with hangs.paused():
        assert signal.getitimer(signal.ITIMER_REAL)[0] == 0
    assert 0 < signal.getitimer(signal.ITIMER_REAL)[0] <= 120
    with started(["sleep", "1000"]):  # it keeps the output open, so run_pytest returns only if it is killed
        trio.run(main)

@pytest.mark.hang_seconds(600)
def test_that_may_take_minutes():
    assert 120 < signal.getitimer(signal.ITIMER_REAL)[0] <= 600

@pytest.mark.long
def test_that_may_take_hours():
    assert signal.getitimer(signal.ITIMER_REAL)[0] == 0
"""


@pytest.mark.full
def test_a_test_that_hangs_fails_with_the_stacks_of_its_tasks(tmp_path):
    folder = tmp_path / "project"
    folder.mkdir()
    (folder / "test_it.py").write_text(TESTS)
    run = run_pytest(folder, "-p", "tests.support.hangs", "-o", "markers=long", "-n", "1", "-s")
    assert "1 failed, 2 passed" in run.output
    assert "test_it.py::test_stuck hangs." in run.output
    assert "in wait_for_an_answer" in run.output.partition("Task the client:")[2]
