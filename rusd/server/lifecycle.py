"""A server's startup and shutdown sequence.

1. The replica and its connections to the other members start.
2. The member waits for a leader.  A new member also waits to become a voter, unless it was added as a
   learner.
3. The member publishes its name and client URLs through the log.
4. Clients are served.

A server shuts down on request, or when its member is removed from the cluster.
"""

import contextlib

import trio

from etcdpb import rusd_pb2
from rusd.api.services import errors as api_errors
from rusd.api.services.reconfiguration import quorum
from rusd.base.tasks.timeouts import finish_by
from rusd.member.replica import ReplicaError
from rusd.server.background.corruption_check import InconsistentError
from rusd.server.bootstrap.founding import lost_data
from rusd.server.listeners import StartError
from rusd.store.state import RequestKind
from rusd.version import ETCD_VERSION, short
lazy from rusd.server.components import Components

REMOVAL_DELAY_SECONDS = 1.0
"""How long a removed member keeps running, so that the client that removed it gets a response."""

PEERS_WAIT_SECONDS = 5.0
PEERS_POLL_SECONDS = 0.01
"""How long a starting member waits for a quorum to connect, and how often it checks."""


class RemovedError(Exception):
    """This member was removed from its cluster.  It can't be started again with the same data."""

    def __init__(self) -> None:
        super().__init__("the member has been permanently removed from the cluster")


