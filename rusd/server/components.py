"""The components of a running server, and how they are put together.

:func:`build` creates them in this order.  Each builder function takes and returns fully constructed
components::

    LocalMember ─▶ ReplicaComponents ─▶ Context ─▶ Services ─▶ network servers ─▶ BackgroundTasks

One dependency goes backwards: the replica calls the peer network and the services after it has applied
entries.  So they are connected to it once they exist (:meth:`Replica.connect
<rusd.member.replica.Replica.connect>`).

:mod:`rusd.server.lifecycle` starts the components.
"""

import math
from collections.abc import Sequence
from functools import partial

import attrs
import trio

from etcdpb import rusd_pb2
from rusd.api.gateway import (
    BrowserChecks,
    ClientNameCheck,
    GatewayOnDemand,
    Health,
    InternalCalls,
    Metrics,
    MetricSources,
    PeerRoutes,
    Routes,
)
from rusd.api.gateway.clean_paths import CleanPaths
from rusd.api.gateway.routes import MAX_VALUES, OPEN_BODY_PATHS, VALUE_BYTES
from rusd.api.metrics.histograms import time_calls
from rusd.api.services import Context, HeaderWriter, Limits, Quota, Services
from rusd.api.services import errors as api_errors
from rusd.api.services.access import Access
from rusd.api.services.remote import Leader
from rusd.api.services.snapshot_files import SnapshotFiles
from rusd.api.task_tree import TaskTree
from rusd.base.sizes import SIZES, Sizes
from rusd.base.tasks.long_work import LongWork
from rusd.base.values import frozen
from rusd.member.formats import FormatAgreement
from rusd.member.peers import DataLoss, Identity, PeerTransport, peer_limits
from rusd.member.replica import Core, Machine, Replica, Snapshotter, SnapshotTransfers
from rusd.member.replica.serial_queues import SerialQueues
from rusd.rpc.grpc import Budget, CallFilter, Registry, SlowCalls
from rusd.rpc.net import ConnectionLimits, Flusher, HttpHandler
from rusd.rpc.net import Server as NetServer
from rusd.rpc.net.limits import GRPC_OVERHEAD_BYTES, MAX_WINDOW_BYTES
from rusd.rpc.net.poller import Poller
from rusd.rpc.net.slots import Slots
from rusd.server.background.auto_compaction import AutoCompactor, make_schedule
from rusd.server.background.cluster_version import VersionMonitor
from rusd.server.background.compaction import Compactor
from rusd.server.background.corruption_check import CorruptionChecker
from rusd.server.background.leader_watch import LeaderWatch
from rusd.server.background.leases import LeaseExpiry
from rusd.server.background.voter_promotion import VoterPromotion
from rusd.server.bootstrap.peer_calls import peer_timing
from rusd.server.crash_points import MachineWithCrashPoints
from rusd.server.listeners import StartError
from rusd.server.logins import Logins
from rusd.server.observer import ApplyFollower, ServerObserver
from rusd.server.slow_requests import log_slow_calls
from rusd.server.timed_machine import TimedMachine
from rusd.store.auth.passwords import Passwords
from rusd.store.auth.tokens import TokenOptionsError, make_tokens
from rusd.store.lease import Lessor, minimum_ttl
from rusd.store.state import RequestKind
from rusd.store.state import snapshot as state_snapshot
from rusd.store.watch import WatchHub
lazy from rusd.base.logs import Logger
lazy from rusd.config import Config
lazy from rusd.environment import Environment
lazy from rusd.member.storage import SnapshotMarker
lazy from rusd.server.bootstrap.founding import PeerQueries
lazy from rusd.server.bootstrap.opening import LocalMember
lazy from rusd.server.listeners import Endpoint, Listeners
lazy from rusd.server.security import Security
lazy from rusd.store.state import StateMachine

REQUEST_BASE_TIMEOUT_SECONDS = 5.0
"""The request timeout is this value plus two election timeouts, as in etcd."""


