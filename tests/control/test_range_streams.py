"""A streamed range is subject to faults, and is recorded, like any other read."""

from collections.abc import Iterator
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest

from etcdpb import rpc_pb2
from rusd.control import ControlHooks, Faults
from rusd.control.timeline import KEPT_BYTES
from rusd.environment import RealClock
from rusd.rpc.grpc import Call, Registry
from rusd.testing import Etcd
from tests.control.targets import COMPACTED, in_loop, refusal, started
from tests.support.waiting import eventually
from tests.testing.clients import SECONDS, Client

KEYS = 35
"""Enough keys for three chunks."""


@pytest.fixture(scope="module", params=["server", "proxy"])
def running_target(request: pytest.FixtureRequest) -> Iterator[Any]:
    with started(request.param) as target:
        yield target


def fill(client: Client, value: bytes, keys: int = KEYS) -> int:
    """Write keys under k/, and return the revision."""
    puts = [{"request_put": {"key": b"k/%03d" % number, "value": value}} for number in range(keys)]
    return client.call("KV/Txn", rpc_pb2.TxnRequest(success=puts), rpc_pb2.TxnResponse).header.revision


def values(chunks: Any) -> list[bytes]:
    return [kv.value for chunk in chunks for kv in chunk.kvs]


def entry_of(target: Any) -> Any:
    return [entry for entry in target.timeline if entry.call == "KV/RangeStream"][-1]


def test_the_timeline_shows_all_chunks_as_one_response(target: Any, other: Client) -> None:
    revision = fill(other, b"v")
    assert len(list(other.stream(b"k/"))) == 3
    entry = entry_of(target)
    assert (len(entry.found.kvs), entry.found.count, entry.revision) == (KEYS, KEYS, revision)
    assert entry.response.range_response == entry.found
    assert f"→ {KEYS} keys, revision {revision}" in target.timeline


def test_a_held_range_sees_writes_made_during_the_hold(target: Any, other: Client) -> None:
    with target.hold("KV/Range") as by_name, target.hold("read", key="k/001") as held:
        chunks = other.stream(b"k/")
        assert held.wait(SECONDS) == "KV/RangeStream"
        fill(other, b"before the release")
    fill(other, b"after it")
    assert values(chunks) == [b"before the release"] * KEYS
    assert by_name.calls == []


def test_a_held_range_can_be_answered_from_an_older_revision(target: Any, other: Client) -> None:
    revision = fill(other, b"old")
    fill(other, b"new")
    with target.hold("read") as held:
        call = other.stream(b"k/", serializable=True)
        held.wait(SECONDS)
        (hold,) = target._faults.holds.values()
        in_loop(target, lambda: hold.calls[0].release(revision=revision))
        chunks = list(call)
    assert values(chunks) == [b"old"] * KEYS
    assert [chunk.header.revision for chunk in chunks] == [0, 0, revision]


def test_a_range_stays_held_after_its_client_disconnects(target: Any, other: Client) -> None:
    with target.hold("read") as held:
        call = other.stream(b"k/")
        held.wait(SECONDS)
        call.cancel()
        eventually(lambda: "the client gave up" in target.timeline, "the server notices")
        assert not entry_of(target).is_done
    assert entry_of(target).is_done


def test_a_range_can_fail_or_lose_its_response_after_it_was_served(target: Any, other: Client) -> None:
    fill(other, b"v")
    target.fail("read", "request timed out", applied=True)
    assert refusal(next, other.stream(b"k/")) == "etcdserver: request timed out"
    assert f"{KEYS} keys, applied at revision" in target.timeline
    target.drop_answer("read")
    call = other.stream(b"k/")
    eventually(lambda: "[drop the response]" in target.timeline and entry_of(target).is_done, "it is read")
    assert len(entry_of(target).found.kvs) == KEYS
    assert not call.done()
    call.cancel()


def test_an_etcd_error_is_recorded(target: Any, other: Client) -> None:
    revision = fill(other, b"old")
    other.call("KV/Compact", rpc_pb2.CompactionRequest(revision=fill(other, b"")), rpc_pb2.CompactionResponse)
    assert COMPACTED in refusal(next, other.stream(b"k/", revision=revision))
    assert f'→ error "mvcc: {COMPACTED}"' in target.timeline


def test_only_the_size_and_revision_of_a_large_range_are_kept(target: Any, other: Client) -> None:
    revision = fill(other, bytes(KEPT_BYTES // 25))
    assert len(values(other.stream(b"k/"))) == KEYS
    entry = entry_of(target)
    assert (entry.is_done, entry.revision, len(entry.found.kvs)) == (True, revision, 0)
    assert entry.size < 1000 < KEPT_BYTES < entry.cut_bytes


async def test_the_first_chunks_are_recorded_if_the_client_disconnects_early() -> None:
    async def send_first_chunk(call: Call, requests: Any, responses: Any) -> None:
        await requests.receive()
        await responses.send(rpc_pb2.RangeStreamResponse(range_response={"kvs": [{}]}).SerializeToString())
        call.cancelled = True

    faults, registry = Faults(RealClock()), Registry()
    registry.stream("/etcdserverpb.KV/RangeStream", None, send_first_chunk)
    (method,) = registry.methods.values()
    await ControlHooks(faults).wrap_handler(method)(
        Call(), AsyncMock(**{"receive.return_value": b""}), Mock()
    )
    assert "1 key, applied, but the client had given up" in faults.timeline


def test_a_server_stops_while_it_holds_a_range() -> None:
    with Etcd() as etcd, Client(etcd.endpoint) as client, etcd.hold("read") as held:
        call = client.stream(b"k/")
        held.wait(SECONDS)
        etcd.restart()
        assert call.exception() is not None
