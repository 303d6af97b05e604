"""The watch checker catches each kind of wrong delivery, and accepts everything that etcd may do."""

from collections.abc import Callable

import attrs
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from chaos.checkers import log, watch
from chaos.history import Delivery, End, History, Operation, Watch, WatchEnd
from chaos.model import DELETE, PUT, Answer, Compact, Delete, Event, KeyValue, Put, Txn, prefix_end
from tests.chaos.histories import ModelServer, changed, deliveries, model_servers

few_examples = settings(max_examples=15)


def found(history: History) -> list[str]:
    """Return the texts of the checker's violations."""
    return [violation.text for violation in watch.check(history, log.build(history))]


def some_changes() -> ModelServer:
    """Puts, a deletion, and a transaction of two puts."""
    model = ModelServer()
    model.do(Put("register/a", "1"))
    model.do(Put("register/a", "2"))
    model.do(Delete("register/a"))
    model.do(Txn((), (Put("pair/a", "x"), Put("pair/b", "x"))))
    model.do(Put("register/b", "3"))
    return model


Damage = Callable[[list[Delivery]], list[Delivery]]


def damaged(history: History, damage: Damage) -> History:
    """Apply ``damage`` to the first watcher's deliveries.  The second watcher's stay correct."""
    received = deliveries(history)
    others = [one for one in history.records if one not in received]
    return History([*others, *damage(received)])


def duplicated(received: list[Delivery]) -> list[Delivery]:
    return [*received[:2], received[1], *received[2:]]


def reordered(received: list[Delivery]) -> list[Delivery]:
    return [received[1], received[0], *received[2:]]


def deletion_missed(received: list[Delivery]) -> list[Delivery]:
    return [one for one in received if one.events[0].kind != DELETE]


def put_missed(received: list[Delivery]) -> list[Delivery]:
    return [received[0], *received[2:]]


def split(received: list[Delivery]) -> list[Delivery]:
    first, second = received[3].events
    return [
        *received[:3],
        attrs.evolve(received[3], events=(first,)),
        attrs.evolve(received[3], events=(second,)),
        *received[4:],
    ]


def half(received: list[Delivery]) -> list[Delivery]:
    return [*received[:3], attrs.evolve(received[3], events=received[3].events[:1]), *received[4:]]


def swapped_inside(received: list[Delivery]) -> list[Delivery]:
    return [*received[:3], attrs.evolve(received[3], events=received[3].events[::-1]), *received[4:]]


def wrong_value(received: list[Delivery]) -> list[Delivery]:
    event = received[0].events[0]
    other = attrs.evolve(event, kv=attrs.evolve(event.kv, value="else"))
    return [attrs.evolve(received[0], events=(other,)), *received[1:]]


def wrong_previous(received: list[Delivery]) -> list[Delivery]:
    event = attrs.evolve(received[1].events[0], previous=KeyValue("register/a", "never"))
    return [received[0], attrs.evolve(received[1], events=(event,)), *received[2:]]


def missing_previous(received: list[Delivery]) -> list[Delivery]:
    event = attrs.evolve(received[1].events[0], previous=None)
    return [received[0], attrs.evolve(received[1], events=(event,)), *received[2:]]


def invented(received: list[Delivery]) -> list[Delivery]:
    event = Event(PUT, KeyValue("nobody", "x", 2, 2, 1))
    return [attrs.evolve(received[0], events=(event,)), *received]


def promise_broken(received: list[Delivery]) -> list[Delivery]:
    return [attrs.evolve(received[0], revision=5, events=()), *received]


def from_the_past(received: list[Delivery]) -> list[Delivery]:
    return [*received[:-1], attrs.evolve(received[-1], revision=2)]


def stopped(received: list[Delivery]) -> list[Delivery]:
    return received[:-1]


