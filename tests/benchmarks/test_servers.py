"""The resources of a server's process."""

import sys
from pathlib import Path

import pytest

from benchmarks.servers import Server, Subject

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="the benchmarks need Linux")

WORKS_IN_A_THREAD = """
import signal, threading, time

def work():
    while time.thread_time() < 0.2:
        pass

thread = threading.Thread(target=work)
thread.start()
thread.join()
print("done", flush=True)
signal.pause()
"""


def test_the_cpu_time_includes_threads_that_have_exited(tmp_path: Path) -> None:
    with Server(Subject("worker", (sys.executable, "-I", "-c", WORKS_IN_A_THREAD)), tmp_path) as server:
        server.launch()
        server.wait_until(lambda: server.log_tail() == "done", 60)
        assert server.cpu_seconds() >= 0.2
