"""``tls=True`` and ``auth=True``."""

import json
import os
import ssl
import subprocess
import urllib.request
from pathlib import Path
from typing import Any

import pytest

from rusd.testing import Cluster, Etcd
from tests.control.test_api import Api
from tests.support.tools import PATIENT_LOGIN, etcd_binary
from tests.test_cli import Running


def version(url: str, context: ssl.SSLContext) -> str:
    with urllib.request.urlopen(f"{url}/version", context=context, timeout=60) as response:
        return str(json.load(response)["etcdserver"])


@pytest.mark.full
@pytest.mark.parametrize("kind", [Etcd, Cluster])
def test_etcdctl_needs_nothing_but_the_variables(kind: Any) -> None:
    etcdctl = etcd_binary("etcdctl")
    with kind(tls=True, auth=True) as etcd:
        worker = etcd.address_for("worker")
        etcd.restart()
        for env in etcd.env, worker.env:
            assert env["ETCDCTL_ENDPOINTS"].startswith("https://")
            variables = os.environ | PATIENT_LOGIN | env
            subprocess.run([etcdctl, "put", "a", "1"], env=variables, check=True, timeout=60)
        assert etcd.calls_matching("write", client="worker") == ["KV/Put"]
    assert not os.path.exists(etcd.ca_file)


def test_a_client_certificate_is_needed_only_if_the_server_requires_it() -> None:
    with Etcd(tls=True) as etcd:
        context = ssl.create_default_context(cafile=etcd.ca_file)
        context.verify_flags |= ssl.VERIFY_X509_STRICT
        assert version(etcd.url, context).startswith("3.")
    with Etcd(tls=True, client_cert_auth=True) as etcd:
        context = ssl.create_default_context(cafile=etcd.ca_file)
        with pytest.raises(OSError):  # noqa: PT011 - an alert or a reset, whichever comes first
            version(etcd.url, context)
        context.load_cert_chain(etcd.cert_file, etcd.key_file)
        assert version(etcd.url, context).startswith("3.")


def test_the_proxy_logs_in_for_its_commands_again_after_a_restart(tmp_path: Path) -> None:
    with Etcd(auth=True) as etcd:
        flags = (f"--upstream={etcd.url}", "--listen=http://127.0.0.1:0", f"--user=root:{etcd.password}")
        proxy = Running(tmp_path, "fault-proxy", *flags)
        try:
            api = Api(proxy.ready["control_url"], proxy.ready["control_token"])
            assert api("/compact", {}) == (200, {"result": 1})
            saved = api("/checkpoint", {})[1]["result"]
            etcd.restart()
            etcd.put("a", "1")
            assert api("/restore", {"checkpoint": saved}) == (200, {"result": 1})
            assert "can't restart it" in api("/restart", {})[1]
        finally:
            proxy.kill()


def test_a_plain_server_has_no_credentials_and_auth_must_be_a_bool() -> None:
    etcd = Etcd()
    assert (etcd.ca_file, etcd.cert_file, etcd.key_file, etcd.user, etcd.password) == (None,) * 5
    with pytest.raises(TypeError, match="auth must be True or False, not 'alice'"):
        Etcd(auth="alice")
