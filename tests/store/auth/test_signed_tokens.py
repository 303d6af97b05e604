"""JSON Web Tokens: each sign method, what is refused, and the options of ``--auth-token=jwt,…``."""

import base64
import datetime
import hmac
import itertools
import json

import jwt
import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa

from rusd.base import pem
from rusd.base.logs import make_logger
from rusd.environment import WorkerThreads
from rusd.store.auth.signed_tokens import KeyFileError, SignedTokens, load_keys
from rusd.store.auth.tokens import Identity, Login, TokenOptionsError, Tokens, VerifyOnlyError, make_tokens
from rusd.testing import InlineThreads, ListSink, ManualClock, make_environment

RSA, OTHER_RSA = rsa.generate_private_key(65537, 2048), rsa.generate_private_key(65537, 2048)
P256, P384, P521 = (ec.generate_private_key(curve()) for curve in (ec.SECP256R1, ec.SECP384R1, ec.SECP521R1))
ED25519 = ed25519.Ed25519PrivateKey.generate()
LOGIN = Login("alice", revision=7, prefix="", index=42)

PrivateKey = rsa.RSAPrivateKey | ec.EllipticCurvePrivateKey | ed25519.Ed25519PrivateKey


def private_pem(key: PrivateKey) -> bytes:
    return key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )


def public_pem(key: PrivateKey) -> bytes:
    return key.public_key().public_bytes(
        serialization.Encoding.PEM, serialization.PublicFormat.SubjectPublicKeyInfo
    )


def certificate(key: rsa.RSAPrivateKey) -> bytes:
    name = x509.Name([])
    begin = datetime.datetime(2026, 1, 1, tzinfo=datetime.UTC)
    builder = x509.CertificateBuilder(name, name, key.public_key(), 1, begin, begin + datetime.timedelta(1))
    return builder.sign(key, hashes.SHA256()).public_bytes(serialization.Encoding.PEM)


FILES = {
    "rsa": private_pem(RSA),
    "rsa.pub": public_pem(RSA),
    "rsa.crt": certificate(RSA),
    "other-rsa": private_pem(OTHER_RSA),
    "p256": private_pem(P256),
    "p256.pub": public_pem(P256),
    "p384": private_pem(P384),
    "p521": private_pem(P521),
    "ed25519": private_pem(ED25519),
    "ed25519.pub": public_pem(ED25519),
    "rsa-512.pub": rsa.RSAPublicNumbers(65537, 2**511 + 1)
    .public_key()
    .public_bytes(serialization.Encoding.PEM, serialization.PublicFormat.PKCS1),
    "secret": b"few bytes",
    "text": b"no key",
}


def read_file(path: str) -> bytes:
    if path not in FILES:
        raise FileNotFoundError(2, "No such file or directory", path)
    return FILES[path]


class Server:
    """The tokens of one server, its clock and its log."""

    def __init__(self, option: str) -> None:
        self.clock = ManualClock()
        self.sink = ListSink()
        environment = make_environment(clock=self.clock, log_sink=self.sink)
        log = make_logger(self.sink, self.clock)
        self.tokens: Tokens = make_tokens(option, 300, environment, log, read_file)

    async def verify(self, token: str) -> Identity | None:
        return await self.tokens.verify(token.encode(), 99, no_waiting)

    def identify(self, token: str) -> Identity | None:
        return self.tokens.identify(token.encode(), 99)

    @property
    def warnings(self) -> list[str]:
        return [json.loads(line)["msg"] for line in self.sink.lines]


async def no_waiting(index: int) -> None:
    pytest.fail(f"waited for {index}")


def sign(claims: dict[str, object], key: PrivateKey = RSA, method: str = "RS256") -> str:
    return jwt.encode(claims, key, method)


def sign_with_public_key() -> str:
    """Use the public key, which an attacker may know, as the secret of another method."""
    header = base64.urlsafe_b64encode(b'{"alg":"HS256"}').rstrip(b"=")
    claims = base64.urlsafe_b64encode(b'{"username":"alice","revision":7}').rstrip(b"=")
    signature = hmac.digest(FILES["rsa.pub"], header + b"." + claims, "sha256")
    return b".".join((header, claims, base64.urlsafe_b64encode(signature).rstrip(b"="))).decode()


