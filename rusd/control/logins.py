"""Authentication support for tests: tracks issued tokens, and creates users with cheap password hashes."""

import base64
import secrets
from collections import OrderedDict

from google.protobuf.message import Message
lazy import bcrypt

from etcdpb import rpc_pb2
from rusd.api.services import errors
from rusd.control.arguments import WrongTypeError
from rusd.control.backend import Backend
from rusd.control.calls import show
from rusd.store.auth.passwords import LOWEST_COST
from rusd.store.auth.store import ROOT

_MAX_PASSWORD_BYTES = 72  # bcrypt's limit


class Logins:
    """Tracks the last ``max_tokens`` auth tokens issued to clients, and which of them a test has expired."""

    def __init__(self, max_tokens: int = 100_000) -> None:
        self._max_tokens = max_tokens
        self._clients: OrderedDict[bytes, str] = OrderedDict()
        self._expired: set[bytes] = set()

    def add(self, client: str, payload: bytes) -> None:
        """Record the token in an Authenticate response that is sent to ``client``."""
        token = rpc_pb2.AuthenticateResponse.FromString(payload).token.encode()
        self._clients[token] = client
        self._expired.discard(token)  # JWTs issued to one user in the same second are identical
        if len(self._clients) > self._max_tokens:
            self._expired.discard(self._clients.popitem(last=False)[0])

    def tokens(self, client: str | None) -> list[bytes]:
        """Return the tokens issued to ``client``, or to all clients if it is None."""
        return [token for token, owner in self._clients.items() if client in (None, owner)]

    def mark_expired(self, tokens: list[bytes]) -> int:
        """Mark ``tokens`` as expired, and return how many were not already marked.

        This is for an external etcd, which has no way to expire tokens on request.
        """
        before = len(self._expired)
        self._expired.update(tokens)
        return len(self._expired) - before

    def is_expired(self, token: bytes) -> bool:
        """Return whether ``token`` was passed to :meth:`mark_expired`."""
        return token in self._expired


def describe_expiry(client: str | None) -> str:
    """Return the timeline text for an ``expire_logins`` command."""
    return "expire logins" + ("" if client is None else f" of {show(client.encode())}")


async def add_user(backend: Backend, name: str, password: str) -> None:
    """Add a user with the root role, or reset the password if the user exists.  A login takes about 1 ms."""
    hashed = _hash(password)
    if not isinstance(name, str):
        raise WrongTypeError(f"a user name must be a string, not {name!r}")
    # etcd hashes a new user's password itself, with its own bcrypt cost.  It accepts a precomputed hash only
    # in a password change.  etcd 3.4 ignores the hash there too, so it needs the password.
    user = rpc_pb2.AuthUserAddRequest(name=name, password=secrets.token_hex(12), hashedPassword=hashed)
    await _change_unless(backend, user, errors.USER_EXISTS.text)
    await _change_unless(backend, rpc_pb2.AuthRoleAddRequest(name=ROOT), errors.ROLE_EXISTS.text)
    change = rpc_pb2.AuthUserChangePasswordRequest(name=name, password=password, hashedPassword=hashed)
    await backend.change([rpc_pb2.AuthUserGrantRoleRequest(user=name, role=ROOT), change])


async def enable_auth(backend: Backend, root_password: str) -> None:
    """Add the root user, and enable authentication."""
    await add_user(backend, ROOT, root_password)
    await backend.change([rpc_pb2.AuthEnableRequest()])


async def _change_unless(backend: Backend, request: Message, harmless: str) -> None:
    try:
        await backend.change([request])
    except ValueError as error:
        if str(error) != harmless:
            raise


def _hash(password: object) -> str:
    if not isinstance(password, str) or not 0 < len(password.encode()) <= _MAX_PASSWORD_BYTES:
        raise ValueError(f"a password must be a string of 1 to {_MAX_PASSWORD_BYTES} bytes")
    return base64.b64encode(bcrypt.hashpw(password.encode(), bcrypt.gensalt(LOWEST_COST, b"2a"))).decode()
