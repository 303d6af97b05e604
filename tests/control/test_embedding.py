"""Using the parts of the control API in a program that serves calls or commands itself."""

from __future__ import annotations

import json

import pytest
import trio
import trio.testing

import rusd
from etcdpb import rpc_pb2
from rusd.base.logs import make_logger
from rusd.control import Control, ControlHooks, Faults, LeaseClock, find_error
from rusd.control.api import ControlApi, ControlPort
from rusd.environment import RealClock, real_environment
from rusd.rpc.grpc import StatusError
from rusd.rpc.net import HttpRequest
from rusd.testing import InlineThreads, ListSink, local_config
from tests.control.targets import Watches, started
from tests.control.test_api import Api
from tests.support.inprocess import running
from tests.testing.clients import Client


async def test_faults_are_matched_and_then_injected() -> None:
    faults, request = Faults(RealClock()), rpc_pb2.PutRequest(key=b"k")
    faults.fail("KV/Put", find_error("no leader"))
    faults.delay("KV/Put", 0.001, times=1)
    effect = faults.meet("KV/Put", request)
    assert effect.seconds == 0.001
    with pytest.raises(StatusError, match="no leader"):
        await faults.suffer(effect)
    assert faults.meet("KV/Put", request) is None


async def test_a_control_port_serves_an_embedded_server() -> None:
    environment = real_environment(log_sink=ListSink())
    port = ControlPort(":0", "secret", [], environment, make_logger(environment.log_sink, environment.clock))
    async with rusd.serve(local_config(), port.environment) as server, trio.open_nursery() as nursery:
        await nursery.start(port.serve_control, Control(server, port.faults, LeaseClock(environment.clock)))
        assert await trio.to_thread.run_sync(Api(port.url, "secret"), "/compact", {}) == (200, {"result": 1})
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize("value_bytes", [10, 400_000], ids=["whole", "in parts"])
async def test_a_write_is_recorded_as_applied_after_its_client_has_given_up(value_bytes: int) -> None:
    class SlowApplying(ControlHooks):
        may_apply = None

        async def before_apply(self, first_index: int, last_index: int) -> None:
            if self.may_apply is not None:
                delete.cancel()
                await self.may_apply.wait()

    hooks = SlowApplying(Faults(RealClock()))
    async with running(hooks=hooks, threads=InlineThreads()) as etcd:
        for key in (b"k1", b"k2"):
            await etcd.put(key, bytes(value_bytes))
        hooks.may_apply = trio.Event()
        with trio.CancelScope() as delete:
            await etcd.delete(b"k", b"l", prev_kv=True)
        await trio.testing.wait_all_tasks_blocked()
        hooks.may_apply.set()
        await trio.testing.wait_all_tasks_blocked()
        assert "applied at revision 4, but the client had given up" in hooks.faults.timeline


@pytest.mark.parametrize("path", ["/timeline", "/timeline.txt"])
async def test_a_long_timeline_is_sent_in_parts(path: str) -> None:
    faults = Faults(RealClock())
    for number in range(1000):
        faults.note(f"action {number}")
    api = ControlApi(Control(None, faults, LeaseClock(faults.clock)), "secret", [])
    headers = [(b"host", b"localhost"), (b"authorization", b"Bearer secret")]
    response = await api(HttpRequest("GET", path, headers, b"", ""))
    with trio.testing.assert_checkpoints():
        parts = [part async for part in response.body]
    assert max(part.count(b"action 9") for part in parts) < 50
    if path == "/timeline":
        assert json.loads(b"".join(parts)) == faults.timeline.json()
    else:
        assert b"".join(parts).decode() == f"{faults.timeline}\n"


def test_a_proxy_cancels_its_watches() -> None:
    with started("proxy") as proxied, Client(proxied.endpoint) as client, Watches(client, b"a/") as watches:
        assert proxied.call(lambda: proxied.control.proxy.cancel_watches(7)) == 1
        assert watches.next().compact_revision == 7