@frozen
class Inputs:
    """The arguments to :func:`build`."""

    config: Config
    environment: Environment
    log: Logger
    member: LocalMember
    listeners: Listeners
    peer_queries: PeerQueries
    security: Security
    peer_environment: Environment

    @property
    def election_timeout(self) -> float:
        """The election timeout before randomization, in seconds."""
        return self.config.election_timeout / 1000

    @property
    def request_timeout(self) -> float:
        """The server-side timeout for a request, in seconds."""
        return REQUEST_BASE_TIMEOUT_SECONDS + 2 * self.election_timeout


@frozen
class ReplicaComponents:
    """The components that persist this member's state and replicate it across the cluster.

    ``lost_data`` is set when a peer reports that this member has lost its data.
    """

    replica: Replica
    network: PeerTransport
    poller: Poller
    flusher: Flusher
    snapshotter: Snapshotter
    transfers: SnapshotTransfers
    work: LongWork
    timed_machine: TimedMachine
    lost_data: trio.Event


@frozen
class BackgroundTasks:
    """The maintenance tasks that run independently of client requests."""

    lease_expiry: LeaseExpiry
    compactor: Compactor
    auto_compactor: AutoCompactor | None
    leader_watch: LeaderWatch
    version_monitor: VersionMonitor
    voter_promotion: VoterPromotion
    corruption_checker: CorruptionChecker


@frozen
class Components:
    """All the components of a running server.

    There is one network server for each listener, in the same order.  The ``client_servers`` are in the order
    of :meth:`Listeners.client_endpoints <rusd.server.listeners.Listeners.client_endpoints>`.

    ``gateway_calls`` is ``None`` if there is no JSON gateway.  ``servers_with_calls`` are the
    ``client_servers`` plus the server that handles the gateway's calls.
    """

    inputs: Inputs
    replication: ReplicaComponents
    context: Context
    services: Services
    background: BackgroundTasks
    peer_servers: Sequence[NetServer]
    client_servers: Sequence[NetServer]
    metrics_servers: Sequence[NetServer]
    gateway_calls: InternalCalls | None
    servers_with_calls: Sequence[NetServer | InternalCalls]


def build(inputs: Inputs) -> Components:
    """Assemble a server's components without starting them.

    Raises :class:`StartError` if the open file limit is too low.
    """
    config = inputs.config
    sizes = inputs.member.machine.sizes
    max_buffered_bytes = config.max_buffered_bytes or sizes.buffered_bytes
    budget = Budget(max_buffered_bytes, sizes.open_calls, flag="--max-buffered-bytes")
    replication = _build_replication(inputs, budget)
    observer = _observe_state(inputs, replication)
    context = _build_context(inputs, replication, observer, budget)
    services = Services(
        context,
        progress_interval=config.watch_progress_notify_interval,
        minimum_ttl=minimum_ttl(config.election_ticks, config.heartbeat_interval),
        strict_reconfiguration=config.strict_reconfig_check,
        flush=replication.flusher.flush,
        shrink_disk=replication.snapshotter.shrink,
        snapshots=SnapshotFiles(context, threads=inputs.environment.threads),
    )
    health = Health(replication.replica, context.machine, context.header.member_id, inputs.log)
    registry = Registry()
    services.register(registry)
    registry.wrap_handlers(inputs.environment.hooks.wrap_handler)
    slow_calls = log_slow_calls(
        inputs.log,
        inputs.environment.clock,
        limit=config.warning_unary_request_duration,
        read_limit=config.warning_apply_duration,
    )
    time_calls(registry, is_extensive=config.metrics == "extensive")
    metrics = Metrics(
        MetricSources(
            config=config,
            context=context,
            services=services,
            registry=registry,
            network=replication.network,
            health=health,
            compactor=observer.compactor,
            snapshotter=replication.snapshotter,
            transfers=replication.transfers,
            slow_applies=lambda: replication.timed_machine.slow,
            apply_seconds=replication.timed_machine.seconds,
        )
    )
    metrics = inputs.environment.hooks.wrap_health(metrics)
    client_servers, gateway_calls = _build_client_servers(
        inputs, replication, context, registry, slow_calls, metrics
    )
    servers_with_calls: list[NetServer | InternalCalls] = [
        *client_servers,
        *([gateway_calls] if gateway_calls else []),
    ]
    background = _build_background_tasks(inputs, context, services, observer.compactor, servers_with_calls)
    follower = ApplyFollower(
        context, services.watch, replication.flusher, replication.snapshotter, background.lease_expiry
    )
    replication.replica.connect(after_apply=follower.entries_applied)
    return Components(
        inputs=inputs,
        replication=replication,
        context=context,
        services=services,
        background=background,
        peer_servers=_build_peer_servers(inputs, replication, context, services),
        client_servers=client_servers,
        metrics_servers=_build_metrics_servers(inputs, replication, metrics, budget),
        gateway_calls=gateway_calls,
        servers_with_calls=servers_with_calls,
    )


