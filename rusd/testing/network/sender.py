"""Find out which member opened a connection to another member's peer port.

All members use the same address to reach a member, so the proxy cannot tell them apart by address.  There are
two other ways:

* etcd sends its member id in the ``X-Server-From`` header of its Raft requests, with
  HTTP/1.1 and HTTP/2.
* Some requests have no such header, for example the first request to a cluster and
  forwarded lease renewals.  With TLS, the header cannot be read.  In these cases, the system
  can tell which process owns the other end of a loopback connection.
"""

import re
from collections.abc import Mapping

import attrs
import hpack

from rusd.environment.system import processes

PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
HEAD_BYTES = 16 * 1024
_HEADERS_FRAME = 1
_CONTINUATION_FRAME = 9
_PADDED, _PRIORITY, _END_HEADERS = 0x8, 0x20, 0x4
_HTTP1 = re.compile(rb"(?im)^x-server-from:[ \t]*([0-9a-f]+)[ \t]*\r?$")


@attrs.frozen
class Head:
    """The information parsed from a connection's first bytes.

    ``complete`` means that reading more bytes would reveal nothing new.  ``sender`` is the member id in
    hexadecimal, or an empty string.
    """

    complete: bool
    sender: str = ""


def read_head(data: bytes) -> Head:
    """Search for the sender's member id in the first bytes of a connection."""
    if PREFACE.startswith(data[: len(PREFACE)]) and len(data) < len(PREFACE):
        return Head(complete=False)
    if data.startswith(PREFACE):
        return _read_http2(data[len(PREFACE) :])
    end = data.find(b"\r\n\r\n")
    if end < 0:
        plain = data[:1].isalpha()
        return Head(complete=not plain or len(data) >= HEAD_BYTES)
    found = _HTTP1.search(data[: end + 2])
    return Head(complete=True, sender=found[1].decode().lower() if found else "")


def _read_http2(data: bytes) -> Head:
    """Read the headers of the first request (RFC 9113, sections 4.1 and 6.2)."""
    block = b""
    while len(data) >= 9:
        length = int.from_bytes(data[:3], "big")
        kind, flags = data[3], data[4]
        if len(data) < 9 + length:
            return Head(complete=len(data) >= HEAD_BYTES)
        payload, data = data[9 : 9 + length], data[9 + length :]
        if kind == _HEADERS_FRAME:
            block = _fragment(payload, flags)
        elif kind == _CONTINUATION_FRAME:
            block += payload
        else:
            continue
        if flags & _END_HEADERS:
            return Head(complete=True, sender=_field(block))
    return Head(complete=False)


def _fragment(payload: bytes, flags: int) -> bytes:
    if flags & _PADDED and payload:
        payload = payload[1 : len(payload) - payload[0]]
    return payload[5:] if flags & _PRIORITY else payload


def _field(block: bytes) -> str:
    try:
        headers = hpack.Decoder().decode(block, raw=True)
    except hpack.HPACKError:
        return ""
    for name, value in headers:
        if name == b"x-server-from":
            return bytes(value).decode("ascii", "replace").lower()
    return ""


# -- by process ------------------------------------------------------------------


def knows_owners() -> bool:
    """Return whether :func:`owner_of_port` works on this system."""
    return processes.knows_owners()


def owner_of_port(port: int, pids: Mapping[int, int]) -> int | None:
    """Return the member whose process owns the local ``port``, or None.

    ``pids`` maps each member to its process id.  Descendants count too, because a script may start etcd.
    """
    members = {pid: member for member, pid in pids.items()}
    if (owner := processes.owner_of_port(port, members)) is None:  # listing all processes is slow
        members = {row.pid: member for member, pid in pids.items() for row in processes.list_under(pid)}
        owner = processes.owner_of_port(port, members)
    return None if owner is None else members[owner]
