"""A run becomes a recording that the page can play."""

import json

from chaos.checkers.judge import judge
from chaos.history import PAUSED, RUNNING, STOPPED, UNKNOWN, Cut, Fault, History, Life, Run, Status, Trouble
from chaos.model import Put, Range
from chaos.reports.recording import record
from tests.chaos.histories import ModelServer, application_run, put_call, with_answer


def test_members_faults_and_requests_are_events_in_time_order() -> None:
    model = ModelServer()
    model.do(Put("x", "1"))
    model.do(Put("x", "2"), outcome=UNKNOWN)
    model.do(Range("y"))
    run = Run(1, 2, 10.0, ("kill",), ("test",), "rusd")
    records = [Life(0, 0.1, RUNNING), Life(1, 0.1, RUNNING), Life(0, 3.0, STOPPED)]
    statuses = [Status(0, 0.5, 0, 2, 7, 1), Status(0, 0.9, 0, 2, 7, 1)]
    history = History([run, *records, *statuses, Fault("kill", 3.0, 4.0, "n0"), *model.operations])
    recording = record(history, judge(history))
    json.dumps(recording)
    events = recording["events"]
    assert [each["at"] for each in events] == sorted(each["at"] for each in events)
    assert [member["name"] for member in recording["members"]] == ["n0", "n1"]
    of_first = [event for event in events if event["kind"] == "member" and event["member"] == 1]
    assert [event.get("role") or event["state"] for event in of_first] == ["follower", "leader", "down"]
    calls = [event for event in events if event["kind"] == "call"]
    outcomes = [(call["id"], call.get("outcome")) for call in calls]
    assert outcomes == [(1, None), (1, "ok"), (2, None), (2, "unknown"), (3, None), (3, "ok")]
    assert calls[3]["at"] == calls[4]["at"]  # the client sent its next request
    assert calls[0]["text"] == "put x=1"
    assert calls[1]["answer"] == "revision 2"


def test_a_paused_leader_keeps_its_role_and_a_killed_one_does_not() -> None:
    status = Status(0, 1.0, 0, 2, 7, 1)
    for state, role in ((PAUSED, None), (STOPPED, "follower")):
        history = History([status, Life(0, 2.0, state), Life(0, 3.0, RUNNING)])
        assert record(history, judge(history))["events"][-1].get("role") == role


def test_a_violation_is_a_note_with_its_requests() -> None:
    model = ModelServer()
    model.do(Put("x", "1"))
    model.do(Put("x", "2"))
    old = model.do(Range("x"))
    history = with_answer(History(list(model.operations)), old, revision=2)
    verdict = judge(history)
    notes = [event for event in record(history, verdict)["events"] if event["kind"] == "note"]
    assert verdict.violations
    assert {note["level"] for note in notes} == {"wrong"}
    shown = sorted(tuple(note["calls"]) for note in notes)
    assert shown == sorted(each.operations for each in verdict.violations)


def test_the_recording_opens_at_the_first_violation_shows_cuts_and_links_to_the_report() -> None:
    troubles = [Trouble(at, "late", fatal=True) for at in (7.0, 5.0)]
    cuts = Cut(2.0, ((-1, 0), (0, 1))), Cut(6.0, ())
    history = application_run(put_call(1, 3.0), *troubles, *cuts)
    recording = record(history, judge(history), back="report.html")
    assert (recording["start"], recording["back"]) == (5000, "report.html")
    assert recording["title"] == "FAIL: Late"
    assert [event["cut"] for event in recording["events"] if event["kind"] == "links"] == [[[1, 2]], []]
    assert any(event.get("text") == "put a 1" for event in recording["events"])
