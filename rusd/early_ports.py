"""Opens the client ports before the server is imported.

Some scripts run ``etcd &`` and then start a client without waiting.  That works because etcd listens
immediately and keeps clients waiting until it is ready.  Even rusd's flag parser takes longer to import than
such a client takes to start.
"""

import contextlib
import re
import socket
from collections.abc import Mapping, Sequence


def open_ports(
    arguments: Sequence[str], variables: Mapping[str, str]
) -> dict[tuple[str, int], socket.socket]:
    """Listen on the client URLs given by the command line ``arguments`` or the environment ``variables``.

    Returns the sockets, keyed by host and port.  Unusual settings and all errors are left to the server.
    """
    line = "".join(f"\0{word}" for word in arguments)
    is_unusual = re.search(r"\0--?(config-file|socket-reuse-port|version|help|h)\b|^\0[^-]", line) or any(
        re.fullmatch(r"ETCD_(CONFIG_FILE|SOCKET_REUSE_PORT)|RUSD_DEFAULT_.*", name) for name in variables
    )
    if is_unusual:
        return {}
    given = re.findall(r"\0--?listen-client-urls[=\0]([^\0]*)", line)
    urls = given[-1] if given else variables.get("ETCD_LISTEN_CLIENT_URLS") or "http://localhost:2379"
    opened = {}
    for url in urls.split(","):
        if found := re.fullmatch(r"https?://(localhost|[0-9.]+):([1-9][0-9]{0,4})", url):
            with contextlib.suppress(OSError, OverflowError, ValueError):
                opened[found[1], int(found[2])] = _listen(found[1], int(found[2]))
    return opened


def _listen(host: str, port: int) -> socket.socket:
    if host == "0.0.0.0" and socket.has_dualstack_ipv6():  # noqa: S104 - as in etcd, this includes IPv6
        listener = socket.create_server(("::", port), family=socket.AF_INET6, dualstack_ipv6=True)
    else:
        listener = socket.create_server((host, port))
    listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)  # inherited by incoming connections
    return listener
