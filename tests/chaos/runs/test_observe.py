"""What the tool sees of the cluster, and of itself."""

import copy

import pytest
import trio
from trio.testing import MockClock, wait_all_tasks_blocked

from chaos.checkers.durability import longest_pause
from chaos.checkers.judge import has_failed
from chaos.checkers.log import build
from chaos.clients.client import opened
from chaos.clients.session import Session
from chaos.clients.watching import Watcher
from chaos.history import FAILED, UNKNOWN, Delivery, Fault, Recorder, Run, Watch
from chaos.model import WHOLE, Compact, Delete, Put, Range, Request
from chaos.runs.observe import forget_old, watch_all_keys, watch_self
from tests.chaos.histories import ModelServer
from tests.chaos.served import served


async def test_the_tool_records_its_own_stalls(mock_clock: MockClock) -> None:
    recorder = Recorder(trio.current_time)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(watch_self, recorder)
        for seconds in (0.75, 0.25, 40.25, 0.25, 1.0, 1.0):
            await wait_all_tasks_blocked()
            mock_clock.jump(seconds)
        await wait_all_tasks_blocked()
        nursery.cancel_scope.cancel()
    assert recorder.history.of(Fault) == [
        Fault("stall", 1.0, 41.25, "the tool itself stalled for 40.0 s"),
        Fault("stall", 41.5, 43.5, "the tool itself stalled for 1.5 s"),
    ]


async def test_a_long_run_keeps_few_records_but_knows_its_pauses_and_violations(autojump_clock) -> None:
    recorder, model = Recorder(trio.current_time), ModelServer()

    async def send(request: Request, times: int, **more) -> None:
        for _ in range(times):
            recorder.add(model.do(request, **more))
            await trio.sleep(1)
            assert len(recorder.history.records) < 15

    async with trio.open_nursery() as nursery:
        nursery.start_soon(forget_old, recorder, 5)
        recorder.add(fault := Fault("kill", 0.0, 1.0))
        await send(Put("a", "1"), 30)
        await send(Put("a", "2"), 30, happens=False, outcome=FAILED)
        assert not has_failed(recorder.history)
        model.revision -= 1
        await send(Put("a", "3"), 60)
        nursery.cancel_scope.cancel()
    assert has_failed(recorder.history)
    assert round(longest_pause(recorder.history, 0.0, 120.0)) == 31
    assert round(longest_pause(recorder.history, 62.0, 120.0)) == 1
    assert recorder.history.faults == [fault]


async def test_a_loss_behind_a_gap_is_found_when_its_records_are_forgotten(autojump_clock) -> None:
    recorder, model = Recorder(trio.current_time), ModelServer()
    recorder.add(Run(1, 1, 1, (), (), "cluster", endpoints=("http://a:1",)))
    recorder.add(Watch("all", 1, 0, WHOLE, WHOLE, 2, 0.0))
    async with trio.open_nursery() as nursery:
        nursery.start_soon(forget_old, recorder, 5)
        for number in range(20):
            backup = copy.deepcopy(model.store)
            recorder.add(model.do(Put("a", f"{number}")))
            recorder.add(Delivery("all", 1, model.now, model.revision, model.log[-1][1]))
        for _ in range(20):
            recorder.add(model.do(Put("a", "refused"), happens=False, outcome=FAILED))
            await trio.sleep(1)
        nursery.cancel_scope.cancel()
    assert not recorder.history.of(Delivery)
    assert not has_failed(recorder.history)
    model.store, model.revision = backup, 10**9
    recorder.add(model.do(Put("a", "after the restore")))
    recorder.add(model.do(Range(WHOLE, WHOLE)))
    assert has_failed(recorder.history)


@pytest.mark.parametrize(
    ("settings", "is_needed"),
    [({}, False), ({"application": True}, False), ({"endpoints": ("http://a:1",)}, True)],
)
async def test_old_keys_and_deletions_are_kept_only_if_needed(settings, is_needed, autojump_clock) -> None:
    recorder, model = Recorder(trio.current_time), ModelServer()
    recorder.add(Run(1, 1, 1, (), (), "rusd", **settings))
    recorder.add(Watch("all", 1, 0, WHOLE, WHOLE, 2, 0.0))
    for number in range(20):
        recorder.add(model.do(Put("a", f"{number}")))
        recorder.add(Delivery("all", 1, model.now, model.revision, model.log[-1][1]))
        for request in (Delete("a"), Put("b", f"{number}", 7)):
            recorder.add(model.do(request, happens=False, outcome=UNKNOWN))
    recorder.add(Fault("kill", 0.0, 1.0))
    with trio.move_on_after(1):
        await forget_old(recorder, 1)
    assert sum(one.outcome == UNKNOWN for one in recorder.history.operations) == 2 * is_needed
    assert bool(recorder.history.edges.keys) == is_needed


async def test_all_keys_are_read_after_a_gap(autojump_clock) -> None:
    recorder = Recorder(trio.current_time)
    recorder.add(Run(1, 1, 1, (), (), "rusd", flags=("--auto-compaction-retention=1s",)))
    async with (
        served() as (environment, address),
        opened([address], 0, environment) as client,
        opened([address], 0, environment) as watching,
    ):
        session = Session(1, "test", client, recorder, lambda: 0.0)
        for number in range(5):
            await session.do(Put("a", f"{number}"))
        await client.send(Compact(5))
        with trio.move_on_after(5):
            await watch_all_keys(Watcher("all", recorder, watching), session)
    log = build(recorder.history)
    assert (log.gaps, list(log.changes), list(log.listings)) == ([range(2, 5)], [5, 6], [6])


async def test_a_forgotten_unanswered_put_may_still_take_effect(autojump_clock) -> None:
    recorder, model = Recorder(trio.current_time), ModelServer()
    recorder.add(Run(1, 1, 1, (), (), "cluster", endpoints=("http://a:1",)))
    recorder.add(late := model.do(Put("a", "late"), happens=False, outcome=UNKNOWN))
    for number in range(20):
        recorder.add(model.do(Put("a", f"{number}")))
    with trio.move_on_after(10):
        await forget_old(recorder, 5)
    assert late not in recorder.history.records
    for value in ("late", "foreign"):
        model.do(Put("a", value))
        recorder.add(model.do(Range(WHOLE, WHOLE)))
        assert has_failed(recorder.history) == (value == "foreign")
