"""Checks that a server has saved what its messages promise, by starting a copy of the server from its disk.

For example, a server that grants a vote promises not to vote for another candidate in the same term, even
after a restart.

The grader can't read the disk, because a learner may save state in any format.  Instead, it sends the copy
one request that the server has promised to reject.  The check fails only if the copy accepts the request.  It
passes if the copy rejects it, doesn't reply, or raises an exception.  Every request is one that a real server
could send, because a correct Raft may rely on that.
"""

from collections import defaultdict
from collections.abc import Callable, Mapping
from enum import Enum, auto
from functools import partial
from operator import methodcaller
from typing import Any, NamedTuple

from rusd.teaching.course.interface import (
    LEADERS_MESSAGES,
    AppendEntries,
    AppendEntriesReply,
    Entry,
    Host,
    InstallSnapshot,
    InstallSnapshotReply,
    RequestVote,
    RequestVoteReply,
    Snapshot,
    copied,
)
from rusd.teaching.course.loading import Code, CodeError, ProtocolError
from rusd.teaching.course.membership import Members, MembershipChecker, is_majority
from rusd.teaching.course.rules import COMMITMENT, PROTOCOL, SAVE_FIRST, UP_TO_DATE, Violation
from rusd.teaching.course.wording import describe, label, name, position

Disk = Mapping[str, Any]
"""The contents of a disk.  Each save creates a new object, so an existing one never changes."""

_UNREACHABLE = 1_000_000  # a term or an index that no run reaches


