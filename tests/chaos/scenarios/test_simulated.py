"""The scenarios on the cluster in memory."""

import shutil

import pytest

from benchmarks.chaos_bugs import planting, state
from chaos.checkers.judge import judge
from chaos.model import LONG_VALUE, Compare, Range, Txn
from chaos.scenarios import SCENARIOS, scenario
from chaos.scenarios.stored.acknowledged import FLAGS, begin
from chaos.scenarios.stored.contents import FILLED
from tests.chaos.simulated import PLAYABLE, play

SEEDS_EACH = 100
QUICK_BUGS = ("promotion-not-saved", "alarms-not-saved")


@pytest.mark.full
@pytest.mark.parametrize("name", PLAYABLE)
def test_a_scenario_runs_to_completion_and_passes(name, tmp_path):
    verdict = judge(play(SCENARIOS[name], 0, tmp_path))
    assert (verdict.violations, verdict.untested, verdict.troubles) == ((), "", ())
    assert "then it ended" not in verdict.reached


@pytest.mark.long
@pytest.mark.parametrize("name", PLAYABLE)
def test_a_scenario_passes_with_many_seeds(name, tmp_path):
    first, reached = 1 + SEEDS_EACH * PLAYABLE.index(name), 0
    for seed in range(first, first + SEEDS_EACH):
        verdict = judge(play(SCENARIOS[name], seed, tmp_path / str(seed)))
        assert verdict.violations == (), f"seed {seed}"
        reached += verdict.passed
        shutil.rmtree(tmp_path / str(seed))
    assert reached >= 0.9 * SEEDS_EACH


@pytest.mark.full
@pytest.mark.parametrize(
    "name",
    [pytest.param(name, marks=() if name == "unsynced-follower" else pytest.mark.long) for name in PLAYABLE],
)
def test_a_seed_gives_the_same_history_twice(name, tmp_path):
    first, again, other = (play(SCENARIOS[name], seed, tmp_path).records[1:] for seed in (1, 1, 2))
    assert first == again
    assert first != other


@pytest.mark.parametrize(
    "bug",
    [
        pytest.param(bug, id=bug.name, marks=pytest.mark.full if bug.name in QUICK_BUGS else pytest.mark.long)
        for bug in state.BUGS
        if bug.scenario in PLAYABLE
    ],
)
def test_a_bug_in_other_state_such_as_users_is_found(bug, tmp_path, monkeypatch):
    monkeypatch.setattr(planting, "setattr", monkeypatch.setattr, raising=False)
    bug.plant()
    verdict = judge(play(SCENARIOS[bug.scenario], 0, tmp_path))
    assert [one.rule for one in verdict.to_show[:1]] == ["state"], verdict.line()


def test_a_scenario_that_ends_with_access_control_and_an_alarm_does_not_fail(tmp_path):
    @scenario("it gives up", members=1, flags=FLAGS, readers=False)
    async def gives_up(scene):
        await (await begin(scene)).change(0, FILLED)
        await scene.kill(0)

    verdict = judge(play(gives_up, 0, tmp_path))
    assert (verdict.word, verdict.troubles) == ("NOT TESTED", ())


def test_long_values_in_a_transaction_are_not_a_violation(tmp_path):
    @scenario("it writes and compares long values", members=1, readers=False)
    async def long_values(scene):
        first = scene.put(LONG_VALUE + 1, key="long")
        await scene.once(0, Txn(success=(first,)))
        is_first = Compare("long", "value", "=", first.value)
        for _ in ("true", "false"):
            puts = [scene.put(LONG_VALUE + 1, key="long") for _ in range(2)]
            await scene.once(0, Txn((is_first,), (puts[0],), (puts[1],)))
            await scene.once(0, Range("long"))
        scene.reached()

    verdict = judge(play(long_values, 0, tmp_path))
    assert verdict.word == "PASS", verdict.line()
