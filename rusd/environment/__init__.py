"""A server's interfaces to the outside world: the clock, the disk, the network, threads and random numbers.

The server accesses all of them through an :class:`Environment`, so that tests can replace each one.  This
package contains the interfaces and their real implementations, which :func:`real_environment` assembles.  The
fakes are in :mod:`rusd.testing`.

Nothing else in rusd may use ``time``, ``random``, ``socket`` or ``open``.
"""

import random
from collections.abc import Callable, Sequence
from typing import Any, Protocol

import attrs
import trio

from rusd.environment.clock import Clock, RealClock
from rusd.environment.disk import Disk, DiskFile, RealDisk, RealFile
from rusd.environment.log_outputs import LogOutputs
from rusd.environment.network import (
    Channel,
    Listener,
    Resolver,
    SocketChannel,
    SocketListener,
    SocketTransport,
    SystemResolver,
    Transport,
    descriptor_limit,
    join_address,
)
from rusd.environment.service_records import DnsServiceRecords, ServiceRecords
from rusd.environment.system.usage import processor_wait, usable_memory
from rusd.environment.threads import LimitedThreads, Threads, WorkerThreads

__all__ = [
    "Channel",
    "Clock",
    "Disk",
    "DiskFile",
    "DnsServiceRecords",
    "Environment",
    "Hooks",
    "LimitedThreads",
    "Listener",
    "LogOutputs",
    "LogSink",
    "RealClock",
    "RealDisk",
    "RealFile",
    "Resolver",
    "ServiceRecords",
    "SocketChannel",
    "SocketListener",
    "SocketTransport",
    "SystemResolver",
    "Threads",
    "Transport",
    "WorkerThreads",
    "descriptor_limit",
    "join_address",
    "real_environment",
]


class LogSink(Protocol):
    """The destination of the server's log lines."""

    def write(self, line: str) -> None:
        """Write one line, given without a trailing newline.  Must not raise or block for long."""


class Hooks:
    """Callbacks that let a test observe or alter a server.  Override them; the defaults do nothing.

    Pass an instance of a subclass as ``hooks`` to :func:`rusd.testing.make_environment`.  The arguments of
    type ``Any`` are internal objects, which can change in any release.

    Example:
        import rusd.testing
        import trio
        from rusd.environment import Hooks


        class Syncs(Hooks):
            count = 0

            def before_sync(self, batch_number):
                self.count += 1

        async def main():
            syncs = Syncs()
            environment = rusd.testing.make_environment(hooks=syncs)
            async with rusd.serve(rusd.testing.local_config(data_dir="/data"), environment):
                assert syncs.count > 0

        trio.run(main)
    """

    async def before_apply(self, first_index: int, last_index: int) -> None:
        """Called before the committed entries ``first_index`` to ``last_index``, inclusive, are applied.  The
        server waits for this method, so a test can hold the entries back.  If they are applied in several
        steps, the method is called again for the remaining entries.
        """

    def before_sync(self, batch_number: int) -> None:
        """Called before batch number ``batch_number`` of the write-ahead log is synced.  Batches are numbered
        from 1 each time the server starts.  This may be called from a worker thread.

        Raise an :class:`OSError` to make the sync fail, which stops the server.
        """

    def wrap_health(self, handler: Any) -> Any:
        """Return the HTTP handler for the health checks and ``/metrics``, by default ``handler``."""
        return handler

    def wrap_listener(self, listener: Listener) -> Listener:
        """Return the listener for a client URL other than the first, by default ``listener``."""
        return listener

    def wrap_handler(self, method: Any) -> Callable[..., Any]:
        """Return the handler for the gRPC method ``method``.  By default, this returns ``method.handler``,
        the server's normal implementation.

        ``method`` is a :class:`rusd.rpc.grpc.Method`.  Called once for each method when a server is built.
        Return a wrapper to run code before and after each call.  The wrapper must take the same arguments as
        ``method.handler``, and be async only if the handler is.
        """
        handler: Callable[..., Any] = method.handler
        return handler

    def wrap_call_filter(self, call_filter: Any) -> Any:
        """Return the :class:`rusd.rpc.grpc.CallFilter` for client connections, by default ``call_filter``."""
        return call_filter

    async def extend_listener(self, listener: Listener, url: Any, transport: Transport) -> Listener:
        """Return the listener for the server's first client URL.  ``listener`` is the one that the server has
        opened.  The default implementation returns it unchanged; override it to return a wrapper.

        ``url`` is a :class:`rusd.config.Url`.  The server closes the returned listener on shutdown.
        """
        return listener

    def begin_serving(self, nursery: trio.Nursery) -> None:
        """Called before clients are served.  Tasks in ``nursery`` are cancelled when the server stops."""

    def observe_leases(self) -> Callable[[int, int], None] | None:
        """Return a callback for leases that expire or are revoked, or None.  The callback receives the lease
        id, and the revision after the lease's keys were deleted.
        """
        return None

    def observe_etcd_bugs(self) -> Callable[[str], None] | None:
        """Return a callback that receives the effect of each etcd bug that the server avoids, or None."""
        return None

    def choose_node(self, node_class: type[Any]) -> type[Any]:
        """Return the class to use for the server's :class:`rusd.raft.Node`.  The default implementation
        returns ``node_class``.  To see what goes wrong without one of Raft's rules, return a subclass that
        overrides the method implementing that rule.
        """
        return node_class

    def choose_sizes(self, sizes: Any) -> Any:
        """Return the limits on how much work a long-running operation does per time slice, such as the number
        of records it processes.

        ``sizes`` holds the default limits, which the base implementation returns unchanged.  To adjust them,
        return a modified copy such as ``attrs.evolve(sizes, page=10)``.
        """
        return sizes

    def wrap_peers(self, replica: Any, peers: Any) -> Any:
        """Return the object that ``replica`` uses to send messages to the other members.  The default
        implementation returns ``peers``, the real network.

        The types are ``Replica`` and ``peers.Peers`` from :mod:`rusd.member.replica`.
        """
        return peers

    def observe(self, replica: Any) -> Callable[[], None] | None:
        """Return a function to call after each change to ``replica``'s Raft node, or None.

        Called once, when the replica starts.
        """
        return None


