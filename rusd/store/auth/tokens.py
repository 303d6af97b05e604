"""Tokens: a client gets one when it logs in, and sends it with each request instead of its password.

A login goes through the log, so that every member knows the token:

1. The member that received the request checks the password, and generates the random part of the token
   (:meth:`Tokens.new_prefix`).
2. It proposes the login with this part.
3. Each member that applies the entry calls :meth:`Tokens.add` with the entry's index.
4. The first member sends the token (:meth:`Tokens.issue`) to the client.

Tokens aren't part of the replicated state.  After a restart, clients must log in again, as with etcd.
"""

import random
from collections import OrderedDict
from collections.abc import Awaitable, Callable
from typing import Final, NamedTuple, Protocol

from rusd.base.durations import NANOSECONDS_PER_SECOND, parse_duration
from rusd.base.logs import Logger
from rusd.base.values import frozen
from rusd.environment import Clock, Environment

LETTERS: Final = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ"
PREFIX_LENGTH: Final = 16
DEFAULT_TTL_SECONDS: Final = 300.0
EXPIRY_RESOLUTION_SECONDS: Final = 0.5
"""How long an unused token may outlive its TTL.

This avoids updating the expiry time on every request.  In etcd, the slack is up to a second.
"""
_MAX_INDEX_DIGITS: Final = 19  # a log index has fewer than 64 bits


class Identity(NamedTuple):
    """The user who sent a request.

    ``revision`` is the auth revision at which the user's permissions were checked.  If it is older than the
    current one, requests for keys are refused, and the client must log in again.
    """

    user: str
    revision: int


@frozen
class Login:
    """A login that was applied.

    ``prefix`` comes from :meth:`Tokens.new_prefix`, ``index`` is the entry's log index, and ``revision`` is
    the auth revision when it was applied.
    """

    user: str
    revision: int
    prefix: str
    index: int


class TokenError(Exception):
    """A login was applied, but this server can't issue a token for it."""


class NoTokensError(TokenError):
    """The server runs without tokens.  Clients get the same error as for a wrong password, as with etcd."""

    def __init__(self) -> None:
        super().__init__("no tokens are issued, because --auth-token is empty")


class VerifyOnlyError(TokenError):
    """The server has only the public key, so it can't sign tokens.  The message matches etcd's."""

    def __init__(self) -> None:
        super().__init__("auth: token signing attempted with verify-only key")


WaitApplied = Callable[[int], Awaitable[object]]
"""Waits until this member has applied the log entry at the given index, or until a timeout expires."""


class Tokens(Protocol):
    """Issues and recognises one kind of token: simple tokens or JSON Web Tokens.

    Tokens are passed in as the raw bytes of the request header.

    The synchronous methods take microseconds, so handlers and the apply loop can call them.
    """

    def identify(self, token: bytes, revision: int) -> Identity | None:
        """Return the user who owns ``token``, or None if that can't be determined immediately.

        ``revision`` is the current auth revision.  If the result is None, call :meth:`verify` for a definite
        answer.
        """

    async def verify(self, token: bytes, revision: int, wait_applied: WaitApplied) -> Identity | None:
        """Return the user who logged in with ``token``, or None if it is invalid or has expired.

        This can take a while: the login may not be applied on this member yet, and signatures are verified in
        a thread.  The client chooses the index for ``wait_applied``, so that function needs a timeout.
        """

    def claims_to_be_newer(self, token: bytes, applied_index: int, revision: int) -> bool:
        """Return whether ``token`` appears to come from a login that this member hasn't applied yet.

        This is used while access control is disabled on this member.  The token is not verified, so the
        result only indicates whether that login is worth waiting for.
        """

    def keep(self, token: bytes) -> object:
        """Return a handle that keeps the verified ``token`` cached for :meth:`identify` while it is held.

        The token still expires.  Without the handle, other clients' logins could evict the token and end a
        long-lived stream.
        """

    def new_prefix(self) -> str:
        """Generate the random part of a new token, which is included in the login proposal."""

    def add(self, login: Login) -> None:
        """Start accepting the token for ``login``.

        Call this on every member when the login is applied, but not for entries that are replayed at startup,
        because their tokens may have expired since.
        """

    async def issue(self, login: Login) -> str:
        """Return the token to send to the client for ``login``.  Raises :class:`TokenError`."""

    def drop_user(self, user: str) -> None:
        """Invalidate all of a user's tokens, because the user was deleted or the password changed."""

    def drop_all(self) -> None:
        """Invalidate all tokens, because access control was disabled or a snapshot replaced the state."""


