"""A local copy of some keys that is always up to date, even after the connection is lost."""

from collections.abc import Callable, Mapping
from typing import Any

import anyio
import purerpc
import trio
from h2.exceptions import ProtocolError

from etcdpb import kv_pb2, rpc_grpc, rpc_pb2

QUIET_SECONDS = 5
"""If nothing changes for this long, the client asks the server for a sign of life."""

CONNECTION_ERRORS = (
    OSError,
    anyio.BrokenResourceError,
    trio.TooSlowError,
    purerpc.UnavailableError,
    ProtocolError,  # purerpc lets it escape when a server stops cleanly, and sends a PING after its GOAWAY
)
"""The errors after which a new connection can help."""

Changed = Callable[[Mapping[bytes, bytes]], None]


async def follow(host: str, port: int, prefix: bytes, changed: Changed) -> None:
    """Call ``changed`` with all keys under ``prefix`` and their values, now and after every change.

    Run this as a task.  It ends only when it is cancelled: if the server can't be reached, it retries
    every second, and then continues after the last revision that it has seen.  So no change is missed.
    """
    copy = _Copy(prefix, changed)
    while True:
        try:
            async with purerpc.insecure_channel(host, port) as channel:
                await copy.update(channel)
        except* CONNECTION_ERRORS:
            await trio.sleep(1)


class _Copy:
    """The keys and their values at ``revision``, which is 0 before they were read for the first time."""

    def __init__(self, prefix: bytes, changed: Changed) -> None:
        self._keys = rpc_pb2.RangeRequest(key=prefix, range_end=end_of(prefix))
        self._changed = changed
        self._values: dict[bytes, bytes] = {}
        self._revision = 0

    async def update(self, channel: Any) -> None:
        """Follow the changes over one connection, until it breaks."""
        while True:
            if self._revision == 0:
                await self._read(channel)
            await self._watch(channel)
            self._revision = 0  # some changes were compacted, so everything has to be read again

    async def _read(self, channel: Any) -> None:
        with trio.fail_after(QUIET_SECONDS):
            found = await rpc_grpc.KVStub(channel).Range(self._keys)
        self._values = {pair.key: pair.value for pair in found.kvs}
        self._revision = found.header.revision
        self._changed(self._values)

    async def _watch(self, channel: Any) -> None:
        """Apply events, and return if the next one no longer exists because the server has compacted it."""
        stream = await rpc_grpc.WatchStub(channel).Watch()
        create = rpc_pb2.WatchCreateRequest(
            key=self._keys.key, range_end=self._keys.range_end, start_revision=self._revision + 1
        )
        await stream.send_message(rpc_pb2.WatchRequest(create_request=create))
        while True:
            response = await _receive(stream)
            if response.compact_revision:
                return
            if response.events:
                for event in response.events:
                    if event.type == kv_pb2.Event.PUT:
                        self._values[event.kv.key] = event.kv.value
                    else:
                        self._values.pop(event.kv.key, None)
                self._revision = response.events[-1].kv.mod_revision
                self._changed(self._values)


async def _receive(stream: Any) -> Any:
    """Return the next response.  Raises :class:`trio.TooSlowError` if the server stops responding."""
    with trio.move_on_after(QUIET_SECONDS):
        return await _next(stream)
    await stream.send_message(rpc_pb2.WatchRequest(progress_request=rpc_pb2.WatchProgressRequest()))
    with trio.fail_after(QUIET_SECONDS):
        return await _next(stream)


async def _next(stream: Any) -> Any:
    response = await stream.receive_message()
    if response is None:
        raise purerpc.UnavailableError("the server has ended the watch")
    return response


def end_of(prefix: bytes) -> bytes:
    """Return the first key after all keys that begin with ``prefix``, which must not end with 0xFF."""
    return prefix[:-1] + bytes([prefix[-1] + 1])
