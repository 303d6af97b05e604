"""A release of ``cryptography`` that lacks one of OpenSSL's functions is reported when the server starts."""

import re
import subprocess
import sys
from pathlib import Path

import pytest

from rusd.rpc.net import binding
from rusd.testing.ports import free_port
from tests.support.processes import started

WITHOUT_FUNCTION = """
import runpy, sys, types
from cryptography.hazmat.bindings.openssl.binding import Binding

name, lib = sys.argv.pop(1), Binding().lib
Binding.lib = types.SimpleNamespace(**{each: getattr(lib, each) for each in dir(lib) if each != name})
runpy.run_module("rusd", run_name="__main__")
"""


def test_every_name_that_the_source_uses_is_checked():
    source = "".join(path.read_text() for path in Path(binding.__file__).parent.glob("*.py"))
    optional = set(re.findall(r'hasattr\(lib, "(\w+)"', source))
    assert set(re.findall(r"\blib\.(\w+)", source)) - optional == set(binding.NEEDED)


@pytest.mark.full
@pytest.mark.parametrize(
    ("name", "flags"),
    [
        ("X509_STORE_CTX_get0_cert", "--auto-tls --listen-client-urls"),
        ("SSL_read", "--peer-auto-tls --listen-peer-urls"),
    ],
)
def test_a_server_with_tls_says_what_to_install(name, flags, tmp_path):
    plain = [f"--listen-{side}-urls=http://127.0.0.1:0" for side in ("client", "peer")]
    arguments = [*plain, "--advertise-client-urls=https://127.0.0.1:0", *flags.split(), "https://127.0.0.1:0"]
    command = [sys.executable, "-c", WITHOUT_FUNCTION, name, f"--data-dir={tmp_path}", *arguments]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
    assert done.returncode == 1
    assert f"lacks {name}, which rusd needs for TLS" in done.stderr
    assert "pip install 'cryptography<" in done.stderr
    assert "Traceback" not in done.stderr


@pytest.mark.full
@pytest.mark.parametrize(
    "arguments",
    [
        "fault-proxy --listen http://127.0.0.1:0 --upstream https://127.0.0.1:1 --ready-file -",
        "chaos --endpoints https://127.0.0.1:1",
        "--listen-client-urls http://127.0.0.1:0 --advertise-client-urls http://127.0.0.1:0 "
        "--listen-peer-urls http://127.0.0.1:PORT --initial-advertise-peer-urls http://127.0.0.1:PORT "
        "--discovery-token token --discovery-endpoints https://127.0.0.1:1",
    ],
    ids=["fault-proxy", "chaos", "discovery"],
)
def test_a_client_with_tls_does_not_blame_the_flags(arguments, tmp_path):
    words = arguments.replace("PORT", str(free_port())).split()
    command = [sys.executable, "-c", WITHOUT_FUNCTION, "SSL_read", *words]
    with started(command, cwd=tmp_path, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as process:
        if words[0] == "fault-proxy":  # it keeps running, because its other upstreams may work
            process.stdout.readline()
            process.terminate()
        output = "".join(process.communicate(timeout=60))
    assert "lacks SSL_read, which rusd needs for TLS" in output
    assert not re.search("--cacert|--discovery-cacert|already used|Traceback", output)