class _Account:
    """State shared by one user's tokens.  Setting ``is_valid`` to False invalidates all of them.

    ``identity`` is cached between requests, because it changes only with the auth revision.
    """

    __slots__ = ("identity", "is_valid")

    def __init__(self, user: str) -> None:
        self.identity = Identity(user, 0)
        self.is_valid = True


class _Token:
    __slots__ = ("account", "expiry")

    def __init__(self, account: _Account, expiry: float) -> None:
        self.account = account
        self.expiry = expiry


class SimpleTokens:
    """Tokens that consist of random letters and the login's log index, such as ``kVGDmXbTpRcfQnAe.42``.

    A token expires about ``ttl`` seconds after its last use.  Each member tracks this separately, so a token
    can expire on one member while it is in use on another, as with etcd.
    """

    def __init__(self, clock: Clock, random: random.Random, ttl: float = DEFAULT_TTL_SECONDS) -> None:
        self._now = clock.monotonic
        self._random = random
        self._ttl = ttl or DEFAULT_TTL_SECONDS
        self._accounts: dict[str, _Account] = {}
        # A token is moved to the end when its expiry changes, so the first one expires first.
        self._tokens: OrderedDict[bytes, _Token] = OrderedDict()

    def __len__(self) -> int:
        """Return the number of stored tokens, including invalid ones that later logins will remove."""
        return len(self._tokens)

    def identify(self, token: bytes, revision: int) -> Identity | None:
        found = self._tokens.get(token)
        if found is None:
            return None
        account, now = found.account, self._now()
        if now > found.expiry or not account.is_valid:
            del self._tokens[token]
            return None
        if found.expiry < now + self._ttl:
            found.expiry = now + self._ttl + EXPIRY_RESOLUTION_SECONDS
            self._tokens.move_to_end(token)
        if account.identity.revision != revision:
            account.identity = Identity(account.identity.user, revision)
        return account.identity

    async def verify(self, token: bytes, revision: int, wait_applied: WaitApplied) -> Identity | None:
        index = login_index(token)
        if index is not None:
            await wait_applied(index)
        return self.identify(token, revision)

    def claims_to_be_newer(self, token: bytes, applied_index: int, revision: int) -> bool:
        return (login_index(token) or 0) > applied_index

    def keep(self, token: bytes) -> object:
        return None  # because all valid tokens are known

    def new_prefix(self) -> str:
        return "".join(self._random.choices(LETTERS, k=PREFIX_LENGTH))

    def add(self, login: Login) -> None:
        now = self._now()
        for _ in range(2):  # more than one, so that old tokens don't pile up, but never thousands per call
            if self._tokens and next(iter(self._tokens.values())).expiry < now:
                self._tokens.popitem(last=False)
        account = self._accounts.setdefault(login.user, _Account(login.user))
        self._tokens[_simple_token(login).encode()] = _Token(
            account, now + self._ttl + EXPIRY_RESOLUTION_SECONDS
        )

    async def issue(self, login: Login) -> str:
        return _simple_token(login)

    def drop(self, token: bytes) -> bool:
        """Invalidate ``token``, as if it had expired.  Return whether it was valid."""
        found = self._tokens.pop(token, None)
        return found is not None and found.account.is_valid and self._now() <= found.expiry

    def drop_user(self, user: str) -> None:
        account = self._accounts.pop(user, None)
        if account is not None:
            account.is_valid = False

    def drop_all(self) -> None:
        self._accounts.clear()
        self._tokens.clear()


def _simple_token(login: Login) -> str:
    return f"{login.prefix}.{login.index}"


def login_index(token: bytes) -> int | None:
    """Return the log index embedded in a simple token, or None if ``token`` isn't one."""
    _, _, digits = token.partition(b".")
    return int(digits) if digits.isdigit() and len(digits) <= _MAX_INDEX_DIGITS else None


