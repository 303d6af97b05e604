"""Variants of the solution, each with one mistake that learners make.

A mistake is an edit to the solution's source, so a variant is a whole file that can be read and debugged.
"""

import re
from collections.abc import Mapping
from importlib.resources import files

import attrs


@attrs.frozen
class Mistake:
    """A bug to insert into the solution.

    ``stage`` is the stage that covers it.  ``edits`` maps snippets of the solution to their replacements.
    They also reword a comment that states what the code no longer does.
    """

    stage: int
    text: str
    edits: Mapping[str, str]


def source(number: int | None = None, *, with_members: bool = False) -> str:
    """Return the solution's source, optionally with mistake ``number`` (counted from 1) inserted.

    It has the code for stage 8 if ``with_members`` is true, or if the mistake is in that code.
    """
    text = (files(__package__) / "solution.py").read_text(encoding="utf-8")
    mistake = None if number is None else MISTAKES[number - 1]
    if with_members or (mistake and mistake.stage == 8):
        text = patched(text, (files(__package__) / "members.diff").read_text(encoding="utf-8"))
    return edited(without_reasons(text), mistake.edits) if mistake else text


def without_reasons(text: str) -> str:
    """Remove the comments that begin with ``# Why:``.

    The reason for a broken rule would give a mistake away, and so would a gap where only that one is missing.
    """
    return re.sub(r"^ *# Why: .*\n( *# .*\n)*", "", text, flags=re.MULTILINE)


def patched(text: str, diff: str) -> str:
    """Apply a unified diff to ``text``.  Hunks are located by their context, not by line number."""
    for hunk in re.split(r"^@@.*\n", diff, flags=re.MULTILINE)[1:]:
        old, new = (
            "".join(f"{line[1:]}\n" for line in hunk.splitlines() if not line.startswith(other))
            for other in "+-"
        )
        text = edited(text, {old: new})
    return text


def edited(text: str, edits: Mapping[str, str]) -> str:
    """Apply the replacements in ``edits`` to ``text``.  Each search string must occur exactly once."""
    for old, new in edits.items():
        assert text.count(old) == 1, f"{old!r} occurs {text.count(old)} times"
        text = text.replace(old, new)
    return text


_IS_OLD = "if message.term < self.currentTerm:"
_NOT_ALL_MESSAGES = {", which hold for all messages, and then handle this one": ", and handle the message"}
_UP_TO_DATE = "(request.lastLogTerm, request.lastLogIndex) >= (last_term, self.last_index)"
_FITS = "if self.has(request.prevLogIndex, request.prevLogTerm):"
_OWN_TERM = " and self.term_at(stored) == self.currentTerm"
_SKIP_TERM = "return next(entry.index for entry in self.log if entry.term == self.term_at(index))"
_SAVE_VOTE = "request.candidateId\n            self.persist()\n"
_SEND_VOTE = "RequestVoteReply(self.currentTerm, granted))\n"
_SAVE_ENTRIES = "] = new\n            self.persist()\n"
_SAVE_SNAPSHOT = "self.snapshot = snapshot\n        self.persist()\n"
_CONFIRMED = "confirmed = self.reached_by_majority(self.round, self.answered)"
_IS_READY = "self.changed_at <= self.commitIndex and self.term_at(self.commitIndex) == self.currentTerm"

