"""The rules of Raft, with the method that implements each one.

Events name the rule that explains them, so that a reader can look it up in the paper and in the code.
``docs/reference/raft-rules.md`` has the same rules with their tests.
"""

import ast
import functools
from importlib.resources import files
from typing import Any

import attrs

from rusd.raft import Node
from rusd.raft.log import Log


@attrs.frozen
class Rule:
    """One rule.

    ``source`` is a section or figure of the paper.  A number without ``§`` is a section of Ongaro's thesis.
    ``method`` is the method of :class:`rusd.raft.Node` that implements the rule, such as
    ``Replication.may_commit``.  ``breaks`` is the class of :mod:`rusd.teaching.learn.mutants` that breaks the
    rule, and ``lesson`` is the name of its lesson, or an empty string.
    """

    title: str
    source: str
    text: str
    method: str
    breaks: str = ""
    lesson: str = ""


RULES = {
    # -- elections
    "vote-once": Rule(
        "One vote per term",
        "§5.2",
        "In each term, a server votes for only one candidate: the first one that asks.",
        "Elections.may_vote_for",
        "VotesTwice",
        "election",
    ),
    "up-to-date-log": Rule(
        "Only an up-to-date log wins",
        "§5.4.1",
        "A server votes only for a candidate whose log is at least as up to date as its own. So every new"
        " leader has all committed entries.",
        "Elections.is_up_to_date",
        "VotesForAnyLog",
        "up-to-date",
    ),
    "random-timeout": Rule(
        "Random election timeouts",
        "§5.2",
        "A follower that does not hear from a leader in time starts an election. The timeouts are random,"
        " so that two candidates rarely start at the same time.",
        "Elections.election_timeout",
        "UsesFixedTimeouts",
        "split-vote",
    ),
    "timeout-restart": Rule(
        "What restarts the election timeout",
        "figure 2, Followers",
        "A follower restarts its election timeout only when it hears from a leader or grants a vote. A"
        " message with a higher term is not enough.",
        "Elections.become_follower",
        "RestartsTimeoutInNewTerms",
    ),
    "next-election": Rule(
        "A split vote leads to a new election",
        "§5.2",
        "A candidate that has not won starts another election.",
        "Elections.may_campaign",
        "CampaignsOnlyOnce",
    ),
    "higher-term": Rule(
        "The higher term wins",
        "§5.1",
        "A server that sees a higher term adopts it and becomes a follower.",
        "Elections.observe_higher_term",
        "KeepsLeadingInNewTerms",
        "reads",
    ),
    "old-term": Rule(
        "Old terms are rejected",
        "§5.1",
        "A request with an old term is rejected, and the rejection carries the current term.",
        "Elections.refuse_stale",
        "IgnoresOldTerms",
    ),
    "blank-entry": Rule(
        "A leader starts with a blank entry",
        "§8, 6.4",
        "A new leader appends a blank entry. Without one from its own term, it couldn't commit older ones.",
        "Elections.append_blank_entry",
        "AppendsNoEmptyEntry",
        "blank-entry",
    ),
    "pre-vote": Rule(
        "Ask before an election",
        "9.6",
        "With PreVote, a server asks whether it could win the next term before it increases its own term.",
        "Elections._begin_pre_vote",
        "SkipsPreVote",
        "pre-vote",
    ),
    "ignore-candidates": Rule(
        "Candidates don't disturb a leader",
        "4.2.3",
        "A server that has recently heard from a leader ignores candidates.",
        "Elections.disregards",
        "HeedsEveryCandidate",
        "fast-clock",
    ),
    "step-down": Rule(
        "A leader needs a majority",
        "6.2",
        "A leader that no longer hears from a majority steps down.",
        "Elections.hears_a_majority",
        "NeverStepsDown",
        "step-down",
    ),
    "hung-disk": Rule(
        "A leader needs its disk",
        "",
        "A leader whose disk hangs steps down by itself, because its followers cannot notice the problem.",
        "Extras.disk_is_hung",
        "LeadsWithAHungDisk",
    ),
    "transfer": Rule(
        "The successor catches up first",
        "3.10",
        "Before a leader transfers leadership to another server, it sends that server all missing entries.",
        "Transfer._hand_over_if_ready",
        "TransfersTooEarly",
        "transfer",
    ),
    "transfer-proposals": Rule(
        "No writes during a transfer",
        "3.10",
        "A leader accepts no proposals while it transfers its leadership.",
        "Transfer._admit",
        "AcceptsProposalsDuringTransfers",
    ),
    "transfer-candidate": Rule(
        "A chosen successor is not ignored",
        "3.10",
        "A server does not ignore a candidate if the leader told that candidate to take over.",
        "Elections.disregards",
        "IgnoresTheTransferTarget",
    ),
    # -- the disk
    "disk-first": Rule(
        "Sync first, then reply",
        "figure 2",
        "A message that depends on a term, a vote or an entry is sent only after these are durable.",
        "State.may_leave_at_once",
        "AnswersEarly",
        "disk",
    ),
    "vote-on-disk": Rule(
        "The vote is on disk",
        "figure 2",
        "A server writes its vote to disk, so that it cannot vote again in the same term after a crash.",
        "State.hard_state",
        "ForgetsItsVote",
        "forgotten-vote",
    ),
    "term-on-disk": Rule(
        "The term is on disk",
        "figure 2",
        "A server writes its term to disk.",
        "State.hard_state",
        "ForgetsItsTerm",
    ),
    "own-copy": Rule(
        "The leader's own copy",
        "10.2.1",
        "A leader counts itself towards the majority only for entries that are durable on its own disk.",
        "Replication.own_match",
        "CountsItselfEarly",
    ),
    "replaced-write": Rule(
        "Replaced entries are written again",
        "",
        "A new leader may replace an entry while a server is still writing the old one to disk. When that"
        " write finishes, the server does not count the new entry as durable.",
        "Log.persisted",
        "CountsReplacedWrites",
    ),
    "apply-durable": Rule(
        "Apply only durable entries",
        "",
        "A server applies an entry only when the entry is durable on the server's own disk.",
        "Replication._deliverable_index",
        "AppliesBeforeItsDisk",
    ),
    # -- the log
    "consistency-check": Rule(
        "The previous entry must match",
        "§5.3",
        "A follower accepts new entries only if it has the entry just before them.",
        "Replication.passes_consistency_check",
        "SkipsTheConsistencyCheck",
        "log-repair",
    ),
    "delete-conflicts": Rule(
        "Only conflicting entries are deleted",
        "§5.3",
        "A follower deletes entries only if they conflict with the leader's log. It deletes the first"
        " entry that differs, and all later entries.",
        "Replication.take_entries",
        "TruncatesWithoutConflict",
    ),
    "commit-own-term": Rule(
        "Old entries commit only with a new one",
        "§5.4.2, figure 8",
        "A leader commits an entry that a majority has. It commits entries from earlier terms only together"
        " with an entry from its own term.",
        "Replication.may_commit",
        "CommitsOldTerms",
        "figure-8",
    ),
    "follower-commit": Rule(
        "How far a follower commits",
        "figure 2, AppendEntries, rule 5",
        "When a follower receives entries, it treats its log as committed at most up to the last of them."
        " Its later entries may differ from the leader's.",
        "Replication.on_append_entries",
        "CommitsBeyondTheMessage",
        "log-repair",
    ),
    "heartbeat-commit": Rule(
        "Heartbeats commit acknowledged entries",
        "§5.3",
        "In a heartbeat, a leader reports as committed only entries that this follower has acknowledged.",
        "Replication.on_heartbeat",
        "HeartbeatsCommit",
        "commit",
    ),
    "snapshot": Rule(
        "A snapshot for slow followers",
        "§7",
        "If a follower needs entries that the leader has deleted, the leader sends a snapshot.",
        "Replication.send_append",
        "SendsNoSnapshots",
        "snapshot",
    ),
    "snapshot-keeps-log": Rule(
        "A snapshot keeps later entries",
        "§7",
        "If a follower receives a snapshot and already has the snapshot's last entry in its log, it keeps the"
        " later entries.",
        "Replication.on_install_snapshot",
        "DeletesEntriesAfterSnapshots",
    ),
    # -- reads
    "read-own-term": Rule(
        "No read before the first commit",
        "6.4, step 1",
        "A new leader confirms reads only after it has committed an entry from its own term.",
        "Reads.may_serve_reads",
        "ReadsTooSoon",
        "first-read",
    ),
    "read-majority": Rule(
        "A majority confirms a read",
        "6.4, step 3",
        "A read is confirmed only when a majority shows that it is still in the leader's term, usually by"
        " replying to a heartbeat. A deposed leader answers no reads.",
        "Reads.is_confirmed_leader",
        "ReadsUnconfirmed",
        "reads",
    ),
    "read-new-heartbeats": Rule(
        "Only new heartbeats count for a read",
        "6.4, step 3",
        "Only heartbeats that were sent after a read arrives can confirm that read.",
        "Reads.on_heartbeat_response",
        "CountsOldHeartbeats",
    ),
    "read-request": Rule(
        "A follower's request can confirm its read",
        "",
        "If a follower and the leader are a majority, the follower's request confirms its read without"
        " heartbeats. The server uses this shortcut, but the lessons don't.",
        "Reads.request_confirms_read",
        "TrustsAnyTwoVoters",
    ),
    # -- members
    "new-configuration": Rule(
        "New members count immediately",
        "4.1",
        "A configuration is in effect as soon as its entry is appended.",
        "State.configuration",
        "ConfiguresWhenCommitted",
    ),
    "old-configuration": Rule(
        "A deleted configuration is undone",
        "4.1",
        "If a configuration's entry is deleted, the previous configuration is restored.",
        "Membership.delete_from",
        "KeepsTheConfiguration",
    ),
    "one-change": Rule(
        "One change at a time",
        "4.1",
        "Only one membership change is in progress at a time, and the leader must have committed an"
        " entry from its own term.",
        "Membership.may_change_configuration",
        "ChangesAtAnyTime",
        "membership",
    ),
    "electable": Rule(
        "Who may start an election",
        "4.2.1, 4.2.2",
        "Learners and removed servers do not start elections.",
        "Membership.is_electable",
        "LeadsWithoutAVote",
    ),
    "removed-leader": Rule(
        "A removed leader steps down",
        "4.2.2",
        "A leader steps down once its own removal is committed.",
        "Membership.committed_changed",
        "KeepsLeadingWhenRemoved",
    ),
}
"""All rules, keyed by the names used in events."""


