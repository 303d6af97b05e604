"""Sending a replica's messages, and keeping the network's list of peers up to date."""

from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Final  # noqa: TID251

from rusd.member.replica import configuration_changes
from rusd.raft import Message, MessageType

if TYPE_CHECKING:
    from rusd.member.replica.core import Core
    from rusd.member.replica.peers import Peers
    from rusd.member.replica.raft_log_lines import RaftLogLines
    from rusd.member.replica.transfers import SnapshotTransfers

_INSTALL_SNAPSHOT: Final = MessageType.INSTALL_SNAPSHOT


class Outbox:
    """Hands messages to the network.

    ``member_urls`` returns the peer URLs of all members by member id.  ``on_members`` is called when the
    members may have changed.
    """

    def __init__(
        self,
        core: Core,
        peers: Peers,
        member_urls: Callable[[], Mapping[int, Sequence[str]]],
        log_lines: RaftLogLines,
        on_members: Callable[[], None] = lambda: None,
    ) -> None:
        self._core = core
        self._member_urls = member_urls
        self._log_lines = log_lines
        self._on_members = on_members
        self._peers_as_of = -1  # the index of the configuration that the network knows
        self.peers = peers
        self.has_peers = False
        self.transfers: SnapshotTransfers | None = None
        """Sends and receives snapshots.  None if this replica can do neither."""

    def send(self, messages: Sequence[Message]) -> None:
        """Send ``messages`` without waiting.  Delivery isn't guaranteed, but Raft tolerates message loss."""
        for message in messages:
            if message.type is _INSTALL_SNAPSHOT:
                self._send_with_snapshots(messages)
                return
        if messages:
            self.peers.send(messages)

    def _send_with_snapshots(self, messages: Sequence[Message]) -> None:
        """Send ``messages``, using a separate connection for each snapshot."""
        self.peers.send([each for each in messages if each.type is not _INSTALL_SNAPSHOT])
        for message in messages:
            if message.type is _INSTALL_SNAPSHOT and self.transfers is not None:
                self.transfers.request(message)

    def forward_proposals(self) -> None:
        """Send a follower's proposals to the leader.  The core keeps those that can't be sent now."""
        self._core.return_forwards(self.peers.forward(self._core.take_forwards()))

    def update_peers(self) -> None:
        """Call :meth:`members_changed` if a configuration entry was added to or removed from the log."""
        if self._core.node.configuration_index != self._peers_as_of:
            self.members_changed()

    def members_changed(self) -> None:
        """Tell the network the ids and URLs of the other members."""
        node, applied = self._core.node, self._core.applied_index
        self._peers_as_of = node.configuration_index
        self._log_lines.log_changes()
        urls = dict(self._member_urls())
        # A new voter counts for majorities even before the entry that adds the voter is committed.  There
        # may be no majority without the new voter.  So the network needs the new voter's URLs now.
        urls |= configuration_changes.urls_of_added(configuration_changes.unapplied(node, applied))
        urls.pop(node.id, None)
        self.has_peers = bool(urls)
        self.peers.set_members(urls)
        self._on_members()
