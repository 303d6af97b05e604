"""The network between members: it carries messages, forwarded proposals, snapshots and calls.

The replica uses it through the interfaces in :mod:`rusd.member.replica.peers`.

=============  ==================================================================================
transport      implements :class:`rusd.member.replica.peers.Peers` for one member.  Start here
peer           one other member: chooses the stream for each message
channel        keeps one connection to a peer, and sends on it
service        what a member serves on its peer port
codec          messages, forwarded proposals and the beginning of a snapshot as bytes (sans-IO)
identity       identifies the calling member and decides whether to refuse it (sans-IO)
snapshots      sends and receives a snapshot
fetching       transfers a snapshot to a member that the leader can't call
pacing         timeouts, pauses between attempts, repeated log lines
http           a joining member's requests for the member list and versions
context        settings and callbacks shared by these modules
=============  ==================================================================================

Peers with ``https`` URLs are reached over TLS (:mod:`rusd.rpc.net.tls`).
"""

from rusd.member.peers.context import peer_limits
from rusd.member.peers.identity import DataLoss, Identity
from rusd.member.peers.pacing import Timing
from rusd.member.peers.transport import PeerTransport
from rusd.member.replica.peers import PeerError

# A single-member cluster never needs these.
lazy from rusd.member.peers.http import fetch_downgrade_enabled, fetch_members, fetch_removed, fetch_version

__all__ = [
    "DataLoss",
    "Identity",
    "PeerError",
    "PeerTransport",
    "Timing",
    "fetch_downgrade_enabled",
    "fetch_members",
    "fetch_removed",
    "fetch_version",
    "peer_limits",
]
