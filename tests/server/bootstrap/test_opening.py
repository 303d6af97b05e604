"""Opening a member's data directory."""

from __future__ import annotations

import attrs

from rusd.base.logs import make_logger
from rusd.environment.memory import MemoryDisk
from rusd.server.bootstrap.opening import open_member
from rusd.store.state import StateMachine
from rusd.testing import local_config, make_environment
from tests.support.inprocess import running


async def test_the_environment_is_notified_once_the_state_is_loaded() -> None:
    """The garbage collector must not scan a large state, because that is slow."""
    disk = MemoryDisk()
    async with running(disk=disk, snapshot_count=5, log_level="info") as etcd:
        for _ in range(20):
            await etcd.put(b"k", b"v")
        await etcd.until_logged("saved snapshot")  # its file exists earlier, but a start would not use it
    machine = StateMachine()
    revisions: list[int] = []
    environment = attrs.evolve(
        make_environment(disk=disk.crash()),
        after_load=lambda: revisions.append(machine.store.current_revision),
    )
    log = make_logger(environment.log_sink, environment.clock)
    open_member(local_config(data_dir="/data"), environment, machine, log).close()
    assert len(revisions) == 1
    assert revisions[0] > 1
