"""Discovers a cluster's initial members through another etcd cluster, for ``--discovery-endpoints``.

The operator writes the cluster size to ``/_etcd/registry/TOKEN/_config/size``.  Each member writes
``name=url`` to ``/_etcd/registry/TOKEN/members/ID``, and waits for the others.  The first members to register
form the cluster.  The keys, delays and messages match etcd's (``server/etcdserver/api/v3discovery``).
"""

import posixpath
import re
from collections.abc import Sequence
from datetime import timedelta

from rusd.config import format_initial_cluster, parse_initial_cluster
from rusd.config.errors import failed_start
from rusd.server.bootstrap.discovery_client import DiscoveryClient, DiscoveryError, Session, UnavailableError
from rusd.store.state import member_id
lazy from rusd.base.logs import Logger
lazy from rusd.config import Config
lazy from rusd.environment import Environment

MAX_PAUSE_SECONDS = 256
"""The maximum delay between attempts.  The delay starts at 2 s and doubles each time."""

_CHECK = "cluster status check"
_NO_SIZE = "failed to get cluster size from discovery service"
_NO_MEMBERS = "failed to get cluster members from discovery service"
_NOT_REGISTERED = "failed to register members itself to the discovery service"


async def discover(config: Config, environment: Environment, log: Logger) -> str:
    """Register this member, wait for the others, and return the resulting ``--initial-cluster`` value.

    If the discovery service is unreachable, this retries indefinitely.  Raises
    :class:`~rusd.config.UsageError`.
    """
    log.info("Bootstrapping cluster using v3 discovery.")
    log = log.bind(
        discovery_token=config.discovery_token, discovery_endpoints=",".join(config.discovery_endpoints)
    )
    try:
        cluster = await _Registration(config, environment, log).run()
    except DiscoveryError as error:
        log.error("discovery failed to join cluster", error=str(error))
        message = f"failed to join discovery cluster ({error})"
        log.warn("failed to bootstrap; discovery token was already used", error=message)
        log.warn("do not reuse discovery token; generate a new one to bootstrap a cluster")
        raise failed_start(f"{message}; {error.advice}") from None
    log.info("discovery joined cluster successfully", cluster=cluster)
    return cluster


class _Registration:
    """Registers one member with the discovery service.  Each step is idempotent, so a retry starts over."""

    def __init__(self, config: Config, environment: Environment, log: Logger) -> None:
        urls = sorted(config.initial_advertise_peer_urls, key=str)
        prefix = posixpath.normpath(f"/_etcd/registry/{config.discovery_token}")
        self._size_key = f"{prefix}/_config/size"
        self._members_key = f"{prefix}/members"
        self._own_key = f"{prefix}/members/{member_id(tuple(map(str, urls)), config.discovery_token):x}"
        self._own_value = format_initial_cluster({config.name: urls})
        self._client = DiscoveryClient(config, environment, log)
        self._clock = environment.clock
        self._log = log
        self._logged: set[str] = set()  # the member keys that have already been logged
        self._pause = 1
        self._failure = _NO_SIZE  # what to log if the current step fails

    async def run(self) -> str:
        """Return the members.  Raises :class:`DiscoveryError`."""
        await self._client.load_certificates()
        while True:
            self._failure = _NO_SIZE
            try:
                async with self._client.session() as session:
                    return _as_initial_cluster(await self._join(session))
            except UnavailableError as error:
                self._log.warn(self._failure, error=error)
            self._pause = min(2 * self._pause, MAX_PAUSE_SECONDS)
            self._log.warn(
                "retry connecting to discovery service",
                reason="register member itself" if self._failure == _NOT_REGISTERED else _CHECK,
                backoff=timedelta(seconds=self._pause),
            )
            await self._clock.sleep_until(self._clock.monotonic() + self._pause)

    async def _join(self, session: Session) -> Sequence[str]:
        size = await self._size(session)
        await self._members(session, size)  # don't register if the cluster is already full
        self._failure = _NOT_REGISTERED
        await session.put(self._own_key, self._own_value)
        self._log.info(
            "register member itself successfully", memberKey=self._own_key, memberInfo=self._own_value
        )
        self._pause = 1
        members, revision = await self._members(session, size)
        if len(members) < size:
            self._log.info(
                "waiting for peers from discovery service", clusterSize=size, found_peers=len(members)
            )
            while len(members) < size:
                await session.wait_for_change(self._members_key, revision)
                members, revision = await self._members(session, size)
            self._log.info(
                "found all needed peers from discovery service", clusterSize=size, found_peers=size
            )
        return members

    async def _size(self, session: Session) -> int:
        found = (await session.get(self._size_key)).kvs
        advice = f"set the number of members with 'etcdctl put {self._size_key} 3'"
        if not found:
            raise DiscoveryError("discovery: size key not found", advice)
        if not re.fullmatch(rb"\+?[0-9]{1,18}", found[0].value) or int(found[0].value) == 0:
            raise DiscoveryError("discovery: size key is bad", advice)
        return int(found[0].value)

    async def _members(self, session: Session, size: int) -> tuple[Sequence[str], int]:
        """Return the values of the first ``size`` members to register, and the current revision."""
        self._failure = _NO_MEMBERS
        response = await session.get(self._members_key, is_prefix=True)
        members: dict[str, str] = {}
        for pair in sorted(response.kvs, key=lambda pair: pair.create_revision):
            key, value = (text.decode(errors="replace").strip() for text in (pair.key, pair.value))
            is_valid = "=" in value
            if is_valid and len(members) < size:
                members[key] = value
            if key in self._logged:
                continue
            self._logged.add(key)
            if is_valid:
                self._log.info("found peer from discovery service", memberKey=key, memberInfo=value)
            else:
                self._log.warn(
                    "invalid peer info returned from discovery service", memberKey=key, memberInfo=value
                )
        if len(members) == size and self._own_key not in members:
            raise DiscoveryError(
                "discovery: cluster is full",
                "use a new token for a new cluster, or 'etcdctl member add' to grow this one",
            )
        return list(members.values()), response.header.revision


def _as_initial_cluster(members: Sequence[str]) -> str:
    try:
        names = [*parse_initial_cluster(member) for member in members]
    except ValueError as error:
        raise DiscoveryError("discovery: invalid peer URL", str(error)) from None
    for name in names:
        if names.count(name) > 1:  # they would count as one member with several URLs
            raise DiscoveryError(
                f'discovery: several members have the name "{name}"', "give each member its own --name"
            )
    return ",".join(members)