@pytest.mark.parametrize(
    ("method", "key"),
    [
        *((method, "rsa") for method in ("RS256", "RS384", "RS512", "PS256", "PS384", "PS512")),
        ("ES256", "p256"),
        ("ES384", "p384"),
        ("ES512", "p521"),
        ("EdDSA", "ed25519"),
        ("HS256", "secret"),
        ("HS384", "rsa"),  # any text can be the secret
        ("HS512", "text"),
    ],
)
async def test_each_sign_method_of_etcd_works(method: str, key: str) -> None:
    server = Server(f"jwt,sign-method={method},priv-key={key},ttl=10m")

    token = await server.tokens.issue(LOGIN)

    assert server.identify(token) is None  # it has not been verified yet
    assert await server.verify(token) == Identity("alice", 7)
    assert server.identify(token) == Identity("alice", 7)
    assert await server.verify(token[:-20] + "A" * 20) is None
    server.clock.advance(601)
    assert server.identify(token) is None
    assert await server.verify(token) is None


@pytest.mark.parametrize("public", ["rsa.pub", "rsa.crt"])
async def test_a_member_with_the_public_key_verifies_but_issues_no_tokens(public: str) -> None:
    token = await Server("jwt,sign-method=PS256,priv-key=rsa").tokens.issue(LOGIN)
    server = Server(f"jwt,sign-method=PS256,pub-key={public}")

    assert await server.verify(token) == Identity("alice", 7)
    with pytest.raises(VerifyOnlyError, match="auth: token signing attempted with verify-only key"):
        await server.tokens.issue(LOGIN)


async def test_another_library_accepts_an_issued_token() -> None:
    token = await Server("jwt,sign-method=RS256,priv-key=rsa").tokens.issue(LOGIN)

    assert jwt.get_unverified_header(token) == {"alg": "RS256", "typ": "JWT"}
    assert jwt.decode(token, RSA.public_key(), ["RS256"], {"verify_exp": False})["username"] == "alice"


@pytest.mark.parametrize(
    "header", [b'{"alg":"HS256"}', b'{"alg":"none"}', b"{}", b"[]", b"{", b"[" * 100_000], ids=len
)
async def test_a_valid_signature_needs_a_header_with_its_method(header: bytes) -> None:
    parts = (header, b'{"username":"alice","revision":7}')
    signed = b".".join(base64.urlsafe_b64encode(part).rstrip(b"=") for part in parts)
    signature = base64.urlsafe_b64encode(hmac.digest(FILES["secret"], signed, "sha256")).rstrip(b"=")

    identity = await Server("jwt,sign-method=HS256,priv-key=secret").verify(
        (signed + b"." + signature).decode()
    )

    assert (identity is not None) == (b"HS256" in header)


async def test_a_token_from_another_program_may_have_no_expiry() -> None:
    server = Server("jwt,sign-method=RS256,pub-key=rsa.pub")

    assert await server.verify(sign({"username": "alice", "revision": 7.0, "aud": "x", "iat": 9e9})) == (
        "alice",
        7,
    )


@pytest.mark.parametrize(
    "token",
    [
        "",
        "abc.42",
        "a.b.c",
        sign({"username": "alice", "revision": 7}, OTHER_RSA),
        sign({"username": "alice", "revision": 7}, method="RS512"),
        sign_with_public_key(),
        jwt.encode({"username": "alice", "revision": 7}, None, "none"),
        sign({"username": "alice"}),
        sign({"revision": 7}),
        sign({"username": 5, "revision": 7}),
        sign({"username": "alice", "revision": "7"}),
        sign({"username": "alice", "revision": 7, "exp": 1}),
        sign({"username": "alice", "revision": 7, "nbf": 9e9}),
        sign({"username": "alice", "revision": 7}) + "==",
    ],
    ids=itertools.count(),  # the keys are random, and all processes of pytest need the same names
)
async def test_a_token_not_signed_for_this_cluster_is_refused(token: str) -> None:
    server = Server("jwt,sign-method=RS256,priv-key=rsa")

    assert await server.verify(token) is None
    assert server.identify(token) is None
    assert server.warnings == ["failed to parse a JWT token"]


