"""Linearizable reads that have to wait.

A linearizable read must see all writes that were acknowledged before the read began.  So the read waits for
two things:

1. Raft returns a *read index*, which is the index of the last entry that the read must see.  This takes some
   time, because a majority has to confirm that the leader is still the leader.
2. This member applies all entries up to the read index.

Reads that arrive in the same event loop iteration share a read index, so a follower asks the leader only once
for all of them.  The request or the response may get lost, so the follower repeats the request after a while.

When there is a new leader, all reads without a read index fail with "leader changed".  The follower could
ask the new leader instead, but etcd does not do so, and etcd's clients repeat the read themselves.

While the member's disk hangs, no read index is requested, so reads wait or time out as in etcd.  Serving them
would be correct, but health checks rely on a read to find out whether a member is working.
"""

import contextlib
from collections import deque
from collections.abc import Iterable
from struct import Struct
from typing import Final

from rusd.member.replica.errors import LeaderChangedError, RequestTimeoutError
from rusd.member.replica.future import Callback
from rusd.raft import Node, NoLeader, ReadState, Role

RETRY_TICKS: Final = 5
"""A follower retries an unanswered read index request after this many ticks (500 ms, as in etcd)."""

_CONTEXT: Final = Struct(">IQ")  # boot, number


class PendingReads:
    """A replica's pending reads.

    ``boot`` is a random number chosen each time the server starts.
    """

    def __init__(self, node: Node, boot: int) -> None:
        self._node = node
        self._boot = boot
        self._last_number = 0
        self._last_asked = 0  # the requests after this one wait for the disk
        self._new: list[Callback] = []  # reads that haven't requested a read index yet
        self._callbacks: dict[int, list[Callback]] = {}  # all other reads, by request number
        self.confirmed: deque[tuple[int, int]] = deque()
        """Requests that have received a read index, as ``(read index, request number)``."""
        self._ticks: deque[tuple[float, int]] = deque()  # (time of a tick, newest request at that time)
        self._ticks_to_retry = RETRY_TICKS
        self._writing_after = -1  # the last durable entry at the last tick, if later ones were not durable
        self._hung_after = -1  # likewise, if that was true for the last two ticks
        self.failures = 0
        """The number of read failures caused by a leader change.  Reads that fail together count once."""
        self.last_unanswered = 0
        """The sequence number of the last request that timed out without a read index."""
        self.last_outdated = 0
        """The sequence number of the last request whose read index arrived after a timeout."""

    def __len__(self) -> int:
        return len(self._new) + sum(map(len, self._callbacks.values()))

    def add(self, callback: Callback) -> None:
        """Add a read.  Call :meth:`request` afterwards.

        ``callback`` is called when the state is recent enough, or with an error.

        If there is no leader, the read fails with :class:`LeaderChangedError` as soon as there is a new
        leader, or with :class:`RequestTimeoutError` if that takes too long.
        """
        self._new.append(callback)

    @property
    def next_number(self) -> int:
        """The sequence number of the next read index request, which all new reads will share."""
        return self._last_number + 1

    def drop(self, number: int, callback: Callback) -> None:
        """Remove a read without calling its callback.

        ``number`` is the value of :attr:`next_number` just after the read was added.  The read index request
        is not cancelled, so that it still shows up in the log and the metrics if it is slow.
        """
        callbacks = self._new if number > self._last_number else self._callbacks.get(number, [])
        with contextlib.suppress(ValueError):  # the read is being answered
            callbacks.remove(callback)

    def disk_hangs(self) -> bool:
        """Return whether an entry has waited for the disk from one tick to the next, and is still waiting.

        A leader steps down only much later (``Extras.disk_is_hung``).
        """
        return self._node.log.persisted_index == self._hung_after

    def request(self) -> None:
        """Request a read index for all new reads, unless the disk is hung."""
        if self._new:
            self._last_number += 1
            self._callbacks[self._last_number], self._new = self._new, []
        while self._last_asked < self._last_number and not self.disk_hangs():
            self._last_asked += 1
            if self._last_asked in self._callbacks:
                with contextlib.suppress(NoLeader):
                    self._node.read_index(self._context(self._last_asked))

    def confirm(self, states: Iterable[ReadState]) -> None:
        """Record the read indexes that Raft has returned."""
        for state in states:
            if len(state.context) != _CONTEXT.size:
                continue  # an invalid response from another member
            boot, number = _CONTEXT.unpack(state.context)
            if boot == self._boot:  # otherwise, the read is from before a restart
                self.confirmed.append((state.index, number))
                if number <= self.last_unanswered:
                    self.last_outdated = number

    def unconfirmed(self) -> list[int]:
        """Return the sequence numbers of the requests still waiting for a read index, oldest first."""
        if not self._callbacks:
            return []
        confirmed = {number for _, number in self.confirmed}
        return [number for number in self._callbacks if number not in confirmed]

    def may_answer(self, applied_index: int) -> bool:
        """Return whether :meth:`answer` would call a callback."""
        return bool(self.confirmed) and self.confirmed[0][0] <= applied_index

    def answer(self, applied_index: int) -> None:
        """Run the callback for every read whose read index is at most ``applied_index``."""
        confirmed = self.confirmed
        while confirmed and confirmed[0][0] <= applied_index:
            # There are no callbacks if the reads have timed out.
            for callback in self._callbacks.pop(confirmed.popleft()[1], ()):
                callback(None, None)

    def tick(self, now: float, timeout: float) -> None:
        """Called at every tick.

        Fails the reads that have waited ``timeout`` seconds.  For the other reads, a follower may ask the
        leader again.
        """
        log = self._node.log
        writing_after = log.persisted_index if log.persisted_index < log.last_index else -1
        self._hung_after = writing_after if writing_after == self._writing_after else -1
        self._writing_after = writing_after
        self.request()
        self._expire(now, timeout)
        self._ask_again()

    def leader_changed(self) -> None:
        """Called when there is a new leader.  Fails the reads that have no read index yet."""
        lost = self.unconfirmed()
        self.failures += bool(lost)
        for number in lost:
            for callback in self._callbacks.pop(number):
                callback(None, LeaderChangedError())

    def fail_all(self, error: Exception) -> None:
        """Fail all reads with ``error``."""
        callbacks = [callback for group in self._callbacks.values() for callback in group] + self._new
        self._callbacks, self._new = {}, []
        self.confirmed.clear()
        for callback in callbacks:
            callback(None, error)

    def _context(self, number: int) -> bytes:
        """Return the bytes that identify a request.  Raft returns the same bytes with the read index.

        The bytes include ``boot``, because Raft needs contexts that are unique across restarts.  For the same
        reason, a read never joins a request that has already been made.
        """
        return _CONTEXT.pack(self._boot, number)

    def _ask_again(self) -> None:
        node = self._node
        self._ticks_to_retry -= 1
        if self._ticks_to_retry > 0 or node.role is Role.LEADER or self.disk_hangs():
            return
        self._ticks_to_retry = RETRY_TICKS
        for number in self.unconfirmed():
            with contextlib.suppress(NoLeader):
                node.read_index(self._context(number))

    def _expire(self, now: float, timeout: float) -> None:
        """Fail the reads that have waited at least ``timeout`` seconds.

        Each tick stores the time and the number of the newest request, because getting the time for every
        read would cost too much.  So a read may time out slightly late.
        """
        callbacks, ticks = self._callbacks, self._ticks
        if callbacks:
            ticks.append((now, self._last_number))
        while ticks and now - ticks[0][0] >= timeout:
            newest = ticks.popleft()[1]
            late = [number for number in callbacks if number <= newest]
            unanswered = [number for number in self.unconfirmed() if number <= newest]
            self.last_unanswered = max(unanswered, default=self.last_unanswered)
            for number in late:
                for callback in callbacks.pop(number):
                    callback(None, RequestTimeoutError())
            self._last_asked = max(self._last_asked, newest)
        if not callbacks:
            ticks.clear()
