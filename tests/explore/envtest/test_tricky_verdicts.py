"""Correct controllers that look wrong only under envtest, and bugs that are easy to miss."""

import itertools
import random
from contextlib import suppress
from functools import partial

import pytest
import trio

from rusd.explore.findings.baseline import Baseline
from rusd.explore.rules.failure import Advice
from rusd.rpc.grpc import StatusError
from tests.explore.envtest.simulated import (
    APP,
    OWNED,
    POD,
    Suite,
    checks,
    creates,
    gets_ready,
    ready,
    search,
    search_suite,
    signs,
    until,
)


async def finalizes(cluster, _, *, trusts_cache=False, drops_error=False):
    """Create a Pod, delete it in a finalizer, and wait while it is terminating."""
    app, pod = await cluster.get(APP), cluster.cache.get(POD) if trusts_cache else await cluster.get(POD)
    if app and "deletionTimestamp" not in app["metadata"]:
        if not await cluster.get(POD):
            await cluster.create(POD, OWNED)
        return
    if app and pod and "deletionTimestamp" not in pod["metadata"]:
        with suppress(*[StatusError] * drops_error):
            await cluster.delete_pod(POD, pod)
        pod = None
    if app and not pod:
        await cluster.delete(APP, app)


async def deletes_app(cluster):
    async def are_gone():
        return not (await cluster.get(POD) or await cluster.get(APP))

    await creates(cluster)
    await until(partial(cluster.get, POD))
    await cluster.mark_deleted(APP, await cluster.get(APP), ["example.com/pod"])
    await until(are_gone)


async def test_no_fault_interrupts_a_deletion_between_its_two_writes(autojump_clock):
    assert signs(await search(finalizes, {"TestGo": deletes_app}, faults=["timeout"])) == {"✓"}


@pytest.mark.full
async def test_one_symptom_with_two_causes_has_two_traces_each_with_its_own_advice(autojump_clock):
    controller = partial(finalizes, trusts_cache=True, drops_error=True)
    result = await search(controller, {"TestGo": deletes_app}, faults=["lag", "timeout"])
    assert all("Pod shop is left over" in each.headline for each in result.failures)
    assert {each.faults[0]: Advice.STALE_READ in each.advice for each in result.failures} == {
        "lag": True,
        "timeout": False,
    }
    assert result.is_same_entry("unfinished: Pod", "unfinished: Pod [lag]")
    result.baseline = Baseline("known", entries={"unfinished: Pod [error]": 1})
    assert [each.faults[0] for each in result.failures] == ["lag"]


async def test_waiting_for_a_kubernetes_finalizer_is_inconclusive(capsys, autojump_clock):
    async def starts_over(cluster, app):
        if app and not await cluster.get("secrets/claim"):
            try:
                await cluster.create("secrets/claim")
            except StatusError:
                if claim := await cluster.get("secrets/claim"):
                    await cluster.mark_deleted("secrets/claim", claim, ["kubernetes.io/pvc-protection"])
                raise
        if app and "deletionTimestamp" not in (await cluster.get("secrets/claim"))["metadata"]:
            await ready(cluster, app)

    assert signs(await search(starts_over, faults=["timeout"])) == {"?"}
    assert "Secret claim is terminating, and only a real cluster would remove it" in capsys.readouterr().out


async def test_waiting_for_a_kubelet_to_make_a_pod_ready_is_inconclusive(capsys, autojump_clock):
    async def replaces(cluster, app):
        pod = await cluster.get(POD)
        if app and not pod:
            await cluster.create(POD)
        elif app and "status" in pod:
            try:
                await ready(cluster, app)
            except StatusError:
                await cluster.update(
                    POD, {"kind": "Pod", "metadata": pod["metadata"], "revision": pod["revision"]}, spec=2
                )

    async def is_kubelet(cluster):
        await creates(cluster)
        await cluster.update(POD, await cluster.get(POD), status="running")
        await checks(cluster)

    assert signs(await search(replaces, {"TestPod": is_kubelet}, faults=["timeout"])) == {"?"}
    assert "Pod shop changed after the test set its status" in capsys.readouterr().out


async def test_a_worker_blocked_by_the_suite_is_not_reported_as_a_missing_retry(capsys, autojump_clock):
    async def tells_test(cluster, app):
        if app:
            try:
                await ready(cluster, app)
            finally:
                await cluster.notes["passes"].send(None)

    async def receives_once(cluster):
        cluster.notes["passes"], passes = trio.open_memory_channel(0)
        await creates(cluster)
        await passes.receive()
        assert "status" in await cluster.get(APP)

    assert signs(await search(tells_test, {"TestOnce": receives_once}, faults=["timeout"])) == {"?"}
    assert "whose worker waits at suite_test.go:7" in capsys.readouterr().out