class NoTokens:
    """Disables logins (``--auth-token=``).  Users are identified only by their client certificates."""

    def identify(self, token: bytes, revision: int) -> Identity | None:
        return None

    async def verify(self, token: bytes, revision: int, wait_applied: WaitApplied) -> Identity | None:
        return None

    def claims_to_be_newer(self, token: bytes, applied_index: int, revision: int) -> bool:
        return False

    def keep(self, token: bytes) -> object:
        return None

    def new_prefix(self) -> str:
        return ""

    def add(self, login: Login) -> None:
        """Do nothing."""

    async def issue(self, login: Login) -> str:
        raise NoTokensError

    def drop_user(self, user: str) -> None:
        """Do nothing."""

    def drop_all(self) -> None:
        """Do nothing."""


# -- the flag --auth-token ----------------------------------------------------------------


class TokenOptionsError(ValueError):
    """The value of ``--auth-token`` is invalid.  The error message starts with etcd's wording."""


def make_tokens(
    option: str, simple_ttl: float, environment: Environment, log: Logger, read_file: Callable[[str], bytes]
) -> Tokens:
    """Create the token provider selected by ``option``, the value of ``--auth-token``.

    Examples are ``simple`` and ``jwt,pub-key=app.pub,priv-key=app.key,sign-method=RS512,ttl=10m``.
    ``simple_ttl`` is the lifetime of unused simple tokens in seconds.  ``read_file`` reads the keys, and may
    raise :class:`OSError`.

    Raises :class:`TokenOptionsError`.
    """
    kind, options = _parse_option(option)
    if kind == "simple":
        log.of_module(__name__).warn("simple token is not cryptographically signed")
        return SimpleTokens(environment.clock, environment.random, simple_ttl)
    if kind == "jwt":
        return _make_signed_tokens(options, environment, log, read_file)
    if kind == "":
        return NoTokens()
    raise _invalid_options(f'unknown kind of token "{kind}": use simple or jwt')


def _invalid_options(reason: str) -> TokenOptionsError:
    return TokenOptionsError(f"auth: invalid auth options: {reason}")


def _parse_option(option: str) -> tuple[str, dict[str, str]]:
    """Split ``option`` into the token type and its ``name=value`` settings."""
    kind, *pairs = option.split(",")
    options: dict[str, str] = {}
    for pair in pairs:
        name, *values = pair.split("=")
        if len(values) != 1:
            raise _invalid_options(f'"{pair}" must have the form name=value')
        if name in options:
            raise _invalid_options(f"{name} is given twice")
        options[name] = values[0]
    return kind, options


def _make_signed_tokens(
    options: dict[str, str], environment: Environment, log: Logger, read_file: Callable[[str], bytes]
) -> Tokens:
    # Imported here, because the cryptography library is slow to load and few servers need it.
    from rusd.store.auth.signed_tokens import SIGN_METHODS, KeyFileError, SignedTokens, load_keys  # noqa: PLC0415

    ttl = DEFAULT_TTL_SECONDS
    try:
        if options.get("ttl"):
            ttl = parse_duration(options["ttl"]) / NANOSECONDS_PER_SECOND
    except ValueError as error:
        raise _invalid_options(str(error)) from None
    keys = []
    for name in ("priv-key", "pub-key"):
        path = options.get(name, "")
        try:
            keys.append(read_file(path) if path else b"")
        except OSError as problem:
            raise _invalid_options(f"open {path}: {(problem.strerror or str(problem)).lower()}") from None
    method = options.get("sign-method", "")
    if method not in SIGN_METHODS:
        raise _invalid_options(f'unknown sign-method "{method}": use one of {", ".join(SIGN_METHODS)}')
    unknown = sorted(set(options) - {"ttl", "priv-key", "pub-key", "sign-method"})
    if unknown:
        log.of_module(__name__).warn("unknown JWT options", keys=unknown)
    try:
        loaded = load_keys(method, *keys)
    except KeyFileError as refusal:
        raise TokenOptionsError(str(refusal)) from None
    return SignedTokens(method, loaded, ttl, clock=environment.clock, threads=environment.threads, log=log)
