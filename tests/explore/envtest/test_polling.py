"""Controllers that write while the test runs, because they poll something that the test changes."""

from contextlib import suppress
from functools import partial

import pytest
import trio

from rusd.explore.envtest.plan import KubeFault, Replay, SuitePlan, WritePosition
from rusd.rpc.grpc import StatusError
from tests.explore.envtest.simulated import (
    APP,
    OWNED,
    POD,
    Suite,
    creates,
    search,
    search_suite,
    signs,
    until,
)

pytestmark = pytest.mark.full


async def polls(cluster, app, *, metadata=OWNED, drops=""):
    """Report waiting for a database, store its address in a Secret, and then report being ready."""
    if not app or app.get("status") == "ready":
        return None
    if "status" not in app:
        await cluster.update(APP, app, status="waiting")
    if "is up" not in cluster.notes:
        return 0.5
    with suppress(*[StatusError] * (drops == "create")):
        if not await cluster.get("secrets/shop"):
            await cluster.create("secrets/shop", metadata)
    with suppress(*[StatusError] * (drops == "status")):
        await cluster.update(APP, await cluster.get(APP), status="ready")
    return None


async def starts_database(cluster, *, cleans_up=True):
    async def is_ready():
        return (await cluster.get(APP)).get("status") == "ready" and await cluster.get("secrets/shop")

    await creates(cluster)
    cluster.notes["is up"] = True
    try:
        await until(is_ready)
    except trio.TooSlowError:
        if cleans_up:
            await cluster.delete(APP, await cluster.get(APP))
        raise
    await cluster.delete(APP, await cluster.get(APP))


TESTS = {"TestDatabase": starts_database}


@pytest.mark.parametrize(
    ("metadata", "drops", "words"),
    [
        (OWNED, "create", "one Secret is missing"),
        ({}, "create", "one Secret is missing"),
        (OWNED, "status", "status of App"),
    ],
    ids=["a child", "an object without an owner", "a status update that also failed in the window"],
)
async def test_a_dropped_error_is_found(metadata, drops, words, autojump_clock):
    suite = Suite(partial(polls, metadata=metadata, drops=drops), TESTS, watched=["apps"])
    [finding] = (await search_suite(suite, faults=["timeout"])).failures
    assert words in finding.headline
    assert {line.actor for line in finding.lines if line.fault} == {"controller"}


async def test_a_token_reproduces_the_dropped_error(autojump_clock):
    replay = Replay.from_token("timeout.lost::.:TestDatabase")
    assert signs(await search(partial(polls, drops="create"), TESTS, replay=replay)) == {"✗"}


async def test_a_correct_controller_passes_with_all_its_writes(autojump_clock):
    [row] = (await search(polls, TESTS, faults=["timeout"])).rows()
    assert (row.sign, row.text) == ("✓", "6 writes")


async def test_a_controller_that_retries_after_30_seconds_is_not_reported_as_a_bug(autojump_clock):
    async def waits_long(cluster, app):
        try:
            return await polls(cluster, app)
        except StatusError:
            return 30 if "is up" in cluster.notes else 0.1

    assert signs(await search(waits_long, TESTS, faults=["timeout"])) == {"?"}


async def test_a_test_that_cannot_be_blocked_after_the_fault_is_inconclusive(autojump_clock):
    tests = {"TestDatabase": partial(starts_database, cleans_up=False)}
    assert signs(await search(partial(polls, drops="create"), tests, faults=["timeout"])) == {"?"}


async def test_without_a_dump_writes_by_an_unknown_author_are_counted_as_untried(autojump_clock):
    result = await search_suite(Suite(polls, TESTS, has_dumps=False), faults=["timeout"])
    [row] = result.rows()
    assert (row.sign, result.has_judged_no_fault) == ("?", False)
    assert row.text.startswith("2 writes passed; 1 write not tried, because the author may be the test")


async def test_a_delayed_write_by_the_test_is_never_failed(autojump_clock):
    async def makes_pod(cluster, app):
        if app and not await cluster.get(POD):
            await cluster.create(POD, OWNED)

    async def is_kubelet(cluster):
        await creates(cluster)
        await trio.sleep(1)
        await cluster.update(POD, await cluster.get(POD), status="running")

    result = await search(makes_pod, {"TestPod": is_kubelet}, faults=["timeout", "conflict"])
    assert [row.sign for row in result.rows()] == ["✓", "-"]


async def test_a_write_by_the_api_server_does_not_start_the_pause(autojump_clock):
    seconds = []

    async def test(cluster):
        await creates(cluster)
        for metadata in ({"managedFields": [{"manager": "kube-apiserver"}]}, {}):
            began = trio.current_time()
            await cluster.create(f"namespaces/{len(seconds)}", metadata)
            seconds.append(round(trio.current_time() - began))

    polled = frozenset([WritePosition("TestIt", 1, None)])
    plan = SuitePlan(KubeFault.LOST, tests={"TestIt": 0}, polled=polled, pause_after=1, pause_seconds=9)
    suite = Suite(polls, {"TestIt": test})
    await suite.run(*await suite.find_packages(None), plan, (), 60)
    assert seconds == [0, 9]
