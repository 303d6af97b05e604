"""Converts a trace into a recording for the cluster viewer (:mod:`rusd.teaching.viewer`)."""

from typing import Any

from rusd.teaching.course import wording
from rusd.teaching.course.interface import (
    AppendEntries,
    AppendEntriesReply,
    Entry,
    InstallSnapshot,
    InstallSnapshotReply,
    RequestVote,
    RequestVoteReply,
)
from rusd.teaching.course.loading import Frame
from rusd.teaching.course.rules import COMPACTION, FAST_REPAIR, PROGRESS, Violation
from rusd.teaching.course.tracing import Scene, Trace
from rusd.teaching.course.world import Envelope
from rusd.teaching.events.wording import BLANK
from rusd.teaching.learn.picture import DOWN, Row

SCENE_MS = 1200.0
_ACTION_MS = 800.0  # from the caption of a scene to its events
_MAX_MESSAGES = 40  # sent in one scene
_PROGRESS_RULES = (PROGRESS, FAST_REPAIR, COMPACTION)  # violated by running out of time, not by one call
_TYPES = {
    RequestVote: "vote request",
    RequestVoteReply: "vote",
    AppendEntries: "append",
    AppendEntriesReply: "append answer",
    InstallSnapshot: "snapshot",
    InstallSnapshotReply: "append answer",
}


def record(trace: Trace, path: str) -> dict[str, Any]:
    """Return a trace as a JSON-serializable recording.  ``path`` names the learner's file in the title."""
    case, recorder = trace.case, _Recorder()
    violation = case.violation
    opening = trace.opening.title
    if violation is not None:
        rule = violation.rule
        opening = f"This run violates a rule. {rule.name} ({rule.source}): {rule.text} {opening}"
    recorder.show(trace.opening, opening, trace.opening)
    for number, (before, scene) in enumerate(
        zip([trace.opening, *trace.scenes], trace.scenes, strict=False), 1
    ):
        recorder.show(scene, f"Step {number} of {len(trace.scenes)}. {scene.title}", before)
    if violation is None:
        recorder.emit("note", text="No rule was violated.", level="info")
    else:
        location = f" ({_location(violation.stack_trace[-1])})" if violation.stack_trace else ""
        text = f"The rule “{violation.rule.name}” is violated: {violation}{location}."
        clues = [clue for clue, _ in trace.clues()]
        recorder.emit("note", text=text, level="wrong", blames=_blamed(trace, violation), clues=clues)
    recorder.end()
    return {
        "format": 1,
        "source": "course",
        "title": f"{path}, stage {case.stage.number}: {violation.rule.name if violation else case.seed}",
        "unit": "ms",
        "members": [{"id": number, "name": row.name} for number, row in enumerate(trace.opening.rows, 1)],
        "rules": {},
        "events": recorder.events,
    }


def _location(line: str) -> str:
    """Return a line of a stack trace without its source code."""
    if isinstance(line, Frame):
        return f"{line.location}, in {line.function}"
    return line.removeprefix("| ").partition(": ")[0]  # a program in another language has printed it


def _blamed(trace: Trace, violation: Violation) -> dict[str, Any]:
    """Return the server and the entry to highlight in the final frame."""
    blamed: dict[str, Any] = {}
    if trace.last_server and violation.rule not in _PROGRESS_RULES:
        blamed["member"] = trace.last_server
    if (entry := violation.entry) is not None:
        blamed |= {"index": entry.index, "term": entry.term, "label": wording.label(entry)}
    return blamed


class _Recorder:
    def __init__(self) -> None:
        self.events: list[dict[str, Any]] = []
        self._time = 0.0
        self._in_flight: dict[int, dict[str, Any]] = {}  # the send events of messages in flight

    def emit(self, kind: str, **fields: Any) -> dict[str, Any]:
        self.events.append({"at": self._time, "kind": kind} | fields)
        return self.events[-1]

    def show(self, scene: Scene, title: str, before: Scene) -> None:
        events = scene.events()
        details = "".join(f" {event.subject} {event.text}." for event in events[:8])
        self.emit("note", text=title + details + " …" * (len(events) > 8), level="info")
        if scene.follows_gap:
            ending = {envelope.number for _, envelope in scene.moves}
            for number in [each for each in self._in_flight if each not in ending]:
                self._finish("arrive", number)
        away = [row.is_disconnected for row in scene.rows]
        if away != [row.is_disconnected for row in before.rows]:
            sides = list(enumerate(away, 1))
            self.emit(
                "links", cut=[[one, other] for one, here in sides for other, there in sides if here != there]
            )
        ends = [(what, envelope) for what, envelope in scene.moves if what in {"arrived", "lost"}][
            :_MAX_MESSAGES
        ]
        for _, envelope in ends:
            if envelope.number not in self._in_flight:  # it was sent in a scene that is not shown
                self._send(envelope)
        self._time += _ACTION_MS
        for what, envelope in scene.moves:
            if what in {"arrived", "lost"} and envelope.number in self._in_flight:
                self._finish("arrive" if what == "arrived" else "drop", envelope.number)
        for number, (old, row) in enumerate(zip(before.rows, scene.rows, strict=True), 1):
            if row != old or scene is before or scene.indexes.get(number) != before.indexes.get(number):
                self._member(number, row, old, scene)
        for envelope in (scene.envelopes("sent") + scene.envelopes("duplicated"))[:_MAX_MESSAGES]:
            self._send(envelope)
        self._time += SCENE_MS - _ACTION_MS

    def end(self) -> None:
        """Show the messages that never arrive as still in flight when the recording ends."""
        for event in self._in_flight.values():
            event["due"] = self._time + _ACTION_MS

    def _finish(self, kind: str, number: int) -> None:
        del self._in_flight[number]
        self.emit(kind, id=number)

    def _member(self, number: int, row: Row, old: Row, scene: Scene) -> None:
        state: dict[str, Any] = {"state": "down"}
        if row.role != DOWN:
            state = {"state": "up", "role": "follower" if row.role == "running" else row.role}
        if number in scene.indexes:
            state["progress"] = scene.indexes[number]
        vote = int(row.vote[1:] or 0)
        self.emit(
            "member",
            member=number,
            term=row.term,
            vote=vote,
            commit=row.commit,
            applied=row.commit,
            durable=row.durable,
            **state,
        )
        if (row.base, row.entries) != (old.base, old.entries):
            entries = [[term, text, "blank"] if text == BLANK else [term, text] for term, text in row.entries]
            self.emit("log", member=number, entries=entries, base=row.base, **{"from": row.base + 1})

    def _send(self, envelope: Envelope) -> None:
        message = envelope.message
        term = getattr(message, "term", 0)
        event = self._in_flight[envelope.number] = self.emit(
            "send",
            id=envelope.number,
            to=envelope.receiver,
            type=next(
                (text for kind, text in _TYPES.items() if isinstance(message, kind)), type(message).__name__
            ),
            term=term if isinstance(term, int) else 0,
            text=wording.describe(message),
            fields=wording.fields(message),
            **{"from": envelope.sender},
        )
        if not (getattr(message, "success", True) and getattr(message, "voteGranted", True)):
            event["refused"] = True
        entries = getattr(message, "entries", None)
        if isinstance(entries, list | tuple) and entries and all(isinstance(each, Entry) for each in entries):
            event["entries"] = [entries[0].index, entries[-1].index]
