"""Downgrades: which requests are valid, and what they do."""

from typing import Any

import pytest
import trio

from etcdpb.rpc_pb2 import DowngradeRequest
from tests.support.cluster import Machine, running_cluster

INVALID = ("INVALID_ARGUMENT", "etcdserver: invalid downgrade target version")
WRONG = ("INVALID_ARGUMENT", "etcdserver: wrong downgrade target version format")
BUSY = ("FAILED_PRECONDITION", "etcdserver: cluster has a downgrade job in progress")


def request(action: str, version: str = "") -> DowngradeRequest:
    return DowngradeRequest(action=DowngradeRequest.DowngradeAction.Value(action), version=version)


async def downgrade(machine: Machine, action: str, version: str = "") -> str:
    response = await machine.call("Maintenance/Downgrade", request(action, version))
    assert response.header.revision
    assert response.header.member_id == machine.id
    return str(response.version)


async def refusal(machine: Machine, action: str, version: str = "") -> tuple[str, str]:
    return await machine.refused("Maintenance/Downgrade", request(action, version))


async def seen_by(machine: Machine) -> tuple[bool, str, str]:
    status = await machine.status()
    assert status.HasField("downgradeInfo")
    return status.downgradeInfo.enabled, status.downgradeInfo.targetVersion, status.storageVersion


@pytest.mark.parametrize(
    ("version", "answer"),
    [
        ("3.6.0", None),
        ("3.6", None),
        ("3.6.12-rc.1", None),
        ("3.7.0", INVALID),
        ("3.5.0", INVALID),
        ("4.5.0", INVALID),
        ("3", WRONG),
        ("", WRONG),
        ("v3.6.0", WRONG),
        ("three", WRONG),
    ],
)
async def test_only_the_previous_minor_version_is_a_valid_target(
    version: str, answer: tuple[str, str] | None, autojump_clock: Any
) -> None:
    async with running_cluster("a") as cluster:
        if answer is None:
            assert await downgrade(cluster["a"], "VALIDATE", version) == "3.7"
            return
        for action in ("VALIDATE", "ENABLE"):
            assert await refusal(cluster["a"], action, version) == answer
        assert await seen_by(cluster["a"]) == (False, "", "3.7.0")


async def test_a_downgrade_lowers_the_cluster_version_and_cancelling_restores_it(
    autojump_clock: Any,
) -> None:
    async with running_cluster("a", "b", "c") as cluster:
        leader, (follower, other) = await cluster.leader(), await cluster.followers()
        assert await downgrade(follower, "ENABLE", "3.6") == "3.7"
        for action in ("VALIDATE", "ENABLE"):
            assert await refusal(other, action, "3.6.0") == BUSY
        await trio.sleep(5)
        for machine in (leader, follower, other):
            assert await seen_by(machine) == (True, "3.6.0", "3.6.0")
            assert machine.sink.events("The server is ready to downgrade")
            updates = machine.sink.events("updated storage version")
            assert [line["new-storage-version"] for line in updates] == ["3.7.0", "3.6.0"]
        assert await refusal(other, "VALIDATE", "3.6.0") == INVALID  # it is there already
        await trio.sleep(10)
        assert leader.sink.events("remotes server has mismatching etcd version")

        await cluster.stop(other.name)
        await cluster.start(other.name)
        assert await seen_by(other) == (True, "3.6.0", "3.6.0")
        assert await downgrade(other, "CANCEL") == "3.6"
        await trio.sleep(5)
        assert await seen_by(follower) == (False, "", "3.7.0")


async def test_cancelling_without_a_downgrade_is_not_an_error(autojump_clock: Any) -> None:
    async with running_cluster("a") as cluster:
        assert await downgrade(cluster["a"], "CANCEL") == "3.7"
        (line,) = cluster["a"].sink.events("failed to cancel downgrade")
        assert line["error"] == "etcdserver: no inflight downgrade job"


async def test_a_downgrade_ends_when_all_members_run_the_older_version(
    autojump_clock: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with running_cluster("a", downgrade_check_time=20) as cluster:
        await downgrade(cluster["a"], "ENABLE", "3.6")
        await trio.sleep(5)
        monkeypatch.setattr("rusd.server.background.cluster_version.ETCD_VERSION", "3.6.13")
        await trio.sleep(13)
        assert await seen_by(cluster["a"]) == (True, "3.6.0", "3.6.0")
        await trio.sleep(3)
        assert await seen_by(cluster["a"]) == (False, "", "3.6.0")
        assert cluster["a"].sink.events("the cluster has been downgraded")
