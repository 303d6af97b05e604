"""End-to-end searches of small controllers, on a simulated clock."""

import itertools
from contextlib import suppress
from functools import partial

import pytest
import trio

from rusd.explore import ExploreError
from rusd.explore.envtest.plan import Replay, SuitePlan
from rusd.explore.envtest.result import Doubt, RowState, SuiteResult
from rusd.explore.envtest.signature import Verb, WriteSignature
from rusd.explore.envtest.suite import Package, SuiteRun
from rusd.rpc.grpc import StatusError
from tests.explore.envtest.simulated import (
    APP,
    Suite,
    checks,
    creates,
    gets_ready,
    ready,
    search,
    search_suite,
    signs,
)

NUMBERS = itertools.count()


async def timestamp(cluster, app, is_buggy):
    now = f"10:00:{int(trio.current_time()) % 60:02}"
    if app and ("status" not in app or (is_buggy and app["status"] != now)):
        await cluster.update(APP, app, status=now)


async def replica(cluster, app, is_buggy):
    pods = cluster.cache if is_buggy else await cluster.list("pods/")
    if app and not any(path.startswith("pods/") for path in pods):
        await cluster.create(f"pods/{next(NUMBERS)}")
    await ready(cluster, app)


async def collector(cluster, app, is_buggy):
    if (secret := cluster.cache.get("secrets/key")) and not (app if is_buggy else await cluster.get(APP)):
        await cluster.delete("secrets/key", secret)
    await ready(cluster, app)


async def ignores_errors(cluster, app, is_buggy=True):
    if "secrets/key" in cluster.cache:
        with suppress(*[StatusError] * is_buggy):
            await ready(cluster, app)


BUGS = {
    "endless-writes": timestamp,
    "surplus": replica,
    "wrong-delete": collector,
    "unfinished": ignores_errors,
}


@pytest.mark.full
@pytest.mark.parametrize("rule", BUGS)
async def test_a_bug_is_found_and_its_token_reproduces_it(rule, autojump_clock):
    controller = partial(BUGS[rule], is_buggy=True)
    [finding] = (await search(controller)).failures
    [again] = (await search(controller, replay=Replay.from_token(finding.replay))).failures
    assert finding.kind == again.kind == rule
    assert "in TestReady" in str(finding)
    assert "/registry" not in str(finding)


@pytest.mark.parametrize("rule", BUGS)
async def test_the_fixed_controller_passes_all_faults(rule, autojump_clock):
    assert signs(await search(partial(BUGS[rule], is_buggy=False))) == {"✓"}


@pytest.mark.parametrize("is_locked", [False, True])
async def test_a_patch_from_a_stale_cache_must_not_erase_an_entry(is_locked, autojump_clock):
    async def registers(cluster, app):
        newest = max(cluster.cache, default=APP)
        if app and newest != APP and newest not in app["pods"]:
            await cluster.update(
                APP, app if is_locked else await cluster.get(APP), pods=[*app["pods"], newest]
            )

    async def adds_pods(cluster):
        await cluster.create(APP, pods=[])
        await trio.sleep(2)
        await cluster.create("pods/a")
        await cluster.create("pods/b")

    result = await search(registers, {"TestAdd": adds_pods}, faults=["lag"])
    assert [each.kind for each in result.failures] == ([] if is_locked else ["stale-write"])


async def test_the_next_fault_does_not_hide_an_ignored_error(autojump_clock):
    async def cleans_up(cluster, _):
        if (secret := await cluster.get("secrets/key")) and "status" not in (app := await cluster.get(APP)):
            with suppress(StatusError):
                await cluster.delete("secrets/key", secret)
            await ready(cluster, app)

    async def is_clean(cluster):
        await gets_ready(cluster)
        assert not await cluster.get("secrets/key")

    result = await search(cleans_up, {"TestClean": is_clean}, faults=["timeout"])
    assert any("Secret key is left over" in each.headline for each in result.failures)


@pytest.mark.full
@pytest.mark.parametrize("period", [None, 0.5, 1.2, 1.7])
async def test_a_slow_write_loop_is_distinguished_from_a_timer(period, autojump_clock):
    async def flips(cluster, app):
        while app:
            await trio.sleep(period or 0.19)
            current = await cluster.get(APP)
            await cluster.update(APP, current, status=not current.get("status"))
            if not period:
                return

    async def keeps_running(cluster):
        await creates(cluster)
        await trio.sleep(15)

    assert signs(await search(flips, {"TestStay": keeps_running}, faults=["lag"])) == {"✓" if period else "✗"}


async def test_a_test_with_a_short_timeout_is_not_a_bug(capsys, autojump_clock):
    assert signs(await search(ready, {"TestHasty": partial(gets_ready, seconds=0.1)})) == {"✓"}
    assert "1 test passed only with more time" in capsys.readouterr().out


