"""Flags for TLS that contradict each other, or name files that can't be used."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

import rusd
from chaos.certificates import Authority
from rusd.server.listeners import StartError
from rusd.testing import local_config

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
            {"peer_cert_allowed_cn": "a", "peer_cert_allowed_hostname": "b"},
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


async def test_a_list_of_cipher_suites_may_name_those_that_only_go_has(
    folder: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(folder)
    suites = (
        "TLS_RSA_WITH_RC4_128_SHA,TLS_ECDHE_RSA_WITH_3DES_EDE_CBC_SHA,TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256"
    )

    async with rusd.serve(local_config(**HTTPS, **PAIR, cipher_suites=suites)) as server:
        assert server.client_urls[0].startswith("https://")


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
