"""The alternative names in a certificate, and a CA's constraints on them (RFC 5280 §4.2.1.6, §4.2.1.10)."""

import ipaddress
import re
from collections.abc import Iterator, Mapping, Sequence
from typing import Final

import attrs

from rusd.base import der

EMAIL: Final = der.FIELD + 1
DNS: Final = der.FIELD + 2
URI: Final = der.FIELD + 6
IP: Final = der.FIELD + 7

_KINDS: Final = {EMAIL: "email address", DNS: "DNS name", URI: "URI", IP: "IP address"}
"""The only name types that Go supports."""

Names = Mapping[int, Sequence[bytes]]
"""Names by type.  IP addresses are packed; in a constraint, the address is followed by its mask."""

_DOMAIN = re.compile(rb"(?:[!-\-/-~]+(?:\.[!-\-/-~]+)*)?")
_MAILBOX = re.compile(
    rb"""(?P<local>[\w!#$%&'*+/=?^`{|}~-]+(?:\.[\w!#$%&'*+/=?^`{|}~-]+)*|"[ !#-\[\]-~]*")@(?P<domain>.*)"""
)
_URI = re.compile(
    rb"(?:[A-Za-z][A-Za-z0-9+.-]*:(?P<opaque>[^/?#][^?#]*)?|(?![^/?#]*:))"
    rb"(?://(?:[\w.:~!$&'()*+,;=%@-]*@)?(?P<host>\[[0-9A-Fa-f:.]+\]|[\w.~!$&'()*+,;=<>\"-]*)(?P<port>:\d*)?"
    rb"(?![^/?#])|(?!//))[^?#]*(?P<query>\?[^#]*)?(?:#.*)?"
)
_MAPPED_PREFIX: Final = bytes(10) + b"\xff\xff"


def read_alternative_names(value: bytes) -> Names:
    """Parse the Subject Alternative Name extension.  Raises :class:`ValueError`."""
    names: dict[int, list[bytes]] = {}
    elements = der.Reader(value).enter()
    while elements:
        kind, name = elements.any()
        if kind not in _KINDS:
            continue
        if not (len(name) in (4, 16) if kind == IP else name.isascii()):
            raise ValueError(f"the {_KINDS[kind]} {name!r} is malformed")
        if kind == URI:
            _host_of_uri(name)
        names.setdefault(kind, []).append(name)
    return names


def _host_of_uri(uri: bytes) -> bytes:
    """Return the host in ``uri``, which may be empty.  Raises :class:`ValueError`."""
    found = None if re.search(rb"[\0-\x1f\x7f]", uri) else _URI.fullmatch(uri)
    if found is None:
        raise ValueError(f"the URI {uri!r} is malformed")
    escaped = uri.replace(found["opaque"] or b"", b"", 1).replace(found["query"] or b"", b"", 1)
    host = found["host"] or b""
    if host.startswith(b"["):
        ipaddress.IPv6Address(host[1:-1].decode())
    if re.search(rb"%(?![0-9A-Fa-f]{2})", escaped) or not _DOMAIN.fullmatch(host + (found["port"] or b"")):
        raise ValueError(f"the URI {uri!r} is malformed")
    return host


@attrs.frozen
class Constraints:
    """A CA's name constraints.  ``has_unknown_kinds`` is true if some have an unsupported name type."""

    permitted: Names
    excluded: Names
    has_unknown_kinds: bool

    @classmethod
    def read(cls, value: bytes) -> Constraints:
        """Parse the Name Constraints extension.  Raises :class:`ValueError`."""
        outer = der.Reader(value)
        fields = outer.enter()
        lists: list[dict[int, list[bytes]]] = [{}, {}]
        for number, names in enumerate(lists):
            if fields.has(der.NESTED_FIELD + number):
                for subtree in fields.enter(der.NESTED_FIELD + number).each():
                    kind, name = subtree.any()
                    if not _is_valid_constraint(kind, name):
                        raise ValueError(f"the name constraint {name!r} is malformed")
                    names.setdefault(kind, []).append(name)
        if outer or fields or not any(lists):
            raise ValueError("the name constraints are empty or malformed")
        return cls(lists[0], lists[1], any(kind not in _KINDS for names in lists for kind in names))

    def violations(self, names: Names, max_comparisons: int = 250_000) -> Iterator[str]:
        """Yield an error message for each of ``names`` that violates the constraints."""
        for kind, listed in names.items():
            permitted, excluded = self.permitted.get(kind, ()), self.excluded.get(kind, ())
            if len(listed) * (len(permitted) + len(excluded)) > max_comparisons:
                yield "there are too many names and constraints to compare"
                return
            for name in listed:
                shown = f'{_KINDS[kind]} "{ipaddress.ip_address(name) if kind == IP else name.decode()}"'
                if not _is_comparable(kind, name):
                    yield f"{shown} cannot be matched against constraints"
                elif permitted and not _is_permitted(kind, permitted, name):
                    yield f"{shown} is not permitted by any constraint"
                elif any(_covers(kind, each, name, partly=True) for each in excluded):
                    yield f"{shown} is excluded by a constraint"


