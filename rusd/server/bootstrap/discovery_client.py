"""A client for the etcd cluster used for discovery, configured by the ``--discovery-*`` flags."""

import contextlib
from collections import deque
from collections.abc import AsyncIterator
from functools import partial

import attrs
import trio
from google.protobuf.message import DecodeError

from etcdpb import rpc_pb2
from rusd.base.tasks.timeouts import finish_by
from rusd.config.errors import failed_start
from rusd.member.peers import PeerError
from rusd.member.peers.address import PeerAddress, address_of
from rusd.rpc.grpc import Code, StatusError
from rusd.rpc.net.certificates import LibraryError, TlsSettings
from rusd.rpc.net.client import DEFAULT_LIMITS, Client, over
from rusd.rpc.net.tls import HTTP2, TlsDialer
lazy from rusd.base.logs import Logger
lazy from rusd.config import Config
lazy from rusd.environment import Channel, Environment

RECONNECT_SECONDS = 1.0
MIN_KEEPALIVE_SECONDS = 10.0
"""The minimum ping interval of gRPC clients.  Servers disconnect clients that ping too often."""


class DiscoveryError(Exception):
    """Discovery failed permanently.  ``advice`` tells the user how to fix it."""

    def __init__(self, message: str, advice: str) -> None:
        super().__init__(message)
        self.advice = advice


class UnavailableError(Exception):
    """A call to the discovery service failed, but can be retried."""


class Session:
    """One connection to the discovery service.  ``timeout`` is in seconds; ``token`` is the auth token."""

    def __init__(self, client: Client, timeout: float, token: str) -> None:
        self._client = client
        self._timeout = timeout
        self._metadata = [("token", token.encode())] if token else []

    async def get(self, key: str, *, is_prefix: bool = False) -> rpc_pb2.RangeResponse:
        """Read ``key``, or every key with that prefix if ``is_prefix`` is true."""
        request = rpc_pb2.RangeRequest(key=key.encode(), range_end=_end_of(key) if is_prefix else b"")
        return rpc_pb2.RangeResponse.FromString(await self._call("Range", request.SerializeToString()))

    async def put(self, key: str, value: str) -> None:
        """Write a key."""
        await self._call(
            "Put", rpc_pb2.PutRequest(key=key.encode(), value=value.encode()).SerializeToString()
        )

    async def wait_for_change(self, prefix: str, revision: int) -> None:
        """Wait until a key under ``prefix`` changes after ``revision``.  Spurious wakeups are possible."""
        watch = rpc_pb2.WatchCreateRequest(
            key=prefix.encode(), range_end=_end_of(prefix), start_revision=revision + 1
        )
        # With "hasleader", a member that is cut off from its cluster ends the watch.
        metadata = [*self._metadata, ("hasleader", b"true")]
        async with self._client.stream("/etcdserverpb.Watch/Watch", metadata) as stream:
            await stream.send(rpc_pb2.WatchRequest(create_request=watch).SerializeToString())
            while (payload := await stream.receive()) is not None:
                response = rpc_pb2.WatchResponse.FromString(payload)
                if response.events or response.compact_revision:
                    return
                if response.canceled:
                    raise UnavailableError(response.cancel_reason)
        raise UnavailableError("the discovery service closed the watch")

    async def _call(self, method: str, request: bytes) -> bytes:
        return await self._client.unary(f"/etcdserverpb.KV/{method}", request, self._metadata, self._timeout)


