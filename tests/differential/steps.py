"""The steps of a differential run.

:mod:`tests.differential.generator` generates them, and :mod:`tests.differential.lockstep` runs them.
"""

import attrs
from google.protobuf.message import Message

from etcdpb import kv_pb2, rpc_pb2, v3election_pb2

FROM_KEY = b"\x00"
STREAMS = 5
MAX_REQUEST_BYTES = 1572864
MAX_MESSAGE_BYTES = MAX_REQUEST_BYTES + 512 * 1024


@attrs.frozen
class Call:
    """One unary call."""

    name: str
    request: Message


@attrs.frozen
class RawCall:
    """A unary call with arbitrary bytes, to a path that need not exist."""

    path: str
    payload: bytes


@attrs.frozen
class StreamRange:
    """A range whose response is streamed in chunks."""

    request: rpc_pb2.RangeRequest


@attrs.frozen
class KeepAlive:
    """One request on the long-lived LeaseKeepAlive stream."""

    lease: int


@attrs.frozen
class ShortLease:
    """A lease with a TTL below the minimum, which the server increases.  It is revoked immediately."""

    lease: int
    ttl: int


@attrs.frozen
class CreateWatch:
    """A new watcher on one of the streams."""

    stream: int
    request: rpc_pb2.WatchCreateRequest


@attrs.frozen
class CancelWatch:
    """The cancellation of a watcher, or of an id that no watcher has."""

    stream: int
    watch_id: int


@attrs.frozen
class WatchProgress:
    """A manual progress request."""

    stream: int


@attrs.frozen
class EmptyWatchRequest:
    """An empty watch request, which servers ignore."""

    stream: int


@attrs.frozen
class Lock:
    """A lock.  If another lease holds it, the call waits until the holder unlocks."""

    name: bytes
    lease: int


@attrs.frozen
class Campaign:
    """A campaign that is won immediately, or after the leader resigns."""

    name: bytes
    lease: int
    value: bytes


@attrs.frozen
class Observe:
    """An Observe stream that sees the leader proclaim a value."""

    name: bytes
    value: bytes


@attrs.frozen
class BigRevision:
    """A revision whose events don't fit one response, so that watchers with ``fragment`` get several."""

    size: int


Step = (
    Call
    | RawCall
    | StreamRange
    | KeepAlive
    | ShortLease
    | CreateWatch
    | CancelWatch
    | WatchProgress
    | EmptyWatchRequest
    | Lock
    | Campaign
    | Observe
    | BigRevision
)


@attrs.define
class View:
    """The servers' state, as seen in the reference's responses."""

    revision: int = 1
    compacted: int = -1
    leader_keys: dict[bytes, v3election_pb2.LeaderKey] = attrs.Factory(dict)


def matches(key: bytes, range_end: bytes, wanted: bytes) -> bool:
    """Whether ``wanted`` lies in the range of a request, by etcd's rules for range_end."""
    if not range_end:
        return wanted == key
    if range_end == FROM_KEY:
        return wanted >= key
    return key <= wanted < range_end


def is_delete(event: kv_pb2.Event) -> bool:
    """Whether an event is a deletion."""
    return event.type == kv_pb2.Event.DELETE