def _build_replication(inputs: Inputs, budget: Budget) -> ReplicaComponents:
    config, environment, log, member = inputs.config, inputs.environment, inputs.log, inputs.member
    machine = member.machine
    flusher = Flusher()
    work = LongWork(environment.after_slice, machine.sizes)
    tick_interval = config.heartbeat_interval / 1000
    monotonic = environment.clock.monotonic
    timed_machine = TimedMachine(machine, log, monotonic, limit=config.warning_apply_duration)
    formats = FormatAgreement(
        member.wal.format_version,
        on_raised=lambda version: log.info(
            "raised the format version; older releases are refused", format=version
        ),
    )
    applied_machine: Machine = timed_machine
    serial_queues = None
    if environment.crash_point is not None:
        serial_queues = SerialQueues(environment.crash_point, environment.clock)
        applying = serial_queues.applying
        applied_machine = MachineWithCrashPoints(timed_machine, applying.reach, lambda: applying.is_asleep)
    core = Core(
        member.node,
        applied_machine,
        member=member.member_id,
        boot=environment.random.getrandbits(32),
        election_timeout=inputs.election_timeout,
        formats=formats,
        sizes=machine.sizes,
        budget=budget,
    )
    replica = Replica(
        core,
        member.wal,
        environment,
        log,
        tick_interval=tick_interval,
        request_timeout=inputs.request_timeout,
        before_answers=flusher.expect,
        member_urls=lambda: {member.id: member.peer_urls for member in machine.members.all()},
        apply_budget=machine.sizes.apply_records,
        lanes=serial_queues,
    )
    # A single poller reads from all connections, so that the replica can handle simultaneous messages from
    # clients and peers as one batch.
    poller = Poller(replica.group_commit, monotonic, busy_polls=not environment.shares_process)
    lost_data = trio.Event()
    timing = peer_timing(config)
    network = PeerTransport(
        inputs.peer_environment,
        log,
        Identity(
            member.member_id,
            member.cluster_id,
            tuple(str(url) for url in config.initial_advertise_peer_urls),
        ),
        is_removed=machine.members.is_removed,
        on_removed=replica.removed.set,
        limits=peer_limits(config.max_request_bytes, timing, machine.sizes.peer_bytes),
        timing=timing,
        poller=poller,
        dialer=inputs.security.dialer,
        data_loss=DataLoss(lambda: replica.is_blank, partial(_has_started, core, machine), lost_data.set),
        formats=formats,
        member_of=machine.members.get,
        fetched_members={each.id: each.peer_urls for each in member.fetched_members},
        on_connected=replica.leadership.peer_connected,
        on_entries_lost=partial(replica.leadership.entries_lost, read_timeout=timing.read_timeout),
        leader_id=lambda: replica.leader_id,
        takes_answers=not config.peer_crl_file,  # the CRL is checked only for incoming connections
    )

    def cut(at: SnapshotMarker) -> state_snapshot.Cut:
        voters, learners = at.configuration.voters, at.configuration.learners
        return state_snapshot.cut(machine, at.index, at.term, voters, learners)

    snapshotter = Snapshotter(
        replica,
        member.data_dir,
        environment.clock,
        log,
        cut=cut,
        state_bytes=lambda: machine.store.bytes_retained,
        large_put_bytes=lambda: machine.store.put_bytes - work.sizes.small_put_bytes * machine.store.puts,
        changes=lambda: machine.store.puts + machine.store.deletes,
        work=work,
        snapshot_count=config.snapshot_count,
        last_index=member.snapshot_index,
        log_bytes=member.wal.bytes_after(member.snapshot_index),
        last_state_bytes=member.snapshot_bytes,
        database_size=machine.database_size,
        has_much_garbage=lambda: machine.store.has_much_garbage,
        threads=environment.threads,
        reach=environment.reach,
        release_memory=environment.release_memory,
    )
    peers = environment.hooks.wrap_peers(replica, network)
    transfers = SnapshotTransfers(
        replica,
        snapshotter,
        peers,
        data_dir=member.data_dir,
        machine=machine,
        environment=environment,
        log=log,
        work=work,
        tick_interval=tick_interval,
    )
    replica.connect(peers=peers, transfers=transfers)
    return ReplicaComponents(
        replica, network, poller, flusher, snapshotter, transfers, work, timed_machine, lost_data
    )


