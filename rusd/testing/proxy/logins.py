"""Logins at the etcd behind the proxy.

etcd has no call that lets a token expire.  So the proxy replaces such a token by one that etcd has never
issued, and the client gets etcd's own refusal.
"""

from __future__ import annotations

from collections.abc import Iterable

from etcdpb import rpc_pb2
from rusd.api.services import errors
from rusd.control.calls import SeenCall
from rusd.control.logins import Logins
from rusd.store.auth.store import ROOT

NEEDS_LOGIN = (errors.USER_EMPTY.text, errors.INVALID_TOKEN.text, errors.OLD_AUTH_REVISION.text)
"""The errors after which a new login helps."""

WITH_PASSWORDS = ("Auth/UserAdd", "Auth/UserChangePassword", "Auth/Authenticate")

_TOKEN_NAMES = ("token", "authorization")
_UNKNOWN_TOKEN = b"expired.0"  # etcd waits until it has applied the index after the dot


def without_expired(metadata: Iterable[tuple[str, bytes]], logins: Logins) -> list[tuple[str, bytes]]:
    """Return ``metadata`` with an unknown token in place of an expired one."""
    return [
        (name, _UNKNOWN_TOKEN)
        if name in _TOKEN_NAMES and logins.is_expired(value.removeprefix(b"Bearer "))
        else (name, value)
        for name, value in metadata
    ]


def login_of_root(method: str, request: bytes) -> rpc_pb2.AuthenticateRequest | None:
    """Return the login of root if this request of a method in :data:`WITH_PASSWORDS` has its password."""
    decoded = SeenCall(method, request).request
    if decoded.name != ROOT or not decoded.password:
        return None
    return rpc_pb2.AuthenticateRequest(name=ROOT, password=decoded.password)
