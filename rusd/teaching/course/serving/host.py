"""The disk, network and state machine provided to a learner's Raft when it runs in a real server."""

from collections.abc import Sequence
from typing import Any

import attrs

from rusd.raft import Entry as ServerEntry
from rusd.teaching.course.interface import Entry, Message, Snapshot, copied
from rusd.teaching.events.requests import describe_entry


@attrs.frozen(repr=False)
class Command:
    """A command in the learner's log.

    ``data`` is the content of an entry that the server proposed.  If the command stands for a read instead,
    ``read`` is the read's number.  A command with neither is a no-op.
    """

    data: bytes = b""
    read: int = 0

    def __repr__(self) -> str:
        return "read" if self.read else describe_entry(ServerEntry(0, 0, data=self.data))[0]

    def __deepcopy__(self, memo: object) -> Command:
        return self


@attrs.frozen(eq=False, repr=False)
class _Applied:
    """The data of a snapshot: the list of applied entries.

    The list is append-only, so it is shared instead of copied, and may grow past the snapshot's last entry.
    """

    entries: Sequence[Entry]

    def __repr__(self) -> str:
        return "<the keys>"

    def __deepcopy__(self, memo: object) -> _Applied:
        return self


class ServingHost:
    """A :class:`~rusd.teaching.course.interface.Host` for one incarnation of a member.

    ``disk`` outlives it.  The host only collects what the Raft does, and raises an exception into the
    learner's code if a call is invalid.
    """

    def __init__(self, peers: Sequence[int], disk: dict[str, Any]) -> None:
        self._peers = peers
        self._disk = disk
        self.sent: list[tuple[int, Any]] = []
        """The outgoing ``(receiver, message)`` pairs.  The caller drains this list."""
        self.answered: list[tuple[int, int]] = []
        """The answered reads, each with the applied index at that time.  The caller drains this list."""
        self.applied: list[Entry] = []
        """All applied entries, starting at index 1."""

    def send(self, to: int, message: Any) -> None:
        if to not in self._peers:
            raise ValueError(f"host.send was called with to={to!r}, but the peers are {list(self._peers)}")
        if isinstance(message, Message) and not isinstance(message.term, int):
            raise TypeError(f"a message's term must be an int, not {message.term!r}")
        self.sent.append((to, copied(message)))

    def save(self, **state: Any) -> None:
        self._disk.update(copied(state))

    def load(self) -> dict[str, Any]:
        saved: dict[str, Any] = copied(self._disk)
        return saved

    def apply(self, entry: Entry) -> None:
        if not is_entry(entry):
            raise TypeError(
                f"host.apply needs an Entry whose command came from on_command or is None, not {entry!r}"
            )
        if entry.index != len(self.applied) + 1:
            raise ValueError(
                f"host.apply got entry {entry.index}, but expected entry {len(self.applied) + 1}"
            )
        if self.applied and entry.term < self.applied[-1].term:
            raise ValueError(f"host.apply got an entry from term {entry.term} after one from a higher term")
        self.applied.append(entry)

    def restore(self, snapshot: Snapshot) -> None:
        if not isinstance(snapshot, Snapshot) or not isinstance(snapshot.data, _Applied):
            raise TypeError(f"host.restore needs a Snapshot that was passed to on_snapshot, not {snapshot!r}")
        if snapshot.lastIncludedIndex < len(self.applied):
            raise ValueError(
                f"host.restore got a snapshot up to entry {snapshot.lastIncludedIndex}, but entry"
                f" {len(self.applied)} is already applied"
            )
        self.applied += snapshot.data.entries[len(self.applied) : snapshot.lastIncludedIndex]

    def answer(self, read: int) -> None:
        if not isinstance(read, int):
            raise TypeError(f"host.answer needs a number that was passed to on_read, not {read!r}")
        self.answered.append((read, len(self.applied)))

    def snapshot(self) -> Snapshot:
        """Return a snapshot of all applied entries.  There must be at least one."""
        last = self.applied[-1]
        return Snapshot(last.index, last.term, _Applied(self.applied))


def is_entry(entry: object) -> bool:
    """Return whether ``entry`` is a well-formed entry, as the course defines it."""
    if not isinstance(entry, Entry) or not isinstance(entry.command, Command | None):
        return False
    return isinstance(entry.index, int) and isinstance(entry.term, int) and entry.term >= 0
