"""The simulation's own record of what a host has synced, which a restart must find on the disk."""

from rusd.member.storage import SnapshotMarker
from rusd.member.storage.wal import Recovered
from rusd.raft import HardState, Ready


class Durable:
    """The term, the vote, and the terms of the entries whose sync has completed."""

    def __init__(self) -> None:
        self.term = 0
        self.vote = 0
        self.base = 0
        self.terms: list[int] = []

    @property
    def last_index(self) -> int:
        return self.base + len(self.terms)

    def term_at(self, index: int) -> int | None:
        """Return the entry's term, or None if the entry is missing or was compacted."""
        position = index - self.base - 1
        return self.terms[position] if 0 <= position < len(self.terms) else None

    def holds(self, index: int, term: int) -> bool:
        """Return whether the entry is stored.  Entries in the snapshot were committed, so they count."""
        return index <= self.base or self.term_at(index) == term

    def synced(self, ready: Ready) -> None:
        """Record that the batch of ``ready`` is on stable storage."""
        if ready.snapshot is not None:
            self._received(ready.snapshot.index)
        if ready.hard_state is not None:
            self.term, self.vote = ready.hard_state.term, ready.hard_state.vote
        if ready.entries:
            first = ready.entries[0].index
            del self.terms[first - self.base - 1 :]
            self.terms += [entry.term for entry in ready.entries]

    def _received(self, index: int) -> None:
        self.base, self.terms = index, []

    def outcomes(self, ready: Ready | None) -> list[Durable]:
        """Return the possible states after a crash during the write of ``ready``.

        The disk may have none of the batch, only its snapshot, or all of it.
        """
        if ready is None:
            return [self]
        possible = [self]
        if ready.snapshot is not None:
            only = self.copy()
            only._received(ready.snapshot.index)
            assert ready.hard_state is not None
            only.term, only.vote = ready.hard_state.term, ready.hard_state.vote
            possible.append(only)
        whole = self.copy()
        whole.synced(ready)
        return [*possible, whole]

    def copy(self) -> Durable:
        other = Durable()
        other.term, other.vote, other.base, other.terms = self.term, self.vote, self.base, self.terms[:]
        return other

    def agrees_with(self, found: Durable) -> bool:
        """Return whether ``found``, the state that a restart recovered, matches this one."""
        if (self.term, self.vote, self.last_index) != (found.term, found.vote, found.last_index):
            return False
        low = max(self.base, found.base)
        return self.terms[low - self.base :] == found.terms[low - found.base :]

    def __repr__(self) -> str:
        return f"term {self.term}, vote {self.vote}, entries {self.base + 1} to {self.last_index}"


def found_by(recovered: Recovered) -> Durable:
    """Return the state that a restart recovered."""
    durable = Durable()
    state: HardState = recovered.hard_state
    marker: SnapshotMarker | None = recovered.marker
    durable.term, durable.vote = state.term, state.vote
    durable.base = marker.index if marker else 0
    durable.terms = [entry.term for entry in recovered.entries]
    return durable
