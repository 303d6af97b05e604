"""The certificates that the project makes pass the strict checks that Python has by default since 3.13."""

import contextlib
import runpy
import ssl
import time
from collections.abc import Callable
from pathlib import Path

import pytest

from rusd.rpc.net.self_signed import make_certificate
from rusd.testing.certificates import Authority

EXAMPLE = Path(__file__).parents[3] / "examples" / "tls" / "certificates.py"
Files = tuple[str, str, str]  # of the CA, the certificate and the key


def of_the_example(folder: Path) -> Files:
    runpy.run_path(str(EXAMPLE))["Authority"](folder).issue("a", ["localhost"])
    return "ca.crt", "a.crt", "a.key"


def of_the_tests(folder: Path) -> Files:
    Authority(folder).issue("a")
    return "ca.crt", "a.crt", "a.key"


def without_a_name(folder: Path) -> Files:
    Authority(folder).issue("", file="a")
    return "ca.crt", "a.crt", "a.key"


def of_auto_tls(folder: Path) -> Files:
    make_certificate(str(folder), ["localhost"], time.time() - 60, years=1)
    return "cert.pem", "cert.pem", "key.pem"


@pytest.mark.parametrize("make", [of_the_example, of_the_tests, without_a_name, of_auto_tls])
def test_a_strict_client_accepts_the_certificate(make: Callable[[Path], Files], tmp_path: Path) -> None:
    ca, cert, key = (tmp_path / name for name in make(tmp_path))
    strict = ssl.create_default_context(cafile=ca)
    strict.verify_flags |= ssl.VERIFY_X509_STRICT | ssl.VERIFY_X509_PARTIAL_CHAIN
    serving = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    serving.load_cert_chain(cert, key)
    there, back = ssl.MemoryBIO(), ssl.MemoryBIO()
    client = strict.wrap_bio(back, there, server_hostname="localhost")

    for side in (client, serving.wrap_bio(there, back, server_side=True), client):
        with contextlib.suppress(ssl.SSLWantReadError):
            side.do_handshake()

    assert client.version() == "TLSv1.3"
