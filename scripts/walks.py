"""Update docs/raft-walks.md, by tracing three real nodes through an election, a write and a repair.

usage: python -m scripts.walks

Only the page's steps are generated.  Each has a comment such as ``<!-- b receives -->``, which names a node
and its action: waits, ticks, proposes, receives, syncs, misses or settles.  This script runs the action, and
replaces the lines up to the next heading with the result.
"""

import random
import re
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path
from types import FrameType

from rusd.raft import Configuration, Entry, Log, Message, MessageType, Node, Ready, bootstrap
from rusd.teaching.events import wording

PAGE = Path(__file__).resolve().parent.parent / "docs" / "raft-walks.md"
NAMES = {0: "none", 1: "a", 2: "b", 3: "c"}
SHOWN = frozenset(
    """tick campaign _begin_pre_vote _begin_election step observe_higher_term become_follower on_vote_request
    may_vote_for is_up_to_date on_vote_response count_own_vote _count_vote become_leader append_blank_entry
    propose ready replicate send_append persisted recognise_leader on_append_entries passes_consistency_check
    take_entries on_append_response advance_commit_index may_commit commit_to broadcast_heartbeat on_heartbeat
    on_heartbeat_response _reject""".split()  # noqa: SIM905
)
"""The methods that the walks always name.  Another one appears if it leads to one of them or a change."""

_VOTE_REQUEST = {"index": "lastLogIndex", "log_term": "lastLogTerm"}
FIELDS = {
    MessageType.REQUEST_PRE_VOTE: _VOTE_REQUEST,
    MessageType.REQUEST_VOTE: _VOTE_REQUEST,
    MessageType.APPEND_ENTRIES: {
        "index": "prevLogIndex",
        "log_term": "prevLogTerm",
        "entries": "",
        "commit": "leaderCommit",
    },
    MessageType.APPEND_RESPONSE: {"index": "matchIndex", "reject": ""},
    MessageType.HEARTBEAT: {"commit": "leaderCommit"},
    MessageType.HEARTBEAT_RESPONSE: {},
}
"""The fields of a message besides ``term``, with their names in figure 2.  A vote has only ``reject``."""

_REJECTION = {"index": "prevLogIndex", "reject": "", "reject_hint": ""}

_STEP = re.compile(r"^(<!-- ([abc]) (\w+) -->\n).*?(?=^#)", re.MULTILINE | re.DOTALL)


class Trace:
    """Records the calls of a node's methods, and the lines that change its state, as a Markdown list."""

    def __init__(self, node: Node) -> None:
        self._node, self._state = node, state(node)
        self._line = ""  # the address of the line that is running
        self._open: list[int] = []  # the items of the calls that have not returned yet
        self.items: list[str] = []

    def __call__(self, frame: FrameType, event: str, result: object) -> Trace:
        before, self._state = self._state, state(self._node)
        for name, value in self._state.items():
            is_new_peer = name.startswith("next") and name not in before
            if before.get(name) != value and self._open and not is_new_peer:
                self.items.append(f"{'    ' * len(self._open)}- **[{name}={value}]({self._line})**")
        code = frame.f_code
        path = f"../rusd/raft/{Path(code.co_filename).name}"
        self._line = f"{path}#L{frame.f_lineno}"
        if "<" in code.co_qualname or frame.f_locals.get("self") is not self._node:
            return self
        if event == "call":
            self.items.append(f"{'    ' * len(self._open)}- [`{code.co_qualname}`]({self._line})")
            self._open.append(len(self.items) - 1)
        elif event == "return":
            at = self._open.pop()
            self.items[at] += f": {result}" if code.co_name.startswith(("is_", "may_", "passes_")) else ""
            is_optional = code.co_name not in SHOWN or code.co_name in ("ready", "replicate")
            is_idle = is_optional and at == len(self.items) - 1
            if is_idle or (at and self.items[at] == self.items[at - 1]):  # or repeated for the next peer
                del self.items[at]
        return self


def state(node: Node) -> dict[str, object]:
    """Return the fields of a node whose changes the walks show."""
    return {
        "role": node.role.value,
        "term": node.term,
        "vote": NAMES[node.vote],
        "log.last_index": node.log.last_index,
        "log.persisted_index": node.log.persisted_index,
        "commit_index": node.commit_index,
        **{f"match({NAMES[peer]})": each.match for peer, each in node.progress.items() if each.match},
        **{f"next({NAMES[peer]})": each.next for peer, each in node.progress.items()},
    }


