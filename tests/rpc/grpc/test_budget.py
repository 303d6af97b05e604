"""The memory use (weight) of each connection, and the limit on the total."""

from collections.abc import Callable
from typing import Any

import pytest
from google.protobuf.wrappers_pb2 import StringValue

from rusd.rpc.grpc import Code, LongAnswer, PendingAnswer
from rusd.rpc.grpc.bounds import BOUNDS
from rusd.rpc.grpc.budget import Budget, CallLimit
from rusd.rpc.http2 import ErrorCode, Settings


class Holder:
    def __init__(self, budget: Budget) -> None:
        self.budget = budget
        self.held = 0
        self.answer = 0
        self.gone = False

    def weigh(self) -> int:
        return self.held

    def largest(self) -> int:
        return self.answer

    unread = largest

    def evict(self) -> None:
        self.gone = True
        self.held = 0

    def hold(self, held: int) -> None:
        self.held = held
        self.budget.report(self, held)
        self.budget.check()


def test_the_largest_connection_is_closed_when_the_budget_is_exceeded() -> None:
    budget = Budget(1000)
    holders = [Holder(budget) for _ in range(4)]
    for holder, held in zip(holders, (100, 500, 300, 100), strict=True):
        holder.hold(held)
    assert budget.total == 1000
    holders[0].hold(110)
    assert [holder.gone for holder in holders] == [False, True, False, False]
    assert budget.total == 510
    assert budget.evicted == 1


def test_all_connections_are_measured_again_before_one_is_closed() -> None:
    budget = Budget(1000)
    old, new = Holder(budget), Holder(budget)
    old.hold(900)
    old.held = 10  # a smaller weight is not reported
    new.hold(600)
    assert not old.gone
    assert not new.gone
    assert budget.total == 610


def test_only_as_many_are_closed_as_necessary() -> None:
    budget = Budget(1000)
    holders = [Holder(budget) for _ in range(10)]
    for holder in holders[:-1]:
        holder.hold(100)
    holders[-1].held = 90
    for holder in holders[:-1]:
        holder.held = 300
    holders[-1].hold(200)
    assert budget.total <= 1000
    assert not holders[-1].gone
    assert sum(holder.gone for holder in holders) == 7


def test_a_single_connection_may_buffer_a_response_of_any_size() -> None:
    """This must be possible, because etcd's responses have no size limit."""
    budget = Budget(1000)
    only = Holder(budget)
    only.answer = 4500
    only.hold(5000)
    assert not only.gone


def test_a_single_connection_is_limited_apart_from_its_largest_response() -> None:
    budget = Budget(1000)
    only = Holder(budget)
    only.answer = 3000
    only.hold(5000)
    assert only.gone
    assert budget.total == 0


def test_a_response_of_any_size_may_be_buffered_beside_other_connections() -> None:
    budget = Budget(1000)
    small, large = Holder(budget), Holder(budget)
    small.hold(900)
    large.answer = 4500
    large.hold(4600)
    assert budget.evicted == 0
    small.hold(901)
    assert (small.gone, large.gone) == (False, True)


def test_a_buffer_that_several_connections_hold_counts_once() -> None:
    budget, event = Budget(1000), bytes(600)
    for buffer in (event, event, event, bytes(600)):
        assert budget.evicted == 0
        holder = Holder(budget)
        holder.held = len(buffer)
        budget.report(holder, holder.held, lambda buffer=buffer: [memoryview(buffer)])
    assert budget.evicted == 1


@pytest.mark.parametrize(("paused", "is_writer_closed"), [(5, True), (9, False)])
def test_clients_that_do_not_read_are_closed_first_if_they_hold_half_of_the_limit(paused, is_writer_closed):
    budget = Budget(1000)
    readers, writer = [Holder(budget) for _ in range(paused)], Holder(budget)
    for reader in readers:
        reader.answer = 100
        reader.hold(100)
    writer.hold(600 if is_writer_closed else 300)
    assert writer.gone == is_writer_closed
    assert sum(reader.gone for reader in readers) == (0 if is_writer_closed else 2)


def test_a_closed_connection_is_not_counted() -> None:
    budget = Budget(1000)
    one, two = Holder(budget), Holder(budget)
    one.hold(900)
    budget.forget(one)
    budget.forget(one)
    two.hold(900)
    assert budget.total == 900
    assert not one.gone


