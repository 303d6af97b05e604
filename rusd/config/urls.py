"""Listen and advertise URLs, which have a scheme and an address but no path."""

import re
from collections.abc import Iterable, Mapping, Sequence
from functools import lru_cache
from urllib.parse import quote, unquote_to_bytes, urlsplit

from rusd.base.values import frozen

SCHEMES = ("http", "https", "unix", "unixs")


@frozen
class Url:
    """A listen or advertise URL.  ``str()`` formats it.

    Attributes:
        scheme: "http", "https", "unix" or "unixs".
        host: The host name or IP address.  For a unix URL, the path of the socket.
        port: The port.  For a unix URL, it is 0.
        separator: ``"://"``, or ``":"`` for a unix URL that is written like ``unix:/run/etcd.sock``.
        user: The text before the host, like ``name:password@``.
        suffix: The text after the port, like ``?query#fragment``.
        port_text: The port as it was written, if it is empty or has leading zeros.
    """

    scheme: str
    host: str
    port: int
    # These fields have no effect on connections.  They are kept because other members and clients see the
    # URL as a string, and member ids are derived from it.
    separator: str = "://"
    user: str = ""
    suffix: str = ""
    port_text: str | None = None

    @property
    def is_unix(self) -> bool:
        """Whether this URL names a socket file."""
        return self.scheme in ("unix", "unixs")

    @property
    def is_tls(self) -> bool:
        """Whether connections to this URL are encrypted."""
        return self.scheme in ("https", "unixs")

    @property
    def has_any_port(self) -> bool:
        """Whether this is a TCP address with port 0, which tells the system to pick a free port."""
        return self.port == 0 and not self.is_unix

    @property
    def authority(self) -> str:
        """The ``host:port`` string, with IPv6 addresses in brackets.  For a unix URL, this is the path."""
        if self.is_unix:
            return self.host
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"

    def __str__(self) -> str:
        address = self.authority
        if self.port_text is not None and int(self.port_text or 0) == self.port:
            address = address.removesuffix(str(self.port)) + self.port_text
        return f"{self.scheme}{self.separator}{self.user}{address}{self.suffix}"


def parse_url(text: str) -> Url:
    """Parse one URL, such as ``http://host:2379``, ``https://host:2379`` or ``unix:///run/etcd.sock``.

    Raises:
        ValueError: The scheme is not http, https, unix or unixs; a unix URL has no path; or an http or https
            URL has a path, or no valid ``:port``.

    Example:
        from rusd.config import parse_url

        url = parse_url("https://127.0.0.1:2379")
        assert (url.host, url.port, url.is_tls) == ("127.0.0.1", 2379, True)
    """
    text = text.strip()
    scheme, _, rest = text.partition(":")
    scheme = scheme.lower()
    if scheme in ("unix", "unixs"):
        separator = "://" if rest.startswith("//") else ":"
        path = rest.removeprefix("//")
        if not path:
            raise ValueError(f"URL address does not have the form of a socket path: {text}")
        return Url(scheme, path, 0, separator)
    if scheme not in SCHEMES:
        raise ValueError(f"URL scheme must be http, https, unix, or unixs: {text}")
    return _parse_tcp_url(scheme, text)


@lru_cache(maxsize=64)  # each URL is parsed about eight times during startup
def _parse_tcp_url(scheme: str, text: str) -> Url:
    form = f'URL address does not have the form "host:port": {text}'
    try:
        parts = urlsplit(text)
    except ValueError:  # brackets that don't match, or don't hold an IPv6 address
        raise ValueError(form) from None
    user, at, authority = parts.netloc.rpartition("@")
    address, separator, port = authority.rpartition(":")
    if not separator or port.endswith("]"):
        raise ValueError(form)
    if parts.path:
        raise ValueError(f"URL must not contain a path: {text}")
    host = address[1:-1] if address.startswith("[") and address.endswith("]") else address
    if ":" in host and host == address:  # an IPv6 address without brackets
        raise ValueError(form)
    if not re.fullmatch(r"[0-9]{0,20}", port) or int(port or 0) > 65535:
        raise ValueError(f'URL address has an invalid port "{port}": {text}')
    return Url(
        scheme,
        host,
        int(port or 0),  # Go treats an empty port as 0
        user=":".join(map(_escaped, user.split(":", 1))) + at,
        suffix=text.partition(parts.netloc)[2].removesuffix("#"),
        port_text=None if port == str(int(port or 0)) else port,
    )


def _escaped(text: str) -> str:
    """Percent-encode a URL's user name or password the way Go does."""
    return quote(unquote_to_bytes(text.encode(errors="surrogateescape")), safe="$&+,;=")


def parse_urls(text: str) -> tuple[Url, ...]:
    """Parse a comma-separated list of URLs, sort it and drop duplicates.  Raises :class:`ValueError`."""
    if not text:
        return ()
    return _sorted({parse_url(part) for part in text.split(",")})


def as_urls(value: str | Url | Iterable[str | Url]) -> tuple[Url, ...]:
    """Convert a comma-separated string, a :class:`Url`, or an iterable of URLs to a tuple of :class:`Url`.

    Raises :class:`ValueError` if a string isn't a valid URL.
    """
    if isinstance(value, str):
        return parse_urls(value)
    if isinstance(value, Url):
        return (value,)
    return tuple(url if isinstance(url, Url) else parse_url(url) for url in value)


def format_urls(urls: Iterable[Url]) -> str:
    """Join URLs with commas, the reverse of :func:`parse_urls`."""
    return ",".join(str(url) for url in urls)


def parse_initial_cluster(text: str) -> Mapping[str, tuple[Url, ...]]:
    """Parse ``--initial-cluster``.  For example, ``a=http://1:1,a=http://1:2,b=http://2:1`` gives two URLs
    for member ``a`` and one for ``b``.

    Empty parts are skipped, so a trailing comma is harmless.  Raises :class:`ValueError` with etcd's message.
    """
    members: dict[str, list[Url]] = {}
    for part in filter(None, text.split(",")):
        name, _, address = part.partition("=")
        members.setdefault(name, []).append(parse_url(address))
    return {name: _sorted(urls) for name, urls in sorted(members.items())}


def format_initial_cluster(members: Mapping[str, Sequence[Url]]) -> str:
    """Format ``members`` as ``name=url,...``, the reverse of :func:`parse_initial_cluster`."""
    return ",".join(f"{name}={url}" for name, urls in members.items() for url in urls)


def _sorted(urls: Iterable[Url]) -> tuple[Url, ...]:
    return tuple(sorted(urls, key=str))
