"""The cluster version: the newest version that all members support.

It is the major and minor version of the oldest member.  The leader asks all members for their versions and
writes the result to the log.  Until all of them have answered, it is 3.0.0.

The cluster version decreases only during a downgrade.  It is then the target of the downgrade, which ends
when all members run that version.  The rules match etcd's (``server/etcdserver/version/monitor.go``).
"""

from collections.abc import Iterable
from functools import partial

import trio

from etcdpb import rpc_pb2, rusd_pb2
from rusd.base.tasks.signal import Signal
from rusd.base.tasks.together import gather
from rusd.member.replica import ReplicaError
from rusd.member.replica.peers import PeerError
from rusd.store.state import RequestKind
from rusd.version import ETCD_VERSION, MINIMUM_CLUSTER_VERSION, downgrade_target, parse_version, short
lazy from rusd.base.logs import Logger
lazy from rusd.environment import Clock
lazy from rusd.member.replica import Replica
lazy from rusd.server.bootstrap.founding import PeerQueries
lazy from rusd.store.state import Member, StateMachine

INTERVAL_SECONDS = 4.0
"""How often the leader asks the members for their versions."""


class InvalidTargetError(ValueError):
    """The cluster can't be downgraded to the requested target from its current versions."""


def decide(current: str, servers: Iterable[str | None], target: str = "") -> str | None:
    """Return the new cluster version, or ``None`` if it should stay as it is.

    ``current`` is the cluster version, or "" if there is none yet.  ``servers`` lists the members' versions,
    with ``None`` for those that didn't answer.  ``target`` is the target of the enabled downgrade, or "".
    Raises :class:`InvalidTargetError`.
    """
    versions = [parse_version(server) if server else None for server in servers]
    known = [version for version in versions if version is not None]
    lowest = min(known) if len(known) == len(versions) else None
    if lowest is None:
        return None if current else MINIMUM_CLUSTER_VERSION
    version = f"{lowest[0]}.{lowest[1]}.0"
    now = parse_version(current)
    if now is None:
        return version
    if target:
        return _downgraded(current, version, target)
    return version if now < (lowest[0], lowest[1], 0) else None


def _downgraded(current: str, lowest: str, target: str) -> str | None:
    """Return the new cluster version during a downgrade.  ``lowest`` is the lowest member version."""
    if target == current:
        return None
    if target != downgrade_target(current):
        raise InvalidTargetError("Cannot downgrade from cluster-version to downgrade-target")
    if target != downgrade_target(lowest):
        raise InvalidTargetError("Cannot downgrade from minimal-server-version to downgrade-target")
    return target


def all_run(target: str, servers: Iterable[str | None]) -> bool:
    """Return whether all ``servers`` run the same major and minor version as ``target``."""
    wanted = parse_version(target)
    versions = (parse_version(server) if server else None for server in servers)
    return wanted is not None and all(
        version is not None and version[:2] == wanted[:2] for version in versions
    )


class VersionMonitor:
    """Keeps the cluster version up to date while this member is the leader.

    ``request_timeout`` is in seconds.  Every ``downgrade_interval`` seconds, it checks whether a downgrade
    is complete; 0 means never.
    """

    def __init__(
        self,
        replica: Replica,
        machine: StateMachine,
        queries: PeerQueries,
        clock: Clock,
        log: Logger,
        *,
        own_id: int,
        request_timeout: float,
        downgrade_interval: float,
    ) -> None:
        self._replica = replica
        self._machine = machine
        self._queries = queries
        self._clock = clock
        self._log = log
        self._own_id = own_id
        self._request_timeout = request_timeout
        self._downgrade_interval = downgrade_interval
        self._due = Signal()

    def elected(self) -> None:
        """Trigger an immediate version check.  Called when this member becomes the leader."""
        self._due.set()

    async def run(self) -> None:
        """Check the members' versions periodically and after elections.  Runs until cancelled."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._run_timer, name="cluster version timer")
            if self._downgrade_interval:
                nursery.start_soon(self._end_downgrades, name="downgrade check")
            while True:
                await self._due.wait()
                if self._replica.is_leader:
                    await self.update()

    async def _run_timer(self) -> None:
        while True:
            await self._clock.sleep_until(self._clock.monotonic() + INTERVAL_SECONDS)
            self._due.set()

    async def update(self) -> None:
        """Ask all members for their versions, and change the cluster version if necessary.

        Only the leader may call this.
        """
        term, current = self._replica.term, self._machine.cluster_version
        servers = await self._server_versions()
        try:
            version = decide(current, servers, self._machine.downgrade_target)
        except InvalidTargetError as error:
            self._log.error(
                "Failed to monitor cluster version",
                error=error,
                cluster_version=current,
                downgrade_target=self._machine.downgrade_target,
            )
            return
        if version is None:
            return
        to = short(version)
        if current:
            self._log.info("updating cluster version using v3 API", **{"from": short(current), "to": to})
        else:
            self._log.info("setting up initial cluster version using v3 API", cluster_version=to)
        request = rusd_pb2.ClusterVersion(version=version)
        try:
            await self._replica.propose_and_wait(RequestKind.CLUSTER_VERSION, request, term=term)
        except ReplicaError as error:
            self._log.warn("failed to update cluster version", error=error)
        else:
            self._log.info("cluster version is updated", cluster_version=to)

    async def _end_downgrades(self) -> None:
        while True:
            await self._clock.sleep_until(self._clock.monotonic() + self._downgrade_interval)
            if self._machine.downgrade_target and self._replica.is_leader:
                await self._end_downgrade_if_done()

    async def _end_downgrade_if_done(self) -> None:
        term, target = self._replica.term, self._machine.downgrade_target
        servers = await self._server_versions()
        if not all_run(target, servers):
            self._log.warn(
                "remotes server has mismatching etcd version",
                server_versions=[server or "unknown" for server in servers],
                target_version=target,
            )
            return
        self._log.info("the cluster has been downgraded", cluster_version=target)
        try:
            await self._replica.propose_and_wait(RequestKind.DOWNGRADE, rpc_pb2.DowngradeInfo(), term=term)
        except ReplicaError as error:
            self._log.warn("failed to cancel downgrade", error=error)

    async def _server_versions(self) -> list[str | None]:
        return await gather(partial(self._version_of, member) for member in self._machine.members.all())

    async def _version_of(self, member: Member) -> str | None:
        if member.id == self._own_id:
            return ETCD_VERSION
        problem = "it has no peer URL"
        for url in member.peer_urls:
            try:
                server, _ = await self._queries.fetch_version(url, self._request_timeout)
            except PeerError as error:
                problem = str(error)  # the error itself would form a cycle with this frame
            else:
                return server
        self._log.warn("failed to get version", remote_member_id=f"{member.id:x}", error=problem)
        return None