# -- the weight of a connection ---------------------------------------------------------------------------


def test_a_fragmented_request_is_counted_until_it_is_complete(pair: Any, message: Any) -> None:
    whole = message("x" * 500_000)
    stream_id = pair.request(whole[:400_000], end=False)
    assert pair.server.held.weigh() == 400_000
    assert pair.growths >= 1
    pair.send(stream_id, whole[400_000:], end=True)
    assert pair.server.held.weigh() == 0


def test_a_fragmented_request_that_fails_is_no_longer_counted(pair: Any, message: Any) -> None:
    for ending in ("reset", "garbage", "deadline"):
        extra = {"grpc_timeout": b"1S"} if ending == "deadline" else {"grpc_encoding": b"gzip"}
        stream_id = pair.request(message(b"x" * 10_000, 1)[:9_000], end=False, **extra)
        assert pair.server.held.weigh() == 9_000
        if ending == "reset":
            pair.client.sender.reset_stream(stream_id, ErrorCode.CANCEL)
            pair.exchange()
        elif ending == "garbage":
            pair.send(stream_id, b"x" * 1_005, end=True)
        else:
            pair.pass_time(2.0)
        lingering = (
            BOUNDS.stream_bytes if ending == "deadline" else 0
        )  # the client might still end its request
        assert pair.server.held.weigh() == lingering, ending


@pytest.mark.parametrize("size", [2000, 16_000, 100_000])
@pytest.mark.parametrize("end", [True, False])
def test_a_complete_request_is_counted_until_it_is_answered(
    pair: Any, message: Any, size: int, end: bool
) -> None:
    stream_id = pair.request(message("x" * size), path=b"/test.Test/Task", end=end)
    assert size < pair.server.held.weigh() < 2 * size + 100
    pair.server.answer(pair.started[0], b"")
    pair.exchange()
    if not end:
        pair.send(stream_id, b"", end=True)
    assert pair.server.held.weigh() == 0


def test_an_abandoned_request_is_counted_while_its_work_continues(
    pair: Any, message: Any, registry: Any
) -> None:
    pending = PendingAnswer()
    registry.inline("/test.Test/Later", StringValue, lambda *_: pending)
    pair.request(message("x" * 10_000), path=b"/test.Test/Later", grpc_timeout=b"1S")
    pair.pass_time(2.0)
    assert pair.server.open_calls == 0
    assert pair.server.held.weigh() > 10_000
    pending.settle(b"")
    assert pair.server.held.weigh() == 0


def test_a_single_frame_request_over_the_budget_is_not_handled(pair: Any, message: Any) -> None:
    pair.last_growth = 1
    for _ in range(3):
        pair.request(message("x" * 16_000), path=b"/test.Test/Task")
    assert pair.server.http2.closed
    assert len(pair.started) == 2
    assert pair.server.held.weigh() == 0


def test_queued_responses_are_counted_until_they_are_read(
    make_pair: Callable[..., Any], message: Any
) -> None:
    pair = make_pair(client_settings=Settings(initial_window_size=0))
    stream_id = pair.request(message("x" * 300_000))
    assert BOUNDS.stream_bytes + 300_000 < pair.server.held.weigh() < BOUNDS.stream_bytes + 300_100
    assert pair.growths >= 1
    pair.client.sender.reset_stream(stream_id, ErrorCode.CANCEL)
    pair.exchange()
    assert pair.server.held.weigh() == 0


def test_messages_are_counted_until_the_stream_handler_receives_them(pair: Any, message: Any) -> None:
    stream_id = pair.request(path=b"/test.Test/Stream", end=False)
    call = pair.started[0]
    for _ in range(3):
        pair.send(stream_id, message("x" * 2000))
    assert pair.server.held.weigh() == 3 * len(message("x" * 2000))
    call.take()
    latest = 2 * (len(message("x" * 2000)) - 5)  # the handler still has it, encoded and decoded
    assert pair.server.held.weigh() == 2 * len(message("x" * 2000)) + latest
    pair.server.finish(call)
    assert pair.server.held.weigh() == BOUNDS.stream_bytes  # the client has not ended it
    pair.send(stream_id, b"", end=True)
    assert pair.server.held.weigh() == 0


