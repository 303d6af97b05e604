"""Symptoms of one mistake are reported as one bug, named after its cause.  Released names keep working."""

from contextlib import suppress
from functools import partial

import pytest

from rusd.explore.envtest.plan import KubeFault, Replay
from rusd.explore.findings.baseline import Baseline
from rusd.explore.findings.summary import last_line
from rusd.explore.frontends.flags import parse_flags
from rusd.explore.rules.failure import Advice
from rusd.rpc.grpc import StatusError
from tests.explore.envtest.simulated import APP, OWNED, POD, ConflictError, creates, search, signs, until

pytestmark = pytest.mark.full

CHILDREN = (POD, "secrets/shop")


async def creates_blindly(cluster, app):
    """Treat AlreadyExists as an error.  A missing Pod changes more fields than the test's clean-up does."""
    if app and "deletionTimestamp" in app["metadata"]:
        await cluster.delete(APP, app)
    elif app and "status" not in app:
        try:
            await cluster.create("secrets/shop", OWNED)
        except ConflictError:
            return 3
        await cluster.create(POD, OWNED, spec=dict.fromkeys("abcdefghijklmnop", 1))
        await cluster.update(APP, app, status="ready")
    return None


async def finalizes(cluster, _, *, trusts_cache=False, removes_finalizer_first=False):
    """Create two child objects, and delete them in a finalizer."""
    app = await cluster.get(APP)
    if app and "deletionTimestamp" not in app["metadata"]:
        for path in CHILDREN:
            if not await cluster.get(path):
                await cluster.create(path, OWNED)
    elif app:
        if removes_finalizer_first:
            await cluster.delete(APP, app)
        for path in CHILDREN:
            if child := cluster.cache.get(path) if trusts_cache else await cluster.get(path):
                await cluster.delete(path, child)
        if not removes_finalizer_first:
            await cluster.delete(APP, app)


async def creates_and_deletes(cluster, gone=(APP, *CHILDREN)):
    async def are_gone():
        return not [path for path in gone if await cluster.get(path)]

    await creates(cluster)
    await until(partial(cluster.get, POD))
    await cluster.mark_deleted(APP, await cluster.get(APP), ["example.com/children"])
    await until(are_gone)


TESTS = {"TestLife": creates_and_deletes}
TRUSTS_CACHE = partial(finalizes, trusts_cache=True)


async def search_blind_creation(**settings):
    tests = {"TestLife": partial(creates_and_deletes, gone=[APP])}
    return await search(creates_blindly, tests, faults=["timeout"], **settings)


async def test_a_non_idempotent_create_is_reported_with_the_missing_child(autojump_clock):
    [finding] = (await search_blind_creation()).failures
    assert finding.headline.startswith(
        "each reconcile fails to create Secret shop, which already exists, so one Pod is missing"
    )
    assert Advice.CREATE_AGAIN in finding.advice
    assert "This covers only the controllers that the tests start." in str(finding)


async def test_a_finalizer_removed_before_the_clean_up_is_reported(autojump_clock):
    [finding] = (
        await search(partial(finalizes, removes_finalizer_first=True), TESTS, faults=["timeout"])
    ).failures
    assert finding.headline.startswith("the finalizer of App shop is removed too early, so ")
    assert Advice.FINALIZER_LAST in finding.advice


async def test_two_children_that_one_finalizer_leaves_behind_are_one_bug(autojump_clock):
    result = await search(TRUSTS_CACHE, TESTS, faults=["lag"])
    bug_rows = [row.text for row in result.rows() if row.sign == "✗"]
    assert sorted('same bug as for "the cache of ' in text for text in bug_rows) == [False, True]
    assert last_line(result).startswith("1 bug: ")
    assert Advice.STALE_READ in result.failures[0].advice


