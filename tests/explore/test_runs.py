"""Real threads, coroutines and processes as actors: how they are started, monitored and stopped."""

import asyncio
import os
import socket
import subprocess
import sys
import threading
import time
from contextlib import suppress
from pathlib import Path

import pytest
import trio

from etcdpb import rpc_pb2
from rusd.explore import ExploreError, Finding, run_test
from rusd.explore.programs.leftovers import interrupt
from rusd.testing import Etcd
from tests.explore.programs import (
    EtcdError,
    blind_increment,
    counter,
    get,
    grant,
    put,
    read,
    retrying_increment,
    watch,
)
from tests.support.tools import etcd_binary
from tests.testing.clients import Client


def explore(test, **options):
    return run_test(test, remember=False, **options)


def finding_of(test, **options):
    with pytest.raises(Finding) as caught:
        explore(test, **options)
    return caught.value


def write(address):
    put(address, "k", 1)


async def in_asyncio(address):
    await asyncio.to_thread(blind_increment, address)


async def in_trio(address):
    await trio.lowlevel.checkpoint()
    blind_increment(address)


def over_grpc(address):
    with Client(address.endpoint) as client:
        client.put(b"n", b"%d" % (int(client.get(b"n")) + 1))


@pytest.mark.parametrize("actor", [in_asyncio, in_trio, lambda address: in_trio(address), over_grpc])  # noqa: PLW0108
def test_coroutines_and_grpc_clients_are_explored(actor):
    assert finding_of(counter(actor)).headline == "Two increments gave 1"


@pytest.mark.parametrize("processes", [False, True])
def test_a_trace_has_the_programs_output_and_source_lines(processes):
    def talk(address):
        print("about to read")
        value = get(address, "n")
        raise KeyError(value)

    finding = finding_of(lambda etcd: etcd.explore(talk, processes=processes))
    assert (finding.kind, finding.headline) == ("error", "a fails without any fault: KeyError: None")
    assert finding.lines[0].text == "about to read"
    assert finding.lines[1].source.startswith(
        f"test_runs.py:{talk.__code__.co_firstlineno + 2} > programs.py:"
    )
    assert finding.details[-1].endswith("raise KeyError(value)")


@pytest.mark.parametrize("processes", [False, True])
def test_a_run_reports_how_each_actor_finished(processes):
    runs = []

    def test(etcd):
        runs.append(etcd.explore(lambda address: write(address) or 7, faults=["lost"], processes=processes))

    assert str(explore(test)) == "all 4 schedules with up to 2 faults or changes of order"
    assert [(run.gave_up, run.results, run.faults) for run in runs[:2]] == [
        ([], {"a": 7}, []),
        (["a"], {}, ["lost"]),
    ]
    assert isinstance(runs[1].errors["a"], EtcdError)


@pytest.mark.full
def test_an_actor_that_computes_or_sleeps_for_longer_than_the_patience_does_not_hang():
    def slow(address):
        write(address)
        end = time.thread_time() + 0.2
        while time.thread_time() < end:
            pass
        time.sleep(0.7)
        time.sleep(0.6)
        write(address)

    assert explore(lambda etcd: etcd.explore(slow, depth=0, patience=0.05)).complete


def test_actors_that_wait_for_each_other_outside_etcd_make_progress():
    def test(etcd):
        done = threading.Event()
        etcd.explore(
            lambda a: write(a) or (done.wait() and write(a)), lambda a: write(a) or done.set(), faults=[]
        )

    assert explore(test).complete


def test_the_servers_lease_clock_is_frozen():
    def test(etcd):
        before = etcd.lease_clock.monotonic()
        etcd.explore(lambda address: put(address, "k", 1, grant(address)), depth=0)
        frozen = etcd.lease_clock.monotonic()
        assert etcd.get("k") == b"1"
        assert before <= frozen == etcd.lease_clock.monotonic()

    assert explore(test).complete


@pytest.mark.full
def test_a_client_that_times_out_while_its_call_is_held_is_not_a_finding():
    def test(etcd):
        timed_out = threading.Event()

        def hurry(address):
            with Client(address.endpoint) as client:
                client.call("Maintenance/Status", rpc_pb2.StatusRequest(), rpc_pb2.StatusResponse)  # connects
                try:
                    client.call("KV/Put", rpc_pb2.PutRequest(key=b"k"), rpc_pb2.PutResponse, timeout=0.4)
                finally:
                    timed_out.set()

        etcd.explore(hurry, lambda address: timed_out.wait() and write(address), depth=0)

    with pytest.raises(ExploreError, match="none of 1 run gave a verdict"):
        explore(test)


def mirror(rereads):
    def serve(address):
        while True:
            with suppress(EtcdError):
                value, revision = read(address, "k")
                put(address, "copy", value)
                for _ in watch(address, "k", revision + 1 if rereads else 0):
                    put(address, "copy", get(address, "k"))

    def test(etcd):
        etcd.put("k", "0")
        etcd.explore(write, services=[serve], faults=["break-watch"], depth=1, patience=0.2)
        assert etcd.get("copy") == etcd.get("k")

    return test


def test_services_are_explored_and_stopped():
    threads = set(threading.enumerate())
    assert "b misses the put of k" in finding_of(mirror(rereads=False)).hints[0]
    assert explore(mirror(rereads=True)).runs > 3
    for thread in set(threading.enumerate()) - threads:
        thread.join(60)
        assert not thread.is_alive()


