"""States that a reader describes with ``given``, and the invariants that such a state must satisfy.

Every run of Raft keeps these invariants, so a rejected state is impossible.  Together, they also keep Raft
safe from that state on: no term with entries can be won again, and every later leader has the committed
entries.  They don't prove that some run leads to exactly that state.

"Raft" means figure 2 here, where a leader stores an entry before it sends it.
"""

import itertools
import re
import string
from collections.abc import Iterator, Mapping, Sequence

import attrs

from rusd.base.words import listed
from rusd.raft import Entry
from rusd.raft.quorum import majority
from rusd.teaching.events.wording import BLANK, label

NO_VOTE = "-"
MAX_ENTRIES = 40
MAX_VALUE_LENGTH = 8

_LINE = re.compile(
    r"(?P<names>.+?)(?P<fields>(?: (?:term [0-9]{1,3}|commit [0-9]{1,3}|vote \S+))*)(?: log(?P<log> .+|))?"
)
_ENTRY = re.compile(rf"(?P<term>[1-9][0-9]{{0,2}})(?::(?P<value>{BLANK}|[!-~]{{1,{MAX_VALUE_LENGTH}}}))?")
_KEYWORDS = frozenset({"term", "vote", "commit", "log"})


class StateError(Exception):
    """Raised when a state is misspelled or impossible.  The message gives the reason."""


@attrs.frozen
class Given:
    """What the reader says about one server.  None stands for a part that is left out."""

    term: int | None = None
    vote: str | None = None
    commit: int = 0
    log: Sequence[tuple[int, str | None]] = ()  # the term and the value of each entry


@attrs.define
class StoredState:
    """The content of one server's disk.  ``vote`` is None if it is neither given nor inferred."""

    name: str
    term: int
    vote: str | None
    commit: int
    log: list[Entry]

    def has(self, entry: Entry) -> bool:
        """Return whether the log contains ``entry``."""
        return self.log[entry.index - 1 : entry.index] == [entry]


def parse(text: str) -> dict[str, Given]:
    """Parse the words after ``given``, such as ``a b term 3 log 1 2:x``.  Raises :class:`StateError`."""
    found = _LINE.fullmatch(text)
    if found is None or found["names"] == text or _KEYWORDS.intersection(found["names"].split()[1:]):
        raise StateError(
            "write something like `given a log 1 1 2:x`, or with all parts"
            " `given a b term 3 vote a commit 2 log 1 1 2:x`. Numbers have at most three digits"
        )
    words = found["fields"].split()
    fields = dict(zip(words[::2], words[1::2], strict=True))
    if 2 * len(fields) < len(words):
        raise StateError("a server has only one term, one vote and one commit index")
    log = [_parse_entry(word) for word in (found["log"] or "").split()]
    if len(log) > MAX_ENTRIES:
        raise StateError(f"a given log can have at most {MAX_ENTRIES} entries")
    term = int(fields["term"]) if "term" in fields else None
    given = Given(term, fields.get("vote"), int(fields.get("commit", 0)), log)
    return dict.fromkeys(found["names"].split(), given)


def _parse_entry(word: str) -> tuple[int, str | None]:
    if word in _KEYWORDS:
        raise StateError(f"the log comes last, so write `{word}` only before it")
    found = _ENTRY.fullmatch(word)
    if found is None:
        raise StateError(
            f"`{word}` is not an entry. Write a term from 1 to 999, such as 2, or add a value of at most"
            f" {MAX_VALUE_LENGTH} ASCII characters, such as 2:x"
        )
    return int(found["term"]), found["value"]


def with_defaults(state: Mapping[str, Given]) -> list[StoredState]:
    """Fill in the terms and values that are left out.

    A server is in the highest term of the whole state.  An entry gets the value that it has in another log,
    or else a capital letter of its own.
    """
    entries = [(index, *entry) for each in state.values() for index, entry in enumerate(each.log, 1)]
    highest = max([*(each.term or 0 for each in state.values()), *(term for _, term, _ in entries)])
    values = {(index, term): value for index, term, value in entries if value}
    unused = (value for value in _letters() if value not in values.values())
    servers = []
    for name, given in state.items():
        log = []
        for index, (term, value) in enumerate(given.log, 1):
            if (index, term) not in values:
                values[index, term] = next(unused)
            log.append(Entry(term, index, data=(value or values[index, term]).strip(BLANK).encode()))
        current_term = highest if given.term is None else given.term
        servers.append(StoredState(name, current_term, given.vote, given.commit, log))
    return servers