@pytest.mark.parametrize("is_buggy", [True, False])
async def test_ready_after_a_dropped_error_is_a_bug_although_the_test_fails_at_once(is_buggy, autojump_clock):
    async def reports(cluster, app):
        if app and "status" not in app:
            with suppress(*[StatusError] * is_buggy):
                if not await cluster.get("secrets/shop"):
                    await cluster.create("secrets/shop", OWNED)
            await ready(cluster, app)

    async def checks_once(cluster):
        await creates(cluster)
        try:
            await checks(cluster)
            assert await cluster.get("secrets/shop")
        finally:
            await cluster.delete(APP, await cluster.get(APP))

    result = await search(reports, {"TestOnce": checks_once}, faults=["timeout"])
    assert signs(result) == {"✗" if is_buggy else "✓"}


@pytest.mark.parametrize("is_sorted", [False, True])
async def test_a_list_in_map_order_is_a_write_loop_even_if_the_order_mostly_repeats(
    is_sorted, autojump_clock
):
    rng = random.Random(1)

    async def fills(cluster, app):
        env = ["A", "B", "C"] if is_sorted or rng.random() < 0.7 else ["B", "C", "A"]
        if app and not (pod := await cluster.get(POD)):
            await cluster.create(POD, env=env)
        elif app and pod["env"] != env:
            await cluster.update(POD, pod, env=env, restarts=pod.get("restarts", 0) + 1)

    result = await search(fills, {"TestEnv": creates}, faults=["lag"])
    expected = [] if is_sorted else ["reconciles keep changing the order of env in Pod shop"]
    assert [each.headline for each in result.failures] == expected


@pytest.mark.parametrize("progresses", [True, False])
async def test_a_random_order_in_a_status_is_at_most_a_warning(progresses, autojump_clock):
    rng, steps = random.Random(1), iter(range(6))

    async def shuffles(cluster, app):
        if app and (step := next(steps, None)) is not None:
            await cluster.update(APP, app, status={"step": progresses and step, "on": rng.sample("abcde", 5)})

    async def begins(cluster):
        nonlocal steps
        steps = iter(range(6))
        await creates(cluster)

    assert signs(await search(shuffles, {"TestOrder": begins}, faults=["lag"])) == {
        "✓" if progresses else "!"
    }


@pytest.mark.parametrize("is_buggy", [True, False])
async def test_an_id_that_is_replaced_from_a_stale_cache_is_a_warning(is_buggy, autojump_clock):
    volumes = itertools.count()

    async def provisions(cluster, app):
        if app and "status" not in (app if is_buggy else await cluster.get(APP)):
            if "label" not in (current := await cluster.get(APP)):
                await cluster.update(APP, current, label="yes")
            await cluster.update(APP, await cluster.get(APP), status=f"volume-{next(volumes)}")

    result = await search(provisions, faults=["lag"])
    assert (result.failures, len(result.warnings)) == ([], is_buggy)
    assert all("replaces its own status of App shop" in each.headline for each in result.warnings)


async def test_a_test_write_mistaken_for_the_controllers_does_not_fail_a_row(autojump_clock):
    async def expires(cluster, app):
        await ready(cluster, app)
        if secret := await cluster.get("secrets/key"):
            await trio.sleep(1)
            await cluster.delete("secrets/key", secret)

    async def cleans_up(cluster):
        await gets_ready(cluster)
        while await cluster.get("secrets/key"):
            await trio.sleep(0.01)
        try:
            await cluster.delete(APP, await cluster.get(APP))
        except StatusError as error:
            raise AssertionError(error) from None

    assert signs(await search(expires, {"TestTimer": cleans_up}, faults=["timeout"])) == {"✓"}


@pytest.mark.parametrize(
    ("busy_seconds", "retry_seconds", "sign"),
    [(0, 30, "✓"), (2, 30, "✓"), (6, 30, "?"), (0, 3600, "✗"), (2, 3600, "✗"), (6, 3600, "?")],
)
async def test_work_is_unfinished_only_after_30_idle_seconds(
    busy_seconds, retry_seconds, sign, autojump_clock
):
    async def is_slow(cluster, app):
        if not app or await cluster.get("secrets/shop"):
            return None
        began = cluster.notes.setdefault("began", trio.current_time())
        while trio.current_time() < began + busy_seconds:  # this uses up a part of the pause
            await trio.sleep(0.15)
            with suppress(StatusError):
                await cluster.create(f"pods/{trio.current_time() - began:.2f}", OWNED)
        try:
            await cluster.create("secrets/shop", OWNED)
        except StatusError:
            return retry_seconds

    async def has_secret(cluster):
        await creates(cluster)
        await trio.sleep(0.1)
        assert await cluster.get("secrets/shop")

    result = await search_suite(Suite(is_slow, {"TestIt": has_secret}, watched=["apps"]), faults=["timeout"])
    assert signs(result) == {sign}