def title_of(mutant: str) -> str:
    """Return the title of the rule that a mutant breaks, or the mutant's name if it is not in the table."""
    return next((rule.title for rule in RULES.values() if rule.breaks == mutant), mutant)


@functools.cache
def described_rules() -> dict[str, dict[str, Any]]:
    """Return all rules as JSON objects, including the file and line where each is implemented."""
    described = {}
    for name, rule in RULES.items():
        file, line = find_method(rule.method)
        fields = {
            "title": rule.title,
            "paper": rule.source,
            "text": rule.text,
            "method": rule.method,
            "file": file,
            "line": line,
            "breaks": rule.breaks,
            "lesson": rule.lesson,
        }
        described[name] = {key: value for key, value in fields.items() if value}
    return described


def find_method(method: str) -> tuple[str, int]:
    """Return the file and line number where a method such as ``Replication.may_commit`` is defined.

    The path has the form ``rusd/raft/replication.py``.  The line is 0 if the source is unavailable.  The
    source is parsed directly, because :mod:`inspect` can't locate compiled functions.

    Raises :class:`LookupError` if :class:`rusd.raft.Node` has no such method.
    """
    owner, _, name = method.partition(".")
    classes = {each.__name__: each for each in (*Node.__mro__, Log)}
    if owner not in classes or name not in vars(classes[owner]):
        raise LookupError(f"rusd.raft has no method {method}")
    module = classes[owner].__module__
    return module.replace(".", "/") + ".py", _lines(module).get(method, 0)


@functools.cache
def _lines(module: str) -> dict[str, int]:
    """Map each method in a module to its line number, such as ``{"Log.term": 92}``."""
    package, _, name = module.rpartition(".")
    try:
        source = files(package).joinpath(f"{name}.py").read_text(encoding="utf-8")
    except OSError:
        return {}
    return {
        f"{found.name}.{method.name}": method.lineno
        for found in ast.parse(source).body
        if isinstance(found, ast.ClassDef)
        for method in found.body
        if isinstance(method, ast.FunctionDef)
    }