async def test_only_kept_tokens_and_the_last_verified_ones_are_remembered() -> None:
    clock = ManualClock()
    tokens = SignedTokens(
        "HS256",
        load_keys("HS256", b"secret", b""),
        300,
        clock=clock,
        threads=WorkerThreads(),
        log=make_logger(ListSink(), clock),
        remembered=2,
    )
    first, second, third = [(await tokens.issue(Login(user, 1, "", 1))).encode() for user in ("a", "b", "c")]

    for token in (first, second, third):
        await tokens.verify(token, 1, no_waiting)

    assert tokens.identify(first, 1) is None
    assert tokens.identify(second, 1) == Identity("b", 1)
    assert tokens.identify(third, 1) == Identity("c", 1)

    kept = tokens.keep(second)
    for token in (second, first, third):
        await tokens.verify(token, 1, no_waiting)
    assert tokens.identify(second, 1) == Identity("b", 1)
    del kept
    assert tokens.identify(second, 1) is None


async def test_thousands_of_tokens_are_cached_until_they_expire() -> None:
    clock, keys = ManualClock(), load_keys("HS256", b"secret", b"")
    log = make_logger(ListSink(), clock)
    tokens = SignedTokens("HS256", keys, 300, clock=clock, threads=InlineThreads(), log=log)

    async def log_in(count: int) -> list[bytes]:
        issued = [(await tokens.issue(Login(str(user), 1, "", 1))).encode() for user in range(count)]
        for token in issued:
            await tokens.verify(token, 1, no_waiting)
        return issued

    old = await log_in(2000)
    assert all(tokens.identify(token, 1) for token in old)
    clock.advance(301)
    await log_in(1000)
    assert not any(tokens.keep(token) for token in old)


async def test_a_signature_without_its_leading_zero_is_refused() -> None:
    server = Server("jwt,sign-method=PS256,priv-key=rsa")
    while True:
        token = sign({"username": "alice", "revision": 7}, method="PS256")
        signed, _, text = token.rpartition(".")
        if (signature := base64.urlsafe_b64decode(text + "=="))[0] == 0:
            break

    assert await server.verify(token) == Identity("alice", 7)
    assert not await server.verify(f"{signed}.{base64.urlsafe_b64encode(signature[1:]).decode().rstrip('=')}")
    longer = base64.urlsafe_b64encode(b"\0" + signature).decode().rstrip("=")
    assert not await server.verify(f"{signed}.{longer}")


# -- files of keys --------------------------------------------------------------------------


@pytest.mark.parametrize(
    "change",
    [
        lambda text: text.replace(b"\n", b"\n\n"),
        lambda text: text.replace(b"\n", b" \r\n"),
        lambda text: text.replace(b"-----\n", b"-----\nComment: a\n\n", 1),
        lambda text: text.replace(b"BEGIN ", b"BEGIN MY ").replace(b"END ", b"END MY "),
        lambda text: b"-----BEGIN EC PARAMETERS-----\nBggqhkjOPQMBBw==\n-----END EC PARAMETERS-----\n" + text,
        lambda text: text + FILES["other-rsa"] + certificate(OTHER_RSA),
    ],
    ids=["empty lines", "spaces", "header", "label", "block before", "blocks behind"],
)
def test_the_layout_of_a_file_does_not_matter(change) -> None:
    traditional = P256.private_bytes(
        serialization.Encoding.PEM,
        serialization.PrivateFormat.TraditionalOpenSSL,
        serialization.NoEncryption(),
    )
    pkcs1 = RSA.public_key().public_bytes(serialization.Encoding.PEM, serialization.PublicFormat.PKCS1)

    for private in (FILES["p256"], traditional):
        assert load_keys("ES256", change(private), b"").verifying == P256.public_key()
    for public in (FILES["rsa.pub"], FILES["rsa.crt"], pkcs1):
        assert load_keys("RS256", b"", change(public)).verifying == RSA.public_key()


def test_a_certificate_may_have_the_serial_number_0() -> None:
    data = next(pem.blocks(FILES["rsa.crt"])).data.replace(b"\2\1\2\2\1\1", b"\2\1\2\2\1\0")

    assert load_keys("RS256", b"", as_certificate(data)).verifying == RSA.public_key()


