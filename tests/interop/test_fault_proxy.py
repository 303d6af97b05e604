"""The faults of ``rusd fault-proxy`` in front of a real etcd, as etcdctl sees them."""

import base64
import json
import re
import subprocess
import urllib.error
import urllib.request
from collections.abc import Iterator
from pathlib import Path

import attrs
import pytest

from rusd.testing.certificates import Authority
from tests.control.test_api import Api
from tests.interop.conftest import ROOT
from tests.interop.etcdctl import Etcdctl
from tests.support.processes import Server
from tests.support.tools import etcd_binary, program
from tests.support.waiting import eventually
from tests.test_cli import Running

pytestmark = pytest.mark.interop


@attrs.frozen
class Target:
    """What :class:`Etcdctl` needs of a server."""

    target: str


@pytest.fixture(params=["http", "https"])
def proxy(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Running]:
    """A proxy without TLS, whose etcd may require certificates."""
    server_flags, proxy_flags = [], ["--listen=http://127.0.0.1:0"]
    if request.param == "https":
        authority = Authority(tmp_path)
        issued = authority.issue("etcd")
        cert, key, ca = f"{issued.cert}", f"{issued.key}", f"{authority.cert}"
        server_flags = [
            "--client-cert-auth",
            f"--trusted-ca-file={ca}",
            f"--cert-file={cert}",
            f"--key-file={key}",
        ]
        proxy_flags += [f"--cacert={ca}", f"--cert={cert}", f"--key={key}"]
    with Server("etcd", tmp_path, server_flags, sync=False, secure=request.param == "https") as etcd:
        proxy = Running(tmp_path, "fault-proxy", f"--upstream={etcd.url}", *proxy_flags)
        try:
            yield proxy
        finally:
            proxy.kill()


@pytest.fixture
def api(proxy: Running) -> Api:
    return Api(proxy.ready["control_url"], proxy.ready["control_token"])


@pytest.fixture
def etcdctl(proxy: Running, tmp_path: Path) -> Iterator[Etcdctl]:
    target = Target(proxy.ready["client_urls"][0].removeprefix("http://"))
    etcdctl = Etcdctl(target, tmp_path)  # type: ignore[arg-type]
    yield etcdctl
    etcdctl.stop()


def test_calls_fail_and_lose_their_responses(api: Api, etcdctl: Etcdctl) -> None:
    api("/fail", {"method": "KV/Put", "error": "too many requests"})
    refused = etcdctl.run("put", "k", "1")
    assert (refused.status, "etcdserver: too many requests" in refused.stderr) == (1, True)
    assert etcdctl.run("get", "k").stdout == ""
    api("/fail", {"method": "KV/Put", "error": "request timed out", "applied": True})
    unclear = etcdctl.run("put", "k", "2")
    assert (unclear.status, "etcdserver: request timed out" in unclear.stderr) == (1, True)
    assert etcdctl.run("get", "k").stdout == "k\n2"

    def times_out(*arguments: str) -> bool:
        """Return whether the call has reached the proxy.  On a slow machine, it can time out before that."""
        api("/clear-calls", {})
        silent = etcdctl.run("--command-timeout=0.3s", *arguments)
        assert (silent.status, "context deadline exceeded" in silent.stderr) == (1, True)
        return any(call["method"].startswith("KV/") for call in api("/calls")[1])

    api("/drop-answer", {"method": "KV/Put", "times": None})
    eventually(lambda: times_out("put", "k", "3") and etcdctl.run("get", "k").stdout == "k\n3", "the write")
    api("/delay", {"method": "KV/Range", "seconds": 3600, "times": None})
    eventually(lambda: times_out("get", "k"), "the read")


def test_the_quota_is_full_until_the_alarm_is_disarmed(api: Api, etcdctl: Etcdctl) -> None:
    assert api("/fill-quota", {}) == (200, {})
    assert "database space exceeded" in etcdctl.run("put", "k", "1").stderr
    assert etcdctl.run("alarm", "disarm").status == 0
    assert etcdctl.run("put", "k", "1").status == 0