def test_unread_messages_of_a_stream_are_counted(make_pair: Callable[..., Any]) -> None:
    pair = make_pair(client_settings=Settings(initial_window_size=0))
    pair.request(path=b"/test.Test/Stream", end=False)
    pair.started[0].send(bytes(BOUNDS.grain_bytes))
    assert pair.growths == 1
    assert pair.server.held.weigh() > BOUNDS.grain_bytes


def test_over_the_call_limit_only_the_connection_with_the_most_calls_is_refused(make_pair, message) -> None:
    limit = CallLimit(20)
    heavy, light = make_pair(call_limit=limit, web_bytes=100), make_pair(call_limit=limit)
    streams = [heavy.request(path=b"/test.Test/Stream", end=False) for _ in range(21)]
    refused, web = heavy.streams[streams[-1]], heavy.streams[heavy.request(content_type=b"text/plain")]
    assert refused.status[0] == Code.RESOURCE_EXHAUSTED
    assert (refused.fields[b":status"], web.fields[b":status"]) == (b"200", b"429")
    assert heavy.server.open_calls == 20
    assert not heavy.server.http2.closed
    for _ in range(7):
        light.request(path=b"/test.Test/Stream", end=False)
    assert light.streams[light.request(message("other"))].values == ["other"]
    heavy.server.lost()
    assert limit.open == 7


@pytest.mark.parametrize("content_type", [b"application/grpc", b"text/plain"])
def test_large_headers_are_counted_until_their_call_ends(make_pair, content_type) -> None:
    pair = make_pair(web_bytes=100)
    pair.request(end=False, content_type=content_type, token=b"x" * 5000)
    assert 5000 < pair.server.held.weigh() < 6000


def test_the_number_of_calls_is_bounded_however_they_are_spread() -> None:
    limit, connections = CallLimit(64_000), [0] * 100
    for number in range(len(connections)):
        while limit.allows(connections[number]):
            connections[number] += 1
            limit.open += 1
    assert connections[0] == 64_000
    assert connections[1] > 900
    assert 64_000 < limit.open <= 80_000 + 8 * len(connections)
    assert min(connections) >= 8


def test_unread_parts_of_a_long_response_are_counted(make_pair: Callable[..., Any], registry: Any) -> None:
    async def never(_: object) -> None:
        raise AssertionError("this host starts nothing")

    registry.inline("/test.Test/Long", StringValue, lambda *_: LongAnswer(never))
    pair = make_pair(client_settings=Settings(initial_window_size=0))
    pair.request(b"\0\0\0\0\0", path=b"/test.Test/Long")
    call, _ = pair.long[0]
    call.begin_answer(2 * BOUNDS.grain_bytes)
    call.send_part(bytes(BOUNDS.grain_bytes))
    assert not call.writable
    assert pair.growths == 1
    assert pair.server.held.weigh() > BOUNDS.grain_bytes


# -- a connection that is closed for its weight while it is served
# --------------------------------------------


def test_a_request_whose_last_frame_exceeds_the_budget_is_not_handled(pair: Any, message: Any) -> None:
    whole = message("x" * BOUNDS.grain_bytes)
    stream_id = pair.request(whole[:1000], end=False)
    pair.last_growth = pair.growths + 1
    pair.send(stream_id, whole[1000:], end=True)
    assert pair.server.http2.closed
    assert pair.server.held.weigh() == 0
    assert not pair.streams[stream_id].ended


def test_a_stream_message_over_the_budget_is_not_counted_afterwards(pair: Any, message: Any) -> None:
    stream_id = pair.request(path=b"/test.Test/Stream", end=False)
    pair.last_growth = pair.growths + 1
    pair.send(stream_id, message("x" * BOUNDS.grain_bytes))
    assert pair.server.http2.closed
    assert pair.server.held.weigh() == 0


def test_a_response_over_the_budget_leaves_no_lingering_stream(make_pair: Callable[..., Any]) -> None:
    pair = make_pair(client_settings=Settings(initial_window_size=0))
    pair.request(b"\0\0\0\0\0", path=b"/test.Test/Task", end=False)
    call = pair.started[0]
    pair.last_growth = 1
    pair.server.answer(call, bytes(BOUNDS.grain_bytes))
    assert pair.server.http2.closed
    assert call.stream_id not in pair.server._lingering
