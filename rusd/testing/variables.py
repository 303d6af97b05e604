"""Tells a user's command where its cluster is, through ``--port``, ``--env`` and environment variables."""

import argparse
import errno
import re
from collections.abc import Iterable, Mapping, Sequence
from functools import partial

from rusd.base.guessing import did_you_mean

MAX_MEMBERS = 25
"""The maximum cluster size for ``rusd cluster`` and ``rusd run``."""

PARTS = (
    *("endpoints", "endpoint", "urls", "url", "host", "port"),
    *("ca_file", "cert_file", "key_file", "user", "password"),
)
"""The placeholders that can appear in braces in an ``--env`` value."""

PARTS_HELP = """\
The TEXT in --env can contain these placeholders:
  {endpoints}              host:port of all members, separated by commas
  {endpoint}               host:port of the first member
  {urls}                   the URLs of all members, separated by commas
  {url}                    the URL of the first member
  {host}, {port}           the host and the port of the first member
  {ca_file}                the path of the CA certificate to trust; empty without --tls
  {cert_file}, {key_file}  the paths of the client's certificate and key; empty without --tls
  {user}, {password}       the login; empty without --auth"""

_PART = re.compile(r"\{(\w+)\}")


def add_address_flags(group: argparse._ActionsContainer, parts: Sequence[str] = PARTS) -> None:
    """Add a ``--port`` option for the first member, and the option of :func:`add_env_flag`."""
    group.add_argument(
        "--port",
        metavar="N",
        type=_port,
        default=0,
        help="serve the first member on this port of 127.0.0.1, for tests with a fixed address; the other "
        "members get free ports (default: a free port)",
    )
    add_env_flag(group, parts)


def add_ports_flag(group: argparse._ActionsContainer) -> None:
    """Add a ``--port`` option that also takes a port for each member.  Its value is a tuple."""
    group.add_argument(
        "--port",
        metavar="N[,N...]",
        type=_ports,
        default=(),
        help="serve on these ports of 127.0.0.1, for tests with fixed addresses; give one port for each "
        "member, or a single one for the first member; 0 means a free port (default: free ports)",
    )


def add_env_flag(group: argparse._ActionsContainer, parts: Sequence[str] = PARTS) -> None:
    """Add the ``--env`` option.  ``parts`` are the placeholders that it accepts.

    The parser's epilog must include :data:`PARTS_HELP`.
    """
    group.add_argument(
        "--env",
        metavar="NAME[=TEXT]",
        type=partial(_own_variable, parts),
        action="append",
        default=[],
        help="set this variable to all members' host:port, separated by commas; for another format, add a "
        "TEXT with the placeholders listed below, as in NAME={url}; can be repeated",
    )


def with_addresses(etcdctl: Mapping[str, str], own: Iterable[tuple[str, str]], **more: str) -> dict[str, str]:
    """Return the environment variables that tell a command where its cluster is.

    They are the variables in ``etcdctl``, ``RUSD_ENDPOINT``, and the user's ``--env`` variables, which are
    passed in ``own``.  ``more`` provides additional placeholders for the ``--env`` values.
    """
    urls = etcdctl["ETCDCTL_ENDPOINTS"].split(",")
    endpoints = [url.partition("://")[2] for url in urls]
    host, _, port = endpoints[0].rpartition(":")
    user, _, password = etcdctl.get("ETCDCTL_USER", "").partition(":")
    parts = {
        "endpoints": ",".join(endpoints),
        "endpoint": endpoints[0],
        "urls": ",".join(urls),
        "url": urls[0],
        "host": host,
        "port": port,
        "ca_file": etcdctl.get("ETCDCTL_CACERT", ""),
        "cert_file": etcdctl.get("ETCDCTL_CERT", ""),
        "key_file": etcdctl.get("ETCDCTL_KEY", ""),
        "user": user,
        "password": password,
    }
    return {**etcdctl, "RUSD_ENDPOINT": parts["endpoints"], **fill(own, parts | more)}


def fill(own: Iterable[tuple[str, str]], parts: Mapping[str, str]) -> dict[str, str]:
    """Return the ``--env`` variables in ``own``, with their placeholders filled in from ``parts``."""
    return {name: _PART.sub(lambda found: parts[found[1]], text) for name, text in own}


def describe_port_error(port: int, error: OSError) -> str:
    """Return an error message for a ``--port`` that can't be used."""
    if error.errno == errno.EADDRINUSE:
        return f"port {port} is in use; stop the program that is using it, or choose another --port"
    return f"port {port} can't be used ({error.strerror}); choose another --port"


def _port(text: str) -> int:
    if not (text.isascii() and text.isdigit() and int(text) <= 65535):
        raise argparse.ArgumentTypeError(f"expected a port number up to 65535, such as 2379, not {text!r}")
    return int(text)


def _ports(text: str) -> tuple[int, ...]:
    ports = tuple(map(_port, text.split(",")))
    for port in filter(None, ports):
        if ports.count(port) > 1:
            raise argparse.ArgumentTypeError(f"port {port} is repeated; each member needs its own port")
    return () if ports == (0,) else ports


def _own_variable(parts: Sequence[str], word: str) -> tuple[str, str]:
    name, equals, text = word.partition("=")
    if not re.fullmatch(r"[A-Za-z_][\w.-]*", name):
        raise argparse.ArgumentTypeError(f"expected a variable name such as ETCD_ADDR, not {name!r}")
    for part in _PART.findall(text):
        if part not in parts:
            raise argparse.ArgumentTypeError(
                f"there is no placeholder {{{part}}}; choose from {', '.join(parts)}"
                f"{did_you_mean(part, parts)}"
            )
    return name, text if equals else "{endpoints}"
