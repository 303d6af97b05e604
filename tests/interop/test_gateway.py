"""The JSON gateway with third-party clients: etcd3gw's test suite, and a web page in Chromium."""

import json
import os
import subprocess
import urllib.request
from base64 import b64encode
from pathlib import Path

import pytest
lazy from playwright.sync_api import Page

from tests.interop.conftest import RUN_SECONDS, run
from tests.support.prepare import ETCD3GW, RUSD_AND_ETCD3GW, python_with
from tests.support.processes import Server

pytestmark = pytest.mark.interop


PAGE = """(url) => {
  window.lines = [];
  const socket = new WebSocket(url);
  socket.onopen = () => socket.send(JSON.stringify({create_request: {key: btoa("greeting")}}));
  socket.onmessage = (message) => window.lines.push(JSON.parse(message.data).result);
}"""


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


def test_a_web_page_sees_each_event_when_it_happens(server: Server, tab: Page) -> None:
    tab.goto(f"{server.url}/version")  # Chromium lets only local pages reach local servers
    tab.evaluate(PAGE, server.url.replace("http", "ws") + "/v3/watch")
    tab.wait_for_function("() => lines.length === 1")
    assert tab.evaluate("lines[0].created") is True
    for number, text in enumerate((b"hello", b"good bye"), 2):
        put = {"key": b64encode(b"greeting").decode(), "value": b64encode(text).decode()}
        urllib.request.urlopen(f"{server.url}/v3/kv/put", json.dumps(put).encode(), timeout=60).close()
        tab.wait_for_function("(number) => lines.length === number", arg=number)
        assert tab.evaluate("atob(lines.at(-1).events[0].kv.value)") == text.decode()
