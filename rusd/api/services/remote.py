"""Forwards requests to another member, usually the leader.

A request consists of a method name and a payload.  The result is a response, an error for the client, or
:class:`NotLeaderHereError`, which makes the sender look for the leader again.
"""

from collections.abc import Awaitable, Callable
from typing import Protocol

from rusd.api.services import errors
from rusd.member.replica.peers import PeerError, PeerSilentError
from rusd.rpc.grpc import Code, StatusError
lazy from rusd.environment import Clock
lazy from rusd.member.replica import Replica

RETRY_SECONDS = 0.05
"""How long to wait before resending a request to a leader that didn't respond."""

NOT_LEADER_HERE = Code.ABORTED
"""The status code that members use to signal :class:`NotLeaderHereError`.  Clients never see it."""

Handler = Callable[[bytes], Awaitable[bytes]]
"""Handles a request from another member.  May raise :class:`StatusError` or a state machine error."""

PeerHandler = Callable[[int, bytes], Awaitable[bytes]]
"""The transport's form of a handler, which also takes the sender's id.  May raise :class:`StatusError`."""


class Remote(Protocol):
    """The subset of the peer transport that the services use."""

    def active_since(self, member: int) -> float | None:
        """Return when ``member`` last became reachable, or None if it is currently unreachable.

        The time is on the monotonic clock.
        """

    async def call(self, member: int, method: str, payload: bytes, timeout: float) -> bytes:
        """Send a request to ``member``, and return its response.

        Raises :class:`StatusError` if the member returns an error, and :class:`PeerError` if there is no
        response within ``timeout`` seconds.
        """


class NotLeaderHereError(StatusError):
    """The request must be handled by the leader, and this member is not the leader."""

    def __init__(self) -> None:
        super().__init__(NOT_LEADER_HERE, "this member does not lead")


def answering(work: Handler) -> PeerHandler:
    """Adapt ``work`` for the peer transport, translating state machine errors into etcd's gRPC errors."""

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
        """Whether this member is the leader, as far as it knows.  A newer leader may already exist."""
        return self._replica.leader_id == self._own_id

    async def answer(self, method: str, payload: bytes, here: Handler, *, once: bool = False) -> bytes:
        """Send a request to the leader and return the response.  If this member is leader, call ``here``.

        If that member is deposed or its connection breaks, the request is retried.  Set ``once`` for a
        request that must not run twice, so that it fails instead.  Raises :class:`StatusError`, including
        when there is no leader or the request times out.
        """
        deadline = self._clock.monotonic() + self._request_timeout
        while True:
            leader = await self._find(deadline, errors.TIMEOUT if once else errors.NO_LEADER)
            reached = True
            try:
                if leader == self._own_id:
                    return await here(payload)
                # Don't wait for a response from an unreachable leader, because electing a new one is faster.
                reached = self._remote.active_since(leader) is not None
                if reached:
                    return await self._call(leader, method, payload, deadline, once=once)
            except PeerError:
                if once:
                    raise errors.TIMEOUT_CONNECTION_LOST() from None
            except StatusError as error:
                is_retried = leader != self._own_id and error.message in errors.RETRIED_BY_FOLLOWERS
                if error.code is not NOT_LEADER_HERE and (once or not is_retried):
                    raise
            now = self._clock.monotonic()
            if now >= deadline:
                raise errors.TIMEOUT() if reached or not once else errors.TIMEOUT_CONNECTION_LOST()
            await self._clock.sleep_until(min(now + RETRY_SECONDS, deadline))

    async def _call(self, member: int, method: str, payload: bytes, deadline: float, *, once: bool) -> bytes:
        """Call ``member``.  If it is silent, wait for it even though another leader is elected, as etcd does.

        So a paused or cut-off leader costs a renewal the whole request timeout, which ends a short session.
        """
        while True:
            try:
                return await self._remote.call(member, method, payload, deadline - self._clock.monotonic())
            except PeerSilentError:
                if once:
                    raise
            await self._clock.sleep_until(min(self._clock.monotonic() + RETRY_SECONDS, deadline))

    async def _find(self, deadline: float, refusal: Callable[[], StatusError]) -> int:
        """Wait until there is a leader, and return its id.  As in etcd, check once per election timeout."""
        while not (leader := self._replica.leader_id):
            now = self._clock.monotonic()
            if now >= deadline:
                raise refusal()
            await self._clock.sleep_until(min(now + self._election_timeout, deadline))
        return leader
