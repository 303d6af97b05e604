"""A login shared by all of a cluster's clients.

A login costs a member about 0.1 s of CPU time, which it spends even if the client has given up.  If all
clients log in when their token expires, a member with little CPU answers none of them in time, and they all
try again.  So one client logs in, and the others wait for its token.

A client keeps its token until its own member refuses it.  A restarted member has forgotten the tokens that
the others still accept, and a member that lags does not answer requests with a token that it has not seen.
Tokens are also kept per address, because during an upgrade from 3.4, each version accepts only its own.
"""

import math
from collections import Counter
from collections.abc import Awaitable, Callable, Hashable

import attrs
import trio

from rusd.rpc.grpc import Code, StatusError

PAUSE_SECONDS = 0.5
"""The minimum delay between the end of one login and the start of the next."""
LONGEST_PAUSE_SECONDS = 4.0
OVERDUE_SECONDS = 2.0
"""How long a login may take before another may start, because its member may be paused or partitioned."""
LONGEST_OVERDUE_SECONDS = 8.0
USEFUL_SECONDS = 1.0
"""A login counts as failed if its token is rejected within this time."""


@attrs.define(eq=False)
class _Attempt:
    begun: float
    ended: float | None = None
    error: StatusError | None = None


class SharedLogin:
    """Shares the latest token among several clients, and decides when one of them may log in."""

    def __init__(self, token: str = "") -> None:
        self.token = token
        self._in_use: dict[Hashable, str] = {}  # each address's token, until it is rejected there
        self._refusing: set[Hashable] = set()  # the addresses that have refused the token
        self._useful_at = math.inf  # a first refusal from then on is an ordinary expiry
        self._latest = _Attempt(-math.inf, -math.inf)
        self._attempts: Counter[Hashable] = Counter()  # by address, since the last useful token
        self._quickest: float | None = None  # the duration of the fastest successful login, in seconds
        self._waiting = trio.lowlevel.ParkingLot()

    def note_refusal(self, token: str, address: Hashable) -> None:
        """Record that ``address`` rejected ``token``, and stop handing it out for that address."""
        if self._in_use.get(address) == token:
            del self._in_use[address]
        if token != self.token:
            return
        if not self._refusing and trio.current_time() >= self._useful_at:
            self._attempts.clear()
        self._refusing.add(address)

    async def token_for(
        self, address: Hashable, log_in: Callable[[], Awaitable[str]], nursery: trio.Nursery, seconds: float
    ) -> str:
        """Return a token that ``address`` has not rejected, waiting at most ``seconds``.

        If it is this client's turn to log in, ``log_in`` runs in ``nursery``, and continues there even if the
        wait times out.  Raises :class:`StatusError` on a timeout, or if the client's own login fails.
        """
        with trio.move_on_after(seconds):
            while self._needs_token(address) and trio.current_time() < (
                due := self._next_login_time(address)
            ):
                with trio.move_on_at(due):
                    await self._waiting.park()
            if self._needs_token(address):
                own = self._latest = _Attempt(trio.current_time())
                self._attempts[address] += 1
                nursery.start_soon(self._run, own, address, log_in, name="login")
                while self._needs_token(address) and own.ended is None:
                    await self._waiting.park()
                if own.error is not None:
                    raise own.error
            return self._in_use.setdefault(address, self.token)
        reason = "no response" if self._latest.error is None else self._latest.error.message
        raise StatusError(Code.DEADLINE_EXCEEDED, f"no login within {seconds:g} s: {reason}")

    def _needs_token(self, address: Hashable) -> bool:
        return address not in self._in_use and (not self.token or address in self._refusing)

    def _next_login_time(self, address: Hashable) -> float:
        """Return the earliest time at which a client may log in to ``address``.

        The delay for an address doubles with each attempt, so clients of healthy members get to log in first.
        """
        factor: int = 2 ** self._attempts[address]
        if self._latest.ended is not None:
            return self._latest.ended + PAUSE_SECONDS * min(factor, LONGEST_PAUSE_SECONDS / PAUSE_SECONDS)
        overdue = OVERDUE_SECONDS * min(factor, LONGEST_OVERDUE_SECONDS / OVERDUE_SECONDS)
        # If every login to this cluster is slow, don't mistake a slow one for a hung one.
        return self._latest.begun + max(overdue, 2 * (self._quickest or 0.0))

    async def _run(self, attempt: _Attempt, address: Hashable, log_in: Callable[[], Awaitable[str]]) -> None:
        try:
            self.token = self._in_use[address] = await log_in()
        except StatusError as error:
            attempt.error = error
        else:
            self._refusing.clear()
            self._useful_at = trio.current_time() + USEFUL_SECONDS
            seconds = trio.current_time() - attempt.begun
            self._quickest = seconds if self._quickest is None else min(self._quickest, seconds)
        finally:
            attempt.ended = trio.current_time()
            self._waiting.unpark_all()
