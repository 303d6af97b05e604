"""The addresses that a server listens on.

All of them are bound before anything else happens.  That way, a port conflict leaves no trace on disk, and
port 0 is resolved to a real port before ids and advertised URLs are derived from it.
"""

import errno
from collections.abc import Mapping, Sequence
from contextlib import ExitStack

import attrs

from rusd.base.values import frozen
from rusd.config import Config, with_ports
from rusd.environment import Environment, Listener, descriptor_limit
from rusd.rpc.net.slots import RESERVED_DESCRIPTORS, Shares, share_descriptors
lazy from rusd.base.logs import Logger
lazy from rusd.config import Url


class StartError(Exception):
    """The server could not start.  The message gives the reason in one line."""


@frozen
class Endpoint:
    """A client listener.  It accepts both plaintext and TLS if its address is listed with http and https."""

    listener: Listener
    plain: bool
    secure: bool
    http_only: bool


@frozen
class Listeners:
    """The bound addresses, and the configuration with real ports in place of port 0.

    ``client`` corresponds to ``--listen-client-urls``, ``client_http`` to ``--listen-client-http-urls``, and
    so on.
    """

    config: Config
    peer: Sequence[Listener]
    client: Sequence[Listener]
    client_http: Sequence[Listener]
    metrics: Sequence[Listener]

    def client_endpoints(self) -> Sequence[Endpoint]:
        """Return the client endpoints, with the HTTP-only ones last."""
        urls = (*self.config.listen_client_urls, *self.config.listen_client_http_urls)
        schemes: dict[Listener, list[bool]] = {}
        for url, listener in zip(urls, (*self.client, *self.client_http), strict=True):
            schemes.setdefault(listener, []).append(url.is_tls)
        return [
            Endpoint(
                listener, plain=not all(secure), secure=any(secure), http_only=listener in self.client_http
            )
            for listener, secure in schemes.items()
        ]

    def shares(self) -> Shares:
        """Return the connection limit for each kind of listener."""
        count = len({*self.peer, *self.client, *self.client_http, *self.metrics})
        return share_descriptors(count + 2)  # the gateway and the control API have one each

    def close(self) -> None:
        """Close all listeners."""
        for listener in (*self.peer, *self.client, *self.client_http, *self.metrics):
            listener.close()


def connection_limit() -> int | None:
    """Return the combined connection limit for all client listeners, or None if there is no limit.

    Raises :class:`StartError` if the open file limit is too low to serve any client.
    """
    limit = descriptor_limit()
    if limit is None:
        return None
    if limit <= RESERVED_DESCRIPTORS:
        raise StartError(
            f"file descriptor limit of etcd process is too low; please set higher ({limit}, at least "
            f"{RESERVED_DESCRIPTORS} are needed)"
        )
    return share_descriptors(limit=limit).clients


async def bind(config: Config, environment: Environment, log: Logger) -> Listeners:
    """Bind all addresses in ``config``.  On failure, leaves none bound and raises :class:`StartError`."""
    connection_limit()
    _check_http_urls(config)
    if config.socket_reuse_port:
        log.info(
            "configuring socket options",
            reuse_address=config.socket_reuse_address,
            reuse_port=config.socket_reuse_port,
        )
    flags: dict[str, str] = {}  # bound address -> the flag that it came from
    with ExitStack() as bound:

        async def listen(urls: Sequence[Url], flag: str) -> Sequence[Listener]:
            listeners: list[Listener] = []
            shared: dict[str, Listener] = {}  # http and https may have the same address
            for url in urls:
                listener = None if url.has_any_port else shared.get(url.authority)
                if listener is None:
                    try:
                        listener = await open_listener(url, environment, reuse_port=config.socket_reuse_port)
                    except StartError as error:
                        # The process logs the error as etcd does, with the message "discovery failed".
                        log.error(_advice(url, flag, error.__cause__, flags), error=str(error))
                        raise
                    flags[url.authority] = flag
                    bound.callback(listener.close)
                    shared[url.authority] = listener
                listeners.append(listener)
            return listeners

        log.info("configuring peer listeners", listen_peer_urls=[str(url) for url in config.listen_peer_urls])
        peer = await listen(config.listen_peer_urls, "--listen-peer-urls")
        log.info(
            "configuring client listeners", listen_client_urls=[str(url) for url in config.listen_client_urls]
        )
        client = await listen(config.listen_client_urls, "--listen-client-urls")
        if client:
            url, transport = config.listen_client_urls[0], environment.transport
            extended = await environment.hooks.extend_listener(client[0], url, transport)
            bound.callback(extended.close)
            client = [extended if each is client[0] else each for each in client]
        client_http = await listen(config.listen_client_http_urls, "--listen-client-http-urls")
        if client:
            wrapped = {client[0]: client[0]}
            for listener in (*client, *client_http):
                if listener not in wrapped:
                    wrapped[listener] = environment.hooks.wrap_listener(listener)
                    bound.callback(wrapped[listener].close)
            client, client_http = [wrapped[it] for it in client], [wrapped[it] for it in client_http]
        metrics = await listen(config.listen_metrics_urls, "--listen-metrics-urls")
        bound.pop_all()
    config = attrs.evolve(
        with_ports(config, client_ports=_ports(client), peer_ports=_ports(peer)),
        listen_client_http_urls=_with_real_ports(config.listen_client_http_urls, client_http),
        listen_metrics_urls=_with_real_ports(config.listen_metrics_urls, metrics),
    )
    return Listeners(config, peer, client, client_http, metrics)


def _advice(url: Url, flag: str, cause: BaseException | None, flags: Mapping[str, str]) -> str:
    """Return advice for the user after binding ``url``, a value of ``flag``, failed.

    ``flags`` maps the addresses that this server has already bound to their flags.
    """
    if not (isinstance(cause, OSError) and cause.errno == errno.EADDRINUSE):
        return f"cannot listen on {url}; check {flag}"
    address = f"the socket {url.host}" if url.is_unix else f"port {url.port}"
    if url.authority in flags:
        return f"{address} is already in use by {flags[url.authority]}; change {flag}"
    return f"{address} is in use; stop the program that is using it, or change {flag}"


def _check_http_urls(config: Config) -> None:
    """Reject a URL that is configured as both gRPC-only and HTTP-only."""
    for url in config.listen_client_http_urls:
        if url in config.listen_client_urls and not url.has_any_port:
            raise StartError(
                f"cannot bind both --listen-client-urls and --listen-client-http-urls on the same url {url}"
            )


async def open_listener(url: Url, environment: Environment, *, reuse_port: bool = False) -> Listener:
    """Listen on ``url``.  Raises :class:`StartError`."""
    transport = environment.transport
    try:
        if url.is_unix:
            return await transport.listen_unix(url.host)
        return await transport.listen(url.host, url.port, reuse_port=reuse_port)
    except OSError as error:
        reason = (error.strerror or str(error)).lower()
        network = "unix" if url.is_unix else "tcp"
        raise StartError(f"listen {network} {url.authority}: bind: {reason}") from error


def _ports(listeners: Sequence[Listener]) -> Sequence[int]:
    """Return the listeners' actual ports, with 0 for unix sockets."""
    return [listener.address[1] for listener in listeners]


def _with_real_ports(urls: Sequence[Url], listeners: Sequence[Listener]) -> tuple[Url, ...]:
    return tuple(attrs.evolve(url, port=port) for url, port in zip(urls, _ports(listeners), strict=True))
