"""Handshakes in memory: which peers each side trusts, and which alerts it sends."""

import ctypes
import gc
import pickle
import random
import ssl
import subprocess
import sys
import weakref
from pathlib import Path
from typing import Any

import attrs
import pytest
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed448

from rusd.rpc.net.binding import lib
from rusd.rpc.net.certificates import TLS13_SUITES, RefusedError, TlsSettings
from rusd.rpc.net.openssl import Session
from rusd.rpc.net.tls_files import make_context
from rusd.testing.certificates import SERVER, Authority, Issued
from tests.differential.chains import ODDITIES, Plan

VERSIONS = pytest.mark.parametrize("version", ["TLS1.2", "TLS1.3"])


@pytest.fixture
def authority(tmp_path: Path) -> Authority:
    return Authority(tmp_path)


def settings(issued: Issued, authority: Authority, **more: Any) -> TlsSettings:
    files = {"cert_file": issued.cert, "key_file": issued.key, "trusted_ca_file": authority.cert}
    return TlsSettings(**{name: str(path) for name, path in files.items()} | more)


def pair(client: TlsSettings, server: TlsSettings, host: str = "127.0.0.1") -> tuple[Session, Session]:
    return Session(make_context(client, False, []), host), Session(make_context(server, True, []))


def shake_hands(client: Session, server: Session) -> list[str]:
    """Return the errors of the client and of the server, which are empty if there is none."""
    errors = {client: "", server: ""}
    finished = set()
    for side, other in [(client, server), (server, client)] * 3:
        try:
            if side in finished:
                side.decrypt(other.take_output())
            elif not errors[side] and side.handshake(other.take_output()):
                finished.add(side)
        except (OSError, RefusedError) as error:
            errors[side] = str(error)
    return list(errors.values())


@VERSIONS
def test_a_refused_client_gets_the_alert_that_etcd_sends(
    authority: Authority, tmp_path: Path, version: str
) -> None:
    server = settings(authority.issue("server"), authority, allowed_names=["good"], max_version=version)
    alerts = {
        Authority(tmp_path, "strange").issue("good", file="stranger"): "unknown certificate authority",
        authority.issue("good", days=(-2, -1), file="old"): "expired certificate",
        authority.issue("good", usages=[SERVER], file="web"): "bad certificate",
        authority.issue("other"): "bad certificate",
    }
    for issued, alert in alerts.items():
        assert shake_hands(*pair(settings(issued, authority), server))[0] == f"remote error: tls: {alert}"
    assert shake_hands(*pair(settings(authority.issue("good"), authority), server)) == ["", ""]


@VERSIONS
@pytest.mark.parametrize(
    ("host", "more", "reason"),
    [
        ("other.test", {}, "x509: certificate is valid for localhost, 127.0.0.1, not other.test"),
        ("localhost", {"allowed_names": ["other"]}, "client certificate authentication failed"),
        ("localhost", {"trusted_ca_file": ""}, "x509: certificate signed by unknown authority"),
    ],
)
def test_a_refused_server_gets_a_bad_certificate_alert(
    authority: Authority, version: str, host: str, more: dict[str, Any], reason: str
) -> None:
    server = settings(authority.issue("member"), authority, max_version=version)

    own, remote = shake_hands(*pair(attrs.evolve(server, **more), server, host))

    assert own.endswith(reason)
    assert remote == "remote error: tls: bad certificate"


@VERSIONS
@pytest.mark.parametrize("is_forged", [False, True])
def test_certificates_that_openssl_does_not_link_are_verified_too(
    authority: Authority, tmp_path: Path, version: str, is_forged: bool
) -> None:
    plan = Plan("a", 1, random.Random(1))
    ODDITIES["another id of the issuer's key"][1](plan, plan.leaf)
    plan.path[1].is_damaged = is_forged
    chain = plan.finish([])
    own, trusted = tmp_path / "own", tmp_path / "trusted"
    own.write_text(chain.sent + chain.key)
    trusted.write_text(chain.trusted)
    client, server = pair(
        TlsSettings(cert_file=str(own), key_file=str(own), trusted_ca_file=str(authority.cert)),
        settings(authority.issue("server"), authority, trusted_ca_file=str(trusted), max_version=version),
    )

    alert, error = shake_hands(client, server)

    assert ("unknown certificate authority" in alert) == is_forged
    assert ("unknown authority" in error, server.certificate is None) == (is_forged, is_forged)


def changed_client(own: TlsSettings, function: str, value: Any) -> Session:
    """Return a client after a call of OpenSSL's ``function`` for its context."""
    context = make_context(own, False, [])
    if not hasattr(lib, function):
        pytest.skip(f"this release of cryptography lacks {function}")
    assert getattr(lib, function)(context.settings._context, value)
    return Session(context, "localhost")


