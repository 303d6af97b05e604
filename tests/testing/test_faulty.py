"""Planning faults from the test's thread."""

from collections.abc import Callable

import grpc
import pytest

from etcdpb import rpc_pb2
from rusd.testing import Cluster, Etcd
from rusd.testing.event_loop import EventLoop
from rusd.testing.faulty import Faulty
from tests.testing.clients import Client


class CountingLoop(EventLoop):
    """Counts the functions submitted to the event loop, and calls them immediately."""

    def __init__(self) -> None:
        super().__init__()
        self.calls = 0

    def call[T](self, function: Callable[[], T]) -> T:
        self.calls += 1
        return function()


def test_faults_and_calls_change_only_in_the_event_loop() -> None:
    """The server uses both lists there, and a concurrent change would make calls fail."""
    loop = CountingLoop()
    faulty = Faulty(loop)
    faulty.clear_faults()
    faulty.clear_calls()
    assert loop.calls == 2


@pytest.mark.parametrize("make", [Etcd, lambda: Cluster(1)], ids=["server", "cluster"])
def test_one_of_two_equal_watches_is_broken_by_its_id(make) -> None:
    request = rpc_pb2.WatchRequest(create_request={"key": b"a"})
    with make() as etcd, Client((address := etcd.address_for("worker")).endpoint) as client:
        streams = []
        for _ in range(2):
            streams.append(client.watch(iter([request])))
            assert next(streams[-1]).created
        first, second = etcd.watches(key="a", client=address)
        assert (first.key, first.client) == (b"a", "worker")
        assert etcd.watches(prefix="b") == []
        assert etcd.break_watches(watch=second.id) == 1
        with pytest.raises(grpc.RpcError, match="no leader"):
            next(streams[1])
        assert etcd.watches() == [first]