def test_old_revisions_are_compacted(api: Api, etcdctl: Etcdctl) -> None:
    for value in "12":
        etcdctl.run("put", "k", value)
    assert etcdctl.run("get", "k", "--rev=2").stdout == "k\n1"
    assert api("/compact", {}) == (200, {"result": 3})
    assert "required revision has been compacted" in etcdctl.run("get", "k", "--rev=2").stderr


@pytest.mark.parametrize("error", ["no leader", "required revision has been compacted"])
def test_watches_break(api: Api, etcdctl: Etcdctl, error: str) -> None:
    etcdctl.run("put", "k", "1")
    watch = etcdctl.background("watch", "k", "--rev=2")
    assert watch.wait_for_lines(3)[:3] == ["PUT", "k", "1"]
    assert api("/break-watches", {"error": error}) == (200, {"result": 1})
    assert error in " ".join(watch.wait_for_lines(4))


def test_http_requests_are_forwarded(proxy: Running, etcdctl: Etcdctl) -> None:
    url = proxy.ready["client_urls"][0]
    with urllib.request.urlopen(f"{url}/version", timeout=60) as response:
        assert json.load(response)["etcdserver"] == "3.7.5"
    key = {"key": base64.b64encode(b"k").decode()}
    with urllib.request.urlopen(f"{url}/v3/watch", json.dumps({"create_request": key}).encode(), 60) as watch:
        assert json.loads(watch.readline())["result"]["created"]
        etcdctl.run("put", "k", "1")
        assert json.loads(watch.readline())["result"]["events"][0]["kv"]["version"] == "1"
    with pytest.raises(urllib.error.HTTPError, match="404") as refusal:
        urllib.request.urlopen(f"{url}/nothing", timeout=60)
    refusal.value.close()


def test_everything_else_is_forwarded(etcdctl: Etcdctl, tmp_path: Path) -> None:
    assert etcdctl.run("put", "large", stdin="x" * 1_000_000).status == 0
    assert len(etcdctl.run("get", "large", "--print-value-only").stdout) == 1_000_000
    assert "request is too large" in etcdctl.run("put", "large", stdin="x" * 1_600_000).stderr
    assert etcdctl.run("snapshot", "save", str(tmp_path / "snapshot")).status == 0
    assert etcdctl.run("lock", "name", "true").status == 0
    etcdctl.remember("lease", r"lease (\w+) granted", "lease", "grant", "60")
    assert "keepalived" in etcdctl.run("lease", "keep-alive", "--once", "${lease}").stdout
    for command in (("user", "add", "root:secret"), ("auth", "enable")):
        assert etcdctl.run(*command).status == 0
    assert etcdctl.run("get", "large").status == 1
    assert etcdctl.run("--user=root:secret", "get", "large", "--keys-only").stdout.strip() == "large"


def test_the_commands_in_the_documentation_work(proxy: Running, tmp_path: Path) -> None:
    program("curl")
    page = (ROOT / "docs" / "testing" / "other-languages.md").read_text()
    page = page.partition("## In front of a real etcd")[2]
    page += (ROOT / "docs/reference/testing/real-etcd.md").read_text().partition("### Stale reads")[2]
    script = "".join(re.findall(r"^    ((?:export|proxy=|curl|etcdctl).*\n)", page, re.MULTILINE))
    script = script.replace("http://127.0.0.1:2381", proxy.ready["client_urls"][0])
    script = script.replace("http://127.0.0.1:2390", proxy.ready["control_url"])
    script = script.replace("Bearer secret", f"Bearer {proxy.ready['control_token']}")
    script = re.sub(r"\betcdctl\b", str(etcd_binary("etcdctl")), script)
    done = subprocess.run(
        ["sh", "-eu", "-c", script], capture_output=True, text=True, timeout=60, check=False, cwd=tmp_path
    )
    assert done.returncode == 0, done
    assert re.sub(r"\{.*?\}", "", done.stdout) == "greeting\nhello\n" + "OK\nnews\nold\n" * 2
