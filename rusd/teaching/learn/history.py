"""Records a small cluster's history, and checks it against Raft's safety properties.

Figure 3 of the paper lists these properties.  The lessons, the lab, the course and the tests in
``tests/raft`` all use the same checks.
"""

from collections.abc import Callable, Iterator, Sequence
from typing import Protocol

from rusd.raft import Entry, Node, Role

KEPT_COMMITS = 5000
"""How many committed entries :meth:`History.news` remembers."""


class SafetyViolation(AssertionError):  # noqa: N818 - as the paper says "safety"
    """Raised when one of the safety properties in figure 3 of the Raft paper is violated."""


class Numbered(Protocol):
    """A log entry."""

    @property
    def index(self) -> int: ...

    @property
    def term(self) -> int: ...


class Facts[E: Numbered]:
    """Every leader, entry and commit observed in a cluster since it started, from any source.

    Each method records one fact.  If it contradicts an earlier one, the method returns a description of the
    conflict; otherwise it returns an empty string.  ``server_name`` and ``entry_name`` format server ids and
    entries.
    """

    def __init__(
        self, server_name: Callable[[int], str] = str, entry_name: Callable[[E], str] = repr
    ) -> None:
        self._server = server_name
        self._entry = entry_name
        self.leaders: dict[int, int] = {}
        self.entries: dict[tuple[int, int], tuple[E, int | None]] = {}
        self.committed: dict[int, E] = {}
        self._contradicted: set[int] = set()  # the indexes at which servers have committed different entries

    def leads(self, server: int, term: int) -> str:
        """Check Election Safety: each term has at most one leader."""
        known = self.leaders.setdefault(term, server)
        return (
            ""
            if known == server
            else f"{self._server(known)} and {self._server(server)} both lead term {term}"
        )

    def holds(self, server: int, entry: E, before: int | None) -> str:
        """Check Log Matching: entries with the same index and term are equal, and follow the same term.

        ``before`` is the term of the preceding entry, or None if there is none to compare.
        """
        known, known_before = self.entries.setdefault((entry.index, entry.term), (entry, before))
        if known is not entry and known != entry:
            return f"both {self._entry(known)} and {self._entry(entry)} were written as entry {entry.index}"
        if before is not None and known_before is not None and before != known_before:
            return (
                f"{self._entry(entry)} has different entries before it on different servers: "
                f"one from term {known_before}, and on {self._server(server)} one from term {before}"
            )
        return ""

    def commits(self, server: int, entry: E) -> str:
        """Check State Machine Safety: all servers commit the same entry at each index."""
        known = self.committed.setdefault(entry.index, entry)
        if known is entry or known == entry or entry.index in self._contradicted:
            return ""
        self._contradicted.add(entry.index)
        return (
            f"{self._entry(known)} was committed as entry {entry.index}, "
            f"but {self._server(server)} has committed {self._entry(entry)} there"
        )


class History(Facts[Entry]):
    """Checks a cluster of rusd's own nodes, by reading the facts directly from the nodes."""

    def __init__(
        self, server_name: Callable[[int], str] = str, entry_name: Callable[[Entry], str] = repr
    ) -> None:
        super().__init__(server_name, entry_name)
        self.applied_entries: dict[int, Entry] = {}
        self._commit_terms: dict[int, int] = {}  # by index: the term in which the entry was seen committed

    def observe(self, node: Node) -> None:
        """Check a replica after it has acted.

        Raises :class:`SafetyViolation` if a safety property is violated.
        """
        for problem in self.problems(node):
            raise SafetyViolation(problem)

    def problems(self, node: Node) -> Iterator[str]:
        """Check a replica after it has acted, and yield a description of each violation."""
        yield from self._elections(node)
        yield from self._log_matching(node)
        yield from self._commits(node, node.commit_index - 40)

    def news(self, node: Node, commit_before: int) -> Iterator[str]:
        """Like :meth:`problems`, but for a long-running cluster: it doesn't scan whole logs.

        ``commit_before`` is the replica's commit index at the last call.  Only the latest committed entries
        are remembered.
        """
        yield from self._elections(node)
        yield from self._commits(node, commit_before)
        while len(self.committed) > KEPT_COMMITS:
            oldest = next(iter(self.committed))
            del self.committed[oldest]
            self._commit_terms.pop(oldest, None)

    def require_commits_in_all_terms(self) -> None:
        """Require the entries committed so far of every new leader.  Only valid if no vote is in flight."""
        self._commit_terms = dict.fromkeys(self._commit_terms, 0)

    def _elections(self, node: Node) -> Iterator[str]:
        """Check a new leader for Election Safety and Leader Completeness, and yield any violations."""
        if node.role is not Role.LEADER or self.leaders.get(node.term) == node.id:
            return
        if problem := self.leads(node.id, node.term):
            yield problem
            return
        name = self._server(node.id)
        for index, entry in self.committed.items():
            if node.term < self._commit_terms.get(index, 0):
                continue  # late votes can elect a leader of an old term, which lacks what was committed since
            if index > node.log.base_index and node.log.term(index) != entry.term:
                yield f"{self._entry(entry)} is committed, but {name}, the new leader, does not have it"
                return  # one example is enough

    def _log_matching(self, node: Node) -> Iterator[str]:
        log = node.log
        before: int | None = log.base_term if log.base_index else None
        for entry in log.slice(log.base_index + 1, log.last_index):
            if problem := self.holds(node.id, entry, before):
                yield problem
            before = entry.term

    def _commits(self, node: Node, after: int) -> Iterator[str]:
        log = node.log
        first = max(log.base_index, after) + 1
        for entry in log.slice(first, node.commit_index):
            self._commit_terms.setdefault(entry.index, node.term)
            if problem := self.commits(node.id, entry):
                yield problem
                return  # the entries after it differ, too

    def applied(self, host: int, entry: Entry, base_index: int, on_disk: Sequence[Entry]) -> None:
        """Check an entry that a replica applies: it is the same everywhere, and it is durable.

        Raises :class:`SafetyViolation`.
        """
        known = self.applied_entries.setdefault(entry.index, entry)
        if known != entry:
            raise SafetyViolation(f"{known} was applied, {host} applies {entry}")
        position = entry.index - base_index - 1
        if position >= 0 and (position >= len(on_disk) or on_disk[position] != entry):
            raise SafetyViolation(f"{host} applies {entry}, which its disk does not have")