def _has_started(core: Core, machine: StateMachine, member_id: int) -> bool:
    """Return whether a member has published its client URLs, or is about to.

    Right after a restart, the entry may be in the log but not yet applied.
    """
    member = machine.members.get(member_id)
    return (member is not None and bool(member.client_urls)) or any(
        isinstance(request, rusd_pb2.MemberAttributes) and request.id == member_id
        for request in core.unapplied_requests(RequestKind.MEMBER_ATTRIBUTES)
    )


def _observe_state(inputs: Inputs, replication: ReplicaComponents) -> ServerObserver:
    """Create the components that react to state changes, and register the observer that notifies them."""
    config, machine = inputs.config, inputs.member.machine
    compactor = Compactor(
        inputs.environment.clock,
        inputs.log,
        replication.work,
        batch=config.compaction_batch_limit,
        pause=config.compaction_sleep_interval,
        between_entries=replication.replica.wait_between_entries,
        reach=inputs.environment.reach,
    )
    for job in machine.store.compactions:  # left by the replay of a long log
        compactor.add(job)
    machine.observer = observer = ServerObserver(
        machine,
        hub=WatchHub(machine.store, sizes=machine.sizes, discard=replication.work.discard),
        lessor=Lessor(
            machine.leases,
            checkpoints="LeaseCheckpoint" in config.enabled_features,
            discard=replication.work.discard,
        ),
        quota=Quota(config.quota_backend_bytes, machine.bytes_in_use, machine.database_size),
        compactor=compactor,
        logins=_build_logins(inputs, replication),
        clock=inputs.environment.lease_clock,
        log=inputs.log,
        on_lease_end=inputs.environment.hooks.observe_leases(),
        replica=replication.replica,
    )
    return observer


def _build_logins(inputs: Inputs, replication: ReplicaComponents) -> Logins:
    config, environment, member = inputs.config, inputs.environment, inputs.member
    try:
        tokens = make_tokens(config.auth_token, config.auth_token_ttl, environment, inputs.log, _read_file)
    except TokenOptionsError as error:
        raise StartError(str(error)) from error
    return Logins(
        tokens,
        replication.replica,
        member.machine,
        inputs.log,
        last_replayed=member.node.log.last_index,
    )


def _read_file(path: str) -> bytes:
    with open(path, "rb") as file:
        return file.read()


