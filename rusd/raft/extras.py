"""Chapter 7: what rusd's server needs besides Raft.  A student can skip it.

Raft is correct without this chapter, and no other chapter calls it.
"""

from collections.abc import Callable
from typing import Final

from rusd.base.compiling import mypyc_attr
from rusd.raft import rpcs
from rusd.raft.messages import Entry, EntryType, Reason
from rusd.raft.state import NOBODY, Role
from rusd.raft.transfer import Transfer

HUNG_DISK_TIMEOUTS: Final = 3
"""A disk counts as hung if it needs more than this many election timeouts to write one batch."""


@mypyc_attr(allow_interpreted_subclasses=True)
class Extras(Transfer):
    """Adds three more ways to step down, and pairs of entries."""

    def resign(self, ticks: int) -> None:
        """Step down if this replica is the leader, forget the leader, and don't campaign for ``ticks`` ticks.

        The replica enters the next term.  Tests of programs that use the cluster call this, to see what they
        do without a leader.
        """
        # In a new term, because late messages of the old leader would make this replica follow it again.
        self.become_follower(self.term + 1, NOBODY)
        self.restart_clock()
        self._timeout = ticks

    def give_way(self, target: int, ticks: int) -> None:
        """Step down, tell ``target`` to start an election, and don't campaign for ``ticks`` ticks.

        This is for a leader that can't deliver its entries, because a normal transfer would never finish.
        Its log is the longest, so it would win the next election if it took part.
        """
        self.send(rpcs.timeout_now(self.id, target, self.term))
        self.become_follower(self.term, NOBODY)
        self._timeout = ticks

    # -- hung disks ------------------------------------------------------------------

    def disk_is_hung(self) -> bool:
        """Return whether this leader should step down because its disk hangs.

        The followers do not notice that the leader's disk hangs.  They still get new entries,
        because the leader sends entries before it has written them (thesis 10.2.1).  If
        enough followers have an entry, it is even committed.  But the leader cannot apply
        entries that are not on its own disk, so its clients would wait forever.

        The disk counts as hung when one write has taken three to four times ``election_ticks``.
        This rule applies only with ``check_quorum``.

        The only voter of a cluster never steps down, because no other replica could lead.

        The server has a second, shorter limit, ``disk_hangs`` in ``rusd/member/replica/reads.py``.
        On any member, linearizable reads wait once a write has lasted from one tick to the next.
        """
        return self._watched_for >= HUNG_DISK_TIMEOUTS and self.configuration.voters != {self.id}

    def _check_leadership(self) -> None:
        # Each batch has its own HardState object, so the same object means that it is still being written.
        is_the_same = self._outstanding is not None and self._outstanding is self._watched
        self._watched_for = self._watched_for + 1 if is_the_same else 0
        self._watched = self._outstanding
        super()._check_leadership()
        if self.role is Role.LEADER and self.options.check_quorum and self.disk_is_hung():
            self._step_down(Reason.HUNG_DISK)

    # -- pairs of entries ------------------------------------------------------------
    #
    # The server replaces a role's permission with two entries: a revocation, and then a grant
    # (``rusd/store/state/replacement.py``).  No other entry may come between them, or the role would lack the
    # permission for a while.  A leader appends both entries at once.  But a message or a write to disk can
    # end between them, so the log of the next leader may end with the first one.

    sequel: Callable[[bytes], bytes] | None = None
    """A function that the caller sets if some entries come in pairs.  It gets the data of a normal entry,
    and returns that of the entry that must directly follow it, or b"".
    """

    def propose_pair(self, first: bytes, second: bytes) -> None:
        """Append two entries or none.  ``second`` is the :attr:`sequel` of ``first``.

        Raises the same exceptions as :meth:`propose`.
        """
        self._admit(len(first) + len(second))
        for data in (first, second):
            self.log.append(Entry(self.term, self.log.last_index + 1, EntryType.NORMAL, data))

    def start_replicating(self) -> None:
        """Also append the :attr:`sequel` of the last entry, before the new leader's blank entry."""
        super().start_replicating()
        last = self.log.last_index
        if self.sequel is None or last == self.log.base_index:
            return
        entry = self.log.slice(last, last)[0]
        data = self.sequel(entry.data) if entry.type == EntryType.NORMAL else b""
        if data:
            self.append_entries([Entry(self.term, last + 1, EntryType.NORMAL, data)])
            self._uncommitted_bytes += len(data)
