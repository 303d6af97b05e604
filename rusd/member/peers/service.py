"""The server side of the peer port: streams of messages, snapshots, and calls from other members.

Every call is checked first (:mod:`rusd.member.peers.identity`).  Messages reach the replica in the event loop
iteration in which they are read.  If a message is malformed, none of it is used, and the stream ends.  The
sender then opens a new one.
"""

from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import TYPE_CHECKING  # noqa: TID251

from rusd.member.peers import snapshots
from rusd.member.peers.codec import MalformedError, decode, decode_answer, encode_answer
from rusd.member.peers.context import (
    CALL_PREFIX,
    FETCH_PATH,
    MESSAGES_PATH,
    PROBE_PATH,
    SNAPSHOT_PATH,
    PeerContext,
)
from rusd.member.peers.identity import (
    INCOMPATIBLE_TEXT,
    LOST_DATA_TEXT,
    MISMATCH_TEXT,
    OTHER_MEMBER_TEXT,
    REMOVED_TEXT,
    Caller,
    RefusedError,
    identify,
    is_for_newcomer,
    offered_way_back,
)
from rusd.member.peers.link_warnings import probe_response
from rusd.member.peers.pacing import LogThrottle
from rusd.member.peers.way import PeerStream
from rusd.member.replica.forwarding import Forward
from rusd.member.replica.peers import Inbox, PeerError
from rusd.rpc.grpc import Call, Code, Registry, Requests, Responses, StatusError
from rusd.rpc.grpc.server_call import StreamCall

if TYPE_CHECKING:
    from rusd.member.peers.fetching import FetchCall

MAX_INCOMING_SNAPSHOTS = 2
"""The maximum number of snapshots that can be received at the same time.

Only a leader sends snapshots, but a new leader may start while the old one is still sending.
"""

_REFUSAL_LINES = {
    REMOVED_TEXT: "rejected stream from remote peer because it was removed",
    MISMATCH_TEXT: "request cluster ID mismatch",
    OTHER_MEMBER_TEXT: "ignored streaming request; ID mismatch",
}
"""etcd's log lines for refused calls.

They must not quote the refusal.  Bitnami's image looks for that text in a member's log, concludes that this
member is the one that was refused, and deletes its data.
"""

PeerHandler = Callable[[int, bytes], Awaitable[bytes]]
"""Takes a peer's member id and request, and returns the response.  May raise :class:`StatusError`."""


