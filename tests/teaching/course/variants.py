"""Correct Rafts that are organised differently from the solution.  Each is an edit to its source."""

from collections.abc import Iterable

from rusd.teaching.course import mistakes

_NEXT = "        self.nextIndex[peer] = self.matchIndex[peer] + 1\n"
_SKIP_TERM = "next(entry.index for entry in self.log if entry.term == self.term_at(index))"

EDITS = {
    "no-op": {"self.reads = {}\n": "self.reads = {}\n        self.append(None)\n"},
    "one-entry": {"self.log[previous - self.base :]": "self.log[previous - self.base :][:1]"},
    "only-with-heartbeats": {
        "self.append(command)\n            self.broadcast()\n": "self.append(command)\n",
        "            self.replicate(peer)\n        self.answered": "        self.answered",
    },
    "pipelining": {
        "round=self.round,\n        )\n": "round=self.round,\n        )\n"
        "        self.nextIndex[peer] += len(request.entries)\n"
        "        if request.entries and self.nextIndex[peer] <= self.last_index:\n"
        "            self.host.send(peer, request)\n"
        "            return self.replicate(peer)\n",
        _NEXT: "        self.nextIndex[peer] = max(self.nextIndex[peer], self.matchIndex[peer] + 1)\n",
        "elif self.matchIndex[peer] < reply.conflictIndex < self.nextIndex[peer]:": (
            "elif 0 < reply.conflictIndex < self.nextIndex[peer]:"
        ),
    },
    "back-to-the-commit-index": {_SKIP_TERM: "self.commitIndex + 1"},
    "back-by-halves": {_SKIP_TERM: "max(index // 2, self.commitIndex + 1)"},
    "back-by-twenty": {
        "self.nextIndex[peer] = reply.conflictIndex\n": (
            "self.nextIndex[peer] = max(self.nextIndex[peer] - 20, self.matchIndex[peer] + 1)\n"
        )
    },
    "leader-saves-after-sending": {
        "command))\n        self.persist()\n": "command))\n        self.broadcast()\n        self.persist()\n"
    },
    "reads-through-the-log": {
        "if self.term_at(self.last_index) != self.currentTerm:": "if True:",
        "self.reads[self.round] = read": "self.reads[self.last_index] = read",
        "confirmed = self.reached_by_majority(self.round, self.answered)": "confirmed = self.lastApplied",
    },
    # A log with an entry from this term is ahead of every candidate in this term, so the vote can be dropped.
    "an-entry-replaces-the-vote": {
        "] = new\n": "] = new\n            if new[-1].term == self.currentTerm: self.votedFor = None\n"
    },
    "timer-reset-by-any-term": {
        "if self.role == LEADER:\n            self.reset_": "if True:\n            self.reset_"
    },
}

