"""``rusd lab`` as its users see it: the page, its API, and clients with their own etcdctl."""

import json
import re
import signal
import socket
import subprocess
import sys
import urllib.request
from collections.abc import Iterator

import pytest

from rusd.teaching.lab.command import main
from rusd.testing.ports import free_port
from tests.control.test_api import Api
from tests.support.waiting import eventually
from tests.testing.clients import Client


class Running:
    """A ``rusd`` process that runs a lab."""

    def __init__(self, *arguments: str) -> None:
        command = [sys.executable, "-m", "rusd", *arguments]
        self.process = subprocess.Popen(command, stdout=subprocess.PIPE, text=True)
        assert self.process.stdout is not None
        text = ""
        while "Ctrl-C" not in text:
            line = self.process.stdout.readline()
            assert line, "the command exited"
            text += line
        found = re.search(r"(http://127\.0\.0\.1:\d+)/#token=(\w+)", text)
        assert found
        self.url, token = found.groups()
        self.api = Api(self.url, token)
        self.endpoints = re.findall(r"http://([\d.:]+)", text.partition("ENDPOINTS=")[2])


@pytest.fixture(scope="module")
def lab() -> Iterator[Running]:
    lab = Running("lab", "--members", "3")
    yield lab
    lab.process.send_signal(signal.SIGINT)
    with lab.process:  # closes the pipe
        try:
            assert lab.process.wait(20) == 0
        finally:
            lab.process.kill()


@pytest.mark.full  # needs a leader that is elected in real time
def test_clients_and_the_page_use_the_same_cluster(lab: Running) -> None:
    with Client(lab.endpoints[0]) as client:
        client.put(b"a", b"1")

    def is_answered() -> bool:
        response = lab.api("/get", {"key": "a"})
        if response == (200, {"result": {"pending": True}}):  # what the lab says after a second
            return False
        assert response == (200, {"result": {"answer": "a=1"}})
        return True

    eventually(is_answered, "the page gets a response")
    status, found = lab.api("/keys?prefix=a")
    assert (status, found["keys"][0]["value"]) == (200, "1")
    assert lab.api("/state")[1]["speed"] == 1


def test_events_start_with_the_current_state(lab: Running) -> None:
    request = urllib.request.Request(lab.url + "/events", headers=lab.api.headers)
    with urllib.request.urlopen(request, timeout=20) as response:
        first = json.loads(response.readline().removeprefix(b"data: "))
    assert first["reset"]
    assert [member["name"] for member in first["recording"]["members"]] == ["member1", "member2", "member3"]
    assert {event["member"] for event in first["events"] if event["kind"] == "log"} == {1, 2, 3}


def test_the_page_and_the_code_need_no_token(lab: Running) -> None:
    with urllib.request.urlopen(lab.url + "/", timeout=20) as response:
        assert b"<html" in response.read()
        assert "frame-ancestors 'none'" in response.headers["Content-Security-Policy"]
    with urllib.request.urlopen(lab.url + "/code/rusd/raft/node.py", timeout=20) as response:
        assert b'<li id="L1">' in response.read()


@pytest.mark.parametrize(
    "path",
    [
        "rusd/../setup.py",
        "rusd/%2e%2e/setup.py",
        "/etc/passwd",
        "setup.py",
        "rusd/py.typed",
        "rusd/x.py",
        "rusd/%00.py",
    ],
)
def test_only_rusds_source_files_are_served(lab: Running, path: str) -> None:
    assert lab.api(f"/code/{path}")[0] == 404


def test_other_pages_and_requests_without_the_token_are_rejected(lab: Running) -> None:
    assert lab.api("/heal", {}, Origin="http://evil.example")[0] == 403
    problem = "the API does not accept the host name 'evil.example'; use localhost"
    assert lab.api("/heal", {}, Host="evil.example") == (421, problem)
    assert Api(lab.url, "wrong")("/heal", {})[0] == 401
    assert Api(lab.url, "wrong")("/events")[0] == 401


def test_invalid_commands_are_explained(lab: Running) -> None:
    assert lab.api("/kill", {"member": 9}) == (400, "there is no member 9: the members are 1 to 3")
    assert lab.api("/cut", {}) == (400, "the argument 'from' is missing")
    assert "POST /kill" in lab.api("/destroy", {})[1]
    assert lab.api("/rule", {"breaks": "\ud800"})[1].startswith("there is no rule ?; the rules are: ")
    assert lab.api("/speed", {"factor": 10**400}) == (400, f"factor must be a finite number, not {10**400}")


def test_an_invalid_size_is_rejected(capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit, match="2"):
        main(["--members", "0"])
    assert "--members must be between 1 and 9, not 0" in capsys.readouterr().err


def test_a_client_port_that_is_taken_is_named(capsys: pytest.CaptureFixture[str]) -> None:
    with socket.create_server(("127.0.0.1", free_port())) as taken:
        port = taken.getsockname()[1]
        assert main(["--client-port", str(port)]) == 1
    assert capsys.readouterr().err == (
        f"Error: member1 can't listen on port {port}: Address already in use."
        " Choose another --client-port, or omit it.\n"
    )
