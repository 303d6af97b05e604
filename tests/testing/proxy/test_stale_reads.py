"""Which reads get stale responses, and how many responses are cached."""

from random import Random

import pytest

from etcdpb import rpc_pb2
from rusd.rpc.grpc import Call
from rusd.testing.proxy.stale_reads import OVERHEAD_BYTES, STREAMED_BYTES, StaleReads


def active_stale_reads(share: float = 1.0, **limits: int) -> StaleReads:
    reads = StaleReads(Random(1), **limits)
    reads.begin(share)
    return reads


def read(
    reads: StaleReads, key: bytes, response: bytes, *headers: tuple[bytes, bytes], serializable: bool = False
) -> bytes:
    request = rpc_pb2.RangeRequest(key=key, serializable=serializable).SerializeToString()
    return reads.choose(Call(headers=headers), request, response)


def test_a_share_of_the_reads_gets_the_oldest_cached_response() -> None:
    reads = active_stale_reads(0.25, max_responses=3)
    fresh = []
    for response in (b"%d" % number for number in range(1000)):
        if (given := read(reads, b"k", response)) == response:
            fresh.append(response)
        else:
            assert given == fresh[-3:][0]
    assert 700 < len(fresh) < 800


@pytest.mark.parametrize("serializable", [False, True])
def test_only_the_chosen_kind_of_read_is_stale(serializable: bool) -> None:
    reads = StaleReads(Random(1))
    reads.begin(serializable=serializable)
    for response in (b"old", b"new"):
        assert read(reads, b"k", response, serializable=serializable) == b"old"
        assert read(reads, b"k", response, serializable=not serializable) == response
        assert reads.choose(Call(), b"\xff", response) == response


@pytest.mark.parametrize("header", [b"token", b"authorization"])
def test_users_never_get_other_users_responses(header: bytes) -> None:
    reads = active_stale_reads()
    read(reads, b"k", b"secret", (header, b"alice"))
    assert read(reads, b"k", b"new", (header, b"bob")) == b"new"
    assert read(reads, b"k", b"new") == b"new"
    assert read(reads, b"k", b"new", (header, b"alice")) == b"secret"


def test_the_least_recently_used_responses_are_dropped_at_the_limit() -> None:
    reads = active_stale_reads(max_bytes=2 * (OVERHEAD_BYTES + 3))
    for key in (b"a", b"b", b"a", b"c"):
        read(reads, key, b"old")
    read(reads, b"too large to keep", bytes(10_000))
    assert [read(reads, key, b"new") for key in (b"a", b"c", b"b")] == [b"old", b"old", b"new"]


async def test_only_the_start_of_a_large_streamed_range_is_buffered() -> None:
    async def receive_forever() -> bytes:
        return bytes(STREAMED_BYTES // 2)

    assert len(await active_stale_reads().choose_chunks(Call(), b"", receive_forever)) == 3
    assert await StaleReads(Random(1)).choose_chunks(Call(), b"", receive_forever) == []


def test_no_responses_are_cached_while_the_fault_is_off() -> None:
    reads = active_stale_reads()
    read(reads, b"k", b"1")
    reads.end()
    assert read(reads, b"k", b"2") == b"2"
    reads.begin()
    assert read(reads, b"k", b"3") == b"3"
