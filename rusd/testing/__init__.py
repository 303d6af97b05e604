"""etcd for tests.  This package has servers that a test can control, and fakes of the clock, the disk and the
network.

For tests of programs that use etcd (docs/testing.md):

* :mod:`~rusd.testing.etcd`: an in-memory server for one test
* :mod:`~rusd.testing.cluster`: a cluster, whose members and links can fail
* :mod:`~rusd.testing.pytest_plugin`: pytest fixtures for both
* :mod:`~rusd.testing.cluster_command`: the ``rusd cluster`` command, for other languages
* :mod:`~rusd.testing.run`: the ``rusd run`` command, which gives such a cluster to any other command

For tests that run :func:`rusd.serve` in their own event loop:

* :mod:`~rusd.testing.kit`: a configuration and an environment for tests.  Start reading here
* :mod:`~rusd.testing.clock`: a clock that only the test moves, and one that follows Trio's mock clock
* :mod:`~rusd.environment.memory`: an in-memory disk that can lose power
* :mod:`~rusd.testing.fault_disk`: a disk that fails on request
* :mod:`~rusd.environment.memory_network`: an in-memory network
* :mod:`~rusd.testing.threads`: runs blocking calls in the event loop, not in threads, for Trio's mock clock

Shared with ``rusd lab``, ``rusd chaos`` and the benchmarks:

* :mod:`~rusd.testing.machine`: a cluster in one event loop
* :mod:`~rusd.testing.process`: a server in its own process
* :mod:`~rusd.testing.network`: TCP proxies between such processes
"""

from importlib import import_module
from typing import TYPE_CHECKING  # noqa: TID251

from rusd.base.lazy import visible_names
from rusd.testing.patched_python import real_files
from rusd.version import platform_problem

if TYPE_CHECKING:
    from rusd.control.calls import InconclusiveError, SeenCall
    from rusd.control.data import Checkpoint
    from rusd.control.leases import Lease
    from rusd.control.timeline import Timeline
    from rusd.control.watches import Watch
    from rusd.environment.memory import MemoryDisk
    from rusd.environment.memory_network import MemoryTransport
    from rusd.testing.clock import ManualClock, TrioClock
    from rusd.testing.cluster import Cluster
    from rusd.testing.etcd import Etcd
    from rusd.testing.fault_disk import FaultDisk
    from rusd.testing.handles import Address, Delay, Failure, Held, Outage
    from rusd.testing.kit import ApplyGate, ListSink, local_config, make_environment
    from rusd.testing.member import Member
    from rusd.testing.threads import InlineThreads

__all__ = [
    "Address",
    "ApplyGate",
    "Checkpoint",
    "Cluster",
    "Delay",
    "Etcd",
    "Failure",
    "FaultDisk",
    "Held",
    "InconclusiveError",
    "InlineThreads",
    "Lease",
    "ListSink",
    "ManualClock",
    "Member",
    "MemoryDisk",
    "MemoryTransport",
    "Outage",
    "SeenCall",
    "Timeline",
    "TrioClock",
    "Watch",
    "local_config",
    "make_environment",
]

# The keyword `lazy` is not enough for these names, because their import must pause pyfakefs, and must explain
# that rusd doesn't run on Windows.
_MODULES = {
    "Address": "rusd.testing.handles",
    "ApplyGate": "rusd.testing.kit",
    "Checkpoint": "rusd.control.data",
    "Cluster": "rusd.testing.cluster",
    "Delay": "rusd.testing.handles",
    "Failure": "rusd.testing.handles",
    "Etcd": "rusd.testing.etcd",
    "FaultDisk": "rusd.testing.fault_disk",
    "Held": "rusd.testing.handles",
    "InconclusiveError": "rusd.control.calls",
    "InlineThreads": "rusd.testing.threads",
    "Lease": "rusd.control.leases",
    "ListSink": "rusd.testing.kit",
    "ManualClock": "rusd.testing.clock",
    "Member": "rusd.testing.member",
    "MemoryDisk": "rusd.environment.memory",
    "MemoryTransport": "rusd.environment.memory_network",
    "Outage": "rusd.testing.handles",
    "SeenCall": "rusd.control.calls",
    "Timeline": "rusd.control.timeline",
    "TrioClock": "rusd.testing.clock",
    "Watch": "rusd.control.watches",
    "local_config": "rusd.testing.kit",
    "make_environment": "rusd.testing.kit",
}


def __getattr__(name: str) -> object:
    if name not in _MODULES:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    if problem := platform_problem():
        raise ImportError(problem)
    with real_files():
        value = globals()[name] = getattr(import_module(_MODULES[name]), name)
    return value


def __dir__() -> list[str]:
    return visible_names(globals())