def _letters() -> Iterator[str]:
    for length in itertools.count(1):
        yield from map("".join, itertools.product(string.ascii_uppercase, repeat=length))


def resolve(state: Mapping[str, Given]) -> list[StoredState]:
    """Return the disks of all servers, with the votes that elected the authors of their entries.

    Raises :class:`StateError` if the state breaks an invariant.
    """
    servers = with_defaults(state)
    for server in servers:
        _check_server(server)
    for one, other in itertools.combinations(servers, 2):
        _check_logs(one, other)
    for server in servers:
        _check_commit(server, servers)
    _infer_own_votes(servers)
    for server in servers:
        _check_voters(server, servers)
    elections = _Elections(servers)
    for term in sorted(elections.leader_logs):
        elections.infer_votes(term)
    return servers


def _check_server(server: StoredState) -> None:
    name, log = server.name, server.log
    for before, entry in itertools.pairwise(log):
        if entry.term < before.term:
            raise StateError(
                f"Terms never decrease in a log, but {name}'s entry {entry.index} is from term {entry.term},"
                f" and follows one from term {before.term}."
            )
    if log and log[-1].term > server.term:
        raise StateError(
            f"{name} is in term {server.term}, but has an entry from term {log[-1].term}. A server adopts a"
            " leader's term before it accepts the leader's entries."
        )
    if server.commit > len(log):
        raise StateError(f"{name}'s commit index is {server.commit}, but its log ends at index {len(log)}.")


def _check_logs(one: StoredState, other: StoredState) -> None:
    """Check that two logs have no term in common once they differ, and differ in no committed entry."""
    both = f"{one.name} and {other.name}"
    pairs = list(zip(one.log, other.log, strict=False))
    fork = next((mine.index for mine, theirs in pairs if mine != theirs), None)
    if fork is None:
        return
    difference = f"entry {fork} is {' and '.join(_entry_on(each, fork) for each in (one, other))}"
    for mine, theirs in pairs[fork - 1 :]:
        if mine.term == theirs.term:
            raise StateError(
                f"Log Matching: {both} both have an entry from term {mine.term} at index {mine.index}, so"
                f" their logs must be identical up to there. But {difference}."
            )
    if shared := {each.term for each in one.log[fork - 1 :]} & {each.term for each in other.log[fork - 1 :]}:
        raise StateError(
            f"Election Safety: term {min(shared)} had only one leader, but its entries start at different"
            f" indexes on {both}."
        )
    if fork <= min(one.commit, other.commit):
        raise StateError(f"State Machine Safety: {both} have committed different entries: {difference}.")


def _entry_on(server: StoredState, index: int) -> str:
    return f"{label(server.log[index - 1])} on {server.name}"


def _check_commit(server: StoredState, servers: Sequence[StoredState]) -> None:
    """Check that a leader can have committed the entry at the server's commit index (§5.4.2).

    That leader had stored an entry of its own term on a majority, at this index or a later one.  The majority
    still has that entry, and so had all later leaders.
    """
    if not server.commit:
        return
    committed = server.log[server.commit - 1]
    claim = f"{server.name} has committed entry {committed.index} ({label(committed)})"
    holders = [each for each in servers if each.has(committed)]
    needed = majority(len(servers))
    if len(holders) < needed:
        raise StateError(
            f"Leader Completeness: {claim}, but it is only on {listed(each.name for each in holders)}. It"
            f" must be on {needed} of the {len(servers)} servers, so that every later leader has it."
        )

    def rivals(entry: Entry) -> list[StoredState]:
        return [each for each in servers if _end(each.log)[0] > entry.term and not each.has(entry)]

    safe_terms = [
        entry.term
        for holder in holders
        for entry in holder.log[committed.index - 1 :]
        if sum(each.has(entry) for each in holders) >= needed and not rivals(entry)
    ]
    if not safe_terms:
        rival = max(rivals(committed), key=lambda each: _end(each.log))
        raise StateError(
            f"Leader Completeness: {claim}, but {rival.name}'s log shows that the leader of term"
            f" {rival.log[-1].term} did not have it. No later leader can have committed it either: that takes"
            " an entry of its own term on a majority, which all leaders after it have (figure 8)."
        )
    if min(safe_terms) > server.term:
        raise StateError(
            f"{claim}, which was not possible before term {min(safe_terms)}. But {server.name} is still in"
            f" term {server.term}."
        )


