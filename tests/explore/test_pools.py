"""Actors that use multiprocessing.

Each test has its own pytest process, because a fork server runs until its parent exits.
"""

import pytest

from rusd.environment.system import sleep
from tests.support.installed_pytest import run_pytest

pytestmark = pytest.mark.full

PRELUDE = """
import multiprocessing, threading, time, urllib.request
from concurrent.futures import ProcessPoolExecutor

import pytest

def put(address):
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    opener.open(f"http://{address.host}:{address.port}/v3/kv/put", b'{"key": "YQ=="}').close()

def compute():
    end = time.monotonic() + 1.5
    while time.monotonic() < end:
        pass

def explore(etcd, work, **options):
    def actor(address):
        put(address)
        result = work()
        put(address)
        return result

    return etcd.explore(actor, faults="none", depth=0, patience=0.4, **options)
"""

BUSY = """
@pytest.fixture(scope="module")
def pool():
    with ProcessPoolExecutor(1, multiprocessing.get_context(METHOD)) as pool:
        pool.submit(int).result()  # so the worker doesn't belong to the actor's thread
        yield pool

def test_busy(etcd, pool):
    assert explore(etcd, lambda: pool.submit(compute).result()).results == {"a": None}

def test_idle(etcd, pool):
    explore(etcd, threading.Event().wait)
"""

EARLIER = """
def total():
    with multiprocessing.get_context("forkserver").Pool(1) as pool:
        return sum(pool.map(abs, [-1, -2]))

def test_it(etcd):
    assert total() == 3
    assert explore(etcd, total, processes=True).results == {"a": 3}
    assert total() == 3
"""


def output_of(folder, test):
    (folder / "test_it.py").write_text(PRELUDE + test)
    return run_pytest(folder, "-q").output


@pytest.mark.skipif(not sleep.HAS_EXACT_EVIDENCE, reason="it needs /proc")
@pytest.mark.parametrize("method", ["forkserver", "spawn", "fork"])
def test_an_actor_is_hung_only_if_the_pool_is_idle(tmp_path, method):
    output = output_of(tmp_path, BUSY.replace("METHOD", repr(method)))
    assert "test_idle - Failed: a waits forever" in output, output
    assert "1 failed, 1 passed" in output, output


def test_a_forked_actor_can_start_a_pool_after_its_parent_has(tmp_path):
    output = output_of(tmp_path, EARLIER)
    assert "1 passed" in output, output