@pytest.mark.parametrize(
    ("version", "function", "value", "is_accepted"),
    [
        *(("TLS1.3", "SSL_CTX_set_ciphersuites", suite.encode(), True) for suite in TLS13_SUITES),
        ("TLS1.2", "SSL_CTX_set_cipher_list", b"ECDHE-ECDSA-AES128-SHA", True),
        ("TLS1.2", "SSL_CTX_set_cipher_list", b"ECDHE-ECDSA-AES128-SHA256:ECDHE-ECDSA-AES256-SHA384", False),
        ("TLS1.2", "SSL_CTX_set_cipher_list", b"ECDHE-ECDSA-AES128-CCM", False),
        ("TLS1.2", "SSL_CTX_set1_sigalgs_list", b"ECDSA+SHA384", True),
        ("TLS1.2", "SSL_CTX_set1_sigalgs_list", b"ECDSA+SHA224", False),
        ("TLS1.3", "SSL_CTX_set1_curves_list", b"X448:P-521", True),  # with a second ClientHello
        ("TLS1.3", "SSL_CTX_set1_curves_list", b"X448:ffdhe2048", False),
    ],
)
def test_the_default_algorithms_match_go(
    authority: Authority, version: str, function: str, value: bytes, is_accepted: bool
) -> None:
    both = settings(authority.issue("member"), authority, max_version=version)
    client, server = changed_client(both, function, value), pair(both, both)[1]

    errors = shake_hands(client, server)

    assert (server.certificate is not None, errors == ["", ""]) == (is_accepted, is_accepted)


@pytest.mark.parametrize(
    ("offered", "chosen"),
    [([b"http/1.1", b"x", b"h2"], b"h2"), ([b"http/1.1"], b"http/1.1"), ([b"\2h2", b"smtp"], None)],
)
def test_a_client_that_names_protocols_must_offer_http(
    authority: Authority, offered: list[bytes], chosen: bytes | None
) -> None:
    both = settings(authority.issue("member"), authority)
    client, server = pair(both, both)
    client.connection.set_alpn_protos(offered)

    _, error = shake_hands(client, server)

    assert (client.connection.get_alpn_proto_negotiated() or None) == chosen
    assert ("unsupported application protocols" in error) == (chosen is None)


@pytest.mark.parametrize("position", [0, 1])
def test_a_certificate_that_is_not_der_is_refused(authority: Authority, position: int) -> None:
    """OpenSSL sends only DER, so the bytes are changed in transit, which TLS 1.2 notices only later."""
    issued = authority.issue("member")
    both = settings(issued, authority, max_version="TLS1.2")
    client, server = pair(both, both)
    client.handshake(b"")
    server.handshake(client.take_output())
    sent = [ssl.PEM_cert_to_DER_cert(path.read_text()) for path in (issued.cert, authority.cert)]
    sent[position] = b"\x30\x83\0" + sent[position][2:]
    message = b"\x0b" + vector(vector(b"".join(vector(each, 3) for each in sent), 3), 3)

    with pytest.raises(RefusedError, match="malformed certificate"):
        server.handshake(b"".join(b"\x16\3\3" + vector(part, 2) for part in (message[:99], message[99:])))


def vector(content: bytes, length_bytes: int) -> bytes:
    return len(content).to_bytes(length_bytes) + content


@VERSIONS
def test_a_long_chain_may_arrive_in_small_parts(authority: Authority, version: str) -> None:
    issued = authority.issue("member")
    issued.cert.write_text(issued.cert.read_text() + 60 * authority.cert.read_text())  # several records
    both = settings(issued, authority, max_version=version)
    client, server = pair(both, both)
    client.handshake(b"")

    for side, other in [(server, client), (client, server)] * 2:
        data = other.take_output()
        for start in range(0, len(data), 97):
            if side.certificate is None:
                side.handshake(data[start : start + 97])

    assert [len(side.certificate.serials) for side in (client, server)] == [61, 61]


def test_the_bytes_of_a_handshake_are_limited(authority: Authority) -> None:
    both = settings(authority.issue("member"), authority)

    with pytest.raises(RefusedError, match="larger than"):
        pair(both, both)[1].handshake(bytes(300_000))


WITHOUT_WRITABLE_CODE = """
import ctypes, pickle, sys
if sys.platform != "linux" or ctypes.CDLL(None).prctl(65, 1, 0, 0, 0):  # PR_SET_MDWE
    sys.exit(print("unsupported"))
from rusd.rpc.net.openssl import Session
from rusd.rpc.net.tls_files import make_context
both = pickle.load(sys.stdin.buffer)
client = Session(make_context(both, False, []), "localhost", "h2")
server = Session(make_context(both, True, []))
for side, other in [(client, server), (server, client)] * 2:
    side.handshake(other.take_output())
print(server.certificate.common_name, client.connection.get_alpn_proto_negotiated().decode())
"""


def test_tls_needs_no_memory_that_is_writable_and_executable(authority: Authority) -> None:
    both = pickle.dumps(settings(authority.issue("member"), authority))
    command = [sys.executable, "-c", WITHOUT_WRITABLE_CODE]

    done = subprocess.run(command, input=both, capture_output=True, timeout=120, check=False)

    if done.stdout == b"unsupported\n":
        pytest.skip("needs Linux 6.3")
    assert done.stdout == b"member h2\n", done.stderr