def _infer_own_votes(servers: Sequence[StoredState]) -> None:
    """Check that each vote went to a candidate of that term, which has therefore voted for itself."""
    for voter, candidate in itertools.product(servers, servers):
        if voter.vote != candidate.name:
            continue
        claim = f"{voter.name} voted for {candidate.name} in term {voter.term}"
        if not voter.term:
            raise StateError(f"{claim}, but the first election is in term 1.")
        if candidate.term < voter.term:
            raise StateError(f"{claim}, but {candidate.name} is still in term {candidate.term}.")
        if candidate.term == voter.term:
            if candidate.vote not in (None, candidate.name):
                raise StateError(f"{claim}, so {candidate.name} was a candidate, and must vote for itself.")
            candidate.vote = candidate.name


def _check_voters(candidate: StoredState, servers: Sequence[StoredState]) -> None:
    """Check that no server has voted for ``candidate`` despite having a more up-to-date log (§5.4.1)."""
    voters = [each for each in servers if (each.term, each.vote) == (candidate.term, candidate.name)]
    others = [each for each in servers if each.term >= candidate.term and each not in voters]
    if len(others) >= majority(len(servers)):
        return  # another server may have won the term, and changed the logs since the vote
    for voter in voters:
        if _end(voter.log) > _end(candidate.log):
            raise StateError(
                f"{voter.name} voted for {candidate.name} in term {voter.term}, but has a more up-to-date"
                f" log than {candidate.name}, so it would have refused."
            )


class _Elections:
    """The elections behind the logs: each term with entries had a leader, which had a majority's votes."""

    def __init__(self, servers: Sequence[StoredState]) -> None:
        self._servers = servers
        self.leader_logs: dict[int, list[Entry]] = {}  # by term, as far as the given logs show them
        for server in servers:
            for entry in server.log:
                if entry.index > len(self.leader_logs.get(entry.term, ())):
                    self.leader_logs[entry.term] = server.log[: entry.index]

    def infer_votes(self, term: int) -> None:
        """Find a server that can have won ``term``, and fill in its votes, so that no other can win it."""
        last = self.leader_logs[term][-1]
        # A leader keeps its entries at least until its term ends.
        candidates = [each for each in self._servers if each.has(last)]
        candidates += [each for each in self._servers if each.term > term and not each.has(last)]
        needed = majority(len(self._servers))
        for candidate in candidates:
            voters = [each for each in self._servers if not self._objection(each, candidate, term)]
            if candidate in voters and len(voters) >= needed:
                for voter in voters:
                    if voter.term == term:
                        voter.vote = candidate.name
                return
        objections = filter(None, (self._objection(each, candidates[0], term) for each in self._servers))
        raise StateError(
            f"Only an elected leader creates entries, but no server can have won term {term}. For example,"
            f" {candidates[0].name} needed {needed} of {len(self._servers)} votes, including its own, but"
            f" {listed(objections)}."
        )

    def _objection(self, voter: StoredState, candidate: StoredState, term: int) -> str:
        """Return why ``voter`` can't have voted for ``candidate`` in ``term``, or "" if it can."""
        if voter.term < term:
            return f"{voter.name} is still in term {voter.term}"
        if voter.term == term and voter.vote not in (None, candidate.name):
            return f"{voter.name} " + (
                "has not voted" if voter.vote == NO_VOTE else f"voted for {voter.vote}"
            )
        log_at_election = [entry for entry in self.leader_logs[term] if entry.term < term]
        if _end(voter.log) > _end(log_at_election) and not self._may_have_received_since(voter, term):
            return f"{voter.name} had a more up-to-date log"
        return ""

    def _may_have_received_since(self, server: StoredState, term: int) -> bool:
        """Return whether the server's last entry can have come from the leader of ``term`` or a later one."""
        return any(
            later not in self.leader_logs or server.log[-1] in self.leader_logs[later]
            for later in range(term, server.term + 1)
        )


def _end(log: Sequence[Entry]) -> tuple[int, int]:
    """Return the term and index of the last entry, by which voters compare logs (§5.4.1)."""
    return (log[-1].term, len(log)) if log else (0, 0)
