"""Watchers that lag, and watches that break."""

import json
import time
from typing import Any

import pytest
import trio
from trio_websocket import wrap_client_stream

from etcdpb import rpc_pb2
from tests.control.targets import COMPACTED, JsonClient, Watches, refusal
from tests.support.waiting import eventually
from tests.testing.clients import SECONDS, Client


def test_only_the_selected_events_are_held(target: Any, other: Client) -> None:
    with Watches(other, b"config/", b"jobs/") as watches:
        with target.hold_events(prefix="config/") as held:
            for key in (b"config/1", b"config/2", b"jobs/1"):
                other.put(key, b"1")
            held.wait(SECONDS, 2)
            assert watches.keys(1) == [b"jobs/1"]
        other.put(b"config/3", b"1")
        assert watches.keys(3) == [b"config/1", b"config/2", b"config/3"]
    assert str(target.timeline).count("[held]") == 2


def test_the_events_of_a_watch_stay_in_order(target: Any, other: Client) -> None:
    with Watches(other, b"a/") as watches:
        with target.hold_events(key="a/2") as held:
            for key in (b"a/1", b"a/2", b"a/3"):
                other.put(key, b"1")
            held.wait(SECONDS, 2)
            assert watches.keys(1) == [b"a/1"]
            watches.create(b"b/")
        assert watches.keys(2) == [b"a/2", b"a/3"]


def test_a_progress_notification_is_held_and_never_goes_backwards(target: Any, other: Client) -> None:
    with Watches(other, b"config/", b"jobs/") as watches:
        with target.hold_events(prefix="config/") as held:
            other.put(b"config/1", b"1")
            held.wait(SECONDS)
            watches.send(progress_request={})
            watches.create(b"next/")
            other.put(b"jobs/1", b"1")
            newest = watches.next().events[0].kv.mod_revision
        assert watches.keys(1) == [b"config/1"]
        progress = watches.next()
        assert (progress.watch_id, progress.header.revision) == (-1, newest)


def test_each_event_is_lagged_separately(target: Any, other: Client) -> None:
    with Watches(other, b"slow/", b"a/") as watches:
        target.lag_events(3600, prefix="slow/")
        target.lag_events(0.03, key="a/1")
        other.put(b"slow/1", b"1")
        for _ in range(2):
            began = time.monotonic()
            other.put(b"a/1", b"1")
            other.put(b"a/2", b"1")
            assert watches.keys(2) == [b"a/1", b"a/2"]
            assert time.monotonic() - began >= 0.03
        target.clear_faults()
        assert watches.keys(1) == [b"slow/1"]
    assert "[lagged]" in target.timeline


def test_under_a_lag_progress_waits_only_behind_events(target: Any, other: Client) -> None:
    with Watches(other, b"a/") as watches:
        with target.lag_events(3600) as lag:
            watches.send(progress_request={})
            assert watches.next().watch_id == -1
            other.put(b"a/1", b"1")
            lag.wait(SECONDS)
            watches.send(progress_request={})
            watches.create(b"next/")
        assert watches.keys(1) == [b"a/1"]
        assert watches.next().watch_id == -1


def test_a_hold_outlasts_a_lag(target: Any, other: Client) -> None:
    with Watches(other, b"a/") as watches, target.lag_events(0.01):
        with target.hold_events() as held:
            other.put(b"a/1", b"1")
            held.wait(SECONDS)
            watches.create(b"next/")
        assert watches.keys(1) == [b"a/1"]


@pytest.mark.parametrize("seconds", [-1, "1s", None, float("nan")])
def test_a_lag_must_be_a_duration(target: Any, seconds: Any) -> None:
    with pytest.raises(ValueError, match="a lag must be"):
        target.lag_events(seconds)