def _is_valid_constraint(kind: int, name: bytes) -> bool:
    if kind == IP:
        host_bits = ~int.from_bytes(name[len(name) // 2 :]) % 2 ** (4 * len(name))
        return len(name) in (8, 32) and not host_bits & (host_bits + 1)
    if kind == EMAIL and b"@" in name:
        return _is_comparable(kind, name)
    if kind == URI and _is_address(name):
        return False
    return kind not in _KINDS or (name != b"." and bool(_DOMAIN.fullmatch(name.removeprefix(b"."))))


def _is_comparable(kind: int, name: bytes) -> bool:
    if kind == URI:
        host = _host_of_uri(name)
        return bool(host) and not _is_address(host.strip(b"[]")) and bool(_DOMAIN.fullmatch(host))
    if kind == EMAIL:
        mailbox = _MAILBOX.fullmatch(name)
        return mailbox is not None and bool(_DOMAIN.fullmatch(mailbox["domain"]))
    return kind == IP or bool(_DOMAIN.fullmatch(name))


def _is_address(name: bytes) -> bool:
    try:
        ipaddress.ip_address(name.decode())
    except ValueError:
        return False
    return True


def _is_permitted(kind: int, constraints: Sequence[bytes], name: bytes) -> bool:
    """Return whether one of the permitted ``constraints`` matches ``name``.

    For IP addresses, this mimics Go.  It sorts the ranges that aren't nested in another, and tries only the
    last one that starts at or before the address, falling back to the first.  It can therefore miss a range
    that has host bits set, such as 10.0.0.5/8.
    """
    if kind != IP:
        return any(_covers(kind, each, name) for each in constraints)
    size, tried = len(name), b""
    for each in sorted(each for each in constraints if len(each) == 2 * size):
        start, mask = each[:size], each[size:]
        if tried and start > name:
            break
        end = bytes(byte | ~kept & 0xFF for byte, kept in zip(start, mask, strict=True))
        if not (_covers(IP, tried, start) and _covers(IP, tried, end)):
            tried = each
    return _covers(IP, tried, name)


def _covers(kind: int, constraint: bytes, name: bytes, *, partly: bool = False) -> bool:
    """Return whether ``constraint`` matches ``name``.

    If ``partly`` is true, a wildcard name also matches if any host that it stands for would match.
    """
    if kind == IP:
        network, mask = constraint[: len(name)], constraint[len(name) :]
        if len(mask) != len(name) or network.startswith(_MAPPED_PREFIX) != name.startswith(_MAPPED_PREFIX):
            return False
        return not (int.from_bytes(network) ^ int.from_bytes(name)) & int.from_bytes(mask)
    if kind == EMAIL:
        local, name = _split_mailbox(name)
        if b"@" in constraint:
            return _split_mailbox(constraint) == (local, name)
    name, constraint = (_host_of_uri(name) if kind == URI else name).lower(), constraint.lower()
    if not constraint or name == constraint or name.endswith(b"." + constraint.removeprefix(b".")):
        return True
    parent = constraint.partition(b".")[2]
    return partly and name.startswith(b"*") and bool(parent) and name.partition(b".")[2] == parent


def _split_mailbox(address: bytes) -> tuple[bytes, bytes]:
    found = _MAILBOX.fullmatch(address)
    assert found is not None
    return found["local"].strip(b'"'), found["domain"].lower()
