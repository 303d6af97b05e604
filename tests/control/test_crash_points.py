"""Crash points: gofail's language, its HTTP interface, and a process that dies."""

import contextlib
import http.client
import re
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import attrs
import pytest
import trio

import rusd
from chaos.faults import crash_point
from rusd.control.crash_points import PANIC_STATUS, POINTS, CrashPoints, parse_list, points_of_process
from rusd.control.gofail import serve_gofail
from rusd.testing.ports import free_port
from rusd.testing.process import ServerProcess, this_rusd

POINT = "walBeforeSync"
Ask = Callable[..., tuple[int, str]]


def ask(port: int, method: str, path: str, body: str = "", **headers: str) -> tuple[int, str]:
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, timeout=120)) as connection:
        connection.request(method, path, body, headers)
        response = connection.getresponse()
        return response.status, response.read().decode()


@pytest.fixture
def gofail() -> Iterator[Ask]:
    with serve_gofail(":0", CrashPoints()) as server:
        host, port = server.socket.getsockname()
        assert host == "127.0.0.1"
        yield lambda *arguments, **headers: ask(port, *arguments, **headers)
        server.shutdown()


@pytest.mark.parametrize(
    ("terms", "expected"),
    [
        ("panic", [POINT] * 4),
        ('panic("text")', [POINT] * 4),
        ("1*sleep(100)", [0.1]),
        ('2*off->1*sleep("1.5s")->panic', [1.5, POINT]),
        ("0.0%panic->100.0%2*sleep(1)\n", [0.001, 0.001]),
        ("return", []),
    ],
)
def test_terms_mean_the_same_as_in_gofail(terms: str, expected: list[object]) -> None:
    happened: list[object] = []
    points = CrashPoints(happened.append, happened.append)
    points.enable({POINT: terms})
    for _ in range(4):
        points.reach(POINT)
        points.reach("walAfterSync")
    assert happened == expected


@pytest.mark.parametrize(
    "terms", ["", "die", "break", "panic->", "panicpanic", "sleep", 'sleep("x")', 'sleep("-1s")', "-1*panic"]
)
def test_invalid_terms_change_nothing(terms: str) -> None:
    points = CrashPoints()
    with pytest.raises(ValueError, match=r"cannot read|sleep|duration"):
        points.enable({"walAfterSync": "off", POINT: terms})
    assert points.setting("walAfterSync") is None


def test_invalid_names_and_lists_are_explained() -> None:
    with pytest.raises(ValueError, match="similar ones are: walBeforeSync"):
        CrashPoints().crash_at("walBeforeSink")
    with pytest.raises(ValueError, match="POINT=TERMS"):
        parse_list(POINT)


def test_the_server_reaches_exactly_the_documented_points() -> None:
    root = Path(__file__).parents[2]
    parts = ("member", "server", "api")
    source = "".join(path.read_text() for part in parts for path in (root / "rusd" / part).rglob("*.py"))
    calls = re.findall(r"(?:(?:reach|_point|_pass)\(|yield |iter\(\[)(\"[a-z]+[A-Z].*)", source)
    assert {name for call in calls for name in re.findall(r'"(\w+)"', call)} == set(POINTS)
    assert set(POINTS) <= set(
        re.findall(r"`(\w+)`", (root / "docs/reference/testing/crash-points.md").read_text())
    )
    assert {name for names in crash_point.POINTS.values() for name in names} <= set(POINTS)


def test_a_point_is_set_read_and_removed(gofail: Ask) -> None:
    assert gofail("GET", f"/{POINT}")[0] == 404
    assert gofail("PUT", f"/{POINT}", "sleep(5)") == (204, "")
    assert gofail("GET", f"/{POINT}") == (200, "sleep(5)\n")
    assert gofail("GET", f"/{POINT}/count") == (200, "0")
    assert gofail("PUT", "/failpoints", "raftAfterSave=off;walAfterSync=print")[0] == 204
    listed = gofail("GET", "/")[1].splitlines()
    assert {f"{POINT}=sleep(5)", "raftAfterSave=off", "raftBeforeSave="} < set(listed)
    assert [gofail("DELETE", f"/{POINT}")[0] for _ in range(2)] == [204, 400]


def test_invalid_requests_are_rejected(gofail: Ask) -> None:
    assert gofail("PUT", "/nowhere", "panic")[0] == 400
    assert gofail("GET", "/nowhere/count")[0] == 404
    assert gofail("POST", f"/{POINT}", "panic")[0] == 405
    assert gofail("PUT", f"/{POINT}", "panic", Origin="http://page.invalid")[0] == 403
    assert gofail("PUT", f"/{POINT}", "panic", Host="page.invalid")[0] == 403
    assert gofail("PUT", f"/{POINT}", **{"Content-Length": "1000000"})[0] == 400
    assert gofail("GET", f"/{POINT}")[0] == 404


@pytest.mark.parametrize("address", ["0.0.0.0:0", "[::]:0", "host.invalid:0", "127.0.0.1", "127.0.0.1:70000"])
def test_it_listens_only_on_the_loopback_interface(address: str) -> None:
    with pytest.raises(ValueError, match="must be a loopback address"):
        serve_gofail(address, CrashPoints())


def process_with(folder: Path, **variables: str) -> ServerProcess:
    program = attrs.evolve(this_rusd(), environment={**this_rusd().environment, **variables})
    return ServerProcess(folder=folder, program=program)


@pytest.mark.full
def test_a_process_responds_and_then_dies_at_its_crash_point(tmp_path: Path) -> None:
    port = free_port()
    server = process_with(tmp_path, GOFAIL_HTTP=f"127.0.0.1:{port}")
    server.launch()
    try:
        server.wait_until(lambda: "ready to serve" in server.log_tail(), 120)
        assert ask(port, "PUT", f"/{POINT}", "panic")[0] == 204
        with pytest.raises(ConnectionError):
            ask(server.client_port, "POST", "/v3/kv/put", '{"key": "YQ=="}')
        assert server.process is not None
        assert server.process.wait(120) == PANIC_STATUS
        assert server.log_tail().splitlines()[-1] == f"panic: failpoint panic: {POINT}"
    finally:
        server.kill()


@pytest.mark.full
def test_points_can_be_set_at_startup_and_unknown_ones_are_ignored(tmp_path: Path) -> None:
    server = process_with(tmp_path, GOFAIL_FAILPOINTS="beforeCommit=panic;beforePublishing=panic")
    server.launch()
    with pytest.raises(rusd.StartError, match="panic: beforePublishing"):
        server.wait_until(lambda: False, 120)
    assert re.search(r'"level":"warn".*no crash point \'beforeCommit\'', server.log_tail(1000))


async def test_in_a_process_gofail_delays_one_operation_but_sleep_at_blocks_the_loop(monkeypatch) -> None:
    blocked = []
    monkeypatch.setattr(time, "sleep", lambda _: blocked.append(trio.lowlevel.in_trio_run()))
    points = points_of_process()
    points.enable({POINT: "sleep(5)"})
    assert (points.reach(POINT), blocked) == (0.005, [])
    await trio.to_thread.run_sync(points.reach, POINT)
    assert blocked == [False]
    points.sleep_at(POINT, 1, times=None)
    assert (points.reach(POINT), blocked) == (None, [False, True])
    await trio.to_thread.run_sync(points.reach, POINT)
    assert sorted(blocked[2:]) == [False, True]