@pytest.mark.usefixtures("each_system")
def test_a_leftover_thread_is_stopped_if_it_spins_but_not_if_it_is_idle():
    start, end = threading.Event(), threading.Event()

    def spin():
        start.wait()
        while not end.is_set():
            pass

    threads = [threading.Thread(target=target, daemon=True) for target in (spin, end.wait)]

    def test(etcd):
        etcd.explore(lambda address: [write(address), *(thread.start() for thread in threads)], depth=0)
        start.set()

    try:
        explore(test)
        threads[0].join(60)
        assert [thread.is_alive() for thread in threads] == [False, True]
    finally:
        end.set()


def test_a_thread_is_stopped_even_if_the_exception_lands_in_a_finalizer():
    inside, dropped = threading.Event(), threading.Event()

    class Garbage:
        def __del__(self):
            inside.set()
            try:
                while not dropped.is_set():
                    pass
            finally:
                dropped.set()

    def serve():
        with suppress(SystemExit):
            Garbage()
            while not end.is_set():
                pass

    end, thread = threading.Event(), threading.Thread(target=serve, daemon=True)
    thread.start()
    try:
        assert inside.wait(60)
        interrupt(thread)
        thread.join(60)
        assert not thread.is_alive()
    finally:
        dropped.set()
        end.set()


TRACED = """
import sys, threading
from rusd.explore.programs.leftovers import interrupt

asleep = threading.Lock()
asleep.acquire()
thread = threading.Thread(target=lambda: asleep.acquire(), daemon=True)
thread.start()
sys.settrace(lambda *_: None)
while sys._current_frames()[thread.ident].f_code.co_name != "<lambda>":
    thread.join(0.001)
interrupt(thread)
(lambda: asleep.release())()
thread.join()
"""


@pytest.mark.full
def test_a_sleeping_thread_is_stopped_under_coverage_or_a_debugger():
    subprocess.run([sys.executable, "-c", TRACED], check=True, timeout=60, cwd=Path(__file__).parents[2])


@pytest.mark.full
@pytest.mark.filterwarnings("error")
def test_a_socket_that_a_stopped_service_leaves_open_does_not_fail_the_test():
    def serve(address):
        _open = socket.socket()
        while True:
            with suppress(Exception):
                put(address, "heartbeat", 1)

    threads = set(threading.enumerate())
    assert explore(lambda etcd: etcd.explore(write, services=[serve], depth=0, patience=0.5)).complete
    for thread in set(threading.enumerate()) - threads:
        thread.join(60)


@pytest.mark.full
def test_a_remembered_finding_is_tried_first_and_forgotten_after_the_fix(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    origins = []
    for _ in range(2):
        with pytest.raises(Finding) as caught:
            run_test(counter(retrying_increment))
        origins.append(caught.value.origin)
    assert origins == ["run 4 of the search; 1 fault", "remembered from the last search; 1 fault"]
    assert run_test(counter(retrying_increment, faults=[], depth=1)).complete
    assert os.listdir(".rusd-explore") == [".gitignore"]


@pytest.mark.full
def test_a_finding_is_replayed_on_a_real_etcd():
    path = etcd_binary()
    assert finding_of(counter(retrying_increment), etcd_binary=str(path)).on_etcd is True


def test_a_report_has_a_column_for_each_actor_and_escapes_their_text(tmp_path):
    def shout(address):
        print("<script>")
        blind_increment(address)

    finding_of(counter(shout), report=tmp_path / "page.html")
    page = (tmp_path / "page.html").read_text()
    assert '<th scope="col">a<code>shout</code></th><th scope="col">b<code>shout</code></th>' in page
    assert "&lt;script&gt;" in page and "<script>" not in page


@pytest.mark.full
@pytest.mark.skipif(not Path("/proc/self/fd").exists(), reason="needs /proc")
def test_no_descriptor_thread_or_child_is_leaked():
    def leftovers():
        children = [path.read_text() for path in Path("/proc/self/task").glob("*/children")]
        return set(os.listdir("/proc/self/fd")), set(threading.enumerate()), set("".join(children).split())

    before = leftovers()
    finding_of(counter(blind_increment, processes=True))
    assert all(now <= then for now, then in zip(leftovers(), before, strict=True))


@pytest.mark.parametrize(
    ("actors", "options", "error", "message"),
    [
        ([], {}, ValueError, "1 to 26 actors"),
        ([[write, write]], {}, TypeError, "an actor must be a function"),
        ([write], {"services": write}, TypeError, "must be a list"),
        ([write], {"faults": ["lots"]}, ValueError, "choose from lost, applied"),
        ([write], {"runs": 0}, ValueError, "at least 1"),
        ([write], {"depth": 1.5}, ValueError, "whole number"),
        ([write], {"patience": 0}, ValueError, "above 0"),
        ([write], {"async_library": "curio"}, ValueError, "asyncio"),
        ([lambda address: None], {}, ExploreError, "no actor made a call"),
        ([lambda: None], {}, ExploreError, "takes 0 positional arguments"),
        ([write], {"prefix": "x"}, ExploreError, "with the prefix 'x'"),
        ([write, ["/no/such/program"]], {}, ExploreError, "No such file"),
    ],
)
def test_misuse_is_explained(actors, options, error, message):
    with pytest.raises(error, match=message):
        explore(lambda etcd: etcd.explore(*actors, **options))


def test_a_test_explores_exactly_once():
    with pytest.raises(ExploreError, match="did not call"):
        explore(lambda etcd: None)
    with pytest.raises(ExploreError, match="only once"):
        explore(lambda etcd: [etcd.explore(write), etcd.explore(write)])


@pytest.fixture
def refusal_outside_a_test():
    with Etcd() as etcd, pytest.raises(ExploreError) as caught:
        etcd.explore(write)
    return str(caught.value)


def test_exploring_outside_a_repeatable_test_is_rejected(refusal_outside_a_test):
    assert "run_test" in refusal_outside_a_test