def entries(found: Sequence[Entry]) -> str:
    """Return entries as the lessons write them."""
    return f"[{' '.join(map(wording.label, found))}]"


def describe(message: Message) -> str:
    """Return a message's type and fields."""
    text = f"{message.type.name} term={message.term}"
    is_rejection = message.type is MessageType.APPEND_RESPONSE and message.reject
    for field, meaning in (_REJECTION if is_rejection else FIELDS.get(message.type, {"reject": ""})).items():
        value = entries(message.entries) if field == "entries" else getattr(message, field)
        text += f"\n{' ' * 8}" if field == "entries" else " "
        text += f"{field}={value}" + (f" ({meaning})" if meaning else "")
    return text


class Walk:
    """Three nodes that do only what the page says, and the caller that does their work."""

    def __init__(self) -> None:
        hard_state, log = bootstrap([(number, b"") for number in (1, 2, 3)])
        timeouts = random.Random(1)
        self._nodes = [
            Node(n, Log(log), hard_state, Configuration(), applied=3, random=timeouts) for n in (1, 2, 3)
        ]
        self._in_flight: list[Message] = []
        self._writing: dict[int, Ready] = {}  # by node, the batch that waits for a sync

    def step(self, name: str, action: str) -> str:
        """Let the node ``name`` do ``action``, and return what the page shows for that."""
        if action == "misses":  # the messages to this node are lost, and the others arrive
            self._in_flight = [each for each in self._in_flight if NAMES[each.to] != name]
        if action in ("misses", "settles"):
            while self._in_flight or self._writing:
                number = next(iter(self._writing), 0)
                self.step(NAMES[number or self._in_flight[0].to], "syncs" if number else "receives")
            return ""
        node, received = self._nodes["abc".index(name)], ""
        while action == "waits" and node.ticks_left > 1:
            node.tick()
        if action == "receives":
            message = next(each for each in self._in_flight if each.to == node.id)
            self._in_flight.remove(message)
            received = f"    from {NAMES[message.from_]}: {describe(message)}\n\n"
        trace, tracer = Trace(node), sys.gettrace()
        sys.settrace(trace)
        try:
            match action:
                case "waits" | "ticks":
                    node.tick()
                case "proposes":
                    node.propose(b"x")
                case "receives":
                    node.step(message)
                case "syncs":
                    node.persisted(*self._writing[node.id].mark)
                case _:
                    raise ValueError(f"{PAGE.name} has the unknown action {action!r}")
            ready = node.ready()
        finally:
            sys.settrace(tracer)
        node.applied(node.delivered_index)
        released = self._writing.pop(node.id).messages_after_persist if action == "syncs" else []
        work = "".join(f"    {line}\n" for line in self._work(node, ready, released))
        return (
            received
            + "\n".join(trace.items)
            + "\n\n"
            + (f"Then its caller must:\n\n{work}\n" if work else "")
        )

    def _work(self, node: Node, ready: Ready, released: list[Message]) -> Iterator[str]:
        sent = [*released, *ready.messages, *([] if ready.must_sync else ready.messages_after_persist)]
        self._in_flight += sent
        for text in dict.fromkeys(map(describe, sent)):
            yield f"send to {', '.join(NAMES[each.to] for each in sent if describe(each) == text)}: {text}"
        if ready.hard_state is not None:
            self._writing[node.id] = ready
            term, vote = ready.hard_state.term, NAMES[ready.hard_state.vote]
            yield f"write and sync: term={term} vote={vote} entries={entries(ready.entries)}"
            for kind in dict.fromkeys(each.type.name for each in ready.messages_after_persist):
                yield f"hold back until the sync: {kind}"
        if ready.committed:
            yield f"apply: {entries(ready.committed)}"


def updated(page: str) -> str:
    """Return ``page`` with the current result of each step."""
    walk = Walk()
    return _STEP.sub(lambda step: f"{step[1]}\n{walk.step(step[2], step[3])}", page)


if __name__ == "__main__":
    PAGE.write_text(updated(PAGE.read_text()))
