"""A readable record of a run: lines of text, and a recording that :mod:`rusd.teaching.viewer` plays."""

import inspect
from collections.abc import Callable, Iterable
from typing import Any

from rusd.member.replica.forwarding import Forward
from rusd.raft import Entry, Message, MessageType, Node
from rusd.teaching.events.recorder import TYPES, Event, Recorder
from rusd.teaching.events.requests import describe_entry, describe_request
from rusd.teaching.events.rules import described_rules
lazy from tests.simulation.process import Process
lazy from tests.simulation.schedule import Decision

HEARTBEATS = frozenset({MessageType.HEARTBEAT, MessageType.HEARTBEAT_RESPONSE})


def name_of(host: int) -> str:
    """Return the name of a host in traces."""
    return f"server{host}"


class Trace:
    """Records the events of a run.  :class:`NullTrace` records nothing.

    ``tick_milliseconds`` is how long a tick takes on a healthy server.
    """

    def __init__(self, now: Callable[[], int], tick_milliseconds: int = 100) -> None:
        self._now = now
        self.lines: list[str] = []
        self._events: list[Event] = []
        self._recorder = Recorder(
            now, self._events.append, _describe, name=name_of, tick_ms=float(tick_milliseconds)
        )
        self._faults = 0

    # -- text -------------------------------------------------------------------------

    def note(self, who: object, text: str) -> None:
        """Add a line of text about ``who``."""
        self.lines.append(f"{self._now():>6} ms  {who}: {text}")

    # -- servers ------------------------------------------------------------------------

    def started(self, node: Node) -> None:
        """Record that a process started with this node."""
        self._recorder.started(node)

    def stopped(self, host: int) -> None:
        """Record that the process of ``host`` stopped."""
        self._recorder.stopped(host, may_keep_unsynced=True)

    def did(self, node: Node) -> None:
        """Record the changes to a node after a step."""
        self._recorder.observe(node)

    # -- messages -------------------------------------------------------------------------

    def sent(self, from_: int, to: int, payload: object, arrival: int) -> int:
        """Record a payload that will arrive at ``arrival`` unless it is lost, and return its number."""
        message = payload if isinstance(payload, Message) else getattr(payload, "message", None)
        if message is not None:
            return self._recorder.sent(message, arrival)
        assert isinstance(payload, Forward)
        text = f"for the leader: {_describe(Entry(0, 0, payload.type, payload.data))[0]}"
        return self._recorder.sent_other(from_, to, text, arrival)

    def lost(self, number: int) -> None:
        """Record that a payload was lost."""
        self._recorder.dropped(number)

    def arrived(self, who: Process, payload: object, number: int) -> None:
        """Record that a payload arrived."""
        self._recorder.arrived(number)
        if not isinstance(payload, Message):
            self.note(who, f"← {type(payload).__name__.lower()}")
        elif payload.type not in HEARTBEATS:
            self.note(who, f"← {describe(payload)}")

    def links(self, cut: Iterable[tuple[int, int]]) -> None:
        """Record the complete set of links that are now cut."""
        self._add("links", cut=sorted(map(list, cut)))

    # -- decisions, clients, properties ---------------------------------------------------------

    def decided(self, decision: Decision, action: Callable[..., None]) -> None:
        """Record a decision of the schedule, which ``action`` is about to run."""
        self.note("decision", f"{decision.what}{decision.arguments}")
        if decision.what == "ask":
            return
        arguments = dict(inspect.signature(action).bind(*decision.arguments).arguments)
        milliseconds = arguments.pop("milliseconds", 0)
        words = ", ".join(f"{name.strip('_')} {value}" for name, value in arguments.items())
        text = f"{decision.what.replace('_', ' ')}: {words}" + (
            f", for {milliseconds} ms" * bool(milliseconds)
        )
        self._faults += 1
        self._add("fault", id=self._faults, name=decision.what.replace("_", " "), text=text)
        end = self._now() + milliseconds
        self._events.append({"at": end, "kind": "fault", "id": self._faults, "ended": True})

    def asked(self, number: int, process: Process, what: str) -> None:
        """Record a client's request."""
        self.note(process, f"request {number} is {what}")
        self._add("call", id=number, member=process.host.id, method=what, text=what)

    def proposed(self, number: int, request: Any) -> None:
        """Record that a request was proposed."""
        self._add("call", id=number, text=describe_request(request))

    def applied(self, number: int, index: int) -> None:
        """Record the index at which a request was applied."""
        self._add("call", id=number, index=index)

    def answered(self, number: int, answer: str, outcome: str = "ok") -> None:
        """Record the response to a request."""
        self._add("call", id=number, outcome=outcome, answer=answer)

    def violated(self, text: str) -> None:
        """Record that a property was violated."""
        self._add("note", text=text, level="wrong")

    def _add(self, kind: str, **fields: Any) -> None:
        self._events.append({"at": self._now(), "kind": kind} | fields)

    def recording(self, title: str, hosts: Iterable[int]) -> dict[str, Any]:
        """Return all events so far in the viewer's format."""
        last = self._now()
        events = [event for event in self._events if event["at"] <= last]
        return {
            "format": 1,
            "source": "simulation",
            "title": title,
            "unit": "ms",
            "members": [{"id": host, "name": name_of(host)} for host in hosts],
            "rules": described_rules(),
            "events": sorted(events, key=lambda event: event["at"]),
        }


def _describe(entry: Entry) -> tuple[str, str]:
    return describe_entry(entry, name_of)


class NullTrace(Trace):
    """A trace that records nothing.  Most runs use it."""

    def __init__(self) -> None:
        pass

    def note(self, who: object, text: str) -> None:
        pass

    def started(self, node: Node) -> None:
        pass

    def stopped(self, host: int) -> None:
        pass

    def did(self, node: Node) -> None:
        pass

    def sent(self, from_: int, to: int, payload: object, arrival: int) -> int:
        return 0

    def lost(self, number: int) -> None:
        pass

    def arrived(self, who: Process, payload: object, number: int) -> None:
        pass

    def links(self, cut: Iterable[tuple[int, int]]) -> None:
        pass

    def decided(self, decision: Decision, action: Callable[..., None]) -> None:
        pass

    def asked(self, number: int, process: Process, what: str) -> None:
        pass

    def proposed(self, number: int, request: Any) -> None:
        pass

    def applied(self, number: int, index: int) -> None:
        pass

    def answered(self, number: int, answer: str, outcome: str = "ok") -> None:
        pass

    def violated(self, text: str) -> None:
        pass


def describe(message: Message) -> str:
    """Return a one-line description of a message."""
    parts = [f"{TYPES[message.type]} from {message.from_}, term {message.term}"]
    match message.type:
        case MessageType.APPEND_ENTRIES:
            terms = ", ".join(f"{entry.index}@{entry.term}" for entry in message.entries)
            parts.append(f"after {message.index}@{message.log_term} [{terms}], commit {message.commit}")
        case MessageType.APPEND_RESPONSE:
            parts.append(f"{'rejects' if message.reject else 'has'} {message.index}")
        case MessageType.VOTE_RESPONSE | MessageType.PRE_VOTE_RESPONSE:
            parts.append("refused" if message.reject else "granted")
        case MessageType.REQUEST_VOTE | MessageType.REQUEST_PRE_VOTE:
            parts.append(f"log ends with {message.index}@{message.log_term}")
    return ", ".join(parts)
