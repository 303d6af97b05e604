"""The server's public interface: :func:`serve`.

It opens the member, builds the components (:mod:`rusd.server.components`) and starts them
(:mod:`rusd.server.lifecycle`).  All of a server's tasks run in one nursery::

    serve()
    ├─ replica: main loop · log writer · apply loop · ticks       (WalFailedError ends the server)
    ├─ network: one task per peer · peer listeners
    ├─ background tasks: lease expiry · compaction · snapshots · cluster version · corruption checks · …
    ├─ removal of this member                                     (RemovedError ends the server)
    └─ client listeners ─ one task per connection ─ one task per long-lived stream

There are no globals, so several servers can run in one process and one event loop.
"""

import contextlib
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import asynccontextmanager
from functools import partial
from tempfile import TemporaryDirectory

import attrs
import trio

from rusd.base.groups import leaves
from rusd.base.logs import Logger, make_logger
from rusd.base.memory import plan_memory
from rusd.base.tasks.together import with_background
from rusd.config import Config, UsageError, listed_members, validate
from rusd.environment import Disk, Environment, LogOutputs, real_environment
from rusd.member.storage import StorageError
from rusd.server.bootstrap.addresses import Addresses
from rusd.server.bootstrap.founding import (
    HttpPeerQueries,
    NewMember,
    PeerQueries,
    begin,
    fetch_members_again,
    with_discovered_members,
)
from rusd.server.bootstrap.opening import LocalMember, has_member, open_when_unlocked
from rusd.server.bootstrap.peer_calls import peer_environment, peer_timing, warn_about_proxies
from rusd.server.bootstrap.peer_port import answer_before_founding
from rusd.server.components import Components, Inputs, build
from rusd.server.lifecycle import Lifecycle
from rusd.server.listeners import Listeners, StartError, bind
from rusd.server.security import prepare
from rusd.store.state import StateMachine
from rusd.version import ETCD_VERSION
lazy from rusd.environment.memory import MemoryDisk


class Server:
    """A running server, as yielded by :func:`serve`."""

    def __init__(self, components: Components, lifecycle: Lifecycle) -> None:
        config, member = components.inputs.config, components.inputs.member
        self.name = config.name
        """This member's name."""
        self.member_id = member.member_id
        """This member's id, as an ``int``.  ``etcdctl`` shows it in hexadecimal."""
        self.cluster_id = member.cluster_id
        """The cluster's id, as an ``int``."""
        self.client_urls = [str(url) for url in config.listen_client_urls]
        """The URLs that the server listens on for client traffic.

        All listen URLs contain the actual port, even if port 0 was configured.
        """
        self.client_http_urls = [str(url) for url in config.listen_client_http_urls]
        """The client URLs that serve only HTTP, not gRPC."""
        self.metrics_urls = [str(url) for url in config.listen_metrics_urls]
        """The URLs that serve metrics and health checks."""
        self.peer_urls = [str(url) for url in config.listen_peer_urls]
        """The URLs that the server listens on for peer traffic."""
        self.advertised_client_urls = [str(url) for url in config.advertise_client_urls]
        """This member's client URLs, as shown in the member list.  They can differ from ``client_urls``."""
        self.advertised_peer_urls = [str(url) for url in config.initial_advertise_peer_urls]
        """The peer URLs that this member advertises to the other members."""
        self.request_timeout = components.inputs.request_timeout
        """The request timeout in seconds: 5 seconds plus twice the election timeout."""
        self.components = components
        """The server's components, exposed for tests.  They are not part of the stable interface."""
        self._lifecycle = lifecycle

    async def drain(self, grace: float | None = None) -> None:
        """Stop accepting clients, and give open calls time to finish.  Then close the remaining client
        connections, and transfer leadership if this member is the leader.

        This doesn't wait for watches and other calls that may last forever.  They end immediately with
        UNAVAILABLE, and etcd's clients reopen them on another member.

        The member keeps participating in its cluster until the :func:`serve` block exits, but it never serves
        clients again.

        Args:
            grace: How long to wait for open calls to finish, in seconds.  None means :attr:`request_timeout`.
        """
        clock = self.components.inputs.environment.clock
        deadline = clock.monotonic() + (self.request_timeout if grace is None else grace)
        async with trio.open_nursery() as nursery:
            for server in self.components.servers_with_calls:
                nursery.start_soon(server.drain, deadline)
        await self.components.services.abandoned_keys.finish(max(0.0, deadline - clock.monotonic()))
        await self._lifecycle.hand_over()