SUBCLASSES = {
    "pre-vote": """
from dataclasses import dataclass

@dataclass
class PreVote:
    request: RequestVote

@dataclass
class PreVoteGranted:
    term: int

class Raft(Raft):
    '''With a pre-vote, voters that stick to their leader, and leaders that step down without a majority.'''

    silence, willing, heard, age = 99, None, frozenset(), 0

    def on_tick(self):
        self.silence += 1
        self.age += 1
        if self.role == LEADER and self.age >= 2 * ELECTION_TICKS:
            if len(self.heard) + 1 < self.majority:
                self.role = FOLLOWER
                self.reset_election_timer()
            self.heard, self.age = frozenset(), 0
        super().on_tick()

    def become_leader(self):
        self.heard, self.age = frozenset(), 0
        super().become_leader()

    def follow(self):
        self.silence, self.willing = 0, None
        super().follow()

    def start_election(self):
        self.role, self.willing = FOLLOWER, {self.me}
        self.reset_election_timer()
        request = RequestVote(self.currentTerm + 1, self.me, self.last_index, self.term_at(self.last_index))
        for peer in self.peers:
            self.host.send(peer, PreVote(request))

    def on_message(self, sender, message):
        is_content = self.role == LEADER or self.silence < ELECTION_TICKS
        if isinstance(message, PreVote):
            if message.request.term <= self.currentTerm:
                self.refuse(sender, message.request)
            elif not is_content and self.is_up_to_date(message.request):
                self.host.send(sender, PreVoteGranted(message.request.term))
        elif isinstance(message, PreVoteGranted):
            if self.willing and message.term == self.currentTerm + 1:
                self.willing.add(sender)
                if len(self.willing) >= self.majority:
                    self.willing = None
                    super().start_election()
        elif not (is_content and isinstance(message, RequestVote)):
            self.heard |= {sender}
            super().on_message(sender, message)
""",
    "everything-at-the-tick": """
class Batch:
    '''Keeps saves, messages, entries and read results until the end of the next tick.'''

    def __init__(self, host):
        self.host, self.state, self.calls, self.load = host, {}, [], host.load

    def save(self, **state):
        self.state |= state

    def __getattr__(self, name):
        return lambda *arguments: self.calls.append((getattr(self.host, name), arguments))

    def flush(self):
        if self.state:
            self.host.save(**self.state)
        for call, arguments in self.calls:
            call(*arguments)
        self.state, self.calls = {}, []

class Raft(Raft):
    def __init__(self, me, peers, host):
        super().__init__(me, peers, Batch(host))

    def on_tick(self):
        super().on_tick()
        self.host.flush()

    def on_snapshot(self, snapshot):
        if snapshot.lastIncludedIndex > self.base:
            super().on_snapshot(snapshot)
""",
    "followers-save-later": """
class Raft(Raft):
    '''Saves a leader's entries only at its next tick, and until then repeats its last acknowledgement.'''

    confirmed, last_reply = (0, 0), None

    def store(self, entries):
        self.persist = lambda: None
        super().store(entries)
        del self.persist

    def handle_append_entries(self, request):
        if not self.has(request.prevLogIndex, request.prevLogTerm):
            return super().handle_append_entries(request)
        self.follow()
        self.store(request.entries)
        self.last_reply = request
        match = self.confirmed[1] if self.confirmed[0] == self.currentTerm else 0
        reply = AppendEntriesReply(self.currentTerm, True, match, round=request.round)
        self.host.send(request.leaderId, reply)

    def on_tick(self):
        request, self.last_reply = self.last_reply, None
        if request and request.term == self.currentTerm:
            self.persist()
            self.confirmed = request.term, request.prevLogIndex + len(request.entries)
            super().handle_append_entries(request)
        super().on_tick()

    def handle_install_snapshot(self, request):
        self.persist()
        super().handle_install_snapshot(request)
""",
    "match-is-the-next-index": """
import dataclasses

class Raft(Raft):
    '''Has its own meaning for matchIndex: the first entry that the follower may be missing.'''

    def __init__(self, me, peers, host):
        import types

        def send(to, message):
            if hasattr(message, "matchIndex"):
                message = dataclasses.replace(message, matchIndex=message.matchIndex + 1)
            host.send(to, message)

        others = {name: getattr(host, name) for name in ("save", "load", "apply", "restore", "answer")}
        super().__init__(me, peers, types.SimpleNamespace(send=send, **others))

    def record_match(self, peer, index):
        super().record_match(peer, index - 1)
""",
    "hidden-state": """
class Raft:
    '''Has none of figure 2's attributes, and saves bytes.'''

    def __init__(self, me, peers, host, inner=Raft):
        import pickle, types

        disk = types.SimpleNamespace(
            **{name: getattr(host, name) for name in ("send", "apply", "restore", "answer")},
            save=lambda **state: host.save(blob=pickle.dumps(state)),
            load=lambda: pickle.loads(host.load()["blob"]) if host.load() else {},
        )
        raft = inner(me, peers, disk)
        for name in ("on_tick", "on_message", "on_command", "on_snapshot", "on_read"):
            setattr(self, name, getattr(raft, name))
""",
}

PLAIN = {
    "self.nextIndex[peer] = reply.conflictIndex\n": "self.nextIndex[peer] -= 1\n",
    "def on_snapshot": "def unused_on_snapshot",
    "def on_read": "def unused_on_read",
}
"""Figure 2 and no more, which is enough for four stages."""


def source(features: Iterable[str]) -> str:
    """Return the solution with some of the features above, or with "plain"."""
    text = mistakes.source()
    for feature in features:
        if feature in SUBCLASSES:
            text += SUBCLASSES[feature]
        else:
            text = mistakes.edited(text, PLAIN if feature == "plain" else EDITS[feature])
    return text