MISTAKES = (
    # -- elections
    Mistake(
        1,
        "handle_request_vote does not check votedFor, so a server votes twice in a term.",
        {"self.votedFor in (None, request.candidateId) and ": ""},
    ),
    Mistake(
        1,
        "The election timeout is not random, so the servers split the vote again and again.",
        {"random.randint(ELECTION_TICKS, 2 * ELECTION_TICKS)": "ELECTION_TICKS", "import random\n": ""},
    ),
    Mistake(
        1,
        "on_message accepts a vote from an earlier term, and the candidate counts it.",
        {_IS_OLD: "if message.term < self.currentTerm and not isinstance(message, RequestVoteReply):"}
        | _NOT_ALL_MESSAGES,
    ),
    Mistake(
        1,
        "The candidate counts replies instead of voters, so a duplicate counts twice.",
        {
            "self.votes: set[int] = set()": "self.votes = 0",
            "self.votes = {self.me}": "self.votes = 1",
            "self.votes.add(voter)": "self.votes += 1",
            "len(self.votes)": "self.votes",
        },
    ),
    Mistake(
        1,
        "enter_term keeps votedFor, so a vote from an earlier term blocks votes in later terms.",
        {"self.currentTerm, self.votedFor = term, None": "self.currentTerm = term"},
    ),
    Mistake(
        1,
        "The majority is computed from the peers, without the server itself: 2 of 5 are enough.",
        {"(len(peers) + 1) // 2 + 1": "(len(peers) + 1) // 2"},
    ),
    Mistake(
        1,
        "A heartbeat does not reset the election timer, so the followers depose every leader.",
        {
            "self.role = FOLLOWER\n        self.reset_election_timer()\n": "self.role = FOLLOWER\n",
            ", and that it is alive": "",
        },
    ),
    Mistake(
        1,
        "follow clears votedFor although the term stays the same, so the server can vote again.",
        {'it is alive."""\n': 'it is alive."""\n        self.votedFor = None\n'},
    ),
    Mistake(
        1,
        "enter_term adopts the higher term, but a leader does not step down.",
        {
            "self.role = FOLLOWER\n        self.currentTerm,": "self.currentTerm,",
            "Become a follower in a": "Adopt a",
        },
    ),
    # -- replication
    Mistake(
        2,
        "is_up_to_date compares only the lengths of the logs, and not the terms of their last entries.",
        {
            "        last_term = self.term_at(self.last_index)\n": "",
            _UP_TO_DATE: "request.lastLogIndex >= self.last_index",
        },
    ),
    Mistake(
        2,
        "is_up_to_date compares only the last terms. If they are equal, the longer log must win.",
        {_UP_TO_DATE: "request.lastLogTerm >= last_term"},
    ),
    Mistake(
        2,
        "is_up_to_date requires the candidate's last term and its log length both to be at least the voter's,"
        " so two servers can reject each other forever.",
        {_UP_TO_DATE: "request.lastLogTerm >= last_term and request.lastLogIndex >= self.last_index"},
    ),
    Mistake(
        2,
        "The follower checks that it has an entry at prevLogIndex, but does not check that entry's term.",
        {_FITS: "if request.prevLogIndex <= self.last_index:"},
    ),
    Mistake(
        2,
        "A heartbeat skips the consistency check, so it reports a match and commits the wrong entries.",
        {_FITS: "if not request.entries or self.has(request.prevLogIndex, request.prevLogTerm):"},
    ),
    Mistake(
        2,
        "store truncates the log even without a conflict, so a late AppendEntries deletes newer entries.",
        {"if not self.has(entry.index, entry.term)]": "if entry.index > self.base]"},
    ),
    Mistake(
        2,
        "store only appends, and keeps the entries that conflict with the leader's.",
        {"if not self.has(entry.index, entry.term)]": "if entry.index > self.last_index]"},
    ),
    Mistake(
        2,
        "The follower commits up to the end of its log, instead of only up to the last entry of the request."
        " (This leader also sends one entry at a time, which is not a mistake.)",
        {
            "min(request.leaderCommit, match)": "min(request.leaderCommit, self.last_index)",
            "self.log[previous - self.base :]": "self.log[previous - self.base :][:1]",
            "everything from its ``nextIndex`` on": "the entry at its ``nextIndex``",
        },
    ),
    Mistake(
        2,
        "The leader sets matchIndex to the end of its log, which has grown since it sent the request.",
        {"self.record_match(peer, reply.matchIndex)": "self.record_match(peer, self.last_index)"},
    ),
    Mistake(
        2,
        "on_message accepts an AppendEntries from a deposed leader.",
        {_IS_OLD: "if message.term < self.currentTerm and not isinstance(message, AppendEntries):"}
        | _NOT_ALL_MESSAGES,
    ),
    Mistake(
        2,
        "commit applies only the entry at commitIndex, and skips those before it.",
        {
            "self.lastApplied += 1": "self.lastApplied = self.commitIndex",
            "apply the entries up to it": "update the state machine",
        },
    ),
    # -- crashes
    Mistake(3, "handle_request_vote does not save the vote.", {_SAVE_VOTE: "request.candidateId\n"}),
    Mistake(
        3,
        "handle_request_vote sends the vote before it saves it.",
        {_SAVE_VOTE: "request.candidateId\n", _SEND_VOTE: _SEND_VOTE + "        self.persist()\n"},
    ),
    Mistake(3, "A follower does not save the entries that it acknowledges.", {_SAVE_ENTRIES: "] = new\n"}),
    Mistake(
        3,
        "A leader counts its own copy of an entry, but has not saved it.",
        {"command))\n        self.persist()\n": "command))\n"},
    ),
    Mistake(
        3,
        "start_election does not save the new term and the candidate's vote for itself.",
        {"self.votedFor = self.me\n        self.persist()\n": "self.votedFor = self.me\n"},
    ),
    # -- figure 8
    Mistake(4, "The leader commits an entry from an earlier term by counting its replicas.", {_OWN_TERM: ""}),
    Mistake(
        4,
        "The leader checks the term of its last entry, instead of the entry that a majority has stored.",
        {_OWN_TERM: " and self.term_at(self.last_index) == self.currentTerm"},
    ),
    # -- fast repair
    Mistake(
        5, "The follower lets the leader go back by only one conflicting entry.", {_SKIP_TERM: "return index"}
    ),
    Mistake(
        5,
        "A follower whose log is too short does not say where it ends.",
        {"return self.last_index + 1": "return index"},
    ),
    # -- snapshots
    Mistake(
        6,
        "A late InstallSnapshot rolls the state machine back to an earlier state.",
        {"if index > self.commitIndex:": "if index > self.base:"},
    ),
    Mistake(
        6,
        "After a restart, the state machine is not restored from the snapshot.",
        {"if self.base > 0:\n            self.restore()": "self.commitIndex = self.lastApplied = self.base"},
    ),
    Mistake(
        6,
        "The log and the snapshot are saved one after the other, and a crash can happen in between.",
        {
            _SAVE_SNAPSHOT: "self.snapshot = snapshot\n        self.host.save(log=self.log)\n"
            "        self.host.save(snapshot=snapshot)\n"
        },
    ),
    Mistake(
        6,
        "A voter whose log is empty after a snapshot uses 0 as the term of its last entry.",
        {"last_term = self.term_at(self.last_index)": "last_term = self.log[-1].term if self.log else 0"},
    ),
    Mistake(
        6,
        "A follower looks for prevLogIndex in its log although its snapshot has replaced that entry.",
        {
            "index < self.base or (index <= self.last_index and self.term_at(index) == term)": (
                "index <= self.last_index and self.term_at(index) == term"
            ),
            "  Committed entries always do.": "",
        },
    ),
    Mistake(
        6,
        "restore does not update lastApplied, so the server tries to apply entries that are in the snapshot.",
        {"self.commitIndex = self.lastApplied = self.base": "self.commitIndex = self.base"},
    ),
    # -- reads
    Mistake(
        7,
        "The leader answers a read without confirming with a majority that it is still the leader.",
        {_CONFIRMED: "confirmed = self.round", "] = read\n": "] = read\n        self.answer_reads()\n"},
    ),
    Mistake(
        7,
        "A new leader answers a read before it has committed an entry from its own term.",
        {"        if self.term_at(self.commitIndex) != self.currentTerm:\n            return\n": ""},
    ),
    Mistake(
        7,
        "The leader counts replies to heartbeats that it sent before the read arrived.",
        {"max(self.answered[peer], reply.round)": "self.round"},
    ),
    # -- more mistakes for all stages, appended here so that the numbers stay stable
    Mistake(
        1,
        "Only a follower starts an election, so a candidate that has not won waits forever.",
        {"else:\n            self.start_": "elif self.role == FOLLOWER:\n            self.start_"},
    ),
    Mistake(
        1,
        "start_election keeps the votes from earlier elections.",
        {"self.votes = {self.me}": "self.votes.add(self.me)"},
    ),
    Mistake(
        1,
        "A server counts votes when it is no longer a candidate, and leads a term that it did not win.",
        {"case RequestVoteReply() if self.role == CANDIDATE:": "case RequestVoteReply():"},
    ),
    Mistake(
        2,
        "on_message accepts a reply from an earlier term, and the leader uses its matchIndex.",
        {_IS_OLD: "if message.term < self.currentTerm and not isinstance(message, AppendEntriesReply):"}
        | _NOT_ALL_MESSAGES,
    ),
    Mistake(
        2,
        "become_leader keeps matchIndex from an earlier term, although the logs have changed since.",
        {
            "self.matchIndex = dict.fromkeys(self.peers, 0)": (
                "self.matchIndex = self.matchIndex or dict.fromkeys(self.peers, 0)"
            )
        },
    ),
    Mistake(
        2,
        "The follower reports the end of its log as matchIndex, including entries from a deposed leader.",
        {"matchIndex=match,": "matchIndex=self.last_index,"},
    ),
    Mistake(
        3,
        "A follower saves its term only when it votes, and not when it learns the term from a leader.",
        {
            "= term, None\n        self.persist()\n": "= term, None\n",
            _SAVE_ENTRIES: "] = new\n            self.host.save(log=self.log)\n",
        },
    ),
    Mistake(
        6,
        "InstallSnapshot discards the whole log, including the acknowledged entries after the snapshot.",
        {
            "self.on_snapshot(request.snapshot)": (
                "self.log, self.snapshot = [], request.snapshot\n            self.persist()"
            )
        },
    ),
    Mistake(
        6,
        "The leader sends what is left of its log to a follower that needs the snapshot.",
        {
            "self.host.send(peer, InstallSnapshot(self.currentTerm, self.me, self.snapshot))\n"
            "            return\n": "previous = self.base\n"
        },
    ),
    Mistake(
        7,
        "refuse echoes the round of an outdated request, and the sender mistakes it for a current round.",
        {
            "case AppendEntries() | InstallSnapshot():\n": "case AppendEntries():\n"
            "                reply = AppendEntriesReply(self.currentTerm, False, round=message.round)\n"
            "                self.host.send(sender, reply)\n"
            "            case InstallSnapshot():\n"
        },
    ),
    # -- members
    Mistake(
        8,
        "The leader starts a change although its previous one is not committed.",
        {"self.changed_at <= self.commitIndex and ": ""},
    ),
    Mistake(
        8,
        "A new leader starts a change before it commits an entry from its own term: the bug found in 2015.",
        {
            _IS_READY: "self.changed_at <= self.commitIndex",
            ", so that a later request finds a committed entry from this term": "",
        },
    ),
    Mistake(
        8,
        "A server uses a configuration only once it is committed, so the old majority commits the change.",
        {
            "if members := members_of(entry.command):": (
                "if entry.index <= self.lastApplied and (members := members_of(entry.command)):"
            ),
            "self.changed_at <= self.commitIndex and ": "self.last_index == self.commitIndex and ",
            "(self.lastApplied))\n": "(self.lastApplied))\n        self.update_members()\n",
            ", committed or not": "",
        },
    ),
    Mistake(
        8,
        "A follower keeps a configuration although a new leader has overwritten its entry.",
        {
            "new\n            self.persist()\n            self.update_members()\n": (
                "new\n            self.persist()\n"
                "            if any(members_of(entry.command) for entry in new):\n"
                "                self.update_members()\n"
            ),
            "  Call this whenever the log changes.": "",
        },
    ),
    Mistake(
        8,
        "update_members ignores the snapshot, so a server reverts to the initial configuration.",
        {"members_of(self.snapshot.data) or self.founders": "self.founders"},
    ),
    Mistake(
        8,
        "A leader that is removing itself still counts its own copy of an entry.",
        {"others[each] for each in self.members]": "others[each] for each in self.members | {self.me}]"},
    ),
    Mistake(
        8,
        "A leader that has removed itself does not step down.",
        {
            "            if self.me not in self.members and self.changed_at <= stored:\n"
            "                self.step_down()\n": ""
        },
    ),
    Mistake(
        8,
        "A server adopts the term of every RequestVote, so a removed server deposes every leader.",
        {
            "        if isinstance(message, RequestVote) and self.trust_ticks > 0:\n"
            "            return  # it may come from a removed server (thesis §4.2.3)\n": ""
        },
    ),
    Mistake(
        8,
        "A server ignores candidates outside its configuration, but its configuration may be out of date.",
        {"and self.trust_ticks > 0:": "and (self.trust_ticks > 0 or sender not in self.members):"},
    ),
    Mistake(
        8,
        "A leader without a majority never steps down, so it ignores every candidate.",
        {
            "if self.is_majority(self.heard | {self.me}):": "if self.is_majority(self.members):",
            "Step down unless a majority has answered recently": "Decide whether to remain the leader",
        },
    ),
)