def as_certificate(data: bytes) -> bytes:
    return b"-----BEGIN CERTIFICATE-----\n%b-----END CERTIFICATE-----\n" % base64.encodebytes(data)


def test_a_certificate_of_version_1_has_no_version_field() -> None:
    data = bytearray(next(pem.blocks(FILES["rsa.crt"])).data)
    assert data[8:13] == b"\xa0\3\2\1\2"
    del data[8:13]
    for at in (2, 6):  # the lengths of the certificate, and of its signed part
        data[at : at + 2] = (int.from_bytes(data[at : at + 2]) - 5).to_bytes(2)

    assert load_keys("RS256", b"", as_certificate(data)).verifying == RSA.public_key()


def test_a_certificate_with_an_unknown_kind_of_key_gets_a_clear_error() -> None:
    rsa_encryption = bytes.fromhex("2a864886f70d010101")
    data = next(pem.blocks(FILES["rsa.crt"])).data.replace(rsa_encryption, rsa_encryption[:-1] + b"\x7f")

    with pytest.raises(KeyFileError, match="pub-key must be"):
        load_keys("RS256", b"", as_certificate(data))


# -- options ------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("option", "message"),
    [
        ("what", 'auth: invalid auth options: unknown kind of token "what": use simple or jwt'),
        ("simple,x", 'auth: invalid auth options: "x" must have the form name=value'),
        ("simple,x=y=z", 'auth: invalid auth options: "x=y=z" must have the form name=value'),
        ("a", 'auth: invalid auth options: unknown kind of token "a"'),
        ("jwt,ttl=1s,ttl=2s", "auth: invalid auth options: ttl is given twice"),
        ("jwt", 'auth: invalid auth options: unknown sign-method "": use one of RS256, '),
        ("jwt,sign-method=none,priv-key=rsa", 'auth: invalid auth options: unknown sign-method "none"'),
        ("jwt,sign-method=RS256,ttl=5", 'auth: invalid auth options: time: missing unit in duration "5"'),
        ("jwt,sign-method=RS256,pub-key=x", "auth: invalid auth options: open x: no such file or directory"),
        ("jwt,sign-method=RS256", "auth: missing key data: RS256 needs priv-key=FILE, or pub-key=FILE"),
        ("jwt,sign-method=HS256,pub-key=rsa.pub", "auth: missing key data: HS256 needs priv-key=FILE"),
        (
            "jwt,sign-method=RS256,priv-key=other-rsa,pub-key=rsa.pub",
            "auth: public and private keys don't match",
        ),
        ("jwt,sign-method=RS256,priv-key=text", "invalid key: Key must be a PEM encoded PKCS1 or PKCS8 key"),
        ("jwt,sign-method=RS256,pub-key=text", "invalid key: pub-key must be a PEM encoded public key"),
        ("jwt,sign-method=RS256,pub-key=rsa-512.pub", "key has 512 bits, but RS256 needs 1024 or more"),
        ("jwt,sign-method=RS256,priv-key=p256", "key is not a valid RSA private key"),
        ("jwt,sign-method=ES256,pub-key=ed25519.pub", "key is not a valid ECDSA public key"),
        ("jwt,sign-method=EdDSA,priv-key=rsa", "key is not a valid Ed25519 private key"),
        ("jwt,sign-method=ES384,priv-key=p256", "key has the curve secp256r1, but ES384 needs secp384r1"),
        ("jwt,sign-method=ES512,pub-key=p256.pub", "key has the curve secp256r1, but ES512 needs secp521r1"),
        ("jwt,sign-method=ES256,priv-key=p384", "key has the curve secp384r1, but ES256 needs secp256r1"),
    ],
)
def test_unusable_options_are_refused_with_the_reason(option: str, message: str) -> None:
    with pytest.raises(TokenOptionsError) as caught:
        Server(option)

    assert str(caught.value).startswith(message)


