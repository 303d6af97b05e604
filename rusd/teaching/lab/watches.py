"""Tracks clients' watches: their key ranges, and how many events they have received."""

from collections.abc import Awaitable, Callable, Iterator
from typing import Any

import attrs

from etcdpb import rpc_pb2
from rusd.control import Faults
from rusd.environment import RealClock
from rusd.rpc.grpc import Call, HandlerKind, Method, Requests, Responses
from rusd.rpc.grpc.registry import CallCounts
from rusd.teaching.events.requests import describe_range
lazy from rusd.teaching.lab.member import Member


@attrs.define
class SeenWatch:
    """A client's watch.  ``range`` is a string such as ``a*``."""

    range: str
    events: int = 0


class Watches:
    """Keeps track of all clients' watches, using :mod:`rusd.control` to observe their streams."""

    def __init__(self) -> None:
        self._streams: dict[Faults, dict[str, Any]] = {}

    async def serve(
        self,
        member: Member,
        handler: Callable[..., Awaitable[None]],
        call: Call,
        requests: Requests,
        responses: Responses,
    ) -> None:
        """Run the ``Watch/Watch`` handler for one stream, and observe its messages."""
        record = Faults(RealClock(), max_calls=0, max_entries=0)  # only counts, and keeps no messages
        method = Method(call.path, HandlerKind.STREAM, rpc_pb2.WatchRequest.FromString, handler, CallCounts())
        self._streams[record] = {"member": member.number, "client": call.peer}
        try:
            await record.wrap(method, handler)(call, requests, responses)
        finally:
            del self._streams[record]

    def list(self) -> Iterator[dict[str, Any]]:
        """Return all watches as JSON objects."""
        for record, ends in self._streams.items():
            for keys, events in record.sent_events():
                text = describe_range(rpc_pb2.RangeRequest(key=keys.key, range_end=keys.end))
                yield ends | attrs.asdict(SeenWatch(text, events))
