"""Requests that another member must answer, mostly the leader.

A request is the name of a method and some bytes.  It ends with an answer, with an error for the client, or
with :class:`NotLeaderHereError`.  After that last one, the asking member looks for the leader again.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Protocol

from rusd.api.services import errors
from rusd.member.replica.peers import PeerError
from rusd.rpc.grpc import Code, StatusError

if TYPE_CHECKING:
    from rusd.environment import Clock
    from rusd.member.replica import Replica

RETRY_SECONDS = 0.05
"""How long to wait before a request is sent again to a leader that did not answer."""

NOT_LEADER_HERE = Code.ABORTED
"""The code of :class:`NotLeaderHereError` between members.  Clients never see it."""

Handler = Callable[[bytes], Awaitable[bytes]]
"""Answers a request of another member.  May raise :class:`StatusError` and errors of the state."""

PeerHandler = Callable[[int, bytes], Awaitable[bytes]]
"""A handler as the transport calls it, with the id of the asking member.  May raise :class:`StatusError`."""


class Remote(Protocol):
    """The part of the transport between members that services need."""

    def active_since(self, member: int) -> float | None:
        """Return since when ``member`` has answered without a break, or None if it doesn't answer now.

        The time is on the monotonic clock.
        """

    async def call(self, member: int, method: str, payload: bytes, timeout: float) -> bytes:
        """Send a request to ``member``, and return its answer.

        Raises the :class:`StatusError` of the answer, and :class:`PeerError` if there is no answer within
        ``timeout`` seconds.
        """


class NotLeaderHereError(StatusError):
    """The request is for the leader, and this member doesn't lead."""

    def __init__(self) -> None:
        super().__init__(NOT_LEADER_HERE, "this member does not lead")


def answering(work: Handler) -> PeerHandler:
    """Make a handler for the transport.  It translates errors of the state into etcd's."""

    async def answer(_peer: int, payload: bytes) -> bytes:
        try:
            return await work(payload)
        except errors.REFUSALS as error:
            raise errors.from_state(error) from error

    return answer


class Leader:
    """Sends requests to the leader, which may be this member.  Times are in seconds."""

    def __init__(
        self,
        replica: Replica,
        remote: Remote,
        clock: Clock,
        *,
        own_id: int,
        election_timeout: float,
        request_timeout: float,
    ) -> None:
        self._replica = replica
        self._remote = remote
        self._clock = clock
        self._own_id = own_id
        self._election_timeout = election_timeout
        self._request_timeout = request_timeout

    @property
    def is_here(self) -> bool:
        """Whether this member leads, as far as it knows.  A newer leader may exist already."""
        return self._replica.leader_id == self._own_id

    async def answer(self, method: str, payload: bytes, here: Handler, *, once: bool = False) -> bytes:
        """Have the leader answer a request.  ``here`` answers it if this member leads.

        If the leader changes or doesn't answer, the request is sent again.  Set ``once`` for a request that
        must not be carried out twice: then it fails instead.  Raises :class:`StatusError`, also when there is
        no leader and when the time is up.
        """
        deadline = self._clock.monotonic() + self._request_timeout
        while True:
            leader = await self._find(deadline, errors.TIMEOUT if once else errors.NO_LEADER)
            left = deadline - self._clock.monotonic()
            reached = True
            try:
                if leader == self._own_id:
                    return await here(payload)
                # Don't wait for the answer of a leader that is gone.  A new one is elected sooner.
                reached = self._remote.active_since(leader) is not None
                if reached:
                    return await self._remote.call(leader, method, payload, left)
            except PeerError:
                if once:
                    raise errors.TIMEOUT_CONNECTION_LOST() from None
            except StatusError as error:
                if error.code is not NOT_LEADER_HERE:
                    raise
            now = self._clock.monotonic()
            if now >= deadline:
                raise errors.TIMEOUT() if reached or not once else errors.TIMEOUT_CONNECTION_LOST()
            await self._clock.sleep_until(min(now + RETRY_SECONDS, deadline))

    async def _find(self, deadline: float, refusal: Callable[[], StatusError]) -> int:
        """Wait until there is a leader, and return its id.  As in etcd, check once in an election timeout."""
        while not (leader := self._replica.leader_id):
            now = self._clock.monotonic()
            if now >= deadline:
                raise refusal()
            await self._clock.sleep_until(min(now + self._election_timeout, deadline))
        return leader
