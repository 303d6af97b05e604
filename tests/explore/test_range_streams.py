"""The explorer finds the same bugs whether a program reads with ``KV/Range`` or with ``KV/RangeStream``."""

from contextlib import ExitStack, contextmanager

import grpc
import pytest

from etcdpb import rpc_pb2
from rusd.control.timeline import KEPT_BYTES
from tests.explore.programs import put, watch
from tests.explore.test_runs import explore, finding_of

QUICK = {"patience": 0.2, "depth": 1}


def passes(test):
    coverage = explore(test)
    return coverage.runs > 1 and coverage.full_depth >= 1


KEYS = 12
"""A stream has two chunks, and only the second one has the last key and the revision."""

LAST = f"k/{KEYS - 1:02d}"


@contextmanager
def reading(address, method, **options):
    """Read the keys under k/, and yield the chunks.  The client receives only as much as the caller reads."""
    request = rpc_pb2.RangeRequest(**{"key": b"k/", "range_end": b"k0"} | options).SerializeToString()
    settings = [("grpc.enable_http_proxy", 0), ("grpc.http2.bdp_probe", 0)]
    with grpc.insecure_channel(address.endpoint, settings) as channel:
        if method == "Range":
            yield [rpc_pb2.RangeResponse.FromString(channel.unary_unary("/etcdserverpb.KV/Range")(request))]
        else:
            messages = channel.unary_stream("/etcdserverpb.KV/RangeStream")(request)
            yield (rpc_pb2.RangeStreamResponse.FromString(each).range_response for each in messages)


def read(address, method, **options):
    """Return the values under k/, and the response's revision."""
    with reading(address, method, **options) as response:
        chunks = list(response)
    return [kv.value for chunk in chunks for kv in chunk.kvs], chunks[-1].header.revision


def exploring(*actors, value="0", keys=KEYS, **options):
    def test(etcd):
        for number in range(keys):
            etcd.put(f"k/{number:02d}", value)
        etcd.explore(*actors, **QUICK | options)

    return test


def set_last(address):
    put(address, LAST, "1")


def waiter(method, *, is_fixed):
    def wait(address):
        values, revision = read(address, method)
        if values[-1] != b"1":
            next(watch(address, LAST, revision + 1 if is_fixed else 0))

    return exploring(wait, set_last, faults=[])


@pytest.fixture(params=[pytest.param("Range", marks=pytest.mark.long), "RangeStream"])
def method(request):
    return request.param


@pytest.mark.full
def test_a_watch_misses_a_change_after_the_list(method):
    finding = finding_of(waiter(method, is_fixed=False))
    assert finding.hints == [
        f"a misses the put of {LAST} at revision 14, between what it last saw and this watch"
    ]
    assert "get k/*" in str(finding)
    assert "revision 13" in str(finding)
    assert passes(waiter(method, is_fixed=True))


def test_a_serializable_list_is_stale(method):
    def read_own_write(address):
        set_last(address)
        assert read(address, method, serializable=True)[0][-1] == b"1"

    finding = finding_of(exploring(read_own_write, faults=["stale"]))
    # tokens from earlier releases name the method too
    assert f"a.{method.lower()}.dca.1=stale" in str(finding)


@pytest.mark.full
def test_retrying_a_compacted_revision_forever_is_found(method):
    def reader(*, is_fixed):
        def read_twice(address):
            _, revision = read(address, method, limit=1)
            while True:
                try:
                    return read(address, method, revision=revision)
                except grpc.RpcError as error:
                    if error.code() is not grpc.StatusCode.OUT_OF_RANGE:
                        raise
                revision = 0 if is_fixed else revision

        return exploring(read_twice, faults=["compact"])

    finding = finding_of(reader(is_fixed=False))
    assert finding.headline == "a asks for the compacted revision 13, again and again"
    assert passes(reader(is_fixed=True))


@pytest.mark.full
def test_another_client_writes_between_two_pages(method):
    def read_pages(address):
        _, first = read(address, method, limit=1)
        assert read(address, method, key=b"k/01")[1] == first

    assert finding_of(exploring(read_pages, faults=["bystander"])).faults == ["bystander"]


@pytest.mark.long
@pytest.mark.parametrize("leaves", [False, True])
def test_an_actor_may_continue_before_it_finishes_reading_a_large_list(leaves):
    def wait(address):
        with ExitStack() as stream:
            first = next(stream.enter_context(reading(address, "RangeStream")))
            if leaves:
                stream.close()
            if first.kvs[0].value != b"1":
                next(watch(address, "k/00"))

    actors = wait, lambda address: put(address, "k/00", "1")
    finding = finding_of(exploring(*actors, value="0" * (KEPT_BYTES // 20), keys=35, faults=[]))
    assert finding.hints == [
        "a misses the put of k/00 at revision 37, between what it last saw and this watch"
    ]
