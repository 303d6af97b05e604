"""A row of the table, and how to play its two sides."""

from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext

import attrs

from rusd.testing import Cluster, Etcd
from tests.twins.program import running_program
from tests.twins.real import real_etcd

LEADER, FOLLOWER, THIRD = 0, 1, 2
"""The members of a cluster when a scene begins.  A single server is the leader."""


@attrs.frozen
class Topology:
    """The servers of both sides.  The program connects to the members ``used``, or to a single server."""

    kit_size: int = 1
    etcd_size: int = 1
    used: tuple[int, ...] = (LEADER,)
    has_proxy: bool = False
    """Whether the program reaches etcd through a TCP proxy."""
    has_auth: bool = False
    etcd_flags: tuple[str, ...] = ()


@attrs.frozen
class Row:
    """A fault of the kit and its twin, which the program experiences in the same scene.

    ``kit`` gets an ``Etcd`` or a ``Cluster``, and ``twin`` a ``RealEtcd``.  If the fault lasts, they return a
    context manager.
    """

    name: str
    scene: Callable
    topology: Topology
    kit: Callable
    twin: Callable

    def play_on_the_kit(self):
        """Return the transcript of the program on rusd."""
        topology = self.topology
        if topology.kit_size == 1:
            with Etcd(auth=topology.has_auth) as etcd:
                return self._play(etcd, [etcd.url], self.kit)
        with Cluster(topology.kit_size, auth=topology.has_auth) as cluster:
            cluster.move_leader(LEADER)
            return self._play(cluster, [cluster.urls[index] for index in topology.used], self.kit)

    def play_on_etcd(self, folder):
        """Return the transcript of the program on a new etcd, whose data and logs go into ``folder``."""
        topology = self.topology
        with real_etcd(topology.etcd_size, folder, topology.etcd_flags) as etcd:
            etcd.move_leader(LEADER)
            if topology.has_auth:
                etcd.enable_auth()
            urls = (
                [etcd.open_proxy()] if topology.has_proxy else [etcd.urls[index] for index in topology.used]
            )
            return self._play(etcd, urls, self.twin)

    def _play(self, etcd, urls, cause):
        def fault():
            block = cause(etcd)
            return block if isinstance(block, AbstractContextManager) else nullcontext()

        with running_program(urls, etcd.user, etcd.password) as program:
            self.scene(program, etcd, fault)
        return program.transcript