def _build_context(
    inputs: Inputs, replication: ReplicaComponents, observer: ServerObserver, budget: Budget
) -> Context:
    config, environment, member = inputs.config, inputs.environment, inputs.member
    replica, machine = replication.replica, member.machine
    call_filter = CallFilter(lambda: replica.leader_id != 0, refusal=api_errors.LEARNER)
    return Context(
        replica=replica,
        machine=machine,
        access=Access(
            machine,
            replica,
            observer.logins.tokens,
            Passwords(environment.threads, inputs.log, config.bcrypt_cost),
            trusts_certificates=config.client_cert_auth,
        ),
        hub=observer.hub,
        lessor=observer.lessor,
        header=HeaderWriter(
            member.cluster_id,
            member.member_id,
            revision=lambda: machine.store.current_revision,
            term=lambda: replica.core.node.term,
        ),
        quota=observer.quota,
        clock=environment.clock,
        lease_clock=environment.lease_clock,
        random=environment.random,
        log=inputs.log,
        limits=Limits(
            max_txn_ops=config.max_txn_ops,
            max_request_bytes=config.max_request_bytes,
            max_watch_bytes=_max_watch_bytes(config, machine.sizes),
        ),
        work=replication.work,
        remote=replication.network,
        leader=Leader(
            replica,
            replication.network,
            environment.clock,
            own_id=member.member_id,
            election_timeout=inputs.election_timeout,
            request_timeout=inputs.request_timeout,
        ),
        request_timeout=inputs.request_timeout,
        call_filter=call_filter,
        wait_for_compactions=observer.compactor.wait,
        hurry_compactions=observer.compactor.hurry,
        crash_point=environment.crash_point,
        budget=budget,
        on_etcd_bug=environment.hooks.observe_etcd_bugs(),
    )


def _build_peer_servers(
    inputs: Inputs, replication: ReplicaComponents, context: Context, services: Services
) -> Sequence[NetServer]:
    registry = Registry()
    replication.network.register(registry, services.peer_methods())
    routes = CleanPaths(PeerRoutes(context, services))
    slots = Slots(inputs.listeners.shares().peers, closes_idle=True)
    return [
        NetServer(
            registry,
            routes,
            inputs.environment,
            inputs.log,
            replication.network.limits,
            replication.flusher,
            poller=replication.poller,
            slots=slots,
            tls=inputs.security.peers if url.is_tls else None,
            plain=not url.is_tls,
        )
        for url in inputs.config.listen_peer_urls
    ]


def _build_client_servers(  # noqa: PLR0917 - one function calls this
    inputs: Inputs,
    replication: ReplicaComponents,
    context: Context,
    registry: Registry,
    slow_calls: SlowCalls,
    metrics: HttpHandler,
) -> tuple[Sequence[NetServer], InternalCalls | None]:
    config, environment, log = inputs.config, inputs.environment, inputs.log
    machine = context.machine
    # As in etcd, a client may stop reading indefinitely, for example in a debugger.  The memory budget still
    # applies.
    limits = attrs.evolve(_client_limits(config), stall_timeout=math.inf)
    slots = Slots(inputs.listeners.shares().clients, closes_idle=True, grace_seconds=2.0, spares_active=True)

    def make_server(
        grpc: Registry | None, http: HttpHandler | None, endpoint: Endpoint | None = None
    ) -> NetServer:
        return NetServer(
            grpc,
            http,
            environment,
            log,
            limits,
            replication.flusher,
            poller=replication.poller,
            budget=context.budget,
            slots=slots,
            call_filter=environment.hooks.wrap_call_filter(context.call_filter),
            slow_calls=slow_calls,
            tls=inputs.security.clients if endpoint and endpoint.secure else None,
            plain=endpoint is None or endpoint.plain,
        )

    gateway_calls = gateway = None
    if config.enable_grpc_gateway:
        gateway_calls = InternalCalls(make_server(registry, None), environment, log)
        gateway = GatewayOnDemand(gateway_calls, replication.work, environment.threads, _json_values(config))
    routes: HttpHandler = Routes(
        metrics, context.replica, lambda: machine.cluster_version, gateway, environment.command_line
    )
    if config.enable_pprof:
        routes = TaskTree(routes, trio.lowlevel.current_task())
    routes = BrowserChecks(
        routes,
        hosts=config.host_whitelist,
        origins=config.cors,
        log=log,
    )
    if gateway is not None and config.client_cert_auth:
        routes = ClientNameCheck(routes, lambda: machine.auth.enabled)
    has_http_only = bool(inputs.listeners.client_http)
    servers = [
        make_server(
            None if endpoint.http_only else registry,
            None if has_http_only and not endpoint.http_only else routes,
            endpoint,
        )
        for endpoint in inputs.listeners.client_endpoints()
    ]
    return servers, gateway_calls


