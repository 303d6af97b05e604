"""Frees stopped test servers without blocking the servers that share their process.

A server is full of reference cycles, so only a full garbage collection frees it.  That collection blocks the
event loop for about a microsecond per record, in the stopped servers and in the running ones.
"""

import gc
import sys
from collections.abc import Callable, Sequence
from contextlib import closing, suppress

import trio

from rusd.base.steps import TimeBudget, discard_steps
from rusd.base.tasks.long_work import LongWork
from rusd.environment.memory import MemoryDisk
from rusd.server.server import Server

LARGE_STORE_BYTES = 1 << 20
"""A store of this size can have enough records to prolong a collection by several milliseconds."""

_BYTES_FREED_AT_ONCE = 2 << 20

_THRESHOLDS = (25_000, 1, 64)
"""The garbage collector's thresholds.

The first is higher than the number of objects that starting a server allocates, because a collection during
startup would free nothing.  The second keeps the middle generation small, and the third makes automatic full
collections rare.
"""


def tune_collector() -> None:
    """Configure the garbage collector for a process that runs only test servers."""
    gc.set_threshold(*_THRESHOLDS)


def is_large(server: Server) -> bool:
    """Return whether ``server`` would noticeably prolong a garbage collection."""
    return server.components.context.machine.store.bytes_in_use >= LARGE_STORE_BYTES


def raft_log_bytes(server: Server) -> int:
    """Return the size of the log entries in ``server``'s memory, which :func:`free_data` doesn't free."""
    return server.components.inputs.member.node.log.bytes_held


async def free_data(server: Server) -> None:
    """Free a stopped server's records and in-memory files in steps.  Copies of its disk are not affected."""
    inputs = server.components.inputs
    store, data_dir, disk = inputs.member.machine.store, inputs.member.data_dir, inputs.environment.disk
    if not store.pins:  # a test's command may still be reading
        budget = TimeBudget(0)
        await LongWork().run(discard_steps(store.collections(), budget), budget)
    assert isinstance(disk, MemoryDisk)
    for directory in (data_dir.wal_directory, data_dir.snapshot_directory):
        for name in disk.list_directory(directory):
            with suppress(IsADirectoryError), closing(disk.open(f"{directory}/{name}")) as file:
                while size := file.size():
                    file.truncate(max(0, size - _BYTES_FREED_AT_ONCE))
                    file.sync()  # or a disk that can lose power would keep the old contents
                    await trio.lowlevel.checkpoint()


class StoppedServers:
    """Decides when to run a full collection, by calling ``collect``.

    While other servers run, ``usual_batch`` stopped servers are collected together.  If one of the running
    servers is large, the collection is put off until ``max_batch`` have stopped.  It runs earlier if the
    stopped servers hold ``max_bytes``.
    """

    def __init__(
        self,
        collect: Callable[[], object] = gc.collect,
        usual_batch: int = 16,
        max_batch: int = 128,
        max_bytes: int = 128 << 20,
    ) -> None:
        self._collect = collect
        self._usual_batch = usual_batch
        self._max_batch = max_batch
        self._max_bytes = max_bytes
        self._count = self._bytes = 0
        self._frozen_modules = len(sys.modules)

    def add(self, kept_bytes: int = 0) -> None:
        """Count a server that has stopped.  Only a collection can free its ``kept_bytes``."""
        self._count += 1
        self._bytes += kept_bytes

    def collect_beside(self, running: Sequence[Server]) -> None:
        """Free the stopped servers if there are enough of them to justify a pause of the running ones."""
        batch = self._max_batch if any(map(is_large, running)) else self._usual_batch
        if self._count >= batch or self._bytes >= self._max_bytes:
            self._count = self._bytes = 0
            self._collect()

    def collect_while_idle(self) -> None:
        """Free the stopped servers.  No server may be running or in :func:`free_data`."""
        if not self._count:
            return
        self._count = self._bytes = 0
        self._collect()
        # Freeze new modules so that later collections skip them.  A frozen server could never be freed.
        if len(sys.modules) > self._frozen_modules:
            self._frozen_modules = len(sys.modules)
            gc.freeze()
