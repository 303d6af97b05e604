"""The proxy's stale read fault, which replays an earlier response to the same request.

A stale read gets the oldest of the last 20 real responses, and the proxy caches at most 64 MiB of responses.
Reads in transactions are never stale, nor is a ``KV/RangeStream`` of more than 1 MiB.

A response is replayed only for the same token, and only if etcd still allows the read.  ``etcdctl --user``
gets a new token for each command, so it sees no stale reads.
"""

import hashlib
from collections import OrderedDict
from collections.abc import Awaitable, Callable
from random import Random

from google.protobuf.message import DecodeError

from etcdpb import rpc_pb2
from rusd.rpc.grpc import Call

OVERHEAD_BYTES = 300
"""Approximate memory overhead per cached response, so that many tiny responses also reach the limit."""

STREAMED_BYTES = 1 << 20
"""How much of a streamed range to buffer while waiting for its end.  A replay is sent as one chunk."""


class StaleReads:
    """Caches range responses between :meth:`begin` and :meth:`end`, and replays them as stale reads.

    The last ``max_responses`` real responses to each request are kept, and a stale read gets the oldest one.
    If the cache exceeds ``max_bytes``, responses to the least recently used requests are evicted.
    """

    def __init__(self, random: Random, *, max_responses: int = 20, max_bytes: int = 64 << 20) -> None:
        self._random = random
        self._max_responses = max_responses
        self._max_bytes = max_bytes
        self._share = 0.0
        self._serializable = False
        self._responses: OrderedDict[bytes, list[bytes]] = OrderedDict()  # no list is empty
        self._bytes = 0

    def begin(self, share: float = 1.0, *, serializable: bool = False) -> None:
        """Start answering some linearizable reads with stale responses.

        ``share`` is the fraction of reads that are affected.  If ``serializable`` is true, serializable reads
        are affected instead.  Raises :class:`ValueError` unless ``share`` is more than 0 and at most 1.
        """
        if not 0 < share <= 1:
            raise ValueError(f"share must be greater than 0 and at most 1, not {share:g}")
        self._share = share
        self._serializable = serializable

    def end(self) -> None:
        """Stop serving stale reads, and clear the cache."""
        self._share = 0.0
        self._responses.clear()
        self._bytes = 0

    def describe(self) -> list[str]:
        """Describe this fault if it is active."""
        kind = "serializable" if self._serializable else "linearizable"
        return [f"make {self._share * 100:g}% of {kind} reads stale"] if self._share else []

    def choose(self, call: Call, request: bytes, response: bytes) -> bytes:
        """Return the response to send: the fresh one from etcd, or a cached one.

        A cached response is used only for the same request and auth token.
        """
        if not self._share or not self._applies_to(request):
            return response
        key = _key(call, request)
        if key in self._responses:
            self._responses.move_to_end(key)
            if self._random.random() < self._share:
                return self._responses[key][0]
        self._remember(key, response)
        return response

    async def choose_chunks(
        self, call: Call, request: bytes, receive: Callable[[], Awaitable[bytes | None]]
    ) -> list[bytes]:
        """Like :meth:`choose`, for a streamed range.  ``receive`` returns the next chunk, or None at the end.

        Return the chunks to send instead of those that were consumed.  The caller forwards the rest.
        """
        chunks: list[bytes] = []
        size = 0
        while self._share and self._applies_to(request) and size <= STREAMED_BYTES:
            if (chunk := await receive()) is None:
                response = b"".join(chunks)  # protobuf parses this as one message with all the keys
                chosen = self.choose(call, request, response)
                return chunks if chosen == response else [chosen]
            chunks.append(chunk)
            size += len(chunk)
        return chunks

    def _applies_to(self, request: bytes) -> bool:
        try:
            return rpc_pb2.RangeRequest.FromString(request).serializable == self._serializable
        except DecodeError:
            return False

    def _remember(self, key: bytes, response: bytes) -> None:
        size = len(response) + OVERHEAD_BYTES
        if size > self._max_bytes:
            return
        responses = self._responses.setdefault(key, [])
        responses.append(response)
        self._bytes += size
        if len(responses) > self._max_responses:
            self._forget_oldest(key)
        while self._bytes > self._max_bytes:
            self._forget_oldest(next(iter(self._responses)))

    def _forget_oldest(self, key: bytes) -> None:
        responses = self._responses[key]
        self._bytes -= len(responses.pop(0)) + OVERHEAD_BYTES
        if not responses:
            del self._responses[key]


def _key(call: Call, request: bytes) -> bytes:
    """Return a cache key: a hash of the method, request and auth tokens, which can be large."""
    tokens = call.metadata.get_all("token"), call.metadata.get_all("authorization")
    return hashlib.sha256(repr((call.path, tokens)).encode() + request).digest()