class Lifecycle:
    """Starts and stops a server's components."""

    def __init__(self, components: Components) -> None:
        inputs = components.inputs
        self._components = components
        self._config = inputs.config
        self._clock = inputs.environment.clock
        self._log = inputs.log
        self._listeners = inputs.listeners
        self._member = inputs.member
        self._election_timeout = inputs.election_timeout
        self._request_timeout = inputs.request_timeout
        self._replica = components.replication.replica

    async def start(self, nursery: trio.Nursery) -> None:
        """Start all components in ``nursery``, and return once the server is serving clients.

        Raises :class:`StartError` if this member's history differs from its peers'.
        """
        self._log_start()
        await nursery.start(self._replica.run, name="replica")
        await self._serve_peers(nursery)
        self._start_background_tasks(nursery)
        nursery.start_soon(self._stop_if_removed, name="stop if removed")
        nursery.start_soon(self._stop_if_data_lost, name="stop if the data is lost")
        await self._replica.wait_for_leader()
        # This needs a leader.  Without one, a member does not know whether its newest entries are committed.
        if "InitialCorruptCheck" in self._config.enabled_features and not self._member.is_new:
            await self._check_history()
        version_monitor = self._components.background.version_monitor
        if self._replica.is_sole_leader:
            await version_monitor.update()
        nursery.start_soon(version_monitor.run, name="cluster version")
        # A script may kill the leader as soon as this member is ready, and count on this member's vote.
        await self._replica.wait_until(self._is_voter_or_learner)
        await self._components.context.pass_point("beforePublishing")
        await self._publish()
        self._components.context.is_replaying = False
        await self._serve_clients(nursery)

    def _is_voter_or_learner(self) -> bool:
        """Return whether this member is a learner, or has applied the entry that makes it a voter."""
        node, own = self._replica.core.node, self._member.member_id
        applied = node.configuration_at(max(self._replica.applied_index, node.log.base_index))
        return own in applied.voters or self._member.machine.members.is_learner(own)

    def _log_start(self) -> None:
        """Log this member's identity and the members in its snapshot.  Other members are logged later."""
        member = self._member
        log = self._log.bind(local_member_id=f"{member.member_id:x}", cluster_id=f"{member.cluster_id:x}")
        if member.is_new:
            log.info("starting local member")
        for known in member.machine.members.all():
            log.info(
                "recovered/added member from store",
                recovered_remote_peer_id=f"{known.id:x}",
                recovered_remote_peer_urls=known.peer_urls,
                recovered_remote_peer_is_learner=known.is_learner,
            )
        log.info(
            "starting etcd server",
            local_server_version=ETCD_VERSION,
            cluster_version=short(member.machine.cluster_version) or "to_be_decided",
        )

    async def _serve_peers(self, nursery: trio.Nursery) -> None:
        replication = self._components.replication
        nursery.start_soon(replication.poller.run, name="read from connections")
        await nursery.start(replication.network.run, self._replica, name="peers")
        for server, listener in zip(self._components.peer_servers, self._listeners.peer, strict=True):
            await nursery.start(server.serve, listener, name=f"peers at {listener.name}")
            self._log.info("serving peer traffic", address=listener.name)
        # Serve metrics before there is a leader, so that health checks can report that there is none.
        metrics_urls = self._config.listen_metrics_urls
        for server, listener, url in zip(
            self._components.metrics_servers, self._listeners.metrics, metrics_urls, strict=True
        ):
            await nursery.start(server.serve, listener, name=f"metrics at {listener.name}")
            self._log.info("serving metrics", address=str(url))
        config = self._config
        self._log.info(
            "now serving peer/client/metrics",
            local_member_id=f"{self._member.member_id:x}",
            initial_advertise_peer_urls=[str(url) for url in config.initial_advertise_peer_urls],
            listen_peer_urls=[str(url) for url in config.listen_peer_urls],
            advertise_client_urls=[str(url) for url in config.advertise_client_urls],
            listen_client_urls=[str(url) for url in config.listen_client_urls],
            listen_metrics_urls=[str(url) for url in config.listen_metrics_urls],
        )
        if len(self._replica.configuration.members) > 1:
            nursery.start_soon(self._speed_up_first_election, name="speed up the first election")

    def _start_background_tasks(self, nursery: trio.Nursery) -> None:
        config, background = self._config, self._components.background
        replication, watch = self._components.replication, self._components.services.watch
        nursery.start_soon(replication.work.clean_up, name="free large objects")
        nursery.start_soon(replication.snapshotter.run, name="write snapshots")
        nursery.start_soon(background.lease_expiry.run, name="lease expiry")
        nursery.start_soon(background.compactor.run, name="compaction")
        nursery.start_soon(background.leader_watch.run, name="end calls without a leader")
        nursery.start_soon(background.voter_promotion.run, name="promote new members")
        if background.auto_compactor is not None:
            nursery.start_soon(background.auto_compactor.run, name="automatic compaction")
        checker = background.corruption_checker
        if config.corrupt_check_time:
            nursery.start_soon(checker.run, config.corrupt_check_time, name="corruption check")
        if "CompactHashCheck" in config.enabled_features:
            nursery.start_soon(
                checker.run_compaction_checks, config.compact_hash_check_time, name="compaction hash check"
            )
        nursery.start_soon(self._components.services.abandoned_keys.run, name="abandoned lock keys")
        nursery.start_soon(watch.report_progress, name="watch progress")
        nursery.start_soon(watch.pump_rest, name="watchers that are behind")

    async def _speed_up_first_election(self) -> None:
        """Shorten the first election timeout as soon as a quorum is connected.

        The remaining timeout gives an existing leader time to contact this member.  A new cluster has no
        leader, so if PreVote is enabled, the member with the lowest id starts an election immediately.
        """
        log, replica, clock = self._log, self._replica, self._clock
        network = self._components.replication.network
        ticks = self._config.election_ticks
        if not self._config.initial_election_tick_advance:
            log.info("skipping initial election tick advance", election_ticks=ticks)
            return
        log.info("starting initial election tick advance", election_ticks=ticks)
        deadline = clock.monotonic() + PEERS_WAIT_SECONDS
        while clock.monotonic() < deadline and not replica.leader_id:
            voters = replica.configuration.voters
            connected = {voter for voter in voters - {replica.member_id} if network.can_talk_to(voter)}
            if len(connected) + 1 < quorum(len(voters)):
                await clock.sleep_until(clock.monotonic() + PEERS_POLL_SECONDS)
                continue
            log.info(
                "initialized peer connections; fast-forwarding election ticks",
                local_member_id=f"{replica.member_id:x}",
                forward_ticks=ticks - 2,
                election_ticks=ticks,
                active_remote_members=len(connected),
            )
            # The others may have elected a leader before this member was started.  PreVote protects that
            # leader from this election.
            has_lowest_id = all(replica.member_id < other for other in connected)
            if self._member.is_new and self._config.pre_vote and has_lowest_id:
                replica.start_election()
            replica.advance_election(ticks - 2)
            return

    async def _check_history(self) -> None:
        with contextlib.suppress(ReplicaError):  # then only the entries known to be committed are compared
            await self._replica.wait_linearizable()
        try:
            await self._components.background.corruption_checker.check_at_start()
        except InconsistentError as error:
            self._log.error("checkInitialHashKV failed", error=error)
            raise StartError(str(error)) from error

    async def _publish(self) -> None:
        """Publish this member's name and client URLs through the log, retrying until that succeeds."""
        config, member, clock = self._config, self._member, self._clock
        urls = [str(url) for url in config.advertise_client_urls]
        own = {
            "local_member_id": f"{member.member_id:x}",
            "local_member_attributes": f"{{Name:{config.name} ClientURLs:[{' '.join(urls)}]}}",
        }
        timeout = f"{self._request_timeout:g}s"
        next_warning = clock.monotonic() + self._request_timeout
        problem = api_errors.TIMEOUT()
        published = trio.Event()

        async def attempt() -> None:
            nonlocal problem
            try:
                await self._propose_attributes()
            except ReplicaError as error:
                problem = api_errors.from_state(error)
            else:
                published.set()

        async def repeat_after_snapshots() -> None:
            # An attempt gets no result if its entry reaches this member as part of a snapshot.
            while True:
                await self._components.replication.transfers.wait_for_installation()
                attempts.start_soon(attempt)

        async def repeat_after_lost_leaders() -> None:
            # An attempt is lost together with its leader.
            while True:
                await self._wait_for_loss_of_leader()
                attempts.start_soon(attempt)

        async with trio.open_nursery() as attempts:
            attempts.start_soon(repeat_after_lost_leaders, name="publish again to the next leader")
            attempts.start_soon(repeat_after_snapshots, name="publish again after a snapshot")
            while not published.is_set():
                # An attempt may have been lost on its way to the leader, so the next one doesn't wait for it
                # to time out.  Publishing twice is harmless.
                attempts.start_soon(attempt)
                with contextlib.suppress(trio.TooSlowError):
                    await finish_by(clock, clock.monotonic() + 2 * self._election_timeout, published.wait)
                if clock.monotonic() >= next_warning and not published.is_set():
                    next_warning += self._request_timeout
                    self._log.warn(
                        "failed to publish local member to cluster through raft",
                        **own,
                        publish_timeout=timeout,
                        error=problem.message,
                    )
            attempts.cancel_scope.cancel()
        self._log.info(
            "published local member to cluster through raft",
            **own,
            cluster_id=f"{member.cluster_id:x}",
            publish_timeout=timeout,
        )

    async def _wait_for_loss_of_leader(self) -> None:
        """Wait until this member has a leader, and then until it loses that leader."""
        replica = self._replica
        await replica.wait_until(lambda: bool(replica.leader_id))
        followed = (replica.leader_id, replica.term)
        await replica.wait_until(lambda: (replica.leader_id, replica.term) != followed)

    async def _propose_attributes(self) -> None:
        config = self._config
        attributes = rusd_pb2.MemberAttributes(
            id=self._member.member_id,
            name=config.name,
            client_urls=[str(url) for url in config.advertise_client_urls],
        )
        await self._replica.propose_and_wait(RequestKind.MEMBER_ATTRIBUTES, attributes)

    async def _serve_clients(self, nursery: trio.Nursery) -> None:
        self._components.inputs.environment.hooks.begin_serving(nursery)
        if self._components.gateway_calls is not None:
            await nursery.start(self._components.gateway_calls.run, name="JSON gateway")
        self._log.info("grpc service status changed", service="", status="SERVING")
        endpoints = self._listeners.client_endpoints()
        for server, endpoint in zip(self._components.client_servers, endpoints, strict=True):
            self._log.info("ready to serve client requests")
            await nursery.start(server.serve, endpoint.listener, name=f"clients at {endpoint.listener.name}")
            fields = {"traffic": server.traffic, "address": endpoint.listener.name}
            if endpoint.plain:
                self._log.info("serving client traffic insecurely; this is strongly discouraged!", **fields)
            if endpoint.secure:
                self._log.info("serving client traffic securely", **fields)

    # -- shutdown -----------------------------------------------------------------------------

    async def _stop_if_removed(self) -> None:
        """Raise :class:`RemovedError` once this member is removed from the cluster."""
        if not self._member.machine.members.is_removed(self._member.member_id):
            await self._replica.removed.wait()
            clock = self._clock
            await clock.sleep_until(clock.monotonic() + REMOVAL_DELAY_SECONDS)
        error = RemovedError()
        self._log.warn("server error", error=error)
        self._log.warn("data-dir used by this member must be removed")
        raise error

    async def _stop_if_data_lost(self) -> None:
        """Raise :class:`StartError` once a peer reports that this member has lost its data."""
        await self._components.replication.lost_data.wait()
        raise StartError(lost_data(self._member.member_id))

    async def hand_over(self) -> None:
        """If this member is the leader, transfer leadership before the server stops.

        This takes at most ``request_timeout`` seconds.
        """
        own, replica = f"{self._member.member_id:x}", self._replica
        leader = f"{replica.leader_id:x}"
        if not replica.is_leader:
            reason = "skipped leadership transfer; local server is not leader"
            self._log.info(reason, local_member_id=own, current_leader_member_id=leader)
            # This returns immediately, unless another stopping member just asked this one to take over.
            await replica.hand_over(self._request_timeout)
        elif len(replica.configuration.voters) == 1:
            reason = "skipped leadership transfer for single voting member cluster"
            self._log.info(reason, local_member_id=own, current_leader_member_id=leader)
        elif await replica.hand_over(self._request_timeout):
            self._log.info(
                "leadership transfer finished",
                local_member_id=own,
                old_leader_member_id=own,
                new_leader_member_id=f"{replica.leader_id:x}",
            )
        else:
            self._log.warn("leadership transfer failed", local_member_id=own)
        replica.refuse_leadership()