class Service:
    """Handles calls from other members.

    ``on_called`` is called when a peer opens a message stream, and ``lost`` when its last stream ends.
    ``stream_changed`` is called with the peer and the stream whenever a stream starts or ends.
    ``is_accepted_by`` returns whether a peer has accepted this member's outgoing stream.
    """

    def __init__(
        self,
        context: PeerContext,
        is_removed: Callable[[int], bool],
        *,
        on_called: Callable[[Caller], None],
        lost: Callable[[int], None],
        stream_changed: Callable[[int, PeerStream], None],
        is_accepted_by: Callable[[int], bool] = lambda _peer: True,
    ) -> None:
        self.inbox: Inbox | None = None
        """Receives all incoming messages.  Calls are rejected while this is None."""
        self._context = context
        self._here = context.identity.member_id
        self._log = context.log.of_module(__name__)
        self._is_removed = is_removed
        self._on_called = on_called
        self._lost = lost
        self._stream_changed = stream_changed
        self._is_accepted_by = is_accepted_by
        self._reports = LogThrottle(context.timing.log_interval)
        self._feeds: dict[_MessageFeed, None] = {}
        self._answering: set[int] = set()  # the peers that send their messages as responses
        self.received_bytes: defaultdict[int, int] = defaultdict(int)
        """The number of message bytes received from each member."""
        self._receiving = 0
        self._fetches: dict[int, FetchCall] = {}  # calls waiting for a snapshot, by member id

    def register(self, registry: Registry) -> None:
        """Register the gRPC methods with the peer port's ``registry``."""
        registry.feed(MESSAGES_PATH, self._open)
        registry.stream(SNAPSHOT_PATH, None, self._receive_snapshot)
        registry.stream(FETCH_PATH, None, self._keep_fetch, open_ended=True)
        registry.task(PROBE_PATH, None, self._answer_probe)

    def register_call(self, registry: Registry, method: str, handler: PeerHandler) -> None:
        """Register ``handler`` for the peers' calls to ``method``."""
        registry.task(CALL_PREFIX + method, None, partial(self._answer_call, handler))

    async def _answer_call(self, handler: PeerHandler, call: Call, payload: bytes) -> bytes:
        return await handler(self._identify(call).member_id, payload)

    def disconnect_removed(self) -> None:
        """Close any streams from removed members, and tell them why."""
        for feed in list(self._feeds):
            if self._is_removed(feed.sender):
                feed.end(StatusError(Code.PERMISSION_DENIED, REMOVED_TEXT))

    def hears(self, peer: int) -> bool:
        """Return whether this member receives messages from ``peer``, on its stream or as responses."""
        return peer in self._answering or any(feed.sender == peer for feed in self._feeds)

    def way_back(self, peer: int, *, for_entries: bool) -> PeerStream | None:
        """Return the newest stream from ``peer`` whose responses can carry this kind of message, if any."""
        found = None
        for feed in self._feeds:
            if feed.sender == peer and feed.for_entries is for_entries:
                found = feed
        return found

    # -- messages -----------------------------------------------------------------------

    def receive(self, sender: int, payload: bytes) -> None:
        """Deliver one stream message to the replica.  Raises :class:`StatusError` to end the stream."""
        self.received_bytes[sender] += len(payload)
        inbox = self._ready()
        try:
            received = decode(payload, sender, self._here)
        except MalformedError as error:
            raise self.malformed(sender, error) from error
        if isinstance(received, Forward):
            inbox.receive_forward(received)
        else:
            inbox.receive(received)

    def receive_answer(self, sender: int, answer: bytes) -> None:
        """Deliver a message that arrived as a response on one of this member's calls.

        The message is dropped if a call from its sender would be rejected.
        """
        context = self._context
        if not context.takes_answers:
            raise StatusError(
                Code.PERMISSION_DENIED, "the peer sent messages as responses, which this member did not allow"
            )
        try:
            payload, is_blank, uses, reads = decode_answer(answer)
        except MalformedError as error:
            raise self.malformed(sender, error) from error
        problem = ""
        if uses > context.formats.newest:
            problem = INCOMPATIBLE_TEXT
        elif is_blank and context.data_loss.has_started(sender):
            problem = LOST_DATA_TEXT
        if problem and self._reports.permits((sender, problem), context.now()):
            self._log.warn("rejected a peer", error=problem, remote_peer_id=f"{sender:x}")
        if problem or self._is_removed(sender):
            return
        self._answering.add(sender)
        context.formats.use(uses)
        context.formats.connected(sender, reads)
        self.receive(sender, payload)

    def answers_ended(self, peer: int) -> None:
        """Called when this member's own stream to ``peer`` has ended."""
        self._answering.discard(peer)
        if not self.hears(peer):
            self._context.formats.disconnected(peer)

    # -- one call -----------------------------------------------------------------------

    def _identify(self, call: Call) -> Caller:
        context = self._context
        try:
            caller = identify(
                call, context.identity, self._is_removed, context.data_loss, context.formats.newest
            )
        except RefusedError as refusal:
            sender = refusal.fields.get("remote_peer_id")
            if self._reports.permits((sender, refusal.message), context.now()):
                if refusal.message in _REFUSAL_LINES:
                    self._log.warn(_REFUSAL_LINES[refusal.message], **refusal.fields)
                else:
                    self._log.warn("rejected a peer", error=refusal.message, **refusal.fields)
            raise
        context.formats.use(caller.uses)  # this member may forward the content that it receives
        return caller

    def _ready(self) -> Inbox:
        if self.inbox is None:
            raise StatusError(Code.UNAVAILABLE, "the member is not ready")
        return self.inbox

    def _open(self, call: Call, end: Callable[[StatusError], None]) -> _MessageFeed:
        caller = self._identify(call)
        self._ready()
        assert isinstance(call, StreamCall)
        feed = _MessageFeed(self, self._context, call, caller.member_id, end)
        self._feeds[feed] = None
        self._context.formats.connected(caller.member_id, caller.reads)
        self._on_called(caller)
        self._stream_changed(caller.member_id, feed)
        return feed

    def closed(self, feed: _MessageFeed) -> None:
        """Forget a stream that has ended."""
        del self._feeds[feed]
        self._stream_changed(feed.sender, feed)
        if all(other.sender != feed.sender for other in self._feeds):
            self._answering.discard(feed.sender)
            self._context.formats.disconnected(feed.sender)
            self._lost(feed.sender)

    def malformed(self, sender: int, error: MalformedError) -> StatusError:
        """Log a malformed message, and return the status to end its stream with."""
        context = self._context
        if self._reports.permits((sender, str(error)), context.now()):
            self._log.warn("a peer sent a malformed message", remote_peer_id=f"{sender:x}", error=str(error))
        return StatusError(Code.INVALID_ARGUMENT, str(error))

    async def _answer_probe(self, call: Call, _: bytes) -> bytes:
        self._identify(call)
        return probe_response(self._context.environment.clock.time())

    async def _receive_snapshot(self, call: Call, requests: Requests, responses: Responses) -> None:
        sender = self._identify(call).member_id
        self._ready()
        if self._context.data_loss.is_blank() and not (self._is_accepted_by(sender) or is_for_newcomer(call)):
            # The sender may be about to say that this member has lost its data.  With the snapshot, this
            # member would not be blank, and would ignore that.
            raise StatusError(Code.UNAVAILABLE, "the member is not ready")
        assert isinstance(call, StreamCall)
        try:
            with self.receiving_snapshot(sender) as inbox:
                await snapshots.receive(requests, sender, inbox, self._context, call)
        except MalformedError as error:
            raise self.malformed(sender, error) from error
        except PeerError as failure:
            raise StatusError(Code.ABORTED, str(failure)) from failure
        await responses.send(b"")

    @contextmanager
    def receiving_snapshot(self, sender: int) -> Iterator[Inbox]:
        """Track an incoming snapshot during the ``with`` block.  Raises :class:`StatusError` to reject it."""
        inbox = self._ready()
        if self._is_removed(sender):
            raise StatusError(Code.PERMISSION_DENIED, REMOVED_TEXT)
        if self._receiving >= MAX_INCOMING_SNAPSHOTS:
            raise StatusError(Code.RESOURCE_EXHAUSTED, "too many snapshots are being received")
        self._receiving += 1
        try:
            yield inbox
        finally:
            self._receiving -= 1

    async def _keep_fetch(self, call: Call, _requests: Requests, _responses: Responses) -> None:
        from rusd.member.peers.fetching import FetchCall  # noqa: PLC0415 - a single member has no peer

        caller = self._identify(call)
        assert isinstance(call, StreamCall)
        if (former := self.take_fetch(caller.member_id)) is not None:
            former.cancel()
        fetch = self._fetches[caller.member_id] = FetchCall(call, caller.reads)
        try:
            await fetch.serve()
        finally:
            if self._fetches.get(caller.member_id) is fetch:
                del self._fetches[caller.member_id]

    def take_fetch(self, peer: int) -> FetchCall | None:
        """Return the pending snapshot request from ``peer``, if any.  The caller must cancel it."""
        return self._fetches.pop(peer, None)


class _MessageFeed(PeerStream):
    """An incoming message stream from the member ``sender``, which can also carry messages back.

    Implements :class:`rusd.rpc.grpc.call.Feed`.
    """

    def __init__(
        self,
        service: Service,
        context: PeerContext,
        call: StreamCall,
        sender: int,
        end: Callable[[StatusError], None],
    ) -> None:
        super().__init__()
        self.is_accepted = True
        self.sender = sender
        self.end = end
        self.for_entries = offered_way_back(call)
        self._service = service
        self._context = context
        self._call = call

    def receive(self, payload: bytes) -> None:
        self._service.receive(self.sender, payload)

    def ended(self) -> None:
        self.is_accepted = False
        self._service.closed(self)
        self.end = _nothing  # breaks the reference cycle with the call

    def held_bytes(self) -> int:
        return self._call.connection.sender.queued_bytes

    def send(self, payload: bytes) -> bool:
        if not self._call.open:
            return False
        formats, is_blank = self._context.formats, self._context.data_loss.is_blank()
        self._call.send(encode_answer(payload, is_blank=is_blank, uses=formats.in_use, reads=formats.newest))
        return True


def _nothing(_: StatusError) -> None:
    """Do nothing.  A finished stream uses this in place of its ``end`` callback."""
