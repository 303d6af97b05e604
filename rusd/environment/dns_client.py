"""SRV and PTR lookups that follow the rules of Go's resolver, which etcd uses.

The C library can't look up SRV records, and returns only the first name for an address.  This module uses
dnspython to send the queries, but not its resolver, which rejects ``resolv.conf`` lines that Go skips, and
gives up at the first search domain that fails.

The functions block, so callers run them in a thread.
"""

import contextlib
import ipaddress
import os
import re
import socket
import time
from collections.abc import Iterator, Sequence
from typing import Any, Final, NamedTuple

lazy from dns import exception, flags, message, query, rcode

_PORT: Final = 53
_MAX_SERVERS: Final = 3
_MAX_DOTS: Final = 15
_UDP_BYTES: Final = 1232
_NO_SUCH_HOST: Final = "no such host"
_DOMAIN_NAME: Final = r"(?a)(?=.{1,254}$)((?!-)[\w-]{1,63}(?<!-)\.)+"


class DnsSettings(NamedTuple):
    """Resolver settings, as in ``resolv.conf``.  ``timeout`` is in seconds, per query."""

    servers: Sequence[tuple[str, int]]
    search: Sequence[str] = ()
    ndots: int = 1
    timeout: float = 5.0
    attempts: int = 2
    tcp_only: bool = False

    def candidates(self, name: str) -> Sequence[str]:
        """Return the absolute names to try for ``name``, in order.

        >>> DnsSettings([], search=["lab."], ndots=2).candidates("a.b")
        ['a.b.lab.', 'a.b.']
        """
        names = [name]
        if not name.endswith("."):
            names = [f"{name}.{domain.removesuffix('.')}." for domain in self.search]
            names.insert(0 if name.count(".") >= self.ndots else len(names), f"{name}.")
        return [each for each in names if re.fullmatch(_DOMAIN_NAME, each)]


def read_settings(folder: str = "/etc", port: int = _PORT) -> DnsSettings:
    """Return the settings in ``resolv.conf``.  Unusable lines are skipped, and the file may be missing."""
    servers: list[str] = []
    search: Sequence[str] = ()
    options: dict[str, int] = {}
    for keyword, *values in _lines(folder, "resolv.conf"):
        if keyword == "nameserver" and values and _canonical(values[0]):
            servers.append(values[0])
        elif keyword == "domain" and values:
            search = values[:1]
        elif keyword == "search":
            search = [domain for domain in values if domain != "."]
        elif keyword == "options":
            for name, digits in re.findall(r"([^\s:]+):?([0-9]{0,6})\S*", " ".join(values)):
                options[name] = int(digits or 0)
    own_domain = socket.gethostname().partition(".")[2]
    return DnsSettings(
        [(server, port) for server in servers[:_MAX_SERVERS] or ("127.0.0.1", "::1")],
        search or ([own_domain] if own_domain else []),
        ndots=min(options.get("ndots", 1), _MAX_DOTS),
        timeout=max(options.get("timeout", 5), 1),
        attempts=max(options.get("attempts", 2), 1),
        tcp_only=not options.keys().isdisjoint(("use-vc", "usevc", "tcp")),
    )


def servers_of(name: str, settings: DnsSettings) -> Sequence[tuple[str, int]]:
    """Return the host and port of each SRV record for ``name``.  Raises :class:`OSError`."""
    # This also skips the target ".", which means "no server".
    return [(host, record.port) for record in _look_up(name, "SRV", settings) if (host := _target(record))]


def names_of(address: str, folder: str = "/etc", port: int = _PORT) -> Sequence[str]:
    """Return an IP address's names from the hosts file, falling back to DNS.  Raises :class:`OSError`."""
    wanted, problem = _canonical(address), _NO_SUCH_HOST
    for source in _sources(folder) if wanted else ():
        names: list[str] = []
        if source == "files":
            for listed, *aliases in _lines(folder, "hosts"):
                names += aliases if _canonical(listed) == wanted else ()
        else:
            pointer = ipaddress.ip_address(wanted.partition("%")[0]).reverse_pointer
            try:
                names += filter(
                    None, map(_target, _look_up(f"{pointer}.", "PTR", read_settings(folder, port)))
                )
            except OSError as error:
                problem = str(error)
        if names:
            return names
    raise OSError(problem)