def _nothing() -> None:
    """The default for the ``after_load`` and ``after_slice`` callbacks."""


def _unknown_wait() -> None:
    return None


def _unknown_memory() -> int:
    return 0


@attrs.frozen
class Environment:
    """The clock, disk, network and other external resources that a server uses.

    :func:`real_environment` returns the real ones, and :func:`rusd.testing.make_environment` takes fakes.

    Attributes:
        clock: The time source for all timers and timeouts.
        disk: The file system, for the data directory.
        transport: The network, for clients and other members.
        random: The source of all random numbers.
        log_sink: The destination of the server's log lines.
        hooks: Callbacks for tests.  By default, they do nothing.
        threads: Runs blocking calls.  The default uses real threads.
        resolver: Resolves host names.  The default is the system's resolver.
        service_records: Looks up SRV records for ``--discovery-srv``.  The default queries DNS.
    """

    clock: Clock
    disk: Disk
    transport: Transport
    random: random.Random
    log_sink: LogSink
    hooks: Hooks = attrs.field(factory=Hooks)
    threads: Threads = attrs.field(factory=WorkerThreads)
    after_slice: Callable[[], None] = _nothing
    """A function that the server calls after each time slice of a long-running operation.  Such operations
    are split into slices so that they don't block the event loop.

    The ``rusd`` command uses this to run the garbage collector, so that each collection has few new objects
    to scan.
    """
    after_load: Callable[[], None] = _nothing
    """A function that the server calls as soon as it has loaded its state from the data directory.

    The ``rusd`` command uses this to exempt that state from garbage collection, because scanning a million
    keys takes 150 ms.
    """
    processor_wait: Callable[[], float | None] = _unknown_wait
    """A function that returns how many seconds the calling thread has spent waiting for a CPU so far, or None
    if that is unknown.  The server ignores this field.
    """
    resolver: Resolver = attrs.field(factory=SystemResolver)
    lease_clock: Clock = attrs.field(default=attrs.Factory(lambda self: self.clock, takes_self=True))
    """The clock used for lease expiry.  It defaults to ``clock``; a test can set it to control lease time."""
    command_line: Sequence[str] = ()
    """The command line that the server shows at ``/debug/vars``.  Any client can read it, so it must not
    contain secrets.  It is empty for a server that is embedded in another program.
    """
    arguments: Sequence[str] = ()
    """A place for your own program's command line.  rusd ignores it, and never shows it to clients."""
    service_records: ServiceRecords = attrs.field(factory=DnsServiceRecords)
    crash_point: Callable[[str], float | None] | None = None
    """A function that the server calls with the name of each crash point that it reaches.  A *crash point*
    (failpoint) is a named location in rusd's code where a test can make the server crash or sleep
    (docs/testing/crash-points.md).

    It is also called from threads (:mod:`rusd.control.crash_points`).  When called in the event loop, it may
    return a delay in seconds.  The operation that reached the crash point then sleeps for that long, while
    all other work continues.
    """
    release_memory: Callable[[], None] | None = None
    """A function that the server calls in a thread after a defragmentation.

    The ``rusd`` command uses this to return free memory to the operating system.
    """
    log_write_wait: float | None = None
    """How long, in seconds, the event loop waits for the thread that writes and syncs the write-ahead log
    before moving on to other work.  If None, small log writes are done directly in the event loop instead.
    Use None only with a ``disk`` that can't hang, such as an in-memory one.
    """
    shares_process: bool = False
    """Whether other members or clients run in the server's process, as with the test kit.  If so, the server
    leaves them time to run: it doesn't busy-poll or block on its client and peer sockets, and it yields more
    often while it loads its data.
    """
    usable_memory: Callable[[], int] = _unknown_memory
    """A function that returns how many bytes of memory the process may use, or 0 if that is unknown.  The
    server derives the default of ``--max-buffered-bytes`` from it.
    """

    def reach(self, point: str) -> float | None:
        """Report that the server has reached ``point`` by calling the ``crash_point`` callback, if there is
        one.
        """
        # Code that runs for each request calls crash_point directly instead.
        return None if self.crash_point is None else self.crash_point(point)


def real_environment(*, fsync: bool = True, log_sink: LogSink | None = None) -> Environment:
    """Return an environment backed by the system's clock, files, sockets and randomness.

    Args:
        fsync: If false, file syncs do nothing, as with ``--unsafe-no-fsync``.  A power cut can then lose
            acknowledged writes.
        log_sink: Where to write log lines.  None means standard error.

    Example:
        import rusd.testing

        environment = rusd.real_environment(log_sink=rusd.testing.ListSink())
    """
    return Environment(
        clock=RealClock(),
        disk=RealDisk(fsync=fsync),
        transport=SocketTransport(),
        random=random.SystemRandom(),
        log_sink=log_sink or LogOutputs(),
        processor_wait=processor_wait,
        log_write_wait=0.001,
        usable_memory=usable_memory,
    )
