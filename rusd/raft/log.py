"""The part of the replicated log that is in memory.

Writing the log to disk is the caller's task.  The caller writes the entries that
:meth:`Log.take_unpersisted` returns, and calls :meth:`Log.persisted` when they are durable.
If the log in memory becomes too large, :meth:`Log.trim` drops old entries.  It drops only
entries that are applied and durable, so they are still in the caller's files.

Four indexes divide the log.  For example, all entries up to and including
``persisted_index`` are durable::

     base_index              persisted_index    handed_index      last_index
         │                          │                 │                │
    ─────┼──────────────────────────┼─────────────────┼────────────────┤
     not │                          │      being      │    not yet     │
      in │         durable          │     written     │    given to    │
    memory                          │                 │   the caller   │

``handed_index`` is the last entry that was handed to the caller for writing.

``persisted_index`` and ``handed_index`` can also decrease.  This happens when a follower
deletes entries that conflict with its leader's log (§5.3).
"""

from collections.abc import Sequence

from rusd.base.compiling import mypyc_attr
from rusd.raft.errors import InvariantViolation
from rusd.raft.messages import Entry

DEFAULT_MAX_ENTRIES = 5_000
DEFAULT_MAX_BYTES = 16 * 1024 * 1024

MAX_TRIMMED = 5_000
"""How many entries one call of :meth:`Log.trim` drops at most.  This takes about a millisecond."""