def _sources(folder: str) -> Sequence[str]:
    """Return the lookup sources ("files", "dns") in the order given by ``nsswitch.conf``."""
    listed = [*line for line in _lines(folder, "nsswitch.conf") if line[0] == "hosts:"]
    # Other sources, such as systemd's "resolve", usually end up querying the same DNS servers.
    has_others = any(word.isalnum() and word not in ("files", "dns") for word in listed)
    known = [word for word in listed if word in ("files", "dns")]
    return list(dict.fromkeys([*known, "files", "dns"] if has_others or not known else known))


def _lines(folder: str, name: str) -> Iterator[list[str]]:
    """Return the words of each line of a file, without comments.  An unreadable file counts as empty."""
    with contextlib.suppress(OSError), open(os.path.join(folder, name), "rb") as file:
        for line in file:
            if words := line.partition(b"#")[0].split():
                yield [word.decode("latin-1") for word in words]


def _canonical(address: str) -> str:
    """Return the canonical form of an IP address, or "" if ``address`` isn't one."""
    try:
        parsed = ipaddress.ip_address(address)
    except ValueError:
        return ""
    return str(getattr(parsed, "ipv4_mapped", None) or parsed)


def _target(record: Any) -> str:
    """Return the host that a record points to, or "" if it is not a valid host name."""
    name: str = record.target.to_text()
    return name.removesuffix(".") if re.fullmatch(_DOMAIN_NAME, name) else ""


def _look_up(name: str, kind: str, settings: DnsSettings) -> Sequence[Any]:
    """Try ``name`` with each search domain, and return the first records found.

    If there are none, raises :class:`OSError` with the reason for the last failure.
    """
    problem = _NO_SUCH_HOST
    for candidate in settings.candidates(name):
        for server in (each for _ in range(settings.attempts) for each in settings.servers):
            try:
                records = _query(server, candidate, kind, settings)
            except OSError as error:
                problem = f"name server {server[0]}: {(error.strerror or str(error)).lower()}"
                continue
            if records:
                return records
            problem = _NO_SUCH_HOST
            break
    raise OSError(problem)


def _query(server: tuple[str, int], name: str, kind: str, settings: DnsSettings) -> Sequence[Any]:
    """Query one server and return its records.

    Raises :class:`OSError` if the next server should be tried.
    """
    question = message.make_query(name, kind, use_edns=0, payload=_UDP_BYTES)
    try:
        response = None if settings.tcp_only else _query_over_udp(server, question, settings.timeout)
        if response is None:
            response = query.tcp(question, server[0], settings.timeout, server[1])
    except exception.Timeout:
        raise OSError("i/o timeout") from None
    except exception.DNSException, EOFError, ValueError:
        raise OSError("invalid DNS response") from None
    if response.rcode() == rcode.NXDOMAIN:
        return ()
    if response.rcode() != rcode.NOERROR:
        raise OSError("server misbehaving")
    if not (
        response.answer or response.flags & (flags.AA | flags.RA) or response.additional or response.edns >= 0
    ):
        raise OSError("lame referral")
    wanted = question.question[0].rdclass, question.question[0].rdtype
    return [*each for each in response.answer if (each.rdclass, each.rdtype) == wanted]


def _query_over_udp(server: tuple[str, int], question: Any, timeout: float) -> Any:
    """Return the response, or None if it is too large for UDP."""
    family, _, _, _, address = socket.getaddrinfo(*server, flags=socket.AI_NUMERICHOST)[0]
    with socket.socket(family, socket.SOCK_DGRAM) as sock:
        sock.setblocking(False)
        sock.connect(address)  # so that a closed port fails immediately
        deadline = time.time() + timeout
        query.send_udp(sock, question, None, deadline)
        try:
            return query.receive_udp(
                sock, None, deadline, raise_on_truncation=True, ignore_errors=True, query=question
            )[0]
        except message.Truncated:
            return None