class Audit(Enum):
    """When to check a server's disk by starting a copy from it."""

    NEVER = auto()
    EACH_PROMISE = auto()
    EACH_SAVE = auto()  # also after each later save, which must not undo a promise
    MINORITY = auto()  # like EACH_SAVE, but only for the first servers, one short of a majority

    @property
    def sees_saves(self) -> bool:
        """Whether the disk is also checked after each save."""
        return self in {Audit.EACH_SAVE, Audit.MINORITY}

    def servers(self, size: int) -> range:
        """Return the servers whose promises are tested."""
        return range(1, (size // 2 if self is Audit.MINORITY else size) + 1)


class _Request(NamedTuple):
    """A leader's request for a follower to acknowledge its log up to the entry ``last``."""

    leader: int
    term: int
    last: tuple[int, int]  # term and index
    reply: type[AppendEntriesReply | InstallSnapshotReply]


class _CopyHost:
    """The host for a throwaway copy of a server.  Nothing the copy does affects the cluster."""

    number = 0

    def __init__(self, disk: Disk) -> None:
        self.sent: list[tuple[int, Any]] = []
        self._disk = dict(disk)

    def send(self, to: int, message: Any) -> None:
        self.sent.append((to, message))

    def save(self, **state: Any) -> None:
        self._disk.update(state)

    def load(self) -> dict[str, Any]:
        saved: dict[str, Any] = copied(self._disk)
        return saved

    def apply(self, entry: Entry) -> None:
        pass

    def restore(self, snapshot: Snapshot) -> None:
        pass

    def answer(self, read: int) -> None:
        pass


class Auditor:
    """Collects the promises made during one call into the learner's code, and checks them when it returns.

    ``create`` is the learner's class.  ``stack_trace`` returns the current stack trace of the learner's code.
    """

    def __init__(
        self,
        program: Code,
        create: Callable[[int, list[int], Host], Any],
        membership: MembershipChecker,
        stack_trace: Callable[[], list[str]],
        *,
        audit: Audit,
        size: int,
    ) -> None:
        self._program = program
        self._create = create
        self._membership = membership
        self._stack_trace = stack_trace
        self._audited = audit.servers(size)
        self._sees_saves = audit.sees_saves
        self.waiting: list[tuple[Callable[[], None], list[str]]] = []  # each check, with its stack trace
        self._work = 0
        self._requests: dict[int, _Request] = {}  # by receiver: the latest request of the highest term
        self._votes: dict[tuple[int, int], int] = {}  # the candidate, by voter and term
        self._candidates: dict[tuple[int, int], tuple[int, int]] = {}  # the last entry, by server and term
        self._last_votes: dict[int, tuple[int, int]] = {}  # term and candidate, by voter
        self._acknowledged: dict[int, _Request] = {}  # by follower: the longest log of the latest term
        self._followed: set[tuple[int, int, type]] = set()  # each acknowledgement's server, term and type
        self._commit_terms: dict[tuple[int, int], int] = {}  # when each entry was committed, at the latest
        # For each server and entry: the term in which the server acknowledged the entry.
        self._acknowledgements: dict[int, dict[tuple[int, int], int]] = defaultdict(dict)
        self._leaders_logs: dict[tuple[int, int], int] = {}  # an entry's term, by leader's term and index
        self._lowest: dict[int, int] = {}  # by receiver: the lowest index at which a request ended
        self._means_match = False  # whether matchIndex was seen to be no higher than stage 2 says
        self._overshoots: bool | None = None  # whether the first matchIndex above 0 was higher than that
        # For each server: a disk, and an entry that is known to be on it.
        self._kept: dict[int, tuple[Disk, tuple[int, int]]] = {}

    def arrived(self, sender: int, receiver: int, message: object) -> None:
        """Record the arrival of a message.  The safety checker already validated it when it was sent."""
        if isinstance(message, AppendEntries):
            last = message.prevLogTerm, message.prevLogIndex
            if message.entries:
                last = message.entries[-1].term, message.entries[-1].index
            request = _Request(sender, message.term, last, AppendEntriesReply)
        elif isinstance(message, InstallSnapshot):
            last = message.snapshot.lastIncludedTerm, message.snapshot.lastIncludedIndex
            request = _Request(sender, message.term, last, InstallSnapshotReply)
        else:
            return
        self._lowest[receiver] = min(last[1], self._lowest.get(receiver, last[1]))
        if request.term >= self._requests.get(receiver, request).term:
            self._requests[receiver] = request

    def sent(self, server: int, receiver: int, message: object, disk: Disk) -> None:
        """Record the promises that an outgoing message makes, and queue checks for them."""
        if isinstance(message, LEADERS_MESSAGES):
            self._voted(server, disk, message.term, server)
            if isinstance(message, AppendEntries):
                self._leaders_logs[message.term, message.prevLogIndex] = message.prevLogTerm
                for entry in message.entries:
                    self._leaders_logs[message.term, entry.index] = entry.term
        elif isinstance(message, RequestVote):
            if type(message.lastLogTerm) is type(message.lastLogIndex) is int:
                last, key = (message.lastLogTerm, message.lastLogIndex), (server, message.term)
                self._candidates[key] = max(last, self._candidates.get(key, last))
        elif isinstance(message, RequestVoteReply):
            if message.voteGranted:
                self._compare_logs(server, receiver, message.term)
                if message.term > 1 and (server, message.term) not in self._votes:
                    self._queue(self._check_term, server, disk, message.term, receiver, "votes for")
                self._voted(server, disk, message.term, receiver)
        elif request := self._claim(server, receiver, message):
            self._acknowledgements[server][request.last] = request.term
            before = self._acknowledged.get(server, request)
            if (request.term, request.last) >= (before.term, before.last):
                self._acknowledged[server] = request
            if self._kept.get(server, (None, None))[1] != request.last:  # each heartbeat repeats it
                self._queue(self._check_entry, server, disk, request)
            if (followed := (server, request.term, request.reply)) not in self._followed:
                self._followed.add(followed)
                if candidate := self._votes.get((server, request.term)):  # following must not undo the vote
                    self._queue(self._check_vote, server, disk, request.term, candidate)
                elif request.term > 1:
                    self._queue(
                        self._check_term,
                        server,
                        disk,
                        request.term,
                        request.leader,
                        "acknowledges entries from",
                    )

    def _compare_logs(self, voter: int, candidate: int, term: int) -> None:
        """Check that the candidate's log isn't behind entries that the voter acknowledged and must keep.

        Only acknowledgements from earlier terms count.
        """
        kept = [
            last
            for last, then in self._acknowledgements[voter].items()
            if self._is_safe(last, then) and then < term
        ]
        if (request := self._acknowledged.get(voter)) and request.term == self._requests[voter].term < term:
            kept.append(request.last)
        if kept and (theirs := self._candidates.get((candidate, term), max(kept))) < max(kept):
            text = f"{name(voter)} votes for {name(candidate)}, whose log ends at {position(*theirs)}"
            raise Violation(
                UP_TO_DATE, f"{text}, although {name(voter)} has stored the entry {position(*max(kept))}"
            )

    def _is_safe(self, last: tuple[int, int], term: int) -> bool:
        """Return whether the entry was committed in or before ``term``, so no later leader can replace it."""
        return self._commit_terms.get(last, _UNREACHABLE) <= term

    def _claim(self, server: int, receiver: int, message: object) -> _Request | None:
        """Return the request that a reply acknowledges, or None if it acknowledges nothing.

        If the reply's ``matchIndex`` is beyond the end of the latest request, the result may extend to that
        index.
        """
        request = self._requests.get(server)
        if request is None or not isinstance(message, AppendEntriesReply | InstallSnapshotReply):
            return None
        claim = request if _acknowledges(message, receiver, request) else None
        index = message.matchIndex
        if not isinstance(message, AppendEntriesReply) or type(index) is not int or not message.success:
            return claim
        if (receiver, message.term) != (request.leader, request.term):
            return None
        self._means_match |= index <= self._lowest[server]
        if self._overshoots is None and index > 0:
            self._overshoots = index > request.last[1]
        term = self._leaders_logs.get((request.term, index))
        if self._means_match and not self._overshoots and term and index > request.last[1]:
            return request._replace(last=(term, index), reply=AppendEntriesReply)
        return claim

    def saved(self, server: int, disk: Disk) -> None:
        """Queue checks that the newly saved ``disk`` still honours the server's latest promises.

        Acknowledged entries must stay on disk, unless the leader of a later term replaces them.
        """
        if not self._sees_saves or server not in self._audited:
            return
        vote, request = self._last_votes.get(server), self._acknowledged.get(server)
        # With an entry from the vote's term, the copy would reject any rival anyway.
        if vote and not (request and request.last[0] >= vote[0]):
            self._queue(self._check_vote, server, disk, *vote)
        acknowledged = self._acknowledgements[server].items()
        if safe := [last for last, term in acknowledged if self._is_safe(last, term)]:
            self._queue(self._check_committed, server, disk, max(safe))
        if request and request.term == self._requests[server].term:
            self._queue(self._check_entry, server, disk, request, "acknowledged")

    def committed(
        self, server: int, entry: Entry, disks: Mapping[int, Disk], *, term: int, is_figure_8: bool
    ) -> None:
        """Record that ``server`` was the first to apply ``entry``, and queue a check that it is durable.

        ``term`` is the latest term that has had a leader.
        """
        if not is_figure_8:
            self._commit_terms[entry.term, entry.index] = term
            if self._sees_saves and self._votes.get((server, entry.term)) == server:
                self._queue(self._record_own_copy, server, disks[server], (entry.term, entry.index))
        check = partial(
            self._check_durable, server, entry, disks, self._membership.for_commit(entry), is_figure_8
        )
        self.waiting.append((check, self._stack_trace()))

    def check(self) -> int:
        """Run the queued checks and return their cost, measured in calls.  Raises :class:`Violation`."""
        waiting, self.waiting, self._work = self.waiting, [], 0
        # Newest first, because a disk that has the last entry needs no copy for the earlier ones.
        for check, stack_trace in reversed(waiting):
            try:
                check()
            except Violation as violation:
                violation.stack_trace = violation.stack_trace or stack_trace
                raise
        return self._work

    def _voted(self, server: int, disk: Disk, term: int, candidate: int) -> None:
        if (server, term) not in self._votes:
            self._votes[server, term] = candidate
            self._last_votes[server] = term, candidate
            self._queue(self._check_vote, server, disk, term, candidate)

    def _queue(self, check: Callable[..., None], server: int, *arguments: Any) -> None:
        if server in self._audited:
            self.waiting.append((partial(check, server, *arguments), self._stack_trace()))

    # -- the checks --------------------------------------------------------------------------

    def _check_vote(self, server: int, disk: Disk, term: int, candidate: int) -> None:
        rival = self._other(server, candidate)
        # This is the best log that a candidate can have, because it has no entry of its own term yet.
        request = RequestVote(term, rival, _UNREACHABLE if term > 1 else 0, term - 1)
        if self._accepts(server, disk, rival, request):
            act = "acts as the leader of" if candidate == server else f"voted for {name(candidate)} in"
            text = f"{name(server)} {act} term {term}, but a copy started from its disk"
            raise Violation(SAVE_FIRST, f"{text} votes for {name(rival)} in the same term")

    def _check_term(self, server: int, disk: Disk, term: int, receiver: int, act: str) -> None:
        old = self._other(server, receiver)
        if self._accepts(server, disk, old, AppendEntries(term - 1, old, 0, 0, [], 0)):
            text = f"{name(server)} {act} {name(receiver)} in term {term}, but a copy started from"
            raise Violation(SAVE_FIRST, f"{text} its disk accepts an AppendEntries from term {term - 1}")

    def _check_entry(self, server: int, disk: Disk, request: _Request, act: str = "acknowledges") -> None:
        if self._is_missing(server, disk, request.last):
            what = "the snapshot" if request.reply is InstallSnapshotReply else "the entries"
            text = f"{name(server)} {act} {what} up to {position(*request.last)} from {name(request.leader)}"
            raise Violation(
                SAVE_FIRST, f"{text}, but {_describe_wrong_vote(self._vote_request(server, request.last))}"
            )

    def _record_own_copy(self, leader: int, disk: Disk, last: tuple[int, int]) -> None:
        """If a leader has saved an entry that it committed, require it to keep that entry from now on."""
        request = self._vote_request(leader, last)
        sent = self._ask(leader, disk, request.candidateId, request)
        # Only an explicit rejection shows that the entry is saved.  A missing reply proves nothing.
        if any(isinstance(reply, RequestVoteReply) and not reply.voteGranted for _, reply in sent):
            self._acknowledgements[leader][last] = last[0]

    def _check_committed(self, server: int, disk: Disk, last: tuple[int, int]) -> None:
        if self._is_missing(server, disk, last):
            text = f"{name(server)} saved the entry {position(*last)}, which is committed"
            raise Violation(
                SAVE_FIRST,
                f"{text}, but after this save {_describe_wrong_vote(self._vote_request(server, last))}",
            )

    def _check_durable(
        self, server: int, entry: Entry, disks: Mapping[int, Disk], choices: list[Members], is_figure_8: bool
    ) -> None:
        keeping: set[int] = set()
        last = entry.term, entry.index
        # Start with the servers known to have the entry, so that fewer copies need to be started.
        for each in sorted(disks, key=lambda each: not self._is_kept(each, disks[each], last)):
            if not self._is_missing(each, disks[each], last):
                keeping.add(each)
                if any(is_majority(keeping, members) for members in choices):
                    return
        missing = choices[0] - keeping
        text = f"{name(server)} applies {label(entry)} as entry {entry.index}, but it is not on a majority"
        raise Violation(
            COMMITMENT,
            f"{text} of the disks. A copy started from the disk of {' or '.join(map(name, sorted(missing)))}"
            " votes for a candidate whose log ends before this entry",
            entry=entry,
            is_figure_8=is_figure_8,
        )

    # -- the copies --------------------------------------------------------------------------

    def _is_kept(self, server: int, disk: Disk, last: tuple[int, int]) -> bool:
        known, kept = self._kept.get(server, (None, last))
        return known is disk and kept >= last

    def _is_missing(self, server: int, disk: Disk, last: tuple[int, int]) -> bool:
        """Return whether a copy of the server votes for a candidate whose log ends just before ``last``."""
        if self._is_kept(server, disk, last):
            return False
        request = self._vote_request(server, last)
        if self._accepts(server, disk, request.candidateId, request):
            return True
        self._kept[server] = disk, last
        return False

    def _vote_request(self, server: int, last: tuple[int, int]) -> RequestVote:
        term, index = last
        return RequestVote(_UNREACHABLE, self._other(server), index - 1, term if index > 1 else 0)

    def _other(self, *servers: int) -> int:
        return next(each for each in (1, 2, 3) if each not in servers)

    def _accepts(self, server: int, disk: Disk, sender: int, request: RequestVote | AppendEntries) -> bool:
        sent = self._ask(server, disk, sender, request)
        return any(to == sender and _is_yes(reply, request) for to, reply in sent)

    def _ask(
        self, server: int, disk: Disk, sender: int, request: RequestVote | AppendEntries
    ) -> list[tuple[int, Any]]:
        """Start a copy, deliver one request to it, and return the ``(receiver, message)`` pairs it sends."""
        host, call = _CopyHost(disk), self._program.call
        self._work += 3
        try:
            raft = call(self._create, server, self._membership.peers(server), host)
            host.sent.clear()
            call(methodcaller("on_message", sender, request), raft)
            if not host.sent:  # a server may reply in its next tick
                call(methodcaller("on_tick"), raft)
        except ProtocolError as error:
            raise Violation(PROTOCOL, f"on a copy of {name(server)}, {error}", error.stack_trace) from error
        except CodeError:
            self._work += self._program.iterations // 50
            return []
        return host.sent


def _describe_wrong_vote(request: RequestVote) -> str:
    """Describe a vote wrongly granted by a server's copy, and list the possible causes."""
    return (
        "a copy started from its disk votes for a candidate whose log ends before that entry. The copy"
        f" received {describe(request)}. Either the saved log is missing entries, or it ends with entries"
        " from an earlier term that should have been deleted, or the logs are compared incorrectly"
    )


def _acknowledges(message: object, receiver: int, request: _Request) -> bool:
    """Return whether ``message`` acknowledges everything in ``request``."""
    return (
        isinstance(message, request.reply)
        and getattr(message, "success", True)
        and (receiver, message.term, message.matchIndex) == (request.leader, request.term, request.last[1])
        and request.last[1] > 0
    )


def _is_yes(reply: object, request: RequestVote | AppendEntries) -> bool:
    if isinstance(request, RequestVote):
        return isinstance(reply, RequestVoteReply) and reply.voteGranted and reply.term == request.term
    return isinstance(reply, AppendEntriesReply) and reply.success and reply.term == request.term
