"""Freeing stopped test servers without blocking the others."""

from unittest.mock import Mock

import pytest
import trio
import trio.testing

from rusd.store.mvcc import Store
from rusd.testing import Etcd, ListSink
from rusd.testing.cluster_command import make_cluster, make_parser
from rusd.testing.garbage import LARGE_STORE_BYTES, StoppedServers
from rusd.testing.on_demand import Servers
from tests.support.waiting import eventually

LARGE = bytes(LARGE_STORE_BYTES)


def has_records(store: Store) -> bool:
    return bool(store.history.base) or any(store.history.chunks())


@pytest.mark.parametrize(("size", "collections"), [(0, 4), (LARGE_STORE_BYTES, 1)])
def test_collections_are_rare_while_a_large_server_runs(size: int, collections: int) -> None:
    collect, running = Mock(), Mock()
    running.components.context.machine.store.bytes_in_use = size
    stopped = StoppedServers(collect, usual_batch=2, max_batch=8)
    for _ in range(8):
        stopped.add()
        stopped.collect_beside([running])
    assert collect.call_count == collections


def test_a_restart_frees_the_old_records_and_keeps_the_data() -> None:
    with Etcd() as etcd:
        etcd.put("k", LARGE)
        old = etcd.components.context.machine.store
        assert has_records(old)
        etcd.restart()
        eventually(lambda: not has_records(old), "the old records are freed")
        etcd.restart()
        assert etcd.get("k") == LARGE


@pytest.mark.parametrize("is_read", [False, True])
async def test_a_stop_frees_the_timeline_the_files_and_unused_records(is_read: bool) -> None:
    options = make_parser().parse_args(["--members=1"])
    clusters = [make_cluster(options, [], is_quiet=True) for _ in range(2)]
    async with trio.open_nursery() as nursery:
        servers = Servers(Mock(side_effect=clusters), ListSink(), nursery)
        for _ in clusters:
            await servers.start()
        await clusters[0].data.put("k", "v")  # a small store can have a long log and timeline
        assert len(clusters[0].timeline)
        store = clusters[0][0].components.context.machine.store
        if is_read:
            store.pin()
        await servers.stop(1)
        await trio.testing.wait_all_tasks_blocked()
        assert has_records(store) == is_read
        assert not len(clusters[0].timeline)
        disk, logs = clusters[0][0].copy_disk(), "/data/member/wal"
        assert {disk.open(f"{logs}/{name}").size() for name in disk.list_directory(logs)} == {0}
        nursery.cancel_scope.cancel()


def test_large_raft_logs_are_collected_before_the_batch_is_full() -> None:
    collect = Mock()
    stopped = StoppedServers(collect, max_bytes=100)
    for _ in range(6):
        stopped.add(kept_bytes=40)
        stopped.collect_beside([])
    assert collect.call_count == 2


async def test_a_server_is_collected_only_after_its_data_is_freed() -> None:
    options = make_parser().parse_args(["--members=1"])
    clusters = [make_cluster(options, [], is_quiet=True) for _ in range(2)]
    collect = Mock()
    async with trio.open_nursery() as nursery:
        servers = Servers(Mock(side_effect=clusters), ListSink(), nursery, stopped=StoppedServers(collect))
        await servers.start()
        await clusters[0].data.put("k", LARGE)
        await servers.stop(1)
        await servers.start()
        collect.assert_not_called()  # the first server was still in use, so it could have been frozen
        nursery.cancel_scope.cancel()
