"""Keeps a member that lags from starting a watch with a right that is already withdrawn.

A running watch is not checked again, as in etcd, so such a watch would get all future events.  The member
therefore catches up before it checks a new watch.  Without a quorum it can't, but etcd starts watches then
too.  These watches are *unconfirmed*: they are checked again if the rights change before the member has
caught up.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING

from rusd.member.replica import ReplicaError
from rusd.rpc.grpc import StatusError

if TYPE_CHECKING:
    from etcdpb import rpc_pb2
    from rusd.api.services.access import Access
    from rusd.rpc.grpc import Call
    from rusd.store.watch.stream import WatchStream


class WatchChecks:
    """The unconfirmed watches of one stream.

    While ``is_behind`` is true, call :meth:`note` for each new watch, and :meth:`check_again` before events
    are sent.
    """

    __slots__ = ("_access", "_call", "_confirming", "_stream", "_version", "_waiting", "is_behind")

    def __init__(self, access: Access, call: Call, stream: WatchStream) -> None:
        self._access = access
        self._call = call
        self._stream = stream
        self.is_behind = False
        # The ids of the unconfirmed watches.  A read confirms only those that began before it.
        self._confirming: list[int] = []
        self._waiting: list[int] = []
        self._version = 0  # of the rights at the last check

    def must_catch_up(self, request: rpc_pb2.WatchRequest) -> bool:
        """Return whether :meth:`catch_up` has to be called before ``request`` is carried out."""
        return (
            self._access.machine.auth.is_prepared
            and not self._confirming
            and request.HasField("create_request")
            and not self._access.is_current()
        )

    async def catch_up(self) -> None:
        """Try to learn the current rights."""
        self.is_behind = not await self._access.try_to_catch_up()
        self._version = self._access.machine.auth.version

    def note(self, watch_id: int) -> None:
        """Take note of a new watch."""
        self._waiting.append(watch_id)
        if not self._confirming:
            self._ask()

    def check_again(self) -> None:
        """If the rights have changed, cancel the unconfirmed watches that would be refused now."""
        before, self._version = self._version, self._access.machine.auth.version
        if self._version == before:
            return
        for watch_id in (*self._confirming, *self._waiting):
            watcher = self._stream.watchers.get(watch_id)
            try:
                if watcher is not None:
                    self._access.require_read(self._call, watcher.key, watcher.range_end)
            except StatusError as error:
                self._stream.cancel(watch_id, str(error))

    def _ask(self) -> None:
        """Begin a linearizable read that confirms the watches so far."""
        running = self._stream.watchers
        self._confirming = [each for each in (*self._confirming, *self._waiting) if each in running]
        self._waiting = []
        self.is_behind = bool(self._confirming)
        with suppress(ReplicaError):  # the server is stopping
            if self.is_behind and self._access.replica.read_index(self._answered):
                self._answered(None, None)

    def _answered(self, _result: object, error: Exception | None) -> None:
        if error is None:
            self.check_again()
            self._confirming = []
        self._ask()
