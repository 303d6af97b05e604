"""Run h2spec, the HTTP/2 conformance test, in strict mode, with the exact list of failures and their
reasons.

h2spec was written for RFC 7540.  RFC 9113 withdrew one rule, so these cases fail on purpose:

``DEPENDS_ON_ITSELF``  RFC 7540 §5.3.1 made a stream that depends on itself a stream error.  RFC 9113 §5.3
    deprecates priorities, and an endpoint that doesn't use them ignores their content (§5.3.2).

Against a whole server, three more cases fail:

``WANTS_CONTENT``  h2spec waits for DATA in the response to its GET of a page.  gRPC answers a wrong method
    with headers alone, like any error.  The same cases pass against the bare engine, which sends content.
``OTHER_PREFACE``  A connection that doesn't start like HTTP/2 is treated as HTTP/1.1, which the same port
    speaks.  It gets "400 Bad Request" before it is closed, and h2spec can't read that.
"""

import socket
import subprocess
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import Any
from xml.etree import ElementTree

import pytest
import trio

from rusd.base.logs import make_logger
from rusd.environment import RealClock, SocketTransport
from rusd.rpc.http2 import Connection, Role, Settings
from rusd.rpc.net import ConnectionLimits
from rusd.rpc.net.link import Link
from rusd.rpc.net.timer import Timer
from rusd.testing import ListSink
from tests.support.prepare import go_program
from tests.support.processes import Server, kind_under_test

pytestmark = pytest.mark.interop

MODULE = Path(__file__).parent / "h2spec"
RUN_SECONDS = 300.0
CASES = 146
NEED_CONTENT = 5  # cases that it skips if responses have no content, or no stream limit is announced

DEPENDS_ON_ITSELF = {
    ("http2/5.3.1", "Sends HEADERS frame that depend on itself"),
    ("http2/5.3.1", "Sends PRIORITY frame that depend on itself"),
}
WANTS_CONTENT = {
    ("generic/2", "Sends a WINDOW_UPDATE frame on half-closed (remote) stream"),
    ("generic/2", "Sends a PRIORITY frame on half-closed (remote) stream"),
}
OTHER_PREFACE = {("http2/3.5", "Sends invalid connection preface")}


@pytest.fixture
def h2spec() -> Path:
    return Path(go_program(MODULE, "github.com/summerwind/h2spec/cmd/h2spec"))


def failures(binary: Path, port: int, report: Path) -> tuple[int, int, set[tuple[str, str]]]:
    """Run all cases; return their number, how many were skipped, and section and title of the failed ones."""
    command = [binary, "-h", "127.0.0.1", "-p", str(port), "--strict", "-o", "2", "-j", str(report)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=RUN_SECONDS, check=False)
    assert report.exists(), done.stdout + done.stderr
    cases = list(ElementTree.parse(report).iter("testcase"))
    failed = {
        (case.get("package", ""), case.get("classname", ""))
        for case in cases
        if case.find("failure") is not None or case.find("error") is not None
    }
    skipped = sum(case.find("skipped") is not None for case in cases)
    return len(cases), skipped, failed


class MinimalServer:
    """The engine with a minimal server on top: each request gets headers, content and trailers."""

    def __init__(self) -> None:
        self.http2 = Connection(Role.SERVER, self, Settings(max_concurrent_streams=100))

    def receive(self, data: bytes, max_frames: int) -> bool:
        return self.http2.receive(data, max_frames)

    def on_headers(self, stream_id: int, headers: Sequence[tuple[bytes, bytes]], end_stream: bool) -> None:
        if end_stream:
            self.http2.sender.send_headers(stream_id, [(b":status", b"200")])
            self.http2.sender.send_data(stream_id, b"content")
            self.http2.sender.send_headers(stream_id, [(b"grpc-status", b"0")], end_stream=True)

    def on_data(self, stream_id: int, data: bytes, end_stream: bool) -> None:
        self.http2.acknowledge(stream_id, len(data))
        self.on_headers(stream_id, [], end_stream)

    def __getattr__(self, name: str) -> Any:
        """Ignore all other events, and the end of the connection."""
        if not name.startswith(("on_", "lost")):
            raise AttributeError(name)
        return lambda *_: None


async def serve_all(listener: Any) -> None:
    clock = RealClock()
    log = make_logger(ListSink(), clock)
    timer = Timer(clock, log)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(timer.run)
        while True:
            channel = await listener.accept()
            link = Link(
                channel,
                MinimalServer(),
                nursery,
                clock=clock,
                deadlines=timer.deadlines,
                limits=ConnectionLimits(goodbye_timeout=0.1),
                log=log,
            )
            nursery.start_soon(link.run)


async def test_the_engine_fails_only_the_rules_that_the_rfc_withdrew(h2spec: Path, tmp_path: Path) -> None:
    listener = await SocketTransport().listen("127.0.0.1", 0)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(serve_all, listener)
        count, skipped, failed = await trio.to_thread.run_sync(
            partial(failures, h2spec, listener.address[1], tmp_path / "report.xml")
        )
        nursery.cancel_scope.cancel()
    listener.close()
    assert (count, skipped) == (CASES, 0)
    assert failed == DEPENDS_ON_ITSELF


def test_a_server_also_fails_the_cases_affected_by_grpc_and_the_shared_port(
    h2spec: Path, tmp_path: Path
) -> None:
    with Server(kind_under_test(), tmp_path) as server:
        count, skipped, failed = failures(h2spec, server.host_and_port[1], tmp_path / "report.xml")
        with socket.create_connection(server.host_and_port):
            pass  # it still serves
    assert (count, skipped) == (CASES, NEED_CONTENT)
    assert failed == DEPENDS_ON_ITSELF | WANTS_CONTENT | OTHER_PREFACE
