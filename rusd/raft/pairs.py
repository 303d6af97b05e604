"""Pairs of entries that must stay together.  This is not part of Raft, so a student may skip it.

The server replaces a role's permission with two entries: a revocation, and then a grant
(:mod:`rusd.store.state.replacement`).  No other entry may come between them, or the role would
lack the permission for a while.

A leader appends both entries at once.  But a message or a write to disk can end between them, so the
log of the next leader may end with the first one.  That leader appends the second one before
anything else.

This is the last module to read.  Previous: ``membership``.
"""

from __future__ import annotations

from collections.abc import Callable

from rusd.base.compiling import mypyc_attr
from rusd.raft.elections import Elections
from rusd.raft.messages import Entry, EntryType


@mypyc_attr(allow_interpreted_subclasses=True)
class Pairs(Elections):
    """Adds pairs of entries.  Raft is correct without this class."""

    sequel: Callable[[bytes], bytes] | None = None
    """A function that the caller sets if some entries come in pairs.  It gets the data of a normal entry,
    and returns that of the entry that must directly follow it, or b"".  If the log of a new leader ends
    with the first entry of a pair, the leader appends the second one before its blank entry.
    """

    def propose_pair(self, first: bytes, second: bytes) -> None:
        """Append two entries or none.  ``second`` is the :attr:`sequel` of ``first``.

        Raises the same exceptions as :meth:`propose`.
        """
        self._admit(len(first) + len(second))
        for data in (first, second):
            self.log.append(Entry(self.term, self.log.last_index + 1, EntryType.NORMAL, data))

    def _admit(self, size: int) -> None:
        """Refuse a proposal of ``size`` bytes, or add it to the uncommitted total.

        ``Node`` implements this method, and uses it for all proposals.
        """
        raise NotImplementedError

    def start_replicating(self) -> None:
        # A new leader calls this before it counts its uncommitted bytes and appends its blank entry.
        super().start_replicating()
        self._complete_pair()

    def _complete_pair(self) -> None:
        """Append the :attr:`sequel` of the last entry, if it has one."""
        last = self.log.last_index
        if self.sequel is None or last == self.log.base_index:
            return
        entry = self.log.slice(last, last)[0]
        data = self.sequel(entry.data) if entry.type == EntryType.NORMAL else b""
        if data:
            self.append_entries([Entry(self.term, last + 1, EntryType.NORMAL, data)])
