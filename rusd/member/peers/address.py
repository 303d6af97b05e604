"""The addresses in peer URLs."""

from urllib.parse import urlsplit

from rusd.base.values import frozen
from rusd.environment import Channel, Transport, join_address
from rusd.member.replica.peers import PeerError
from rusd.rpc.net.tls import TlsDialer


@frozen
class PeerAddress:
    """A TCP address or a Unix socket.  For a Unix socket, ``host`` is the path and ``port`` is 0.

    ``secure`` is true if the peer requires TLS.
    """

    host: str
    port: int
    secure: bool = False

    @property
    def authority(self) -> str:
        """The value for the ``Host`` header: ``host:port``, or ``localhost`` for a Unix socket."""
        return join_address(self.host, self.port) if self.port else "localhost"

    async def connect(self, transport: Transport, dialer: TlsDialer | None, protocol: str) -> Channel:
        """Open a connection to this address for ``protocol`` (see :mod:`rusd.rpc.net.tls`).

        Raises :class:`OSError` on failure, or :class:`PeerError` if TLS is required but ``dialer`` is None.
        """
        return await self.start_tls(await self.open(transport, dialer), dialer, protocol)

    async def open(self, transport: Transport, dialer: TlsDialer | None) -> Channel:
        """Open the connection without the TLS handshake.  This is the first half of :meth:`connect`."""
        if self.secure and dialer is None:  # a peer that requires TLS must not be sent anything in plain text
            raise PeerError(f"{self.authority} can't be reached, because TLS is not set up")
        if self.port:
            return await transport.connect(self.host, self.port)
        return await transport.connect_unix(self.host)

    async def start_tls(self, channel: Channel, dialer: TlsDialer | None, protocol: str) -> Channel:
        """Perform the TLS handshake if this address requires one.  Closes ``channel`` on failure."""
        if not self.secure or dialer is None:
            return channel
        return await dialer.secure(channel, self.host if self.port else "localhost", protocol)


def address_of(url: str) -> PeerAddress:
    """Parse ``url`` into an address.  Raises :class:`PeerError` if the URL is malformed.

    ``unix://localhost:2380`` refers to the socket file ``localhost:2380`` in the working directory, and
    ``unix:///run/peer.sock`` refers to ``/run/peer.sock``.
    """
    scheme, _, rest = url.partition(":")
    if scheme in ("unix", "unixs"):
        path = rest.removeprefix("//")
        if not path:
            raise PeerError(f"bad peer URL {url}: the socket path is missing")
        return PeerAddress(path, 0, scheme == "unixs")
    if scheme not in ("http", "https"):
        raise PeerError(f"bad peer URL {url}: the scheme must be http, https, unix or unixs")
    try:
        parts = urlsplit(url)
        host, port = parts.hostname, parts.port
    except ValueError as error:
        raise PeerError(f"bad peer URL {url}: {error}") from error
    if not host or not port:
        raise PeerError(f"bad peer URL {url}: the host or the port is missing")
    return PeerAddress(host, port, scheme == "https")
