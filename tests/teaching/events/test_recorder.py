"""The recorder reports changes in nodes, so that their state can be rebuilt from its events."""

from typing import Any

from rusd.raft import Entry, Message, MessageType, Node
from rusd.teaching.events.recorder import TAIL, Recorder
from rusd.teaching.events.wording import content
from tests.raft.builders import append, carry_out, entries, make_node, message


class Watched:
    """A node, and the events about it."""

    def __init__(self, node: Node) -> None:
        self.node = node
        self.now = 0.0
        self.events: list[dict[str, Any]] = []
        self.recorder = Recorder(
            lambda: self.now, self.events.append, lambda entry: (content(entry), "write"), name="s{}".format
        )
        self.recorder.started(node)
        self.events.clear()

    def new_events(self) -> list[dict[str, Any]]:
        """Return the events since the last call."""
        self.recorder.observe(self.node)
        new_events = list(self.events)
        self.events.clear()
        return new_events


def test_only_changes_are_reported() -> None:
    watched = Watched(make_node((1, 1), term=1))
    assert watched.new_events() == []
    watched.node.step(append(1, 2, 1, entries(1, first=3), commit=3))
    carry_out(watched.node)
    log, member = watched.new_events()
    assert log == {"at": 0.0, "kind": "log", "member": 1, "from": 3, "entries": [[1, "x"]]}
    assert {name: member[name] for name in ("leader", "commit", "applied", "durable")} == {
        "leader": 2,
        "commit": 3,
        "applied": 3,
        "durable": 3,
    }
    assert "term" not in member
    assert member["rule"] == "follower-commit"


def test_replaced_entries_are_reported_from_the_first_one_that_differs() -> None:
    watched = Watched(make_node((1, 1, 1), term=1))
    watched.node.step(append(2, 1, 1, entries(2, 2, first=2)))
    (log,) = [event for event in watched.new_events() if event["kind"] == "log"]
    assert (log["from"], [entry[0] for entry in log["entries"]]) == (2, [2, 2])


def test_entries_with_equal_terms_are_compared_because_servers_may_break_rules() -> None:
    watched = Watched(make_node((1, 1), term=1))
    watched.node.delete_from(2)
    watched.node.append_entries([Entry(1, 2, data=b"y")])
    (log,) = watched.new_events()[:1]
    assert log["entries"] == [[1, "y"]]


def test_a_long_log_is_shown_without_its_beginning() -> None:
    watched = Watched(make_node([1] * 2000, term=1))
    log, member = watched.recorder.present()
    assert (log["base"], log["from"], len(log["entries"])) == (0, 2001 - TAIL, TAIL)
    assert (member["role"], member["state"]) == ("follower", "up")


def test_a_rejected_vote_names_its_reason_and_rule() -> None:
    watched = Watched(make_node((1,), term=1))
    for candidate in (2, 3):
        request = message(MessageType.REQUEST_VOTE, 2, from_=candidate, index=1, log_term=1)
        watched.recorder.arrived(watched.recorder.sent(request))
        watched.node.step(request)
        for response in carry_out(watched.node).messages_after_persist:
            watched.recorder.sent(response, due=20.0)
    first, second = [event for event in watched.events if event.get("type") == "vote"]
    assert (first["text"], first["rule"], first["due"]) == ("vote", "vote-once", 20.0)
    assert (second["text"], second["refused"]) == ("no vote: already voted for s2", True)


def test_messages_in_flight_are_part_of_the_current_state() -> None:
    watched = Watched(make_node((1,), term=1))
    heartbeat = message(MessageType.HEARTBEAT, 1)
    lost, arrived, travelling = (watched.recorder.sent(heartbeat) for _ in range(3))
    watched.recorder.dropped(lost)
    watched.recorder.arrived(arrived)
    assert [event["id"] for event in watched.recorder.present() if event["kind"] == "send"] == [travelling]


def test_nothing_is_emitted_while_the_recorder_is_off() -> None:
    watched = Watched(make_node((1,), term=1))
    watched.recorder.is_on = False
    watched.node.step(append(2, 1, 1, entries(2, first=2)))
    watched.recorder.arrived(watched.recorder.sent(message(MessageType.HEARTBEAT, 2)))
    assert watched.new_events() == []


def test_messages_about_the_servers_own_entries_are_routine() -> None:
    events: list[dict[str, Any]] = []
    recorder = Recorder(
        lambda: 0.0, events.append, lambda entry: ("", "system" if entry.term == 1 else "write")
    )
    node = make_node((1, 2), term=2)
    recorder.started(node)
    for index in (1, 2):
        recorder.sent(Message(type=MessageType.APPEND_RESPONSE, from_=node.id, to=2, term=2, index=index))
    for terms in ((1,), (1, 2)):
        recorder.sent(append(2, 0, 0, entries(*terms, first=1)))
    assert [event.get("routine") for event in events if event["kind"] == "send"] == [True, None, True, None]
