"""The interface between a replica and the network.

The replica sends through :class:`Peers`, which :class:`rusd.member.peers.PeerTransport` implements.  The
package :mod:`rusd.member.peers` also delivers received messages to an :class:`Inbox`, which
:class:`rusd.member.replica.Replica` implements.  The replica only uses the ids of the other members.
``PeerTransport`` knows their URLs.

The replica never waits for a slow or unreachable peer.  A message that can't be sent now is dropped, because
Raft repeats all important messages.
"""

from collections.abc import AsyncIterator, Iterable, Mapping, Sequence
from typing import Protocol

from rusd.member.replica.forwarding import Forward
from rusd.raft import Message


class Peers(Protocol):
    """Sends messages to the other cluster members (the *peers*)."""

    def set_members(self, urls: Mapping[int, Sequence[str]]) -> None:
        """Connect to the given members, and disconnect from all others.

        ``urls`` maps member ids to peer URLs.
        """

    def active_since(self, peer: int) -> float | None:
        """Return the monotonic time, in seconds, when ``peer`` connected, or None if it isn't connected."""

    def send(self, messages: Iterable[Message]) -> None:
        """Send each message to its receiver, in order, without waiting.

        Raises nothing.  A message that can't be sent now is dropped.  If a dropped message contained entries,
        :meth:`Inbox.unreachable` is called.
        """

    def forward(self, forwards: Iterable[Forward]) -> Sequence[Forward]:
        """Send proposals to the leader, without waiting.  Return the proposals that could not be sent.

        The caller sends the returned proposals again later.  So this method must not return a proposal that
        may have reached the leader.  Otherwise, the leader might append the same proposal twice.
        """

    async def send_snapshot(self, message: Message, header: bytes, chunks: AsyncIterator[bytes]) -> None:
        """Send a snapshot and its ``INSTALL_SNAPSHOT`` message, on a separate connection.

        The next chunk is requested only when the peer is ready for more data.  Returns after the peer has
        written the snapshot to its disk and has handled the message.  Raises :class:`PeerError`.
        """


class NoPeers:
    """The implementation of :class:`Peers` for a cluster with a single member."""

    def set_members(self, urls: Mapping[int, Sequence[str]]) -> None:
        pass

    def active_since(self, peer: int) -> float | None:
        return None

    def send(self, messages: Iterable[Message]) -> None:
        pass

    def forward(self, forwards: Iterable[Forward]) -> Sequence[Forward]:
        return tuple(forwards)

    async def send_snapshot(self, message: Message, header: bytes, chunks: AsyncIterator[bytes]) -> None:
        raise PeerError("this member has no peers")


class Inbox(Protocol):
    """The replica methods that the network layer calls."""

    def receive(self, messages: Sequence[Message]) -> None:
        """Handle messages from one peer in the order they were sent."""

    def receive_forward(self, forward: Forward) -> None:
        """Append a proposal forwarded by a follower, or pass it on to the leader."""

    def unreachable(self, peer: int) -> None:
        """Called when messages to ``peer`` may have been lost.  Raft then sends the lost entries again."""

    async def receive_snapshot(self, message: Message, header: bytes, chunks: AsyncIterator[bytes]) -> None:
        """Write a snapshot to the disk and install it.

        Raises :class:`PeerError` if the snapshot is incomplete or not needed.
        """


class PeerError(Exception):
    """A peer was unreachable, or rejected a message or a snapshot."""


class PeerSilentError(PeerError):
    """This member has closed its connection to a peer, because the peer is paused or cut off."""
