"""A real Kubernetes control plane does its work on a cluster whose members are killed in turn."""

import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import psutil
import pytest
import trio

from benchmarks.control_plane import HOST, ControlPlane, find_programs
from benchmarks.members import Cluster, status
from benchmarks.servers import BenchmarkError, rusd
from tests.interop.conftest import ROOT
from tests.support.tools import missing

pytestmark = [
    pytest.mark.interop,
    pytest.mark.skipif(sys.platform != "linux", reason="the control plane needs Linux"),
]

PODS = 100
ENTRIES_WHILE_DOWN = 10
"""A killed member stays down until the others have applied this many entries without it."""


def applied_index(members):
    return max((found.applied for member in members if (found := trio.run(status, member))), default=0)


@contextmanager
def killing_in_turn(cluster, plane):
    """Kill and restart the members in rounds, each with the leader first.  The last round is finished."""
    is_over = threading.Event()

    def kill_and_restart(member):
        others = [other for other in cluster.members if other is not member]
        goal = applied_index(others) + ENTRIES_WHILE_DOWN
        member.kill()
        plane.wait_until("two members accept writes", lambda: applied_index(others) >= goal)
        member.launch()
        plane.wait_until("the member has caught up", lambda: applied_index([member]) >= goal)

    def kill_in_turn():
        while True:
            for member in [cluster.leader(), *cluster.followers()]:
                kill_and_restart(member)
            if is_over.is_set():
                return

    with ThreadPoolExecutor(1) as pool:
        killer = pool.submit(kill_in_turn)
        try:
            yield
        finally:
            is_over.set()
            killer.result()


def hosts_of(processes):
    """Return the IP addresses at both ends of all sockets."""
    sockets = [each for process in processes for each in psutil.Process(process.pid).net_connections()]
    return {address.ip for each in sockets for address in (each.laddr, each.raddr) if address}


def listed(plane, path):
    return plane.wait_until(f"{path} is listed", lambda: plane.api.find(path))["items"]


@pytest.mark.hang_seconds(600)
def test_a_deployment_survives_the_death_of_each_member(tmp_path):
    try:
        find_programs()
    except BenchmarkError as error:
        missing(str(error))
    with (
        Cluster(rusd(ROOT), tmp_path) as cluster,
        ControlPlane([member.url for member in cluster.members], tmp_path / "kubernetes") as plane,
    ):
        plane.add_namespace("shop")
        plane.deploy("shop", "web:1")
        with killing_in_turn(cluster, plane):
            plane.scale("shop", PODS)
        with killing_in_turn(cluster, plane):
            plane.update("shop", "web:2")
        pods = listed(plane, "/api/v1/pods")
        running = [(pod["spec"]["containers"][0]["image"], pod["status"]["phase"]) for pod in pods]
        assert running == [("web:2", "Running")] * PODS
        with killing_in_turn(cluster, plane):
            plane.delete_namespace("shop")
        for path in ("/api/v1/pods", "/apis/apps/v1/replicasets", "/apis/apps/v1/deployments"):
            assert listed(plane, path) == []
        assert hosts_of([*cluster.members, *plane.processes.values()]) == {HOST}
    assert all(process.returncode is not None for process in plane.processes.values())
    assert not plane.kubelet.is_alive()
    assert list(tmp_path.iterdir()) == []
