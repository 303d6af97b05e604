"""Lessons recorded as animated web pages."""

import io
import json
from pathlib import Path
from typing import Any

import pytest

from rusd.teaching.learn.command import main
from rusd.teaching.learn.lesson import lessons
from rusd.teaching.learn.recording import record


def texts(recording: dict[str, Any], level: str) -> list[str]:
    return [event["text"] for event in recording["events"] if event.get("level") == level]


@pytest.mark.parametrize("name", lessons())
def test_every_lesson_can_be_recorded(name: str) -> None:
    lesson = lessons()[name]
    for broken in (None, lesson.rule.broken):
        recording = record(lesson, broken)
        events = recording["events"]
        times = [event["at"] for event in events]
        assert times == sorted(times)
        sent = [event["id"] for event in events if event["kind"] == "send"]
        ended = [event["id"] for event in events if event["kind"] in {"arrive", "drop"}]
        assert len(set(sent)) == len(sent)
        assert set(ended) <= set(sent)
        assert len(set(ended)) == len(ended)
        assert {event["rule"] for event in events if "rule" in event} <= recording["rules"].keys()
        names = {(event["member"], event["name"]) for event in events if event["kind"] == "member"}
        assert names <= set(enumerate("abcde", 1))
        json.dumps(recording)


def test_a_violation_is_shown_when_it_happens() -> None:
    lesson = lessons()["election"]
    assert texts(record(lesson), "wrong") == []
    events = record(lesson, lesson.rule.broken)["events"]
    (wrong,) = (event for event in events if event.get("level") == "wrong")
    assert wrong["text"] == "a and c both lead term 2"
    second_leader = [
        each["at"] for each in events if each.get("role") == "leader" and each.get("term", 2) == 2
    ]
    assert wrong["at"] == second_leader[-1]


def test_client_writes_are_calls_with_their_outcome() -> None:
    events = record(lessons()["commit"])["events"]
    calls: dict[int, dict[str, Any]] = {}
    for event in events:
        if event["kind"] == "call":
            calls.setdefault(event["id"], {}).update(event)
    assert calls
    written = [call for call in calls.values() if call.get("outcome") == "ok"]
    assert written
    for call in written:
        logged = [event for event in events if event["kind"] == "log" and event["member"] == call["member"]]
        entries = {
            event["from"] + offset: entry for event in logged for offset, entry in enumerate(event["entries"])
        }
        assert entries[call["index"]][1] == call["text"].removeprefix("write ")


def test_a_recording_names_the_rule_that_is_switched_off() -> None:
    lesson = lessons()["election"]
    assert "without" not in record(lesson)
    assert record(lesson, lesson.rule.broken)["without"] == "One vote per term"


def test_a_recording_says_why_candidates_become_followers() -> None:
    events = record(lessons()["split-vote"])["events"]
    assert sorted(event["member"] for event in events if event.get("gives_up")) == [1, 2, 3]


def test_a_game_at_the_prompt_becomes_a_recording(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    file = tmp_path / "game.html"
    monkeypatch.setattr("sys.stdin", io.StringIO("timeout a\ndeliver\nwrite no to a\nundo\nwrite yes to a\n"))
    assert main(["--new", "--page", str(file)]) == 0
    text = file.read_text(encoding="utf-8")
    assert '"write yes"' in text
    assert '"write no"' not in text
    assert main(["--new", "--page", str(tmp_path / "missing" / "game.html")]) == 2


def test_the_command_writes_one_html_file(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    file = tmp_path / "figure-8.html"
    assert main(["figure-8", "--page", str(file)]) == 0
    assert str(file) in capsys.readouterr().out
    assert lessons()["figure-8"].title in file.read_text(encoding="utf-8")


def of_kind(kind: str, name: str) -> list[dict[str, Any]]:
    return [event for event in record(lessons()[name])["events"] if event["kind"] == kind]


def test_a_violation_by_a_read_is_shown() -> None:
    lesson = lessons()["first-read"]
    [text] = texts(record(lesson, lesson.rule.broken), "wrong")
    assert text.startswith("b answers a read without entry 2")


def test_only_the_read_that_is_answered_gets_a_response() -> None:
    calls = of_kind("call", "reads")
    assert [each["id"] for each in calls if each.get("method") == "read"] == [3, 4]
    assert [(each["id"], each["answer"]) for each in calls if "outcome" in each][2:] == [(4, "y")]


def test_a_new_server_is_shown_on_its_side_of_a_partition() -> None:
    assert [4, 2] in of_kind("links", "membership")[-1]["cut"]


def test_a_refused_change_is_shown() -> None:
    [text] = texts(record(lessons()["membership"]), "aside")
    assert text.startswith("a → client rejected")


def test_a_second_cluster_replaces_the_first() -> None:
    assert [len(each["members"]) for each in of_kind("reset", "basics")] == [1, 3]


def test_the_heartbeats_of_a_wait_are_fast_and_not_listed() -> None:
    messages = of_kind("send", "step-down")
    assert messages[-1]["at"] < 30_000
    assert not any("notable" in each for each in messages)
    assert any("notable" in each for each in of_kind("send", "reads"))