def test_events_can_be_held_for_one_json_gateway_client(target: Any, other: Client) -> None:
    worker = JsonClient(target.address_for("worker").endpoints[-1])
    with worker.open("watch", {"create_request": {"key": b"a/1"}}) as lines, Watches(other, b"a/") as watches:
        assert json.loads(lines.readline())["result"]["created"]
        with target.hold_events(client="worker") as held:
            other.put(b"a/1", b"1")
            held.wait(SECONDS)
            assert watches.keys(1) == [b"a/1"]
        assert json.loads(lines.readline())["result"]["events"]
        assert target.break_watches(COMPACTED, client="worker") == 1
        assert json.loads(lines.readline())["result"]["compact_revision"]


async def test_a_watch_over_a_websocket_has_its_clients_name(target: Any) -> None:
    address = target.address_for("worker")
    async with (
        await trio.open_tcp_stream(address.host, address.port) as stream,
        trio.open_nursery() as nursery,
    ):
        socket = await wrap_client_stream(nursery, stream, address.endpoint, "/v3/watch")
        await socket.send_message('{"create_request": {"key": "aw=="}}')
        assert json.loads(await socket.get_message())["result"]["created"]
        assert target.break_watches(key="k", client="worker") == 1
        assert json.loads(await socket.get_message())["error"]["message"] == "etcdserver: no leader"
        nursery.cancel_scope.cancel()


def test_the_event_buffer_is_bounded_and_loses_nothing(target: Any, other: Client) -> None:
    keys = [b"a/%02d" % number for number in range(30)]
    with Watches(other, b"a/") as watches:
        with target.hold_events() as held:
            for key in keys:
                other.put(key, bytes(256 << 10))
            held.wait(SECONDS, 16)
            with pytest.raises(TimeoutError, match=r"caught only 1\d of 20 events"):
                held.wait(0.05, 20)
        assert watches.keys(30) == keys


def test_a_watch_can_be_cancelled_while_its_events_are_held(target: Any, other: Client) -> None:
    with Watches(other, b"a/") as watches:
        with target.hold_events() as held:
            other.put(b"a/1", b"1")
            held.wait(SECONDS)
            watches.send(cancel_request={"watch_id": 0})
            assert watches.next().canceled
        watches.create(b"b/")


def test_only_the_streams_with_selected_watches_break(target: Any, other: Client) -> None:
    with Watches(other, b"config/") as broken, Watches(other, b"jobs/") as whole:
        with target.hold_events(prefix="config/") as held:
            other.put(b"config/1", b"missed")
            held.wait(SECONDS)
            assert target.break_watches(prefix="config/") == 1
        assert refusal(broken.next) == "etcdserver: no leader"
        other.put(b"jobs/1", b"1")
        assert whole.keys(1) == [b"jobs/1"]


def test_a_compaction_cancels_only_the_selected_watches(target: Any, other: Client) -> None:
    with Watches(other, b"config/", b"jobs/") as watches:
        with target.hold_events(prefix="config/") as held:
            other.put(b"config/1", b"missed")
            held.wait(SECONDS)
            assert target.break_watches(COMPACTED, key="config/1") == 1
            cancelled = watches.next()
        assert (cancelled.watch_id, cancelled.canceled, bool(cancelled.compact_revision)) == (0, True, True)
        assert "watch 0 of config/* is cancelled: compacted before revision" in target.timeline
        other.put(b"config/2", b"1")
        other.put(b"jobs/1", b"1")
        assert watches.keys(1) == [b"jobs/1"]


def test_a_watch_that_is_created_late_misses_changes(target: Any, other: Client) -> None:
    with Watches(other) as watches:
        with target.hold("Watch/Watch", prefix="a/") as held:
            watches.send(create_request=rpc_pb2.WatchCreateRequest(key=b"a/", range_end=b"a0"))
            held.wait(SECONDS)
            other.put(b"a/missed", b"1")
        assert watches.next().created
        other.put(b"a/seen", b"1")
        assert watches.keys(1) == [b"a/seen"]
        eventually(lambda: "put a/seen" in target.timeline, "the event is recorded")
