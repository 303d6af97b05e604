"""Flaky tests that lose a race against a correct controller or its cache, and their fixed versions."""

import pytest
import trio

from rusd.explore.envtest.plan import Replay
from tests.explore.envtest.simulated import APP, ConflictError, checks, creates, ready, search, signs

pytestmark = pytest.mark.full


async def reads_cache(cluster):
    await creates(cluster)
    await trio.sleep(0.1)
    assert APP in cluster.cache, 'App "shop" not found'


async def reads_cache_after_many_writes(cluster):
    await creates(cluster)
    await checks(cluster)
    for name in "abcdefg":
        await trio.sleep(2)
        await cluster.create(f"secrets/{name}")
    assert "secrets/g" in cluster.cache, 'Secret "g" not found'


async def sleeps_for_controller(cluster):
    await creates(cluster)
    await trio.sleep(0.5)
    assert "status" in await cluster.get(APP)


async def waits_briefly(cluster):
    await creates(cluster)
    for _ in range(8):
        if APP in cluster.cache:
            return
        await trio.sleep(0.1)
    raise AssertionError("no app")


async def waits_briefly_and_sleeps(cluster):
    await waits_briefly(cluster)
    await trio.sleep(2)


async def updates_first_copy(cluster):
    await cluster.update(APP, await cluster.create(APP), label="gold")


async def label(cluster):
    await cluster.update(APP, await cluster.get(APP), label="gold")


async def updates(cluster):
    await creates(cluster)
    await trio.sleep(0.3)
    await label(cluster)


async def updates_with_retry(cluster):
    try:
        await updates(cluster)
    except ConflictError:
        await label(cluster)


async def updates_when_ready(cluster):
    await creates(cluster)
    await checks(cluster)
    await label(cluster)


FLAKY = {
    reads_cache: ("lag", 'it reads App shop from the cache, which is missing its own "create"'),
    reads_cache_after_many_writes: (
        "lag",
        'it reads Secret g from the cache, which is missing its own "create"',
    ),
    sleeps_for_controller: (
        "lag",
        'it checks only once, while the cache is still missing its own "create App shop"',
    ),
    updates: (
        "conflict",
        "its update of App shop conflicts with the controller's write of the status, and gets 409",
    ),
}


@pytest.mark.parametrize("test", FLAKY)
async def test_a_flaky_test_is_named_in_a_warning(test, capsys, autojump_clock):
    fault, headline = FLAKY[test]
    result = await search(ready, {"TestRace": test}, faults=[fault])
    assert (result.failures, [each.headline for each in result.warnings]) == ([], [headline])
    assert "  ! TestRace is flaky " in capsys.readouterr().out
    assert signs(result) == {"✓", "!"}


@pytest.mark.parametrize(
    ("error", "headline"),
    [
        ('App.example.com "shop" not found', "it reads App shop"),
        ('cannot be fulfilled on apps.example.com "shop": the object has been modified', "it reads App shop"),
        ('configmaps "shop" not found', "it checks only once"),
        ('deployments.apps "shop" not found', "it checks only once"),
        ('App "shop-2" not found, but Secret "shop" was', "it checks only once"),
    ],
)
async def test_the_cache_is_blamed_only_for_the_object_that_the_error_names(error, headline, autojump_clock):
    async def test(cluster):
        await creates(cluster)
        await trio.sleep(0.1)
        assert APP in cluster.cache, error

    [warning] = (await search(ready, {"TestRace": test}, faults=["lag"])).warnings
    assert warning.headline.startswith(headline)


@pytest.mark.parametrize(
    ("test", "fault"), [(reads_cache, "lag"), (updates, "conflict"), (updates_first_copy, "conflict")]
)
async def test_the_replay_command_for_a_flaky_test_fails(test, fault, autojump_clock):
    [warning] = (await search(ready, {"TestRace": test}, faults=[fault])).warnings
    assert warning.command == f"{warning.replay} --strict flaky"
    again = await search(
        ready, {"TestRace": test}, replay=Replay.from_token(warning.replay), strict=["flaky"]
    )
    assert [each.headline for each in again.failures] == [warning.headline]


@pytest.mark.parametrize(
    "test", [waits_briefly, waits_briefly_and_sleeps, updates_with_retry, updates_when_ready]
)
async def test_a_test_that_waits_or_retries_is_not_flaky(test, autojump_clock):
    assert signs(await search(ready, {"TestRace": test}, faults=["lag", "conflict"])) == {"✓"}


async def test_a_failure_in_gomegas_consistently_is_inconclusive_and_not_flaky(autojump_clock):
    async def degrades(cluster, app):
        status = "ready" if "secrets/key" in cluster.cache else "degraded"
        if app and app.get("status") != status:
            await cluster.update(APP, app, status=status)

    async def stays_ready(cluster):
        await cluster.create("secrets/key")
        await creates(cluster)
        for _ in range(30):
            assert (await cluster.get(APP)).get("status") != "degraded", "Failed after 0.001s."
            await trio.sleep(0.1)

    assert signs(await search(degrades, {"TestSteady": stays_ready}, faults=["lag"])) == {"✓", "?"}


async def test_a_flaky_test_is_reported_even_if_its_row_has_a_bug(autojump_clock):
    async def stamps(cluster, app):
        if app and app.get("status") != (now := f"10:00:{int(trio.current_time()) % 60:02}"):
            await cluster.update(APP, app, status=now)

    result = await search(stamps, {"TestRace": reads_cache}, faults=["lag"], jobs=1)
    assert [each.kind for each in result.findings] == ["endless-writes", "flaky"]