@asynccontextmanager
async def serve(
    config: Config,
    environment: Environment | None = None,
    *,
    log: Logger | None = None,
    memory: Disk | None = None,
) -> AsyncIterator[Server]:
    """An async context manager that runs a server under Trio and yields the :class:`Server`.

    The block is entered once the server is ready for clients.  A cluster member needs a leader for that, so
    it waits until a majority is running.  At the end of the block, all connections are dropped.  Call
    :meth:`Server.drain` first to let open calls finish.  No acknowledged write is lost.

    An exception that your block raises is wrapped in an ``ExceptionGroup``, so catch it with ``except*``.

    Args:
        config: The settings.  ``ready_file`` and ``end_with_parent`` are ignored.
        environment: The clock, disk and network.  None means :func:`real_environment`, with the log going to
            ``config.log_outputs``.  If you pass your own environment, ``config.log_outputs`` and
            ``config.unsafe_no_fsync`` are ignored.
        log: The logger.  The default logger writes to the environment's ``log_sink``, with
            ``config.log_level`` and ``config.log_format``.
        memory: The disk for the data if ``config.data_dir`` is ``:memory:``.  The default is a new
            :class:`~rusd.testing.MemoryDisk`.

    Raises:
        StartError: The settings are invalid, or the server can't start, for example because a port is in use.
            ``control`` and ``frozen_time`` are rejected too; :class:`rusd.testing.Etcd` provides those
            features.
        RuntimeError: The caller isn't running under Trio.
        ExceptionGroup: The server stopped during the block.  The group contains a ``WalFailedError`` if the
            write-ahead log can no longer be written, or a ``RemovedError`` if this member was removed from
            its cluster.

    Example:
        import rusd
        import trio

        async def main():
            config = rusd.Config(
                data_dir=":memory:",
                listen_client_urls="http://127.0.0.1:0",  # any free port
                listen_peer_urls="http://127.0.0.1:0",
            )
            async with rusd.serve(config) as server:
                print(server.client_urls)  # any etcd client can connect there
                await server.drain()

        trio.run(main)
    """
    if not trio.lowlevel.in_trio_task():
        raise RuntimeError(
            "rusd.serve() needs Trio: run your main function with trio.run(main).  An asyncio program can "
            "start rusd as a separate process: python -m rusd"
        )
    if config.control or config.frozen_time:
        flag = "--control" if config.control else "--frozen-time"
        raise StartError(f"{flag} works only with the rusd command; in Python, use rusd.testing.Etcd")
    try:
        config = validate(config, [])
    except UsageError as error:
        raise StartError(error.message) from error
    async with contextlib.AsyncExitStack() as stack:
        if environment is None:
            log_outputs = stack.enter_context(_open_log(config))
            environment = real_environment(fsync=not config.unsafe_no_fsync, log_sink=log_outputs)
        if config.in_memory:
            environment = attrs.evolve(environment, disk=memory or MemoryDisk(can_crash=False))
            if memory is None and environment.crash_point is None:  # then log writes can't hang
                environment = attrs.evolve(environment, log_write_wait=None)
        log = log or make_logger(
            environment.log_sink, environment.clock, level=config.log_level, format=config.log_format
        )
        listeners = await bind(config, environment, log)
        stack.callback(listeners.close)
        config = listeners.config
        _log_start(config, log)
        folder = config.directory
        if config.in_memory and (config.auto_tls or config.peer_auto_tls):
            folder = stack.enter_context(TemporaryDirectory())  # for the certificates that it generates
        security = await prepare(
            config, environment, log, folder, peer_server_name=_peer_server_name(config, environment)
        )
        for_peers = peer_environment(config, environment, log)
        queries = HttpPeerQueries(for_peers, security.dialer, peer_timing(config).connect_timeout)
        check_urls = partial(warn_about_proxies, config, for_peers, security.dialer, log)
        member = await _open(config, environment, log, queries, listeners, check_urls=check_urls)
        stack.callback(member.close)
        if config.initial_cluster_state == "existing" and member.was_interrupted_while_joining:
            fetched = await fetch_members_again(config, queries, member.cluster_id)
            member = attrs.evolve(member, fetched_members=fetched)
        components = build(Inputs(config, environment, log, member, listeners, queries, security, for_peers))
        lifecycle = Lifecycle(components)
        with _plain_start_error():
            async with trio.open_nursery() as nursery:
                try:
                    await lifecycle.start(nursery)
                    yield Server(components, lifecycle)
                finally:
                    log.info("closing etcd server", name=config.name, data_dir=config.directory)
                    components.replication.replica.stop()
                    nursery.cancel_scope.cancel()
        log.info("closed etcd server", name=config.name, data_dir=config.directory)


