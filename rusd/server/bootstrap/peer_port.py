"""Responds on the peer port until a new member belongs to a cluster.

The members of a new cluster usually start together, and each asks the others whether the cluster already
exists.  Their ports are open by then, but the real server isn't running yet.  Without a response, each member
would wait until it times out.
"""

import contextlib
from collections.abc import Iterable

import trio

from rusd.base.tasks.timeouts import finish_by
lazy from rusd.environment import Channel, Clock, Listener

REQUEST_SECONDS = 1.0
MAX_CONNECTIONS = 64
"""The maximum number of connections handled concurrently.  The rest wait in the listen backlog."""

_REQUEST_BYTES = 64 * 1024
_ACCEPT_RETRY_SECONDS = 0.05
_TEXT = b"this member does not belong to a cluster yet\n"
_RESPONSE = (
    b"HTTP/1.1 503 Service Unavailable\r\nContent-Type: text/plain; charset=utf-8\r\n"
    b"Connection: close\r\nContent-Length: %d\r\n\r\n%b" % (len(_TEXT), _TEXT)
)


async def answer_before_founding(listeners: Iterable[Listener], clock: Clock) -> None:
    """Answer every HTTP/1.1 request on ``listeners`` with status 503, until cancelled.

    Other connections are closed.  They come from members that have already started, and those will reconnect.
    The listeners stay open.
    """
    limit = trio.Semaphore(MAX_CONNECTIONS)
    async with trio.open_nursery() as nursery:
        for listener in listeners:
            nursery.start_soon(
                _accept, listener, clock, limit, nursery, name=f"answer at {listener.name} before founding"
            )


async def _accept(listener: Listener, clock: Clock, limit: trio.Semaphore, nursery: trio.Nursery) -> None:
    while True:
        await limit.acquire()
        try:
            channel = await listener.accept()
        except OSError:  # for example, no file descriptor is left
            limit.release()
            await clock.sleep_until(clock.monotonic() + _ACCEPT_RETRY_SECONDS)
        else:
            nursery.start_soon(_serve_connection, channel, clock, limit)


async def _serve_connection(channel: Channel, clock: Clock, limit: trio.Semaphore) -> None:
    try:
        with contextlib.suppress(OSError, trio.ClosedResourceError, trio.TooSlowError):
            await finish_by(clock, clock.monotonic() + REQUEST_SECONDS, lambda: _respond(channel))
    finally:
        channel.close()
        limit.release()


async def _respond(channel: Channel) -> None:
    """Wait for the first bytes of a request, and respond if it is HTTP/1.1."""
    while (request := channel.try_receive(_REQUEST_BYTES)) is None:
        await channel.wait_readable()
    if b" HTTP/1." in request.partition(b"\r\n")[0]:
        channel.try_send(_RESPONSE)
