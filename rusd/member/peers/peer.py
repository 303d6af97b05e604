"""One other member: the streams to it, and which stream each message uses.

There are two connections to each peer, as in etcd.  One carries entries and forwarded proposals.  The other
one carries heartbeats, votes and responses, so that these never wait behind large values on a slow network.
Two streams on one connection would not do, because they would share the socket's buffer.

So a heartbeat can overtake entries.  That is safe, because its commit index covers only entries that the peer
has acknowledged.  Appends stay in order, including empty ones.

If this member can't call the peer, but the peer has called it, the messages go back as responses to the
peer's calls.  So two members work together as long as one of them can call the other.  This works even if the
peer has an https URL and has called without TLS, as happens while TLS is switched on or off.  A port without
TLS trusts every caller anyway.
"""

from collections.abc import Callable, Sequence
from typing import Final

from rusd.base.histogram import Histogram, doubling
from rusd.member.peers.channel import PeerChannel
from rusd.member.peers.context import PeerContext
from rusd.member.peers.dialling import ExtraAttempts
from rusd.member.peers.link_warnings import LinkWarnings
from rusd.member.peers.service import Service
from rusd.member.peers.way import PeerStream
from rusd.raft import Message

QUEUE_BYTES: Final = 32 * 1024 * 1024
"""The maximum number of bytes queued on one stream.  Raft doesn't send more without an acknowledgement."""

REPEAT_SECONDS: Final = 0.02
"""Duplicate acknowledgements are suppressed for this many seconds."""

_LITTLE_BYTES: Final = 1024 * 1024


class Peer:
    """The streams to the peer ``member``.  ``unreachable`` is called when messages may have been lost."""

    def __init__(
        self,
        member: int,
        urls: Sequence[str],
        context: PeerContext,
        service: Service,
        unreachable: Callable[[int], None],
    ) -> None:
        self.id = member
        extra = ExtraAttempts(member, context)
        self.heartbeats = PeerChannel(
            member, urls, context, service, self.stream_changed, for_entries=False, extra_attempts=extra
        )
        self.entries = PeerChannel(
            member, urls, context, service, self.stream_changed, for_entries=True, extra_attempts=extra
        )
        self.channels = (self.heartbeats, self.entries)
        self.active_since: float | None = None
        """When the peer became reachable for heartbeats, in monotonic seconds, or None if it isn't."""
        self.sent_bytes = 0
        self.dropped = 0
        """The number of messages that could not be sent."""
        self.disconnections = 0
        """The number of times the peer has become inactive."""
        self.round_trip_seconds = Histogram(doubling(0.0001, 16))
        """The round-trip times of the transport's probes to this peer."""
        self._acknowledged_term = self._acknowledged_index = 0
        self._acknowledged_at = 0.0
        self._is_connected = False  # whether there is any accepted stream
        self._context = context
        self._service = service
        self._unreachable = unreachable
        self._log = context.log.of_module(__name__).bind(
            local_member_id=f"{context.identity.member_id:x}", remote_peer_id=f"{member:x}"
        )
        self.warnings = LinkWarnings(self._log)

    def best_stream(self, *, for_entries: bool) -> PeerStream | None:
        """Return the best stream for entries or for other messages, or None if no stream is available."""
        own, other = (self.entries, self.heartbeats) if for_entries else (self.heartbeats, self.entries)
        if own.is_accepted:
            return own
        stream = self._accepted_stream(own)
        if stream is None and own.has_failed:
            stream = self._accepted_stream(other)
        if stream is None and own.is_open:
            return own  # the peer will probably accept it
        return stream

    def _accepted_stream(self, channel: PeerChannel) -> PeerStream | None:
        """Return ``channel`` if the peer accepted it, falling back to the peer's stream of the same kind.

        The fallback is only used after a failed attempt, because switching streams reorders appends.
        """
        if channel.is_accepted:
            return channel
        if not channel.has_failed or self.heartbeats.is_refused:
            return None
        stream = self._service.way_back(self.id, for_entries=channel.for_entries)
        channel.is_bypassed = channel.is_bypassed or stream is not None
        return stream

    def send(self, stream: PeerStream, payload: bytes, *, has_entries: bool) -> bool:
        """Send one message on ``stream`` now.  Return False if it was dropped."""
        held = stream.held_bytes()
        # Allow an oversized message if the queue is nearly empty, or it could never be sent.
        if held + len(payload) > QUEUE_BYTES and held > _LITTLE_BYTES:
            return False
        if not stream.send(payload):
            return False
        stream.has_entries = stream.has_entries or has_entries
        self.sent_bytes += len(payload)
        return True

    def drop(self, run: list[Message], stream: PeerStream | None) -> None:
        """Count messages that could not be sent, and log a warning if the stream's queue was full."""
        self.dropped += len(run)
        if stream is not None and stream.held_bytes() > _LITTLE_BYTES:
            self.warnings.buffer_full(run[0], is_active=self.active_since is not None)

    def is_repetition(self, response: Message) -> bool:
        """Return whether ``response`` duplicates an acknowledgement that was just sent to the peer.

        A leader announces each commit with an append, and doesn't need the response to that append.  Omitting
        these duplicates saves a fifth of all messages.  If the leader does need one, it asks again after its
        next heartbeat.
        """
        if response.reject:
            return False
        now = self._context.now()
        is_same = response.index == self._acknowledged_index and response.term == self._acknowledged_term
        if is_same and now < self._acknowledged_at + REPEAT_SECONDS:
            return True
        self._acknowledged_term, self._acknowledged_index = response.term, response.index
        self._acknowledged_at = now
        return False

    def stream_changed(self, stream: PeerStream, reason: str) -> None:
        """Called when a stream to or from the peer is accepted or ends.  ``reason`` says why it ended."""
        self._acknowledged_term = 0  # the last acknowledgement may have been lost
        if stream.is_accepted and (stream is self.heartbeats or stream is self.entries):
            (self.entries if stream is self.heartbeats else self.heartbeats).reconnect_now()
        is_active = self._accepted_stream(self.heartbeats) is not None
        was_connected = self._is_connected
        self._is_connected = is_active or self._accepted_stream(self.entries) is not None
        if is_active and self.active_since is None:
            self.active_since = self._context.now()
            self._log.info("peer became active")
            self._context.on_connected()
        elif not is_active and self.active_since is not None:
            self.active_since = None
            self.disconnections += 1
            if reason:
                self._log.warn("peer became inactive (message send to peer failed)", error=reason)
        elif stream is self.entries and stream.is_accepted and is_active:
            self._context.on_connected()
        has_lost_entries = stream.has_entries and not stream.is_accepted
        if has_lost_entries and self._context.on_entries_lost(self.id):
            self._log.warn("gave up leadership, because heartbeats arrive but entries don't; check the MTU")
        # Don't report the loss of the heartbeat stream alone, because Raft would resend all entries.
        if has_lost_entries or (was_connected and not self._is_connected):
            self._unreachable(self.id)
