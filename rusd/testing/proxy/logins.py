"""Authentication for the etcd behind the proxy.

etcd has no API to expire a token.  Instead, the proxy replaces the token with one that etcd never issued, so
that the client gets etcd's own error.
"""

from collections.abc import Iterable

from etcdpb import rpc_pb2
from rusd.api.services import errors
from rusd.control.calls import SeenCall
from rusd.control.logins import Logins
from rusd.store.auth.store import ROOT

NEEDS_LOGIN = (
    errors.USER_EMPTY.text,
    errors.INVALID_TOKEN.text,
    errors.OLD_AUTH_REVISION.text,
    "auth: user name is empty",
    "auth: invalid auth token",
    "auth: revision in header is old",
)
"""The errors that logging in again can fix.  Some methods of etcd 3.4 return the ones with "auth:"."""

WITH_PASSWORDS = ("Auth/UserAdd", "Auth/UserChangePassword", "Auth/Authenticate")

_TOKEN_NAMES = ("token", "authorization")
_UNKNOWN_TOKEN = b"expired.0"  # etcd waits until it has applied the index after the dot


def without_expired(metadata: Iterable[tuple[str, bytes]], logins: Logins) -> list[tuple[str, bytes]]:
    """Return ``metadata`` with any expired token replaced by one that etcd will reject."""
    return [
        (name, _UNKNOWN_TOKEN)
        if name in _TOKEN_NAMES and logins.is_expired(value.removeprefix(b"Bearer "))
        else (name, value)
        for name, value in metadata
    ]


def login_of_root(method: str, request: bytes) -> rpc_pb2.AuthenticateRequest | None:
    """Extract root's credentials from a request to a :data:`WITH_PASSWORDS` method, or return None."""
    decoded = SeenCall(method, request).request
    if decoded.name != ROOT or not decoded.password:
        return None
    return rpc_pb2.AuthenticateRequest(name=ROOT, password=decoded.password)
