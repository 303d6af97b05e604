"""The JSON gateway with third-party clients: etcd3gw's test suite, and a web page in Chromium."""

from __future__ import annotations

import json
import os
import subprocess
import time
import urllib.request
from base64 import b64encode
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from chaos.ports import free_ports
from tests.interop.conftest import RUN_SECONDS, run
from tests.support.prepare import ETCD3GW, RUSD_AND_ETCD3GW, python_with
from tests.support.processes import Server
from tests.support.tools import program

pytestmark = pytest.mark.interop


PAGE = """
window.lines = [];
const socket = new WebSocket(arguments[0]);
socket.onopen = () => socket.send(JSON.stringify({create_request: {key: btoa("greeting")}}));
socket.onmessage = (message) => window.lines.push(JSON.parse(message.data).result);
"""


@pytest.mark.long
def test_the_suite_of_etcd3gw_passes(server: Server) -> None:
    port = str(server.host_and_port[1])
    variables = {"TOOZ_TEST_HTTP_URL": server.url, "TOOZ_TEST_ETCD_PORT": port}
    variables["PYTEST_ADDOPTS"] = (
        ""  # the options of this pytest may need plugins that the other one doesn't have
    )
    done = subprocess.run(
        [python_with(ETCD3GW), "-m", "pytest", "-q", "-p", "no:cacheprovider", "--pyargs", "etcd3gw.tests"],
        env=os.environ | variables,
        cwd=server.data_dir.parent,
        capture_output=True,
        text=True,
        timeout=RUN_SECONDS,
        check=False,
    )
    assert done.returncode == 0, done.stdout
    assert "skipped" not in done.stdout


def test_etcd3gw_watches_large_values_and_a_long_backlog(server: Server) -> None:
    driver = Path(__file__).parent / "python/drive_etcd3gw.py"
    command = [python_with(RUSD_AND_ETCD3GW), driver, *server.host_and_port]
    assert run([*map(str, command)]) == ["big values"]


class Browser:
    """A headless Chromium, controlled over the WebDriver protocol."""

    def __init__(self, port: int) -> None:
        self._url = f"http://127.0.0.1:{port}/session"
        flags = ["--headless=new", "--no-sandbox", "--disable-gpu", "--disable-dev-shm-usage"]
        options = {"binary": program("chromium"), "args": flags}
        capabilities = {"alwaysMatch": {"goog:chromeOptions": options}}
        self._url += "/" + self._post("", {"capabilities": capabilities})["sessionId"]

    def open(self, url: str) -> None:
        self._post("/url", {"url": url})

    def run(self, script: str, *arguments: Any) -> Any:
        return self._post("/execute/sync", {"script": script, "args": arguments})

    def close(self) -> None:
        request = urllib.request.Request(self._url, method="DELETE")
        urllib.request.urlopen(request, timeout=RUN_SECONDS).close()

    def _post(self, path: str, body: object) -> Any:
        request = urllib.request.Request(self._url + path, json.dumps(body).encode())
        with urllib.request.urlopen(request, timeout=RUN_SECONDS) as response:
            return json.load(response)["value"]


@pytest.fixture
def browser(tmp_path: Path) -> Iterator[Browser]:
    (port,) = free_ports(1)
    driver = subprocess.Popen([program("chromedriver"), f"--port={port}"], stdout=subprocess.DEVNULL)
    try:
        wait_for(lambda: is_ready(port))
        browser = Browser(port)
        yield browser
        browser.close()
    finally:
        driver.terminate()
        driver.wait()


def is_ready(port: int) -> bool:
    try:
        with urllib.request.urlopen(f"http://127.0.0.1:{port}/status", timeout=60) as response:
            return bool(json.load(response)["value"]["ready"])
    except OSError:
        return False


def wait_for(condition: Any) -> None:
    deadline = time.monotonic() + 60
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.05)


@pytest.mark.long  # because of Chromium, which CI would have to install each time
def test_a_web_page_sees_each_event_when_it_happens(server: Server, browser: Browser) -> None:
    browser.open(f"{server.url}/version")  # Chromium lets only local pages reach local servers
    browser.run(PAGE, server.url.replace("http", "ws") + "/v3/watch")
    wait_for(lambda: browser.run("return window.lines.length") == 1)
    assert browser.run("return window.lines[0].created") is True
    for number, text in enumerate((b"hello", b"good bye"), 2):
        put = {"key": b64encode(b"greeting").decode(), "value": b64encode(text).decode()}
        urllib.request.urlopen(f"{server.url}/v3/kv/put", json.dumps(put).encode(), timeout=60).close()
        wait_for(lambda expected=number: browser.run("return window.lines.length") == expected)
        value = browser.run("return atob(window.lines.at(-1).events[0].kv.value)")
        assert value == text.decode()