class DiscoveryClient:
    """Opens sessions with the discovery endpoints, round-robin.

    Raises :class:`DiscoveryError` if an endpoint is malformed.
    """

    def __init__(self, config: Config, environment: Environment, log: Logger) -> None:
        self._config = config
        self._environment = environment
        self._log = log
        self._tls = TlsSettings(
            cert_file=config.discovery_cert,
            key_file=config.discovery_key,
            trusted_ca_file=config.discovery_cacert,
            server_name=config.discovery_server_name,
            self_signed=config.discovery_insecure_skip_tls_verify,
        )
        wants_tls = self._tls != TlsSettings() or not config.discovery_insecure_transport
        self._dialer = TlsDialer(self._tls, environment, log)
        self._addresses = deque(_address(endpoint, wants_tls) for endpoint in config.discovery_endpoints)
        interval = config.discovery_keepalive_time
        self._limits = attrs.evolve(
            DEFAULT_LIMITS,
            keepalive_interval=interval and max(interval, MIN_KEEPALIVE_SECONDS),
            keepalive_timeout=config.discovery_keepalive_timeout,
        )

    async def load_certificates(self) -> None:
        """Load the TLS files.  Raises :class:`DiscoveryError` if one is unusable."""
        try:
            self._tls.check()
            if any(address.secure for address in self._addresses):
                await self._dialer.load()
        except LibraryError as error:  # not a DiscoveryError, whose log would blame the discovery token
            raise failed_start(str(error)) from None
        except (ValueError, OSError) as error:
            advice = "check --discovery-cert, --discovery-key and --discovery-cacert"
            raise DiscoveryError(str(error), advice) from None

    @contextlib.asynccontextmanager
    async def session(self) -> AsyncIterator[Session]:
        """Connect and log in.

        Raises :class:`UnavailableError` if that fails, or a call in the block does, and
        :class:`DiscoveryError` if the login is refused.
        """
        channel, authority = await self._connect()
        try:
            async with over(channel, self._environment, authority, self._log, limits=self._limits) as client:
                yield Session(client, self._config.discovery_request_timeout, await self._log_in(client))
        except StatusError as error:
            raise UnavailableError(f"{authority}: {error.message}") from None
        except DecodeError as error:
            raise UnavailableError(f"{authority} is not an etcd server: {error}") from None

    async def _connect(self) -> tuple[Channel, str]:
        """Connect to the next reachable endpoint.  Like etcd's client, retry until the request timeout."""
        clock = self._environment.clock
        deadline = clock.monotonic() + self._config.discovery_request_timeout
        while True:
            problems: list[str] = []
            for _ in range(len(self._addresses)):
                address = self._addresses[0]
                self._addresses.rotate(-1)
                dial = partial(address.connect, self._environment.transport, self._dialer, HTTP2)
                try:
                    limit = clock.monotonic() + self._config.discovery_dial_timeout
                    return await finish_by(clock, limit, dial), address.authority
                except OSError as error:
                    problems.append(f"{address.authority}: {error.strerror or error}")
                except trio.TooSlowError:
                    problems.append(f"{address.authority}: i/o timeout")
            if clock.monotonic() + RECONNECT_SECONDS > deadline:
                raise UnavailableError("; ".join(problems))
            await clock.sleep_until(clock.monotonic() + RECONNECT_SECONDS)

    async def _log_in(self, client: Client) -> str:
        """Authenticate and return the auth token, or "" if none is needed."""
        config = self._config
        user, password = config.discovery_user, config.discovery_password
        if not password:
            user, _, password = user.partition(":")
        if not user or not password:
            return config.discovery_auth_token
        request = rpc_pb2.AuthenticateRequest(name=user, password=password).SerializeToString()
        try:
            response = await client.unary(
                "/etcdserverpb.Auth/Authenticate", request, timeout=config.discovery_request_timeout
            )
        except StatusError as error:
            if error.message == "etcdserver: authentication is not enabled":
                return ""
            if error.code == Code.INVALID_ARGUMENT:
                raise DiscoveryError(
                    error.message, "check --discovery-user and --discovery-password"
                ) from None
            raise
        return rpc_pb2.AuthenticateResponse.FromString(response).token


def _address(endpoint: str, wants_tls: bool) -> PeerAddress:
    """Parse ``endpoint``.  ``wants_tls`` selects TLS for the ``host:port`` and ``unix:`` forms."""
    url = endpoint.strip()
    if "://" not in url and not url.startswith(("unix:", "unixs:")):
        url = f"{'https' if wants_tls else 'http'}://{url}"
    try:
        address = address_of(url)
    except PeerError:
        advice = "use host:port, http://host:port or https://host:port"
        raise DiscoveryError(f'invalid endpoint "{endpoint}"', advice) from None
    return attrs.evolve(address, secure=True) if wants_tls and url.startswith("unix:") else address


def _end_of(prefix: str) -> bytes:
    """Return the first key after all keys with ``prefix``."""
    return (prefix[:-1] + chr(ord(prefix[-1]) + 1)).encode()
