"""etcd's warnings about the link to a peer.  Runbooks search the log for these messages and fields."""

from datetime import timedelta

from rusd.member.peers.pacing import LogThrottle
from rusd.raft import MessageType
lazy from rusd.base.logs import Logger
lazy from rusd.raft import Message

UNHEALTHY = "prober detected unhealthy status"
CLOCK_DRIFT = "prober found high clock drift"
BUFFER_FULL = "dropped internal Raft message since sending buffer is full"

MAX_DRIFT_SECONDS = 1.0
DRIFT_LOG_INTERVAL_SECONDS = 30.0

_PROBER = "ROUND_TRIPPER_RAFT_MESSAGE"
_TIME_BYTES = 8  # nanoseconds since the epoch

_MESSAGE_NAMES = {
    MessageType.REQUEST_VOTE: "MsgVote",
    MessageType.VOTE_RESPONSE: "MsgVoteResp",
    MessageType.REQUEST_PRE_VOTE: "MsgPreVote",
    MessageType.PRE_VOTE_RESPONSE: "MsgPreVoteResp",
    MessageType.APPEND_ENTRIES: "MsgApp",
    MessageType.APPEND_RESPONSE: "MsgAppResp",
    MessageType.HEARTBEAT: "MsgHeartbeat",
    MessageType.HEARTBEAT_RESPONSE: "MsgHeartbeatResp",
    MessageType.INSTALL_SNAPSHOT: "MsgSnap",
    MessageType.TIMEOUT_NOW: "MsgTimeoutNow",
    MessageType.READ_INDEX: "MsgReadIndex",
    MessageType.READ_INDEX_RESPONSE: "MsgReadIndexResp",
}


class LinkWarnings:
    """Logs warnings about the link to one peer.  ``log`` must be bound to both members' ids."""

    def __init__(self, log: Logger) -> None:
        self._log = log
        self._has_failed = False  # at the last probe
        self._round_trip = timedelta()
        self._drifts = LogThrottle(DRIFT_LOG_INTERVAL_SECONDS)

    def probe_failed(self, error: str) -> None:
        """Log a warning if the previous probe failed too.  One failure may only mean that the peer is new."""
        if self._has_failed:
            self._log.warn(UNHEALTHY, round_tripper_name=_PROBER, rtt=self._round_trip, error=error)
        self._has_failed = True

    def probe_answered(self, response: bytes, *, sent_at: float, seconds: float, now: float) -> None:
        """Record a successful probe, and warn if the peer's clock is behind this member's.

        If the peer's clock is ahead, the peer logs the warning instead.

        ``response`` is the peer's time in nanoseconds since the epoch.
        ``sent_at`` is in seconds since the epoch, ``seconds`` is the round-trip time, and ``now`` is the
        monotonic time.
        """
        self._has_failed, self._round_trip = False, timedelta(seconds=seconds)
        if len(response) != _TIME_BYTES:
            return
        # The peer read its clock after `sent_at`, so no delay can make this too large.
        behind = sent_at - int.from_bytes(response, "big", signed=True) / 1e9
        if behind > MAX_DRIFT_SECONDS and self._drifts.permits(CLOCK_DRIFT, now):
            drift = timedelta(seconds=behind + seconds / 2)
            self._log.warn(CLOCK_DRIFT, round_tripper_name=_PROBER, clock_drift=drift, rtt=self._round_trip)

    def buffer_full(self, message: Message, *, is_active: bool) -> None:
        """Log a warning that a message was dropped."""
        fields = {
            "message_type": _MESSAGE_NAMES[message.type],
            "from": f"{message.from_:x}",
            "remote_peer_name": "streamMsgAppV2"
            if message.type is MessageType.APPEND_ENTRIES
            else "streamMsg",
            "remote_peer_active": is_active,
        }
        self._log.warn(BUFFER_FULL, **fields)


def probe_response(time: float) -> bytes:
    """Return the response to a probe at ``time``, in seconds since the epoch."""
    return int(time * 1e9).to_bytes(_TIME_BYTES, "big", signed=True)
