"""JSON Web Tokens, which any member can verify with a key, without having seen the login.

``--auth-token=jwt,priv-key=FILE,sign-method=RS256`` enables them.  A token contains the user name, the auth
revision at login, and an expiry time.  Unlike a simple token, it can't be revoked, but its requests for keys
are refused as soon as the auth revision changes.
"""

import contextlib
import json
import math
import re
from collections import deque
from typing import Any, NamedTuple
from weakref import WeakValueDictionary

import attrs
import jwt
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from jwt.algorithms import get_default_algorithms
from jwt.utils import base64url_decode, base64url_encode

from rusd.base import der, pem
from rusd.environment import LimitedThreads
from rusd.store.auth.tokens import Identity, Login, VerifyOnlyError, WaitApplied
lazy from rusd.base.logs import Logger
lazy from rusd.environment import Clock, Threads

_MAX_CALLS_AT_ONCE = 4
_SMALLEST_RSA_BITS = 1024  # as in Go
_LONGEST_READ_AT_ONCE = 8192  # the largest token, in bytes, that is parsed on the event loop
_TOKEN = re.compile(rb"[\w-]+\.[\w-]+\.[\w-]+")  # Go rejects padding and any other characters

_HMAC = ("HS256", "HS384", "HS512")
_KEY_TYPES: dict[str, tuple[str, Any, Any]] = {
    **dict.fromkeys(
        ("RS256", "RS384", "RS512", "PS256", "PS384", "PS512"), ("RSA", rsa.RSAPrivateKey, rsa.RSAPublicKey)
    ),
    **dict.fromkeys(
        ("ES256", "ES384", "ES512"), ("ECDSA", ec.EllipticCurvePrivateKey, ec.EllipticCurvePublicKey)
    ),
    "EdDSA": ("Ed25519", ed25519.Ed25519PrivateKey, ed25519.Ed25519PublicKey),
}
_CURVES = {"ES256": "secp256r1", "ES384": "secp384r1", "ES512": "secp521r1"}

SIGN_METHODS = (*_KEY_TYPES, *_HMAC)


class KeyFileError(ValueError):
    """The keys can't be used.  The error message starts with etcd's wording."""


class Keys(NamedTuple):
    """The keys for one signing method.  ``signing`` is None if tokens can only be verified."""

    signing: Any
    verifying: Any


def load_keys(method: str, private: bytes, public: bytes) -> Keys:
    """Parse the contents of the private and public key files.  One of them may be empty.

    Raises :class:`KeyFileError`.
    """
    if method in _HMAC:
        if not private:
            raise KeyFileError(f"auth: missing key data: {method} needs priv-key=FILE with any secret text")
        return Keys(private, private)
    if not private and not public:
        raise KeyFileError(
            f"auth: missing key data: {method} needs priv-key=FILE, or pub-key=FILE on members that only "
            "verify tokens"
        )
    kind, private_type, public_type = _KEY_TYPES[method]
    signing: Any = None
    verifying: Any = None
    if private:
        signing = _load_private(private)
        if not isinstance(signing, private_type):
            raise KeyFileError(f"key is not a valid {kind} private key, which {method} needs")
        verifying = signing.public_key()
    if public:
        verifying = _load_public(public)
        if not isinstance(verifying, public_type):
            raise KeyFileError(f"key is not a valid {kind} public key, which {method} needs")
        if private and signing.public_key() != verifying:
            raise KeyFileError("auth: public and private keys don't match")
    curve = _CURVES.get(method)
    if curve is not None and verifying.curve.name != curve:
        raise KeyFileError(f"key has the curve {verifying.curve.name}, but {method} needs {curve}")
    if kind == "RSA" and verifying.key_size < _SMALLEST_RSA_BITS:
        raise KeyFileError(
            f"key has {verifying.key_size} bits, but {method} needs {_SMALLEST_RSA_BITS} or more"
        )
    return Keys(signing, verifying)


def _load_private(text: bytes) -> Any:
    """Return the first private key in a PEM file.  As in etcd, block labels are ignored."""
    for block in pem.blocks(text):
        with contextlib.suppress(ValueError, TypeError, UnsupportedAlgorithm):
            return serialization.load_der_private_key(block.data, None)
    raise KeyFileError(
        "invalid key: Key must be a PEM encoded PKCS1 or PKCS8 key, without a password; "
        "an RSA key must have two primes"
    )


def _load_public(text: bytes) -> Any:
    """Return the first public key in a PEM file.  It may be inside a certificate."""
    for block in pem.blocks(text):
        with contextlib.suppress(ValueError, UnsupportedAlgorithm):
            return serialization.load_der_public_key(block.data)
        with contextlib.suppress(ValueError, UnsupportedAlgorithm):
            return serialization.load_der_public_key(_key_in_certificate(block.data))
    raise KeyFileError("invalid key: pub-key must be a PEM encoded public key or certificate")


def _key_in_certificate(data: bytes) -> bytes:
    """Extract a certificate's public key, even if ``cryptography`` rejects the certificate.

    Raises :class:`ValueError`.
    """
    fields = der.Reader(data).enter().enter()
    if fields.has(der.NESTED_FIELD):
        fields.any()  # the version
    fields.integer()
    for _ in ("algorithm", "issuer", "validity", "subject"):
        fields.enter()
    return fields.whole()