def _build_metrics_servers(
    inputs: Inputs, replication: ReplicaComponents, metrics: HttpHandler, budget: Budget
) -> Sequence[NetServer]:
    slots = Slots(inputs.listeners.shares().metrics, closes_idle=True)
    return [
        NetServer(
            None,
            CleanPaths(metrics),
            inputs.environment,
            inputs.log,
            _client_limits(inputs.config),
            replication.flusher,
            poller=replication.poller,
            budget=budget,
            slots=slots,
            tls=inputs.security.metrics if url.is_tls else None,
            plain=not url.is_tls,
        )
        for url in inputs.config.listen_metrics_urls
    ]


def _json_values(config: Config) -> int:
    """Return the maximum number of values in a JSON request.  It scales with the request limits."""
    usual = Limits()
    times = max(config.max_txn_ops / usual.max_txn_ops, config.max_request_bytes / usual.max_request_bytes)
    return max(MAX_VALUES, min(int(times * MAX_VALUES), config.max_request_bytes))  # each takes a byte


def _client_limits(config: Config) -> ConnectionLimits:
    # In the JSON gateway, base64 makes a request a third larger.  Field names, punctuation and indentation
    # add to that.
    body_bytes = 2 * config.max_request_bytes + VALUE_BYTES * _json_values(config)
    return ConnectionLimits(
        max_request_bytes=config.max_request_bytes,
        max_concurrent_streams=config.max_concurrent_streams,
        max_body_bytes=max(ConnectionLimits().max_body_bytes, body_bytes),
        keepalive_min_time=config.grpc_keepalive_min_time,
        keepalive_interval=config.grpc_keepalive_interval,
        keepalive_timeout=config.grpc_keepalive_timeout,
        # Large enough for a high-latency client to send any request without waiting for a window update.  The
        # memory budget limits how much is buffered.
        stream_window=min(config.max_request_bytes + GRPC_OVERHEAD_BYTES, MAX_WINDOW_BYTES),
        connection_window=MAX_WINDOW_BYTES,
        open_body_paths=OPEN_BODY_PATHS,
    )


def _build_background_tasks(
    inputs: Inputs,
    context: Context,
    services: Services,
    compactor: Compactor,
    servers_with_calls: Sequence[NetServer | InternalCalls],
) -> BackgroundTasks:
    config, log, clock = inputs.config, inputs.log, inputs.environment.clock
    replica, machine = context.replica, context.machine
    version_monitor = VersionMonitor(
        replica,
        machine,
        inputs.peer_queries,
        clock,
        log,
        own_id=inputs.member.member_id,
        request_timeout=inputs.request_timeout,
        downgrade_interval=config.downgrade_check_time,
    )

    def end_leaderless_calls() -> None:
        for server in servers_with_calls:
            server.end_leaderless()

    return BackgroundTasks(
        lease_expiry=LeaseExpiry(
            replica,
            context.lessor,
            inputs.environment.lease_clock,
            work=context.work,
            extension=inputs.election_timeout,
            on_elected=version_monitor.elected,
            log=log,
        ),
        compactor=compactor,
        auto_compactor=_build_auto_compactor(inputs, context),
        leader_watch=LeaderWatch(
            replica, clock, end_leaderless_calls, election_timeout=inputs.election_timeout
        ),
        version_monitor=version_monitor,
        voter_promotion=VoterPromotion(context, services.cluster.changes),
        corruption_checker=CorruptionChecker(context),
    )


def _build_auto_compactor(inputs: Inputs, context: Context) -> AutoCompactor | None:
    config, clock, machine = inputs.config, inputs.environment.clock, context.machine
    schedule = make_schedule(config.auto_compaction_mode, config.compaction_retention, clock.monotonic())
    if schedule is None:
        return None
    return AutoCompactor(context.replica, clock, inputs.log, schedule, lambda: machine.store.current_revision)


def _max_watch_bytes(config: Config, sizes: Sizes) -> int:
    is_given = "max-watch-bytes" in config.explicit or config.max_watch_bytes != SIZES.watcher_bytes
    return config.max_watch_bytes if is_given else sizes.watcher_bytes
