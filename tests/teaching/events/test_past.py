"""A lab's event history is bounded, and drops messages first."""

from rusd.teaching.events.past import Past


def test_old_messages_are_forgotten_before_old_changes() -> None:
    state = {"at": 0, "kind": "member", "member": 1, "commit": 0}
    past = Past(lambda: [dict(state)], chapter_events=30, chapters=3)
    for at in range(1000):
        state |= {"at": at, "commit": at}
        timeout = {"at": at, "kind": "member", "member": 1, "timeout": 1000}
        past.add([{"at": at, "kind": "send", "id": at}, timeout, dict(state)])
    events = [event for part in past.replay() for event in part]
    commits = [event["commit"] for event in events if "commit" in event]
    messages = [event["id"] for event in events if event["kind"] == "send"]
    assert commits == list(range(commits[0], 1000))
    assert messages == list(range(messages[0], 1000))
    assert 3 * len(messages) <= len(commits) <= 120