@attrs.frozen
class _Claims:
    identity: Identity
    not_before: float
    expiry: float


class SignedTokens:
    """Issues and verifies JSON Web Tokens.  A token is valid for ``ttl`` seconds.

    Signing takes milliseconds and verifying up to 3 ms, depending on the key, so both run in threads.
    A verified token is cached until it expires, which makes a Get seven times as fast.  The cache keeps the
    latest ``remembered`` tokens, at about 1 KiB each, and those that are pinned with :meth:`keep`.
    """

    def __init__(
        self,
        method: str,
        keys: Keys,
        ttl: float,
        *,
        clock: Clock,
        threads: Threads,
        log: Logger,
        remembered: int = 100_000,
    ) -> None:
        self._method = method
        self._keys = keys
        self._ttl = ttl
        self._time = clock.time
        self._threads = LimitedThreads(threads, _MAX_CALLS_AT_ONCE)
        self._log = log
        # Not jwt.encode and jwt.decode, because their checks refuse keys that etcd accepts.
        self._algorithm = get_default_algorithms()[method]
        self._verified: WeakValueDictionary[bytes, _Claims] = WeakValueDictionary()
        self._latest: deque[_Claims] = deque(maxlen=remembered)  # keeps them in _verified

    def identify(self, token: bytes, revision: int) -> Identity | None:
        claims = self._verified.get(token)
        if claims is None:
            return None
        if not self._is_current(claims):
            del self._verified[token]
            return None
        return claims.identity

    async def verify(self, token: bytes, revision: int, wait_applied: WaitApplied) -> Identity | None:
        try:
            claims = await self._threads.run(self._read, token)
        except (jwt.InvalidTokenError, ValueError, OverflowError, RecursionError) as error:
            self._log.warn("failed to parse a JWT token", error=str(error))
            return None
        if not self._is_current(claims):
            self._log.warn("failed to parse a JWT token", error="token has invalid claims: token is expired")
            return None
        # Another call may have verified the token in the meantime.  Don't replace the claims that it holds.
        if self._verified.setdefault(token, claims) is claims:
            self._latest.append(claims)
        for _ in range(2):  # more than one, so that expired tokens don't pile up
            if self._latest and not self._is_current(self._latest[0]):
                self._latest.popleft()
        return claims.identity

    def claims_to_be_newer(self, token: bytes, applied_index: int, revision: int) -> bool:
        # `auth disable` increments the revision and `auth enable` doesn't, so older tokens have a lower one.
        if len(token) > _LONGEST_READ_AT_ONCE:
            return True
        try:
            claimed = json.loads(base64url_decode(token.split(b".")[1]))["revision"]
            return bool(claimed >= revision)
        except ValueError, LookupError, TypeError, RecursionError:
            return False

    def keep(self, token: bytes) -> object:
        return self._verified.get(token)

    def _is_current(self, claims: _Claims) -> bool:
        return claims.not_before <= self._time() < claims.expiry

    def _read(self, token: bytes) -> _Claims:
        """Return the claims of ``token``.  Raises :class:`jwt.InvalidTokenError`."""
        if not _TOKEN.fullmatch(token):
            raise jwt.InvalidTokenError("token is malformed")
        signed, _, signature = token.rpartition(b".")
        if not self._is_signed(signed, base64url_decode(signature)):
            raise jwt.InvalidTokenError("token signature is invalid")
        header, claims = (json.loads(base64url_decode(part)) for part in signed.split(b"."))
        if not isinstance(header, dict) or header.get("alg") != self._method:
            raise jwt.InvalidTokenError("invalid signing method")
        match claims:
            case {"username": str(user), "revision": int() | float() as revision}:
                not_before, expiry = claims.get("nbf", 0), claims.get("exp", math.inf)
                if isinstance(not_before, int | float) and isinstance(expiry, int | float):
                    return _Claims(Identity(user, int(revision)), not_before, expiry)
        raise jwt.InvalidTokenError("a claim is missing or has the wrong type")

    def _is_signed(self, message: bytes, signature: bytes) -> bool:
        key = self._keys.verifying
        if isinstance(key, rsa.RSAPublicKey) and len(signature) != (key.key_size + 7) // 8:
            return False  # OpenSSL would add missing leading zeros for PSS
        return self._algorithm.verify(message, key, signature)

    def new_prefix(self) -> str:
        return ""

    def add(self, login: Login) -> None:
        """Do nothing, because the signature alone proves that a token is valid."""

    async def issue(self, login: Login) -> str:
        if self._keys.signing is None:
            raise VerifyOnlyError
        claims = {"username": login.user, "revision": login.revision, "exp": int(self._time() + self._ttl)}
        payload = json.dumps(claims, separators=(",", ":")).encode()
        return await self._threads.run(self._sign, payload)

    def _sign(self, payload: bytes) -> str:
        header = b'{"alg":"%s","typ":"JWT"}' % self._method.encode()
        signed = base64url_encode(header) + b"." + base64url_encode(payload)
        return (signed + b"." + base64url_encode(self._algorithm.sign(signed, self._keys.signing))).decode()

    def drop_user(self, user: str) -> None:
        """Do nothing, because the new auth revision already stops the user's tokens from accessing keys."""

    def drop_all(self) -> None:
        """Do nothing: tokens stay valid until they expire, as in etcd."""
