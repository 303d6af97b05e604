"""HTTP requests to another member for the member list and for version information.

A joining member makes these requests because it knows only URLs, not ids.  The leader asks for versions
because a member may run an older one.  The responses use etcd's format.
"""

import contextlib
import json
import re
from collections.abc import Iterable
from typing import Any

import h11
import trio

from rusd.base.tasks.timeouts import finish_by
from rusd.environment import Channel, Environment
from rusd.member.peers.address import PeerAddress, address_of
from rusd.member.replica.peers import PeerError
from rusd.rpc.http2 import PREFACE
from rusd.rpc.net.sniff import receive_some, wait_readable
from rusd.rpc.net.tls import HTTP1, HTTP2, NO_PROTOCOL_ALERT, TlsDialer
from rusd.store.state.members import Member

REQUEST_SECONDS = 10.0
"""The request timeout for each URL, as in etcd."""

CONNECT_SECONDS = 1.0
"""How much of the request timeout may be spent connecting, excluding the TLS handshake.

A host that is down often doesn't refuse the connection.
"""

_HEX_ID = re.compile(rb"[0-9a-fA-F]{1,16}")
_NO_ID = 2**64
_MAX_BYTES = 4 * 1024 * 1024
_RECEIVE_BYTES = 64 * 1024


async def fetch_members(
    environment: Environment,
    urls: Iterable[str],
    *,
    timeout: float = REQUEST_SECONDS,
    connect_timeout: float = CONNECT_SECONDS,
    dialer: TlsDialer | None = None,
) -> tuple[int, list[Member]]:
    """Fetch the cluster id and the member list from the first of ``urls`` that responds.

    The timeouts are in seconds and apply to each URL.  ``dialer`` is required for https.  Raises
    :class:`PeerError` with etcd's message if no URL responds.
    """
    failures: list[str] = []
    for url in urls:
        try:
            headers, body = await get(
                environment, url, "/members", timeout=timeout, connect_timeout=connect_timeout, dialer=dialer
            )
            return parse_cluster(headers, body)
        except PeerError as error:
            failures.append(f"{url}: {error}")
    reasons = f" ({'; '.join(failures)})" if failures else ""
    raise PeerError(f"could not retrieve cluster information from the given URLs{reasons}")


async def fetch_removed(
    environment: Environment,
    url: str,
    *,
    timeout: float = REQUEST_SECONDS,
    connect_timeout: float = CONNECT_SECONDS,
    dialer: TlsDialer | None = None,
) -> list[int]:
    """Fetch the ids of removed members.

    Raises :class:`PeerError` on failure.
    """
    _, body = await get(
        environment, url, "/members/removed", timeout=timeout, connect_timeout=connect_timeout, dialer=dialer
    )
    ids = _parse(body)
    if not isinstance(ids, list) or not all(isinstance(each, int) for each in ids):
        raise PeerError("the response is not a list of ids")
    return ids


async def fetch_version(
    environment: Environment,
    url: str,
    *,
    timeout: float = REQUEST_SECONDS,
    connect_timeout: float = CONNECT_SECONDS,
    dialer: TlsDialer | None = None,
) -> tuple[str, str]:
    """Fetch the server and cluster versions, such as ``("3.7.4", "3.7.0")``.

    Raises :class:`PeerError` on failure.
    """
    _, body = await get(
        environment, url, "/version", timeout=timeout, connect_timeout=connect_timeout, dialer=dialer
    )
    versions = _parse(body)
    if not isinstance(versions, dict):
        raise PeerError("the response contains no version")
    server, cluster = versions.get("etcdserver"), versions.get("etcdcluster")
    if not isinstance(server, str) or not isinstance(cluster, str):
        raise PeerError("the response contains no version")
    return server, cluster


async def fetch_downgrade_enabled(
    environment: Environment,
    url: str,
    *,
    timeout: float = REQUEST_SECONDS,
    connect_timeout: float = CONNECT_SECONDS,
    dialer: TlsDialer | None = None,
) -> bool:
    """Return whether the cluster is being downgraded.  Raises :class:`PeerError`."""
    _, body = await get(
        environment,
        url,
        "/downgrade/enabled",
        timeout=timeout,
        connect_timeout=connect_timeout,
        dialer=dialer,
    )
    if body not in (b"true", b"false"):
        raise PeerError("the response is neither true nor false")
    return body == b"true"


async def refuses_http2(environment: Environment, url: str, dialer: TlsDialer | None = None) -> bool:
    """Return whether the server at ``url`` turns out to support only HTTP/1.  There is no timeout."""
    try:
        channel = await address_of(url).connect(environment.transport, dialer, HTTP2)
        with contextlib.closing(channel):
            channel.try_send(PREFACE)
            return (await receive_some(channel, wait_readable)).startswith(b"HTTP/1")
    except (OSError, PeerError) as error:
        return str(error) == NO_PROTOCOL_ALERT