@mypyc_attr(allow_interpreted_subclasses=True)
class Log:
    """The part of a replica's log that is in memory: the entries from ``base_index + 1`` to ``last_index``.

    ``entries`` are the entries that the caller has read from disk after a restart.
    ``base_index`` and ``base_term`` are the index and the term of the entry just before
    them.  If the log has more than ``max_entries`` entries, or their data has more than
    ``max_bytes`` bytes, :meth:`trim` drops old entries.

    Raises :class:`InvariantViolation` if the indexes have a gap or the terms decrease.

    Attributes:
        base_index: The index of the entry just before the first one in memory.
        base_term: The term of the entry at ``base_index``.
        last_index: The index of the last entry.
        persisted_index: All entries up to and including this one are durable.
        handed_index: The last entry that was handed to the caller for writing.
    """

    __slots__ = (
        "_bytes",
        "_entries",
        "_max_bytes",
        "_max_entries",
        "base_index",
        "base_term",
        "handed_index",
        "last_index",
        "persisted_index",
    )

    def __init__(
        self,
        entries: Sequence[Entry] = (),
        *,
        base_index: int = 0,
        base_term: int = 0,
        max_entries: int = DEFAULT_MAX_ENTRIES,
        max_bytes: int = DEFAULT_MAX_BYTES,
    ) -> None:
        self._entries: list[Entry] = list(entries)
        self._bytes = sum(len(entry.data) for entry in self._entries)
        self._max_entries = max_entries
        self._max_bytes = max_bytes
        self.base_index = base_index
        self.base_term = base_term
        self.last_index = base_index + len(self._entries)
        self.persisted_index = self.last_index
        self.handed_index = self.last_index
        self.check()

    # -- reading ------------------------------------------------------------

    @property
    def entries_held(self) -> int:
        """The number of entries in memory."""
        return len(self._entries)

    @property
    def bytes_held(self) -> int:
        """The size of the data of all entries in memory, in bytes."""
        return self._bytes

    @property
    def last_term(self) -> int:
        """The term of the last entry, or ``base_term`` if no entry is in memory."""
        return self._entries[-1].term if self._entries else self.base_term

    def term(self, index: int) -> int | None:
        """Return the term of the entry at ``index``, or None if it is not known.

        The term is known for all entries in memory, and for the entry at ``base_index``.
        """
        position = index - self.base_index
        if position > 0:
            return self._entries[position - 1].term if index <= self.last_index else None
        return self.base_term if position == 0 else None

    def holds(self, index: int, term: int) -> bool:
        """Return whether the log has an entry of ``term`` at ``index``."""
        return self.term(index) == term

    def slice(self, first: int, last: int) -> list[Entry]:
        """Return the entries from ``first`` to ``last``, inclusive.

        Raises :class:`InvariantViolation` if one of them is not in memory.
        """
        if first <= self.base_index or last > self.last_index:
            raise InvariantViolation(
                f"entries {first} to {last} were requested, but the log in memory has "
                f"{self.base_index + 1} to {self.last_index}"
            )
        return self._entries[first - self.base_index - 1 : last - self.base_index]

    def slice_bytes(self, first: int, max_bytes: int) -> list[Entry]:
        """Return as many entries as fit into ``max_bytes``, beginning with the one at ``first``.

        Only the size of the entries' data counts.  The entry at ``first`` is returned even
        if it is larger than ``max_bytes``, because it could never be sent otherwise.  The
        list is empty if ``first`` is beyond the end of the log.
        """
        if first > self.last_index:
            return []
        entries = self.slice(first, first)
        left = max_bytes - len(entries[0].data)
        # Look at the entries one by one.  A copy of all later entries would be slow, because a peer
        # that was down for a long time can lack hundreds of thousands of them.
        for position in range(first - self.base_index, len(self._entries)):
            entry = self._entries[position]
            left -= len(entry.data)
            if left < 0:
                break
            entries.append(entry)
        return entries

    def find_conflict(self, entries: Sequence[Entry]) -> int:
        """Return the position in ``entries`` of the first entry that this log does not have.

        Returns ``len(entries)`` if the log has all of them.
        """
        for position, entry in enumerate(entries):
            if not self.holds(entry.index, entry.term):
                return position
        return len(entries)

    def last_at_or_below_term(self, index: int, term: int) -> int:
        """Search backwards from ``index`` for an entry whose term is at most ``term``; return its index.

        A leader and a follower use this to find out quickly up to where their logs match.
        The other replica's log has an entry of ``term`` at ``index``.  Terms never decrease
        along a log, so the other log has no higher term before this entry.  Therefore this
        method skips the entries of this log that have a higher term.  It stops at ``base_index``.

        Example: the entries of this log have the terms 1, 1, 3 and 3, and the entry at
        index 4 of the other log has term 2.  Then the entries 3 and 4 cannot match, and the
        result for ``(4, 2)`` is 2.  The end of §5.3 describes this optimization.
        """
        index = min(index, self.last_index)
        while index > self.base_index:
            held = self.term(index)
            if held is not None and held <= term:
                break
            index -= 1
        return index

    # -- writing ------------------------------------------------------------

    def append(self, entry: Entry) -> None:
        """Add ``entry`` at the end.  The caller makes sure that its index is ``last_index + 1``."""
        assert entry.index == self.last_index + 1, "the log has no gaps"
        self._entries.append(entry)
        self._bytes += len(entry.data)
        self.last_index += 1

    def truncate(self, index: int) -> None:
        """Delete the entry at ``index`` and all entries after it (§5.3).

        Raises :class:`InvariantViolation` if that entry is no longer in memory.
        """
        if index > self.last_index:
            return
        if index <= self.base_index:
            raise InvariantViolation(
                f"entry {index} cannot be deleted: the log in memory begins after {self.base_index}"
            )
        position = index - self.base_index - 1
        self._bytes -= sum(len(entry.data) for entry in self._entries[position:])
        del self._entries[position:]
        self.last_index = index - 1
        self.handed_index = min(self.handed_index, self.last_index)
        self.persisted_index = min(self.persisted_index, self.last_index)

    def reset(self, index: int, term: int) -> None:
        """Replace the whole log with a snapshot (§7), whose last entry has ``index`` and ``term``."""
        self._entries.clear()
        self._bytes = 0
        self.base_index = self.last_index = self.handed_index = self.persisted_index = index
        self.base_term = term

    def trim(self, through: int) -> bool:
        """Drop old entries from memory if the log exceeds its limits.  ``through`` is the last index that may
        be dropped.  Return whether any entry was dropped, which moves ``base_index``.

        Entries that are not durable always stay.

        When entries are deleted from the front of a list, Python has to move all other
        entries.  So it is better to drop many entries at once, and to do this rarely:

        * When the log exceeds a limit, it is reduced to three quarters of that limit.
        * If only a few entries may be dropped, all of them stay for now.  "Few" means less
          than a quarter of the log, and also less than ``max_entries``.  Without this rule,
          a long log would be moved many times after a restart: it has all entries since the
          last snapshot, and ``through`` increases in many small steps.
        * One call drops at most :data:`MAX_TRIMMED` entries, so that it does not block the
          event loop for long.
        """
        held = len(self._entries)
        if held <= self._max_entries and self._bytes <= self._max_bytes:
            return False
        keep_entries, keep_bytes = self._max_entries * 3 // 4, self._max_bytes * 3 // 4
        limit = min(through, self.persisted_index) - self.base_index
        if limit < min(held / 4, self._max_entries):
            return False
        limit = min(limit, MAX_TRIMMED)
        count, size = 0, self._bytes
        while count < limit and (held - count > keep_entries or size > keep_bytes):
            size -= len(self._entries[count].data)
            count += 1
        if count == 0:
            return False
        self.base_term = self._entries[count - 1].term
        self.base_index += count
        del self._entries[:count]
        self._bytes = size
        return True

    # -- the disk -----------------------------------------------------------

    def take_unpersisted(self) -> list[Entry]:
        """Return the entries that still have to be written to disk.  Each entry is returned only once."""
        first = self.handed_index - self.base_index
        self.handed_index = self.last_index
        return self._entries[first:]

    def persisted(self, term: int, index: int) -> bool:
        """Record that all entries up to the one with ``term`` and ``index`` are durable.

        Returns whether ``persisted_index`` has moved.  It does not move if the entry was
        deleted while it was being written.

        To notice such a deletion, it is not enough to compare the term.  Example: a new leader
        replaces the entry, and the next leader sends the old entry again.  The entry must then
        be written again, although its term is the same.  So the method also checks that
        ``index`` is not above ``handed_index``.  :meth:`truncate` has decreased
        ``handed_index``, and it increases only when the caller gets the entry to write it.
        """
        if not self.persisted_index < index <= self.handed_index or not self.holds(index, term):
            return False
        self.persisted_index = index
        return True

    def check(self) -> None:
        """Check the invariants of the log.  This is slow, because it looks at every entry.

        Raises :class:`InvariantViolation`.
        """
        if not self.base_index <= self.persisted_index <= self.handed_index <= self.last_index:
            raise InvariantViolation(
                f"log indexes out of order: base {self.base_index}, persisted {self.persisted_index}, "
                f"handed {self.handed_index}, last {self.last_index}"
            )
        index, term = self.base_index, self.base_term
        for entry in self._entries:
            index += 1
            if entry.index != index:
                raise InvariantViolation(f"the log has entry {entry.index} in place of entry {index}")
            if entry.term < term:
                raise InvariantViolation(f"entry {index} of term {entry.term} follows one of term {term}")
            term = entry.term
        if index != self.last_index:
            raise InvariantViolation(f"the log ends at entry {index}, but last_index is {self.last_index}")
        if self._bytes != sum(len(entry.data) for entry in self._entries):
            raise InvariantViolation("the log's byte count is wrong")
