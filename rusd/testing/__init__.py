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

from types import LazyImportType

from rusd.base.lazy import hide_lazy_names
from rusd.testing.patched_python import real_files
from rusd.version import platform_problem
lazy from rusd.control.calls import InconclusiveError, SeenCall
lazy from rusd.control.data import Checkpoint
lazy from rusd.control.leases import Lease
lazy from rusd.control.timeline import Timeline
lazy from rusd.control.watches import Watch
lazy from rusd.environment.memory import MemoryDisk
lazy from rusd.environment.memory_network import MemoryTransport
lazy from rusd.testing.clock import ManualClock, TrioClock
lazy from rusd.testing.cluster import Cluster
lazy from rusd.testing.etcd import Etcd
lazy from rusd.testing.fault_disk import FaultDisk
lazy from rusd.testing.handles import Address, Delay, Failure, Held, Outage
lazy from rusd.testing.kit import ApplyGate, ListSink, local_config, make_environment
lazy from rusd.testing.member import Member
lazy from rusd.testing.threads import InlineThreads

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

# The keyword `lazy` is not enough, because these imports must pause pyfakefs, and must explain that rusd
# doesn't run on Windows.  Removing the unresolved names sends their first use to __getattr__.
_UNRESOLVED = {name: globals().pop(name) for name in __all__ if type(globals()[name]) is LazyImportType}
hide_lazy_names(__name__)


def __getattr__(name: str) -> object:
    if name not in _UNRESOLVED:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    if problem := platform_problem():
        raise ImportError(problem)
    with real_files():
        value = globals()[name] = _UNRESOLVED[name].resolve()
    hide_lazy_names()
    return value