def test_if_python_gets_no_executable_memory_the_error_names_the_setting(
    authority: Authority, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(*_: object) -> None:
        raise MemoryError

    monkeypatch.setattr(ctypes, "CFUNCTYPE", lambda *_: refuse)

    with pytest.raises(OSError, match="MemoryDenyWriteExecute"):
        make_context(settings(authority.issue("member"), authority), True, [])


@pytest.mark.parametrize(
    "make", [ed448.Ed448PrivateKey.generate, lambda: ec.generate_private_key(ec.SECP256K1())]
)
def test_a_key_that_go_clients_cannot_verify_is_refused_with_advice(authority: Authority, make: Any) -> None:
    issued = authority.issue("member")
    issued.key.write_bytes(
        make().private_bytes(
            serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
        )
    )

    with pytest.raises(OSError, match="use RSA with two primes, ECDSA"):
        make_context(settings(issued, authority), True, [])


@pytest.mark.parametrize("key", ["RSA 2048", "P-384", "P-521", "Ed25519"])
def test_a_server_without_a_ca_serves_any_client_with_any_usable_key(tmp_path: Path, key: str) -> None:
    plan = Plan("a", 0, random.Random(1))
    ODDITIES[key][1](plan, plan.leaf)
    chain, own, trusted = plan.finish([]), tmp_path / "own", tmp_path / "trusted"
    own.write_text(chain.sent + chain.key)
    trusted.write_text(chain.trusted)
    sessions = pair(
        TlsSettings(trusted_ca_file=str(trusted)), TlsSettings(cert_file=str(own), key_file=str(own))
    )

    assert shake_hands(*sessions) == ["", ""]
    assert (sessions[1].certificate, sessions[1].server_name) == (None, "")


def test_a_server_names_the_cas_that_it_accepts(authority: Authority, tmp_path: Path) -> None:
    own = authority.issue("member")
    server = settings(own, Authority(tmp_path, "CA of the clients"), max_version="TLS1.2")  # not encrypted
    one, other = pair(settings(own, authority), server)
    one.handshake(b"")
    other.handshake(one.take_output())

    assert b"CA of the clients" in other.take_output()


@pytest.mark.parametrize("variable", ["SSL_CERT_DIR", "SSL_CERT_FILE"])
def test_without_a_ca_file_the_system_cas_are_trusted(
    authority: Authority, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, variable: str
) -> None:
    monkeypatch.setenv(
        variable, f"/missing:{tmp_path}" if variable == "SSL_CERT_DIR" else str(authority.cert)
    )
    both = settings(authority.issue("member"), authority, trusted_ca_file="", client_cert_auth=True)

    assert shake_hands(*pair(both, both)) == ["", ""]


def test_files_are_read_as_leniently_as_in_go(authority: Authority) -> None:
    issued = authority.issue("member")
    parameters = "-----BEGIN EC PARAMETERS-----\nBggqhkjOPQMBBw==\n-----END EC PARAMETERS-----\n"
    key = issued.key.read_text().replace("PRIVATE KEY", "RSA PRIVATE KEY")  # the label is wrong
    for path in (issued.cert, issued.key):
        path.write_text(
            (parameters + key + issued.certificate.public_bytes(serialization.Encoding.PEM).decode()).replace(
                "\n", "\r\n\r\n"
            )
        )
    authority.cert.write_text(parameters + authority.cert.read_text().replace("CERTIFICATE", "CA"))
    both, problems = settings(issued, authority), []

    make_context(both, True, problems)

    assert shake_hands(*pair(both, both)) == ["", ""]
    assert ["block 1 is ignored" in problem for problem in problems] == [True]


def test_an_empty_ca_file_trusts_no_certificate(authority: Authority, tmp_path: Path) -> None:
    (tmp_path / "empty").touch()
    client = settings(authority.issue("member"), authority)
    empty = attrs.evolve(client, trusted_ca_file=str(tmp_path / "empty"))
    server = Session(make_context(empty, True, [], may_trust_none=True))

    assert "unknown authority" in shake_hands(pair(client, client)[0], server)[1]
    with pytest.raises(OSError, match="no CA certificate"):  # a file that is being replaced
        make_context(empty, True, [])


def test_a_key_with_a_password_is_refused_with_advice(authority: Authority) -> None:
    issued = authority.issue("member")
    key = serialization.load_pem_private_key(issued.key.read_bytes(), None)
    protection = serialization.BestAvailableEncryption(b"secret")
    issued.key.write_bytes(
        key.private_bytes(serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, protection)
    )

    with pytest.raises(OSError, match="remove its password"):
        make_context(settings(issued, authority), True, [])


@pytest.mark.parametrize("days", [(-1, 1), (-2, -1)])
def test_sessions_are_freed_without_the_garbage_collector(
    authority: Authority, days: tuple[int, int]
) -> None:
    sessions = pair(
        settings(authority.issue("client", days=days), authority),
        settings(authority.issue("server"), authority),
    )
    connections = [weakref.ref(session.connection) for session in sessions]
    gc.disable()
    try:
        shake_hands(*sessions)
        del sessions
        assert [connection() for connection in connections] == [None, None]
    finally:
        gc.enable()
