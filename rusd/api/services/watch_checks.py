"""Prevents a lagging member from starting a watch with a permission that was already revoked.

As in etcd, a running watch is not checked again, so such a watch would get all future events.  The member
therefore catches up before it checks a stream's first watch, and before it denies a watch.

Later watches on the stream start immediately.  Go's client requests a watch only after the previous one is
created, so catching up would cost a round trip for each.  Watches also start when there is no quorum, as in
etcd.  Both kinds are *unconfirmed*: they are checked again if permissions change before the member has caught
up.  That check runs before any event is sent, so such a watch gets no events from after the revocation.

Also to save round trips, only the first few in a series of denied watches wait.  The rest are denied
immediately.
"""

from contextlib import suppress
from typing import Final

import trio

from rusd.api.services.catching_up import WATCH
from rusd.member.replica import ReplicaError
from rusd.rpc.grpc import StatusError
from rusd.store.auth.errors import AuthError, NoPasswordError
from rusd.store.auth.tokens import Identity
lazy from etcdpb import rpc_pb2
lazy from rusd.api.services.access import Access
lazy from rusd.rpc.grpc import Call
lazy from rusd.store.watch.stream import WatchStream

MAX_WAITING_DENIALS: Final = 3
SERIES_GAP_SECONDS: Final = 1.0
"""A series of denied watches ends after this long without a denial."""


class WatchChecks:
    """Checks permissions for one stream's watches, and tracks the ones that are still unconfirmed.

    While ``is_behind`` is true, call :meth:`check_again` before sending events.
    """

    __slots__ = (
        "_access",
        "_call",
        "_confirming",
        "_denials",
        "_denied_at",
        "_has_waited",
        "_login",
        "_stream",
        "_version",
        "_waiting",
        "is_behind",
    )

    def __init__(self, access: Access, call: Call, stream: WatchStream) -> None:
        self._access = access
        self._call = call
        self._stream = stream
        self.is_behind = False
        self._has_waited = False
        self._denials = 0  # in the latest series
        self._denied_at = 0.0
        # The ids of the unconfirmed watches.  A read confirms only those that began before it.
        self._confirming: list[int] = []
        self._waiting: list[int] = []
        self._login: tuple[str, bytes] | None = None  # the user who started them, and the password hash
        self._version = 0  # the auth version at the last check

    def must_catch_up(self, request: rpc_pb2.WatchRequest) -> bool:
        """Return whether :meth:`catch_up` must be called before handling ``request``."""
        if not request.HasField("create_request") or not self._access.catching_up.is_needed(WATCH):
            return False
        if not self._has_waited:
            return True
        create = request.create_request
        may_wait = self._denials_in_series() < MAX_WAITING_DENIALS
        return may_wait and self.denial(create.key, create.range_end) is not None

    def note_denial(self) -> None:
        """Record that a watch was denied."""
        self._denials, self._denied_at = self._denials_in_series() + 1, trio.current_time()

    def _denials_in_series(self) -> int:
        if self._denials and trio.current_time() - self._denied_at >= SERIES_GAP_SECONDS:
            return 0
        return self._denials

    async def catch_up(self) -> bool:
        """Try to bring this member's permissions up to date.  Return True on success."""
        self._has_waited = True
        self._denials = self._denials_in_series()
        has_caught_up = await self._access.catching_up.wait(WATCH)
        self._denied_at = trio.current_time()  # a long wait does not end a series
        return has_caught_up

    def note(self, watch_id: int) -> None:
        """Record a new watch as unconfirmed, because it started without the member catching up."""
        if not self._access.catching_up.is_needed(WATCH):
            return
        if not self.is_behind:
            self._version = self._access.machine.auth.version
        with suppress(StatusError, AuthError):  # then only the token counts in the next check
            if (identity := self._access.identify(self._call)) is not None:
                self._login = (identity.user, self._password_of(identity.user))
        self._waiting.append(watch_id)
        if not self._confirming:
            self._request_confirmation()

    def check_again(self) -> None:
        """If permissions have changed, cancel the unconfirmed watches that would be refused now."""
        before, self._version = self._version, self._access.machine.auth.version
        if self._version == before:
            return
        for watch_id in (*self._confirming, *self._waiting):
            watcher = self._stream.watchers.get(watch_id)
            if watcher is None or self._user_may_read(watcher.key, watcher.range_end):
                continue
            if (denial := self.denial(watcher.key, watcher.range_end)) is not None:
                self._stream.cancel(watch_id, denial)

    def _user_may_read(self, key: bytes, range_end: bytes) -> bool:
        """Return whether the user still has the same password and may still read the range.

        This ignores the token, because any permission change makes a signed token stale.
        """
        if self._login is None:
            return False
        auth, (user, password) = self._access.machine.auth, self._login
        try:
            auth.check_read(Identity(user, auth.revision), key or b"\0", range_end)
            return self._password_of(user) == password
        except AuthError:
            return False

    def _password_of(self, user: str) -> bytes:
        try:
            return self._access.machine.auth.password_hash(user)
        except NoPasswordError:
            return b""

    def denial(self, key: bytes, range_end: bytes) -> str | None:
        """Return why the user may not watch a range, or None if it is allowed.

        The stream stays open, because other watches may be allowed.  Clients look for the invalid token error
        in the message, and then log in again.  Existing watches continue, as in etcd.
        """
        try:
            self._access.require_read(self._call, key or b"\0", range_end)
        except StatusError as error:
            return str(error)
        return None

    def _request_confirmation(self) -> None:
        """Start a linearizable read that will confirm all watches created so far."""
        running = self._stream.watchers
        self._confirming = [each for each in (*self._confirming, *self._waiting) if each in running]
        self._waiting = []
        self.is_behind = bool(self._confirming)
        with suppress(ReplicaError):  # the server is stopping
            if self.is_behind and self._access.replica.read_index(self._confirmation_done):
                self._confirmation_done(None, None)

    def _confirmation_done(self, _result: object, error: Exception | None) -> None:
        if error is None:
            self.check_again()
            self._confirming = []
        self._request_confirmation()
