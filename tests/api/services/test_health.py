"""The standard health service."""

import pytest
import trio
import trio.testing

from etcdpb.health_pb2 import HealthCheckRequest, HealthCheckResponse, HealthListRequest
from rusd.rpc.grpc import Code, StatusError
from tests.support.inprocess import running


async def test_the_server_is_the_only_service_and_is_serving() -> None:
    async with running() as etcd:
        response = await etcd.call("Health/Check", HealthCheckRequest())
        assert response.status == HealthCheckResponse.SERVING
        refused = await etcd.refused("Health/Check", HealthCheckRequest(service="etcdserverpb.KV"))
        assert refused == ("NOT_FOUND", "unknown service")
        listed = await etcd.call("Health/List", HealthListRequest())
        assert {name: entry.status for name, entry in listed.statuses.items()} == {"": 1}


async def test_a_health_watch_stays_open() -> None:
    async with running() as etcd:
        for service, status in (
            ("", HealthCheckResponse.SERVING),
            ("x", HealthCheckResponse.SERVICE_UNKNOWN),
        ):
            async with etcd.open("Health/Watch", HealthCheckRequest(service=service)) as stream:
                assert (await stream.receive()).status == status
                assert await stream.is_silent()


async def test_a_health_watch_does_not_keep_a_server_from_stopping() -> None:
    async with running() as etcd, etcd.open("Health/Watch", HealthCheckRequest()) as stream:
        await stream.receive()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(etcd.server.drain, 3600.0)  # the clock is frozen, so this time never elapses
            await trio.testing.wait_all_tasks_blocked()
            assert not nursery.child_tasks, "the server waits for the watch"
        with pytest.raises(StatusError) as ended:
            await stream.receive()
        assert ended.value.code == Code.UNAVAILABLE