async def test_a_step_that_is_skipped_after_a_timeout_and_after_a_conflict_is_one_bug(autojump_clock):
    async def marks_once(cluster, app):
        """Mark the Secret only in the reconcile pass that changed it."""
        if app and (secret := await cluster.get("secrets/shop"))["data"] != app["data"]:
            changed = await cluster.update("secrets/shop", secret, data=app["data"])
            await cluster.get(APP)
            with suppress(ConflictError, StatusError):
                await cluster.update(
                    "secrets/shop", cluster.cache.get("secrets/shop", secret), mark=changed["data"]
                )

    async def changes_data(cluster):
        await cluster.create("secrets/shop", data="old")
        await cluster.create(APP, data="new")
        assert (await cluster.get("secrets/shop")).get("mark")

    result = await search(marks_once, {"TestMark": changes_data}, faults=["lag", "timeout"])
    assert [row.title for row in result.rows() if row.sign == "✗"] == [
        "the cache of Secrets lags",
        "a write times out",
    ]
    assert len(result.failures) == 1


async def test_a_step_that_is_skipped_after_a_timeout_and_after_a_second_create_is_one_bug(autojump_clock):
    async def restarts_once(cluster, app):
        """Change the Pod only in the reconcile pass that changed the app's status."""
        if app:
            if has_changed := app.get("status") != app["data"]:
                await cluster.update(APP, app, status=app["data"])
            if not (pod := cluster.cache.get(POD)):
                await cluster.create(POD, OWNED, data=app["data"])
            elif has_changed:
                await cluster.update(POD, pod, data=app["data"])

    async def changes_data(cluster):
        async def has_new_data():
            return (await cluster.get(POD) or {}).get("data") == "new"

        await cluster.create(APP, data="old")
        await cluster.update(APP, await cluster.get(APP), data="new")
        await until(has_new_data)

    result = await search(restarts_once, {"TestRestart": changes_data}, faults=["lag", "timeout"])
    bug_rows = [row.title for row in result.rows() if row.sign == "✗"]
    assert (bug_rows, len(result.failures)) == (["the cache of Pods lags", "a write times out"], 1)


# -- compatibility with earlier releases


def baseline_with(*lines):
    return Baseline("known", entries={line: number for number, line in enumerate(lines, 1)})


@pytest.mark.parametrize(
    ("lines", "new_bugs"),
    [
        (["unfinished: Pod", "unfinished: Secret [lag]"], []),
        (["unfinished: Pod [lag]", "unfinished: Secret [error]"], ["Secret shop is left over"]),
    ],
    ids=["0.4.0 and 0.5.0", "a new symptom"],
)
async def test_each_symptom_of_a_bug_keeps_its_baseline_line(lines, new_bugs, autojump_clock):
    result = await search(TRUSTS_CACHE, TESTS, faults=["lag"], baseline=baseline_with(*lines))
    assert [each.headline.split(", ")[1].removeprefix("so ") for each in result.failures] == new_bugs


@pytest.mark.parametrize("line", ["unfinished: App [error]", "unfinished: Pod [error]"])
async def test_a_baseline_that_calls_the_owner_left_over_still_accepts_the_missing_child(
    line, autojump_clock
):
    result = await search_blind_creation(baseline=baseline_with(line))
    assert (result.failures, [*result.accepted.values()]) == ([], [line])


async def test_an_allowed_bug_with_two_symptoms_is_one_warning(autojump_clock):
    result = await search(TRUSTS_CACHE, TESTS, faults=["lag"], allow=["unfinished"])
    assert (signs(result), result.failures, len(result.warnings)) == ({"✓", "!"}, [], 1)


@pytest.mark.parametrize(
    ("token", "fault"),
    [
        ("lag:pods:.:TestA", KubeFault.LAG),
        ("lag+:example.com/apps:internal/controller:App scales: up", KubeFault.LAG),
        ("lag.echo:pods:.:TestA", KubeFault.ECHO),
        ("relist::.:TestA", KubeFault.RELIST),
        ("timeout.lost::.:TestA", KubeFault.LOST),
        ("timeout.applied::.#2:TestA/one", KubeFault.APPLIED),
        ("conflict::.:TestA", KubeFault.CONFLICT),
        ("conflict.test::.:TestA", KubeFault.RACE),
    ],
)
def test_a_released_token_names_the_same_fault(token, fault):
    replay = Replay.from_token(token)
    assert (replay.fault, str(replay)) == (fault, token)


@pytest.mark.parametrize(
    "name",
    ["endless-writes", "surplus", "wrong-delete", "stale-write", "unfinished", "bad-error-path", "flaky"],
)
def test_a_released_rule_can_be_allowed(name):
    assert name in parse_flags(["--envtest", "go test", "--allow", name]).allow