@pytest.mark.parametrize(
    ("option", "warning"),
    [
        ("simple", "simple token is not cryptographically signed"),
        ("simple,x=y", "simple token is not cryptographically signed"),
        ("jwt,sign-method=RS256,priv-key=rsa,x=y", "unknown JWT options"),
    ],
)
def test_questionable_options_are_accepted_with_a_warning(option: str, warning: str) -> None:
    assert Server(option).warnings == [warning]


def test_matching_keys_and_all_known_options_are_accepted_without_a_warning() -> None:
    assert Server("jwt,sign-method=ES256,priv-key=p256,pub-key=p256.pub,ttl=1m").warnings == []


def test_an_unknown_option_is_named_in_the_warning() -> None:
    (line,) = Server("jwt,sign-method=HS256,priv-key=secret,x=y").sink.lines

    assert json.loads(line)["keys"] == ["x"]


def test_an_rsa_key_needs_1024_bits() -> None:
    def load(bits: int) -> None:
        key = rsa.RSAPublicNumbers(65537, 2 ** (bits - 1) + 1).public_key()
        load_keys(
            "RS256", b"", key.public_bytes(serialization.Encoding.PEM, serialization.PublicFormat.PKCS1)
        )

    load(1024)
    with pytest.raises(ValueError, match="key has 1023 bits"):
        load(1023)


def test_a_private_key_with_a_password_is_refused() -> None:
    encryption = serialization.BestAvailableEncryption(b"password")
    text = P256.private_bytes(serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, encryption)

    with pytest.raises(ValueError, match=r"without a password; an RSA key must have two primes$"):
        load_keys("ES256", text, b"")


# -- times and revisions --------------------------------------------------------------------


@pytest.mark.parametrize(("option", "ttl"), [("", 300), (",ttl=", 300), (",ttl=10m", 600)])
async def test_a_token_expires_exactly_after_its_ttl(option: str, ttl: int) -> None:
    server = Server(f"jwt,sign-method=HS256,priv-key=secret{option}")
    server.clock.advance(-server.clock.time() % 1)
    token = await server.tokens.issue(LOGIN)
    claims = base64.urlsafe_b64decode(token.split(".")[1] + "==")
    assert claims == b'{"username":"alice","revision":7,"exp":%d}' % (server.clock.time() + ttl)

    server.clock.advance(ttl - 0.25)
    assert await server.verify(token) and server.identify(token)
    server.clock.advance(0.25)
    assert server.identify(token) is None
    assert server.tokens.keep(token.encode()) is None


async def test_a_token_is_valid_from_its_start_time_on() -> None:
    server = Server("jwt,sign-method=ES256,pub-key=p256.pub")
    token = sign({"username": "alice", "revision": 7, "nbf": server.clock.time() + 1}, P256, "ES256")

    assert await server.verify(token) is None
    server.clock.advance(1)
    assert await server.verify(token) == Identity("alice", 7)


@pytest.mark.parametrize("claim", ['"nbf":"1"', '"exp":"9e9"', '"exp":null', '"revision":1e999'])
async def test_a_time_or_a_revision_must_be_a_number(claim: str) -> None:
    server = Server("jwt,sign-method=ES256,pub-key=p256.pub")
    token = jwt.PyJWS().encode(b'{"username":"alice","revision":7,%b}' % claim.encode(), P256, "ES256")

    assert await server.verify(token) is None
    assert json.loads(server.sink.lines[0])["error"] not in ("", "None", None)


@pytest.mark.parametrize(
    ("claims", "is_newer"),
    [
        (b'{"revision":8}', True),
        (b'{"revision":7}', True),
        (b'{"revision":6}', False),
        (b'{"revision":"8"}', False),
        (b"{}", False),
        (b"{", False),
        (b"[" * 5000, False),
        (b" " * 7000, True),  # too long to be read on the event loop
    ],
    ids=itertools.count(),
)
def test_a_token_is_newer_unless_it_has_an_earlier_revision(claims: bytes, is_newer: bool) -> None:
    tokens = Server("jwt,sign-method=HS256,priv-key=secret").tokens

    assert tokens.claims_to_be_newer(b"a.%b.c" % base64.urlsafe_b64encode(claims), 0, 7) is is_newer
    assert not tokens.claims_to_be_newer(b"no dots", 0, 7)
    assert tokens.new_prefix() == ""
