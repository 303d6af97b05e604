"""The download of pip for a Python that has none, from a local index."""

import base64
import hashlib
import os
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest

from rusd.vendoring.pip_download import DownloadError, PipDownload, pip_settings
from rusd.vendoring.script import default_index

NAME, WHEEL = "pip-1.0-py3-none-any.whl", b"the wheel"
PIN = f"pip==1.0 --hash=sha256:{hashlib.sha256(WHEEL).hexdigest()}"


class Index(BaseHTTPRequestHandler):
    """An index and a proxy, which redirects the wheel to another of its host names."""

    def do_GET(self):
        self.server.logins.append(base64.b64decode(self.headers.get("Authorization", "")[6:]).decode())
        page = f'<a href="{NAME}.metadata"></a><a href="../../files/{NAME}#sha256=0"></a>'.encode()
        self.send_response(302 if "/files/" in self.path else 404 if "/missing/" in self.path else 200)
        self.send_header("Location", f"http://localhost:{self.server.server_port}/stored")
        self.end_headers()
        self.wfile.write(WHEEL if self.path.endswith("/stored") else page)


@pytest.fixture
def index(monkeypatch):
    for name in [name for name in os.environ if name.lower().endswith("_proxy")]:
        monkeypatch.delenv(name)
    with HTTPServer(("127.0.0.1", 0), Index) as server:
        server.logins, server.address = [], f"127.0.0.1:{server.server_port}"
        (thread := threading.Thread(target=server.serve_forever, args=[0.01])).start()
        yield server
        server.shutdown()
        thread.join()


def download(default="", **variables):
    return PipDownload(
        PIN, default, {"PIP_CONFIG_FILE": os.devnull, "NETRC": os.devnull} | variables
    ).content()


def test_credentials_go_only_to_their_server(index, tmp_path):
    (netrc := tmp_path / "netrc").write_text("machine 127.0.0.1 login bob password word")
    assert download(PIP_INDEX_URL=f"http://ann:a%2Fb@{index.address}/simple/") == WHEEL
    assert download(f"http://{index.address}/simple", NETRC=str(netrc)) == WHEEL
    assert index.logins == ["ann:a/b", "ann:a/b", "", "bob:word", "bob:word", ""]


@pytest.mark.parametrize("name", ["PIP_PROXY", "http_proxy", "ALL_PROXY"])
def test_the_proxy_is_used(index, monkeypatch, name):
    monkeypatch.setenv(name, proxy := f"http://{index.address}")
    assert download("http://example.invalid/simple", **{name: proxy}) == WHEEL


def test_only_the_pinned_file_is_accepted(index, tmp_path):
    offline = {"PIP_FIND_LINKS": str(tmp_path), "PIP_NO_INDEX": "1"}
    (tmp_path / NAME).write_bytes(WHEEL)
    assert download(**offline) == WHEEL
    (tmp_path / NAME).write_bytes(b"another file")
    with pytest.raises(DownloadError, match="pinned hash"):
        download(f"http://{index.address}/simple", **offline)
    assert (
        download(PIP_FIND_LINKS=str(tmp_path), PIP_EXTRA_INDEX_URL=f"http://{index.address}/simple") == WHEEL
    )


@pytest.mark.parametrize("login", ["ann:SECRET", "SECRET", "ann:SECRET/x"])
def test_a_failed_mirror_is_named_without_credentials_and_is_not_bypassed(index, login):
    with pytest.raises(DownloadError, match=f"http://{index.address}/missing") as caught:
        download(f"http://{index.address}/simple", PIP_INDEX_URL=f"http://{login}@{index.address}/missing")
    assert "SECRET" not in str(caught.value)


def test_settings_have_pips_precedence(tmp_path):
    (folder := tmp_path / ".config" / "pip").mkdir(parents=True)
    (folder / "pip.conf").write_text(
        "[install]\nindex_url = a%20\n[global]\nindex-url = b\nproxy = c\ncert = d"
    )
    settings = pip_settings({"HOME": str(tmp_path), "PIP_PROXY": "e", "PIP_CERT": ""})
    assert (settings["index-url"], settings["proxy"], settings["cert"]) == ("a%20", "e", "d")


def test_the_default_index_is_not_the_maintainers_mirror(monkeypatch):
    monkeypatch.setenv("PIP_INDEX_URL", "https://example.invalid/mirror")
    default_index.cache_clear()
    assert default_index().endswith(".org/simple")