@contextlib.contextmanager
def _plain_start_error() -> Iterator[None]:
    """Unwrap a :class:`StartError` from the exception group that the server's tasks raise."""
    try:
        yield
    except ExceptionGroup as group:
        found, others = group.split(StartError)
        if found is None or others is not None:
            raise
        raise leaves(found)[0] from None


# -- preparations -------------------------------------------------------------------------


def _open_log(config: Config) -> LogOutputs:
    try:
        return LogOutputs(config.log_outputs, config.log_rotation)
    except OSError as error:
        raise StartError(f"cannot write the log: {error}") from error


async def _open(
    config: Config,
    environment: Environment,
    log: Logger,
    queries: PeerQueries,
    listeners: Listeners,
    *,
    check_urls: Callable[[], Awaitable[None]],
) -> LocalMember:
    sizes = plan_memory(environment.usable_memory(), config.max_buffered_bytes)
    machine = StateMachine(max_learners=config.max_learners, sizes=environment.hooks.choose_sizes(sizes))
    try:
        is_new = not has_member(config, environment)
        log.info(
            "Initialize and start etcd server" if is_new else "server has already been initialized",
            data_dir=config.directory,
        )
        new_member = None
        if is_new:
            founding = partial(_begin, config, environment, log, queries)
            if config.initial_cluster_state == "existing" and not config.uses_discovery:
                founding = partial(with_background, check_urls, founding)
            if not config.uses_discovery and len(listed_members(config)) == 1:
                new_member = await founding()
            else:
                answering = partial(answer_before_founding, listeners.peer, environment.clock)
                new_member = await with_background(answering, founding)
        elif config.discovery_endpoints:
            log.warn("discovery token is ignored since cluster already initialized; valid logs are found")
        return await open_when_unlocked(config, environment, machine, log, new_member)
    except UsageError as error:
        raise StartError(error.message) from error
    except OSError as error:
        raise StartError(f"cannot use data directory {config.directory}: {error}") from error
    except StorageError as error:
        raise StartError(str(error)) from error


async def _begin(config: Config, environment: Environment, log: Logger, queries: PeerQueries) -> NewMember:
    config = await with_discovered_members(config, environment, log)
    return await begin(config, queries, Addresses(environment.resolver, environment.clock, log), log)


def _peer_server_name(config: Config, environment: Environment) -> str:
    """Return the name that peer certificates must be valid for, or "" to use the hosts in the peers' URLs.

    SRV records can be forged, and a public CA issues certificates for any host.  So, as in etcd, a new member
    without its own CA requires peer certificates to be valid for the ``--discovery-srv`` domain.
    """
    with contextlib.suppress(OSError):  # opening the data directory reports it
        if config.discovery_srv and not config.peer_trusted_ca_file and not has_member(config, environment):
            return config.discovery_srv
    return ""


def _log_start(config: Config, log: Logger) -> None:
    log.info(
        "starting an etcd server",
        etcd_version=ETCD_VERSION,
        name=config.name,
        data_dir=config.directory,
        snapshot_count=config.snapshot_count,
        snapshot_catchup_entries=config.snapshot_catchup_entries,
        heartbeat_interval=f"{config.heartbeat_interval}ms",
        election_timeout=f"{config.election_timeout}ms",
        initial_advertise_peer_urls=[str(url) for url in config.initial_advertise_peer_urls],
        listen_peer_urls=[str(url) for url in config.listen_peer_urls],
        advertise_client_urls=[str(url) for url in config.advertise_client_urls],
        listen_client_urls=[str(url) for url in config.listen_client_urls],
        initial_cluster=config.initial_cluster,
        initial_cluster_token=config.initial_cluster_token,
        discovery_token=config.discovery_token,
        discovery_endpoints=",".join(config.discovery_endpoints),
        quota_backend_bytes=config.quota_backend_bytes,
        auto_compaction_mode=config.auto_compaction_mode,
        auto_compaction_retention=config.auto_compaction_retention,
    )
