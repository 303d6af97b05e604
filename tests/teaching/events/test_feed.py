"""Batches stay small however much happens, and slow listeners are reset."""

from typing import Any

from rusd.teaching.events.feed import MAX_BATCHES, MAX_CHANGES, MAX_MESSAGES, Batch, Feed


def member(at: int, **fields: Any) -> dict[str, Any]:
    return {"at": at, "kind": "member", "member": 1} | fields


def test_many_changes_to_a_member_are_merged_into_its_latest_state() -> None:
    batch = Batch()
    for at in range(1000):
        batch.add(member(at, commit=at))
    batch.add(member(1000, term=2))
    events = batch.events()
    assert len(events) == MAX_CHANGES + 1
    assert events[-1] == member(1000, commit=999, term=2)


def test_many_changes_to_a_log_are_merged_into_its_final_entries() -> None:
    batch = Batch()
    expected: list[list[Any]] = []
    for number in range(1, 400):
        start = number - 1 if number % 7 == 0 else number  # sometimes, the last entry is replaced
        new = [[1, f"{number}.{each}"] for each in range(start, number + 1)]
        batch.add({"at": number, "kind": "log", "member": 1, "from": start, "entries": new})
        expected[start - 1 :] = new
    log: list[list[Any]] = []
    for event in batch.events():
        assert event["from"] <= len(log) + 1
        log[event["from"] - 1 :] = event["entries"]
    assert log == expected


def test_messages_that_are_left_out_never_arrive() -> None:
    first = Batch()
    for number in range(MAX_MESSAGES + 5):
        first.add({"at": number, "kind": "send", "id": number})
    assert first.skipped == 5
    second = Batch(first.left_out)
    for number in range(MAX_MESSAGES + 5):
        second.add({"at": 1000, "kind": "arrive", "id": number})
    assert len(second.events()) == MAX_MESSAGES
    assert second.left_out == set()


async def test_a_slow_listener_is_reset_to_the_current_state() -> None:
    state = {"events": [member(0, commit=7)]}
    listening: list[bool] = []
    feed = Feed(lambda: state, listening.append)
    slow, fast = feed.listen(), feed.listen()
    received = [await fast.receive.receive()]
    for at in range(MAX_BATCHES + 1):
        feed.add(member(at))
        feed.flush({"now": at})
        received.append(await fast.receive.receive())
    assert [message["reset"] for message in received if "reset" in message] == [True]
    again = await slow.receive.receive()
    assert (again["reset"], again["events"]) == (True, state["events"])
    feed.leave(slow)
    feed.leave(fast)
    assert listening == [True, False]


async def test_messages_in_the_current_state_arrive_even_if_they_were_omitted_before() -> None:
    feed = Feed(lambda: {"events": []})
    first = feed.listen()
    for number in range(MAX_MESSAGES + 1):
        feed.add({"at": 0, "kind": "send", "id": number})
    new = feed.listen()
    arrival = {"at": 1, "kind": "arrive", "id": MAX_MESSAGES}
    feed.add(arrival)
    feed.flush({})
    await new.receive.receive()
    assert arrival in (await new.receive.receive())["events"]
    feed.leave(new)
    feed.leave(first)


async def test_without_listeners_no_event_is_kept() -> None:
    feed = Feed(lambda: {"events": []})
    feed.add(member(1))
    listener = feed.listen()
    feed.flush({})
    assert (await listener.receive.receive())["reset"]
    assert listener.receive.statistics().current_buffer_used == 0
