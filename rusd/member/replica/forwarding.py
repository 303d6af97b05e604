"""Proposals that a follower forwards to the leader.

A client may send a write to any member, but only the leader can append the write to the log.  So a follower
forwards the write to the leader.  The follower sends the response to its client when it applies the entry.
The entry contains the request id, so the follower knows which client waits for the response.

A proposal is forwarded only once.  If the connection breaks, the follower can't know whether the leader has
received the proposal.  If the follower sent the proposal again, the write might happen twice.  So the
follower lets the client's request time out.

While there is no leader, proposals wait in :class:`HeldProposals`.  So does a proposal that can't be sent to
the leader, but only as long as the follower follows that leader.  Sending it to the next leader would be
safe.  But etcd loses such a write, so a client without retries would work with rusd and fail with etcd.

A proposal may reach a member that is no longer the leader.  As in etcd, that member passes it on to the next
leader, and keeps it in :class:`WaitingForwards` until there is one.  There is still only one copy, and it
can't loop, because each step leads to the leader of a later term.  So a write whose client has given up can
be applied at any later time, even after that client's newer writes.
"""

from collections import OrderedDict
from collections.abc import Callable
from typing import Final

from rusd.base.values import frozen
from rusd.member.replica.errors import TooManyRequestsError
from rusd.raft import NOBODY, EntryType
from rusd.rpc.grpc.budget import Budget

MAX_HELD_PROPOSALS = 50_000
"""The maximum number of proposals that may wait for a leader."""
MAX_HELD_BYTES = 512 * 1024 * 1024
"""The maximum total size of proposals waiting for a leader.  It matches the limit on in-flight requests."""

MAX_WAITING_FORWARDS: Final = 8192
"""The maximum number of proposals at a former leader.  etcd keeps 4,096 of each peer."""

_FORWARD_BYTES: Final = 200  # the memory of a Forward besides its data


@frozen
class Forward:
    """A proposal on its way from a follower (``from_``) to the leader (``to``).

    For a write, ``data`` is the complete data of the new entry.  For a configuration change, ``data``
    is only the ``ConfigurationChange``, and the leader adds the resulting list of members.
    """

    from_: int
    to: int
    type: EntryType
    data: bytes


@frozen
class HeldProposal:
    """A proposal that waits for a leader to accept it.

    If it could not be sent, ``leader`` and ``term`` identify the only leader that may still get it.
    Otherwise they are 0, and any leader may.
    """

    type: EntryType
    data: bytes
    leader: int = NOBODY
    term: int = 0


class HeldProposals:
    """Proposals waiting for a leader to accept them, oldest first.

    There is no leader during an election, and the connection to the leader may be broken or full.  These
    proposals have never left this member, so their callers can still withdraw them.
    """

    def __init__(self) -> None:
        self._proposals: OrderedDict[int, HeldProposal] = OrderedDict()  # by number
        self._bytes = 0
        self._without_leader: set[int] = set()

    def __bool__(self) -> bool:
        return bool(self._proposals)

    def add(self, number: int, held: HeldProposal, *, had_leader: bool) -> None:
        """Add a proposal.  ``had_leader`` says whether there was a leader when the client made the proposal.

        Raises :class:`TooManyRequestsError` if too many proposals are waiting already.
        """
        if len(self._proposals) >= MAX_HELD_PROPOSALS or self._bytes + len(held.data) > MAX_HELD_BYTES:
            raise TooManyRequestsError
        self._proposals[number] = held
        self._bytes += len(held.data)
        if not had_leader:
            self._without_leader.add(number)

    def offer(self, take: Callable[[int, HeldProposal], bool]) -> None:
        """Pass each proposal to ``take``, oldest first, and remove it if ``take`` returns True.

        Stops as soon as ``take`` returns False.
        """
        while self._proposals:
            number = next(iter(self._proposals))
            if not take(number, self._proposals[number]):
                return
            self.remove(number)

    def remove(self, number: int) -> bool:
        """Remove a proposal.  Return False if it is not being held."""
        held = self._proposals.pop(number, None)
        if held is None:
            return False
        self._bytes -= len(held.data)
        self._without_leader.discard(number)
        return True

    def never_had_leader(self, number: int) -> bool:
        """Return whether the proposal is still waiting and there has been no leader since it was made."""
        return number in self._without_leader

    def clear(self) -> None:
        """Remove all proposals."""
        self._proposals.clear()
        self._without_leader.clear()
        self._bytes = 0

    def check(self) -> None:
        """Raise :class:`AssertionError` if the total size or the index doesn't match the proposals."""
        assert self._bytes == sum(len(held.data) for held in self._proposals.values()), "the total size"
        assert self._without_leader <= set(self._proposals), "a proposal is listed, but no longer held"


class WaitingForwards:
    """Proposals that a leader or a former leader can't append or pass on yet, oldest first.

    Those of other members have no time limit, as in etcd.  Their memory counts towards ``budget``, like that
    of a client's connection.  Implements :class:`rusd.rpc.grpc.budget.Holder`.
    """

    def __init__(self, budget: Budget) -> None:
        self._budget = budget
        self._forwards: list[Forward] = []
        self._bytes = 0

    def __len__(self) -> int:
        return len(self._forwards)

    def add(self, forward: Forward) -> bool:
        """Add a proposal.  Return False if there is no room for it."""
        size = _FORWARD_BYTES + len(forward.data)
        if len(self._forwards) >= MAX_WAITING_FORWARDS or self._budget.exceeds(self._budget.limit - size):
            return False
        self._forwards.append(forward)
        self._bytes += size
        self._budget.report(self, self._bytes)
        return True

    def take(self) -> list[Forward]:
        """Remove and return all proposals."""
        forwards, self._forwards, self._bytes = self._forwards, [], 0
        self._budget.forget(self)
        return forwards

    def weigh(self) -> int:
        return self._bytes

    def largest(self) -> int:
        return 0

    def unread(self) -> int:
        return 0

    def evict(self) -> None:
        self.take()
