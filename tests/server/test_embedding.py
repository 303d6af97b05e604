"""Embedded servers: ``rusd.serve``, and the parts of a server that a test can control."""

import asyncio
import threading
import time
from pathlib import Path

import attrs
import pytest
import trio
import trio.testing

import rusd
from rusd.environment import Hooks
from rusd.member.replica import Replica
from rusd.member.storage import WalFailedError
from rusd.testing import (
    ApplyGate,
    FaultDisk,
    InlineThreads,
    ListSink,
    ManualClock,
    MemoryDisk,
    MemoryTransport,
    TrioClock,
    local_config,
    make_environment,
)
from tests.support.calls import connected

NEVER = 120.0  # seconds after which a hanging test gives up


async def test_a_server_serves_inside_its_block_and_is_gone_after_it() -> None:
    environment = make_environment()
    async with rusd.serve(local_config(), environment) as server, connected(server, environment) as etcd:
        await etcd.put(b"k", b"v")
        assert await etcd.value(b"k") == b"v"
    with pytest.raises(OSError, match="connect"):
        async with connected(server, environment):
            pass


async def test_an_unknown_token_type_is_refused_with_a_list_of_valid_types() -> None:
    with pytest.raises(rusd.StartError, match='unknown kind of token "what": use simple or jwt'):
        async with rusd.serve(local_config(auth_token="what")):
            pytest.fail("the server started")


async def test_without_an_environment_the_log_goes_where_the_configuration_says(tmp_path: Path) -> None:
    log = tmp_path / "log"
    async with rusd.serve(local_config(log_outputs=str(log), log_level="info")):
        pass
    assert '"msg":"closed etcd server"' in log.read_text().splitlines()[-1]
    with pytest.raises(rusd.StartError, match=r"cannot write the log: .*No such file or directory"):
        async with rusd.serve(local_config(log_outputs=str(tmp_path / "no" / "log"))):
            pass


def test_an_asyncio_program_is_told_what_to_do() -> None:
    async def main() -> None:
        async with rusd.serve(local_config(), make_environment()):
            raise AssertionError("it started")

    with pytest.raises(RuntimeError, match=r"trio\.run\(main\).* python -m rusd"):
        asyncio.run(main())


async def test_three_servers_run_independently_in_one_event_loop() -> None:
    async with (
        rusd.serve(local_config(), one := make_environment(seed=1)) as first,
        rusd.serve(local_config(), two := make_environment(seed=2)) as second,
        rusd.serve(local_config(), three := make_environment(seed=3)) as third,
        connected(first, one) as a,
        connected(second, two) as b,
        connected(third, three) as c,
    ):
        assert len({first.member_id, second.member_id, third.member_id}) == 3
        await a.put(b"k", b"a")
        await b.put(b"k", b"b")
        assert [await etcd.value(b"k") for etcd in (a, b, c)] == [b"a", b"b", None]


async def test_a_minute_long_lease_expires_when_the_clock_is_advanced() -> None:
    clock = ManualClock()
    environment = make_environment(clock=clock)
    with trio.fail_after(NEVER):
        async with rusd.serve(local_config(), environment) as server, connected(server, environment) as etcd:
            lease = await etcd.grant(60)
            await etcd.put(b"k", b"v", lease=lease)
            clock.advance(59.0)
            await trio.testing.wait_all_tasks_blocked()
            assert await etcd.value(b"k") == b"v"
            start = time.perf_counter()
            clock.advance(2.0)
            while await etcd.value(b"k") is not None:
                await trio.lowlevel.checkpoint()
            took = time.perf_counter() - start
    print(f"expired {took * 1000:.1f} ms after the clock was moved")


async def test_a_failed_sync_stops_the_server_and_loses_nothing_acknowledged() -> None:
    memory = MemoryDisk()
    disk = FaultDisk(memory)
    config = local_config(data_dir="/data")
    environment = make_environment(disk=disk)
    acknowledged: list[bytes] = []
    with trio.fail_after(NEVER):
        with pytest.RaisesGroup(WalFailedError, flatten_subgroups=True, allow_unwrapped=True):
            async with rusd.serve(config, environment) as server, connected(server, environment) as etcd:
                disk.fail("sync", nth=20)
                for number in range(1000):
                    key = b"key-%d" % number
                    await etcd.put(key, key)
                    acknowledged.append(key)
        assert 0 < len(acknowledged) < 1000
        # A power cut: only what was synced is left.
        environment = make_environment(disk=memory.crash())
        async with rusd.serve(config, environment) as server, connected(server, environment) as etcd:
            for key in acknowledged:
                assert await etcd.value(key) == key


async def test_a_power_cut_after_any_response_loses_nothing_acknowledged() -> None:
    config = local_config(data_dir="/data")
    disk = MemoryDisk()
    expected: dict[bytes, bytes] = {}
    with trio.fail_after(NEVER):
        for run_number in range(5):
            environment = make_environment(disk=disk)
            async with rusd.serve(config, environment) as server, connected(server, environment) as etcd:
                for key, value in expected.items():
                    assert await etcd.value(key) == value
                for number in range(10):
                    key, value = b"key-%d" % number, b"life-%d" % run_number
                    assert await etcd.put(key, value) == 2 + 10 * run_number + number
                    expected[key] = value
                crashed = disk.crash()
            disk = crashed


