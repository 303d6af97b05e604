"""A release of ``cryptography`` that lacks one of OpenSSL's functions is reported when the server starts."""

import re
import subprocess
import sys
from pathlib import Path

import pytest

from rusd.rpc.net import binding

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
