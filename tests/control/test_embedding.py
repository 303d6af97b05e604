"""Using the parts of the control API in a program that serves calls or commands itself."""

import json

import pytest
import trio
import trio.testing

from rusd.control import Control, ControlHooks, Faults, LeaseClock
from rusd.control.api import ControlApi
from rusd.control.routes import Routes, commands_of
from rusd.environment import RealClock
from rusd.rpc.net import HttpRequest
from rusd.testing import InlineThreads
from tests.support.inprocess import running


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
    control = Control(None, faults, LeaseClock(faults.clock))
    api = ControlApi(Routes(faults, control.data, commands_of(control)), "secret", [])
    headers = [(b"host", b"localhost"), (b"authorization", b"Bearer secret")]
    response = await api(HttpRequest("GET", path, headers, b"", ""))
    with trio.testing.assert_checkpoints():
        parts = [part async for part in response.body]
    assert max(part.count(b"action 9") for part in parts) < 50
    if path == "/timeline":
        assert json.loads(b"".join(parts)) == faults.timeline.json()
    else:
        assert b"".join(parts).decode() == f"{faults.timeline}\n"