async def test_writes_wait_while_applies_are_held_back() -> None:
    gate = ApplyGate()
    environment = make_environment(hooks=gate)
    with trio.fail_after(NEVER):
        async with rusd.serve(local_config(), environment) as server, connected(server, environment) as etcd:
            await etcd.put(b"k", b"before")
            gate.close()
            async with trio.open_nursery() as nursery:
                nursery.start_soon(etcd.put, b"k", b"after")
                await gate.waiting.wait()
                # On disk and committed, but not applied: only a serializable read does not wait for it.
                assert await etcd.value(b"k", serializable=True) == b"before"
                gate.open()
            assert await etcd.value(b"k") == b"after"


async def test_a_server_whose_state_is_seconds_behind_its_log_still_becomes_ready(
    autojump_clock: object,
) -> None:
    """It publishes its name through the log repeatedly, and any attempt that gets through is enough."""

    class Late(Hooks):
        def observe(self, replica: Replica) -> None:
            replica.apply_budget = 1

        async def before_apply(self, first_index: int, last_index: int) -> None:
            await trio.sleep(3)  # each entry

    environment = make_environment(
        clock=TrioClock(), transport=MemoryTransport(), threads=InlineThreads(), hooks=Late()
    )
    with trio.fail_after(NEVER):
        async with rusd.serve(local_config(), environment) as server:
            assert server.client_urls


async def test_a_port_in_use_causes_one_clear_error_and_leaves_nothing_behind() -> None:
    disk = MemoryDisk()
    first = make_environment()
    async with rusd.serve(local_config(), first) as server:
        taken = rusd.config.parse_urls(server.client_urls[0])
        config = local_config(listen_client_urls=taken, advertise_client_urls=taken, data_dir="/data")
        with pytest.raises(rusd.StartError, match=r"listen tcp 127.0.0.1:\d+: bind: address already in use"):
            async with rusd.serve(config, make_environment(disk=disk)):
                raise AssertionError("it started")
    assert not disk.exists("/data")


async def test_a_start_waits_until_the_data_directory_is_unlocked_and_logs_it_after_ten_seconds() -> None:
    disk, clock, sink = MemoryDisk(), ManualClock(), ListSink()
    config = local_config(data_dir="/data")
    served = trio.Event()

    async def serve_again() -> None:
        async with rusd.serve(config, make_environment(disk=disk, clock=clock, log_sink=sink)):
            served.set()

    with trio.fail_after(NEVER):
        async with trio.open_nursery() as nursery:
            async with rusd.serve(config, make_environment(disk=disk)):
                nursery.start_soon(serve_again)
                for seconds, lines in ((9.0, 0), (2.0, 1), (60.0, 1)):
                    await trio.testing.wait_all_tasks_blocked()
                    clock.advance(seconds)
                    await trio.testing.wait_all_tasks_blocked()
                    assert len(sink.events("waiting for the data directory lock")) == lines
                assert not served.is_set()
            clock.advance(1.0)
            await served.wait()


async def test_ids_and_members_survive_a_restart_on_other_ports() -> None:
    disk = MemoryDisk()
    config = local_config(data_dir="/data")
    async with rusd.serve(config, make_environment(disk=disk)) as server:
        ids = server.member_id, server.cluster_id
    async with rusd.serve(config, make_environment(disk=disk)) as server:
        assert (server.member_id, server.cluster_id) == ids


async def test_no_error_is_logged_from_startup_to_shutdown() -> None:
    sink = ListSink()
    environment = make_environment(log_sink=sink)
    async with rusd.serve(local_config(), environment) as server, connected(server, environment) as etcd:
        await etcd.put(b"k", b"v")
        await server.drain(0.0)
    assert [event for event in sink.events() if event["level"] in ("error", "fatal")] == []


@pytest.mark.parametrize(("data_dir", "has_thread"), [("/data", True), (":memory:", False)])
async def test_an_in_memory_log_is_written_without_a_thread(data_dir: str, *, has_thread: bool) -> None:
    environment = attrs.evolve(make_environment(), log_write_wait=0.001)
    before = set(threading.enumerate())
    async with rusd.serve(local_config(data_dir=data_dir), environment):
        names = [thread.name for thread in set(threading.enumerate()) - before]
        assert ("rusd log writer" in names) == has_thread


async def test_a_server_needs_no_socket_when_the_transport_is_in_memory() -> None:
    environment = make_environment(transport=MemoryTransport())
    with trio.fail_after(NEVER):
        async with rusd.serve(local_config(), environment) as server, connected(server, environment) as etcd:
            await etcd.put(b"k", b"v")
            assert await etcd.value(b"k") == b"v"


async def test_checkpoints_preserve_a_leases_remaining_ttl_across_a_restart() -> None:
    disk, clock = MemoryDisk(), ManualClock()
    config = local_config(data_dir="/data", feature_gates={"LeaseCheckpoint": True})
    with trio.fail_after(NEVER):
        environment = make_environment(disk=disk, clock=clock)
        async with rusd.serve(config, environment) as server, connected(server, environment) as etcd:
            lease = await etcd.grant(3600)
            clock.advance(3000.0)
            while await etcd.remaining(lease) > 601:
                await trio.lowlevel.checkpoint()
            # A separate task proposes the checkpoint.  It has been applied once a later write has.
            await trio.testing.wait_all_tasks_blocked(0.01)
            await etcd.put(b"k", b"v")
        environment = make_environment(disk=disk, clock=clock)
        async with rusd.serve(config, environment) as server, connected(server, environment) as etcd:
            assert 590 < await etcd.remaining(lease) <= 602  # plus an election timeout
