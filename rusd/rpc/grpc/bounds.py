"""Limits on how much memory a server connection may use on behalf of its client."""

from typing import Final

from rusd.base.values import frozen


@frozen(kw_only=True)
class Bounds:
    """The size limits used by :mod:`~rusd.rpc.grpc.budget` and :mod:`~rusd.rpc.grpc.lingering`."""

    stream_bytes: int = 8 << 10
    """The number of bytes charged to the memory budget for a stream that outlives its call.

    The stream keeps state in memory until the client has read the response and half-closed it.  An open call
    uses about as much, but is limited separately by :class:`~rusd.rpc.grpc.budget.CallLimit`.
    """
    grain_bytes: int = 64 << 10
    """A connection reports its memory use each time it grows by this much.

    Smaller amounts aren't counted.
    """
    dropped_at_once: int = 1
    """If a lost connection has more streams than this, they may be cleaned up gradually.

    The number is small, because hundreds of connections can be lost in one event loop iteration.
    """
    lingering_streams: int = 128
    """The maximum number of streams per connection that may keep receiving data after the response."""
    lingering_bytes: int = 64 << 10
    """How many bytes a client may send on a stream after the response, before the stream is reset."""


BOUNDS: Final = Bounds()
"""The default limits.  Only tests use different ones."""