async def test_the_controller_is_not_blamed_for_what_a_test_writes_from_a_stale_cache(autojump_clock):
    async def copies(cluster):
        await cluster.create("secrets/key")
        await cluster.create(APP, spec="secrets/key" in cluster.cache)
        assert (await cluster.get(APP))["spec"]

    result = await search(ready, {"TestCopy": copies}, faults=["lag"])
    assert (result.failures, [each.kind for each in result.warnings]) == ([], ["flaky"])


async def test_a_controller_may_retry_after_30_seconds(autojump_clock):
    async def slow(cluster, app):
        await ignores_errors(cluster, app)
        return 30

    assert signs(await search(slow, {"TestLong": partial(gets_ready, seconds=25)}, faults=["timeout"])) == {
        "✓"
    }


async def test_faults_also_hit_a_controllers_delayed_write(autojump_clock):
    async def delayed(cluster, app):
        if "secrets/key" in cluster.cache:
            await trio.sleep(2)
            await ignores_errors(cluster, app)

    assert signs(await search(delayed, faults=["timeout"])) == {"✗"}


async def test_a_read_only_tests_failure_counts_against_the_previous_test(autojump_clock):
    async def prepares(cluster):
        await creates(cluster)
        await cluster.create("secrets/key")

    tests = {"TestA": prepares, "TestB": checks}
    [finding] = (await search(ignores_errors, tests, faults=["timeout"])).failures
    assert signs(await search(ignores_errors, tests, replay=Replay.from_token(finding.replay))) == {"✗"}


async def test_a_failure_that_no_rule_explains_is_inconclusive(capsys, autojump_clock):
    async def counts_revisions(cluster):
        await gets_ready(cluster)
        assert (await cluster.get(APP))["revision"] == 3, "one write too many"

    result = await search(ready, {"TestCount": counts_revisions}, faults=["conflict"])
    assert (
        "? an update has a conflict   TestCount fails, but no rule detects a bug" in capsys.readouterr().out
    )
    assert result.has_judged_no_fault
    [trace] = map(str, result.failed_tests)
    assert "another client wrote the object first  [conflict]" in trace
    assert trace.endswith("test  | one write too many\nRepeat it:  conflict::.:TestCount")


@pytest.mark.full
@pytest.mark.parametrize("verbose", [False, True])
async def test_values_are_shown_on_request_but_never_those_of_a_secret(verbose, autojump_clock):
    async def rotates(cluster, app):
        if (secret := await cluster.get("secrets/key")) and secret["data"] == "old-secret":
            await cluster.update("secrets/key", secret, data="new-secret")
            await ignores_errors(cluster, app)

    [finding] = (await search(rotates, faults=["timeout"], verbose=verbose, first=True)).failures
    assert "update Secret key: data" in str(finding)
    assert "-secret" not in str(finding)
    assert ('status = "ready"' in str(finding)) == verbose


async def test_an_allowed_rule_only_warns(autojump_clock):
    result = await search(ignores_errors, faults=["timeout"], allow=["unfinished"])
    assert (signs(result), result.failures) == ({"!"}, [])


async def test_faults_skipped_for_lack_of_time_are_not_marked_as_passed(autojump_clock):
    result = await search(ready, seconds=0.1)
    assert (signs(result), result.has_judged_no_fault) == ({"-"}, True)


async def test_a_run_whose_envtest_does_not_start_is_repeated(autojump_clock):
    starts = itertools.cycle([True, False])

    class Unlucky(Suite):
        async def run(self, *arguments):
            return await super().run(*arguments) if next(starts) else SuiteRun({})

    assert signs(await search_suite(Unlucky(ready, {"TestReady": gets_ready}))) == {"✓"}


async def test_a_test_is_recognized_while_the_controller_is_still_busy_with_the_previous_one(autojump_clock):
    async def counts(cluster, app):
        if app:
            await trio.sleep(0.15)
            await cluster.update(APP, app, status={str(next(NUMBERS)): 1})

    tests = {"TestA": creates, "TestB": lambda cluster: cluster.create("apps/other")}
    run = await Suite(counts, tests).run(Package(".", (), ".", {}, ""), SuitePlan(), (), 0)
    assert run.tests["TestB"].inputs == [WriteSignature(Verb.CREATE, "apps")]


async def test_a_suite_without_a_cache_is_rejected(autojump_clock):
    suite = Suite(ready, {"TestCreate": creates}, watched=())
    with pytest.raises(ExploreError, match=r"no controller watches.*#start-a-manager"):
        await search_suite(suite)


@pytest.mark.parametrize(("passed", "has_no_verdict"), [(1, True), (2, False)])
def test_a_search_has_no_verdict_if_most_of_the_tried_faults_have_none(passed, has_no_verdict):
    result = SuiteResult(None, print)
    doubts = [{(".", "TestIt"): Doubt("it fails")}] * 2 + [{}] * passed
    result.row_states = {
        n: RowState("lag", "", hits=1, tests=1, doubts=each) for n, each in enumerate(doubts)
    }
    result.row_states["untried"] = RowState("conflict", "")
    result.end_table()
    assert (result.has_judged_no_fault, result.has_no_verdict) == (False, has_no_verdict)