async def get(
    environment: Environment,
    url: str,
    path: str,
    *,
    timeout: float = REQUEST_SECONDS,
    connect_timeout: float = CONNECT_SECONDS,
    dialer: TlsDialer | None = None,
) -> tuple[dict[bytes, bytes], bytes]:
    """Request ``path`` from the server at ``url``, and return the response headers and body.

    Header names are lowercase.  Raises :class:`PeerError` if the status is not 200.
    """
    address = address_of(url)
    deadline = environment.clock.monotonic() + timeout
    try:
        return await finish_by(
            environment.clock, deadline, lambda: _ask(environment, address, path, dialer, connect_timeout)
        )
    except trio.TooSlowError:
        raise PeerError(f"no response within {timeout:g} s") from None
    except (OSError, trio.ClosedResourceError, h11.ProtocolError) as error:
        raise PeerError(str(error)) from error.with_traceback(None)  # h11's traceback is a reference cycle


async def _ask(
    environment: Environment,
    address: PeerAddress,
    path: str,
    dialer: TlsDialer | None,
    connect_timeout: float,
) -> tuple[dict[bytes, bytes], bytes]:
    clock = environment.clock

    async def connect() -> Channel:
        channel = await address.open(environment.transport, dialer)
        opened.callback(channel.close)  # here, because a cancellation can drop the result
        return channel

    with contextlib.ExitStack() as opened:
        try:
            channel = await finish_by(clock, clock.monotonic() + connect_timeout, connect)
        except trio.TooSlowError:
            raise PeerError(f"could not connect within {connect_timeout:g} s") from None
        channel = await address.start_tls(channel, dialer, HTTP1)
        opened.callback(channel.close)
        return await _exchange(channel, address.authority, path)


async def _exchange(channel: Channel, authority: str, path: str) -> tuple[dict[bytes, bytes], bytes]:
    connection = h11.Connection(h11.CLIENT)
    request = h11.Request(method="GET", target=path, headers=[("Host", authority), ("Connection", "close")])
    data = connection.send(request) or b""
    data += connection.send(h11.EndOfMessage()) or b""
    while data:
        data = data[channel.try_send(data) :]
        if data:
            await channel.wait_writable()
    headers: dict[bytes, bytes] = {}
    body = bytearray()
    while not isinstance(event := await _next_event(connection, channel), h11.EndOfMessage):
        if isinstance(event, h11.Response):
            if event.status_code != 200:
                raise PeerError(f"unexpected http status {event.status_code}")
            headers = dict(event.headers)
        elif isinstance(event, h11.Data):
            body += event.data
            if len(body) > _MAX_BYTES:
                raise PeerError(f"the response exceeds {_MAX_BYTES} bytes")
    return headers, bytes(body)


async def _next_event(connection: h11.Connection, channel: Channel) -> h11.Event:
    while True:
        event = connection.next_event()
        if isinstance(event, h11.ConnectionClosed) or event is h11.PAUSED:
            raise PeerError("the peer closed the connection before the end of its response")
        if isinstance(event, h11.Event):
            return event
        await channel.wait_readable()
        data = channel.try_receive(_RECEIVE_BYTES)
        if data is not None:
            connection.receive_data(data)


def parse_cluster(headers: dict[bytes, bytes], body: bytes) -> tuple[int, list[Member]]:
    """Parse a ``/members`` response into the cluster id and the member list.

    Raises :class:`PeerError` if the response is invalid.
    """
    cluster_id = headers.get(b"x-etcd-cluster-id", b"")
    if not _HEX_ID.fullmatch(cluster_id):
        raise PeerError("the response contains no cluster id")
    listed = _parse(body)
    if not isinstance(listed, list) or not listed:
        raise PeerError("failed to get raft cluster member(s) from the given URLs")
    return int(cluster_id, 16), [_member(entry) for entry in listed]


def _member(entry: Any) -> Member:
    number = entry.get("id") if isinstance(entry, dict) else None
    if type(number) is not int or not 0 < number < _NO_ID:
        raise PeerError("the response contains a malformed member")
    return Member(
        id=number,
        peer_urls=_texts(entry.get("peerURLs")),
        name=_text(entry.get("name") or ""),
        client_urls=_texts(entry.get("clientURLs")),
        is_learner=entry.get("isLearner") is True,
    )


def _texts(value: Any) -> tuple[str, ...]:
    """Return a tuple of strings.  Go writes an empty list as null."""
    if not isinstance(value, list | None):
        raise PeerError("the response contains a malformed member")
    return tuple(map(_text, value or ()))


def _text(value: Any) -> str:
    if not isinstance(value, str):
        raise PeerError("the response contains a malformed member")
    return value.encode(errors="replace").decode()  # an unpaired surrogate can't be encoded


def _parse(body: bytes) -> Any:
    try:
        return json.loads(body)
    except (ValueError, RecursionError) as error:
        raise PeerError(f"the response is not JSON: {error}") from error