@pytest.mark.parametrize(
    "damage",
    [
        duplicated,
        reordered,
        deletion_missed,
        put_missed,
        split,
        half,
        swapped_inside,
        wrong_value,
        wrong_previous,
        missing_previous,
        invented,
        promise_broken,
        from_the_past,
    ],
    ids=lambda damage: damage.__name__,
)
def test_wrong_deliveries_are_caught(damage: Damage) -> None:
    history = some_changes().history()
    assert found(history) == []
    received = deliveries(history)
    ends = [one for one in history.records if isinstance(one, End)]
    others = [one for one in history.records if one not in received and one not in ends]
    assert found(History([*others, *damage(received), *ends]))


def test_a_watcher_that_never_receives_the_last_events_is_caught() -> None:
    assert any("never received" in text for text in found(damaged(some_changes().history(), stopped)))


@few_examples
@given(model_servers(), st.data())
def test_a_duplicated_or_missing_event_is_caught_anywhere(model: ModelServer, data: st.DataObject) -> None:
    history = model.history()
    received = deliveries(history)
    if not received:
        return
    which = data.draw(st.integers(0, len(received) - 1))
    for now in ([], [received[which], received[which]]):
        assert found(changed(history, received[which], *now))


# -- what is allowed ---------------------------------------------------------------------------


def test_a_watcher_of_a_range_receives_only_that_range() -> None:
    history = some_changes().history()
    part = [
        attrs.evolve(one, watcher="part", events=tuple(e for e in one.events if e.kv.key < "q"))
        for one in deliveries(history)
    ]
    received = [one for one in part if one.events]
    begun = Watch("part", 1, 0, "pair/", prefix_end("pair/"), 2, 0.0, True)
    assert found(History([*history.records, begun, *received])) == []


def test_a_filtered_watcher_may_miss_the_filtered_events() -> None:
    history = some_changes().history()
    received = [attrs.evolve(one, watcher="puts") for one in deliveries(history) if one.events[0].kind == PUT]
    begun = Watch("puts", 1, 0, "\0", "\0", 2, 0.0, True, drop=(DELETE,))
    assert found(History([*history.records, begun, *received])) == []


def resumed(start: int, compacted: int, asked: int) -> History:
    """A watcher that receives one event, loses its stream, and resumes at ``start``."""
    history = some_changes().history()
    received = [attrs.evolve(one, watcher="chain") for one in deliveries(history)]
    begun = Watch("chain", 1, 0, "\0", "\0", 2, 0.0, True)
    end = WatchEnd("chain", 1, 1.0, "gone", compacted)
    again = attrs.evolve(begun, session=2, start=start)
    rest = [attrs.evolve(one, session=2) for one in received if one.revision >= start]
    compact = Operation(99, 1, 0, "x", Compact(asked), 0.0, 0.1, "ok", Answer(2))
    return History([*history.records, compact, begun, received[0], end, again, *rest])


def test_a_watcher_may_resume_where_it_stopped() -> None:
    assert found(resumed(start=3, compacted=0, asked=0)) == []


def test_a_compaction_excuses_a_gap_if_a_client_requested_it() -> None:
    assert found(resumed(start=5, compacted=5, asked=5)) == []
    assert any(
        "latest requested compaction" in text for text in found(resumed(start=5, compacted=5, asked=4))
    )


def test_a_previous_value_may_be_missing_only_after_a_compaction_request() -> None:
    history = some_changes().history()
    compact = Operation(99, 1, 0, "x", Compact(6), 0.0, 0.1, "ok", Answer(2))
    ends = [one for one in history.records if isinstance(one, End)]
    received = deliveries(history)
    others = [one for one in history.records if one not in received and one not in ends]
    assert found(History([*others, compact, *missing_previous(received), *ends])) == []
    late = attrs.evolve(compact, invoked=received[1].at + 1)
    assert found(History([*others, late, *missing_previous(received), *ends]))


def test_a_correct_progress_notification_passes() -> None:
    history = some_changes().history()
    received = deliveries(history)
    progress = attrs.evolve(received[-1], events=())
    assert found(changed(history, received[-1], received[-1], progress)) == []
