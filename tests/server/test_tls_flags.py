"""TLS flags that contradict each other, have no effect, or name files that can't be used."""

import os
import subprocess
import sys
import time
from pathlib import Path
from typing import Any

import pytest
from cryptography import x509

import rusd
from rusd.rpc.net.self_signed import make_certificate
from rusd.server.listeners import StartError
from rusd.testing import ListSink, local_config, make_environment
from rusd.testing.certificates import Authority
from tests.support.inprocess import running

HTTPS = {"listen_client_urls": "https://127.0.0.1:0", "advertise_client_urls": "https://127.0.0.1:1"}
PAIR = {"cert_file": "server.crt", "key_file": "server.key"}
PEERS = {"listen_peer_urls": "https://127.0.0.1:0"}


@pytest.fixture(scope="module")
def folder(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("tls")
    authority = Authority(folder)
    for name in ("server", "other"):
        authority.issue(name)
    return folder


@pytest.mark.parametrize(
    ("flags", "reason"),
    [
        (HTTPS, "must be provided for client url https://127.0.0.1:"),
        (PEERS, "KeyFile and CertFile are not presented"),
        ({"listen_metrics_urls": "https://127.0.0.1:0"}, "must be provided for metrics secure url"),
        ({"cert_file": "server.crt"}, "KeyFile and CertFile must both be present"),
        (
            {"peer_client_key_file": "x"},
            "ClientKeyFile and ClientCertFile must both be present or both absent",
        ),
        (HTTPS | PAIR | {"cert_file": "none"}, "open none: no such file or directory"),
        (HTTPS | PAIR | {"key_file": "other.key"}, "tls: private key does not match public key"),
        (HTTPS | PAIR | {"trusted_ca_file": "server.key"}, "server.key: no CA certificate in PEM format"),
        (HTTPS | PAIR | {"cert_file": "server.key"}, "server.key: tls: failed to find any certificate"),
        (HTTPS | PAIR | {"key_file": "server.crt"}, "server.crt: tls: failed to find any private key"),
        ({"cipher_suites": "NOPE"}, 'unexpected TLS cipher suite "NOPE"'),
        (
            HTTPS | PAIR | {"cipher_suites": "TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384"},
            "is missing an HTTP/2-required AES_128_GCM_SHA256 cipher",
        ),
        (
            PAIR | {"client_cert_allowed_cn": "a", "client_cert_allowed_hostname": "b"},
            'exclusive (cns=["a"], hostnames=["b"])',
        ),
        (HTTPS | {"auto_tls": True, "self_signed_cert_validity": 0}, "must be greater than 0"),
    ],
)
async def test_the_server_says_what_is_wrong(
    flags: dict[str, Any], reason: str, folder: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(folder)
    with pytest.raises(StartError) as caught:
        async with rusd.serve(local_config(**flags)):
            pass

    assert reason in str(caught.value)


async def test_cipher_suites_that_only_go_supports_may_be_listed(
    folder: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(folder)
    suites = (
        "TLS_RSA_WITH_RC4_128_SHA,TLS_ECDHE_RSA_WITH_3DES_EDE_CBC_SHA,TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256"
    )

    async with rusd.serve(local_config(**HTTPS, **PAIR, cipher_suites=suites)) as server:
        assert server.client_urls[0].startswith("https://")


async def warnings_of_start(**flags: Any) -> list[dict[str, Any]]:
    sink = ListSink()
    async with rusd.serve(local_config(log_level="warn", **flags), make_environment(log_sink=sink)):
        return sink.events()


@pytest.mark.parametrize(
    ("more", "advice"),
    [
        ({}, "--{prefix}trusted-ca-file"),
        ({"trusted_ca_file": "server.crt"}, None),
        ({"client_cert_auth": True}, None),
        (
            {"trusted_ca_file": "server.crt", "auto_tls": True, "cert_file": "", "key_file": ""},
            "instead of --{prefix}auto-tls",
        ),
    ],
)
@pytest.mark.parametrize(
    "flag",
    [
        "client-cert-allowed-hostname",
        "client-cert-allowed-cn",
        "client-crl-file",
        "peer-cert-allowed-hostname",
        "peer-cert-allowed-cn",
        "peer-crl-file",
    ],
)
async def test_a_rule_for_certificates_that_are_never_requested_causes_a_warning(
    flag: str, more: dict[str, Any], advice: str | None, folder: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(folder)
    urls, prefix = (PEERS, "peer-") if flag.startswith("peer") else (HTTPS, "")
    given = {prefix + name: value for name, value in (PAIR | more).items()} | {flag: "a"}

    lines = await warnings_of_start(**urls, **{name.replace("-", "_"): given[name] for name in given})

    found = [line for line in lines if f"--{flag} " in line["msg"]]
    if advice is None:
        assert found == []
    else:
        (line,) = found
        assert advice.format(prefix=prefix) in line["advice"]


@pytest.mark.parametrize("days_old", [364, 366])
@pytest.mark.parametrize(
    ("endpoint", "flags"), [("client", HTTPS | {"auto_tls": True}), ("peer", PEERS | {"peer_auto_tls": True})]
)
async def test_a_generated_certificate_that_has_expired_is_kept_with_a_warning(
    endpoint: str, flags: dict[str, Any], days_old: int, tmp_path: Path
) -> None:
    kept = tmp_path / "fixtures" / endpoint
    kept.mkdir(parents=True)
    make_certificate(str(kept), ["127.0.0.1"], time.time() - days_old * 86400, 1)
    before = (kept / "cert.pem").read_bytes()

    lines = await warnings_of_start(data_dir=str(tmp_path), **flags)

    expired = [line["cert"] for line in lines if "expired" in line["msg"]]
    assert expired == [str(kept / "cert.pem")] * (days_old > 365)
    assert (kept / "cert.pem").read_bytes() == before


@pytest.mark.parametrize(
    ("path", "added"), [("a.sock", ["a.sock"]), ("localhost:1", []), ("./a", []), ("a..b", []), ("é", [])]
)
async def test_a_generated_certificate_has_the_name_of_a_socket_if_that_is_a_host_name(
    path: str, added: list[str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    urls = dict.fromkeys(HTTPS, f"unixs://{path}")

    await warnings_of_start(data_dir="data", auto_tls=True, **urls)

    certificate = x509.load_pem_x509_certificate((tmp_path / "data/fixtures/client/cert.pem").read_bytes())
    names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    assert [name.value for name in names] == ["localhost", *added]


async def test_a_damaged_generated_certificate_is_named_in_the_error(tmp_path: Path) -> None:
    kept = tmp_path / "fixtures" / "client"
    kept.mkdir(parents=True)
    make_certificate(str(kept), ["127.0.0.1"], time.time(), 1)
    (kept / "cert.pem").write_text("-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n")

    with pytest.raises(StartError, match=r"cert\.pem"):
        await warnings_of_start(data_dir=str(tmp_path), auto_tls=True, **HTTPS)


@pytest.mark.parametrize("flags", [HTTPS | {"auto_tls": True}, PEERS | {"peer_auto_tls": True}])
async def test_only_the_owner_can_enter_the_folders_of_a_generated_certificate(
    flags: dict[str, Any], tmp_path: Path
) -> None:
    mask = os.umask(0o022)
    try:
        await warnings_of_start(data_dir=str(tmp_path / "new" / "data"), **flags)
    finally:
        os.umask(mask)

    assert (tmp_path / "new" / "data" / "fixtures").is_dir()
    assert {path.stat().st_mode & 0o777 for path in tmp_path.rglob("*") if path.is_dir()} == {0o700}


def test_a_server_without_tls_does_not_import_its_libraries() -> None:
    code = """
import sys, trio, rusd, rusd.testing
async def main():
    async with rusd.serve(rusd.testing.local_config()):
        print(*sys.modules)
trio.run(main)
"""
    modules = subprocess.run(
        [sys.executable, "-c", code], capture_output=True, text=True, check=True, timeout=100
    ).stdout.split()

    assert "rusd.rpc.net.tls" in modules
    assert not {"OpenSSL", "cryptography", "rusd.rpc.x509"} & set(modules)


async def test_without_a_certificate_both_allowlists_may_have_an_empty_item() -> None:
    async with running(peer_cert_allowed_cn=[""], peer_cert_allowed_hostname=[""]) as etcd:
        assert await etcd.put(b"k")
