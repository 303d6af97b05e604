"""What a scenario does to links, and what the history says about it."""

import trio
import trio.testing

from chaos.history import Recorder
from chaos.scenarios.wires import Wires
from rusd.testing.network.links import Network
from rusd.testing.network.proxy import Directory, Proxy


async def test_held_data_drips_piece_by_piece_and_flows_when_healed() -> None:
    proxy = Proxy(Network(), Directory())
    wires = Wires(proxy, Recorder(trio.current_time), range(3))

    async def send() -> None:
        for size in (1, 10, 100):
            await proxy.network.link(0, 1).passage(size)

    wires.hold((0, 1))
    began = trio.current_time()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(send)
        await trio.testing.wait_all_tasks_blocked()
        assert wires.drip((0, 1), before=began) == 0
        assert wires.drip((0, 1), (1, 0)) == 1
        await trio.testing.wait_all_tasks_blocked()
        assert wires.passed((0, 1)) == 1
        wires.heal()
    assert wires.passed((0, 1)) == 111


async def test_a_change_is_recorded_when_its_last_link_is_healed() -> None:
    proxy, recorder = Proxy(Network(), Directory()), Recorder(trio.current_time)
    wires = Wires(proxy, recorder, range(3))
    wires.isolate(0)
    wires.heal((0, 1), (1, 0))
    assert [proxy.network.link(0, other).held for other in (1, 2)] == [False, True]
    assert recorder.history.faults == []
    wires.heal()
    assert [(one.name, one.detail) for one in recorder.history.faults] == [("partition", "n0 was cut off")]
