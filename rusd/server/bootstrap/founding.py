"""Bootstraps a new cluster, or joins a running one.

A new member needs an identity and the first entries of its log.

* A **founder**, one of a new cluster's initial members, computes both from its flags.  All founders compute
  the same entries, which add the founders to the cluster.
* A member that **joins** has already been added to the cluster.  It fetches the member list from its peers,
  finds itself in the list by its peer URLs, and starts with an empty log.  It uses that list to dial its
  peers until they appear in its log, because they may be unable to dial it.

The checks and messages match etcd's (``server/etcdserver/bootstrap.go`` and ``cluster_util.go``).
"""

from collections.abc import Iterable, Mapping, Sequence
from functools import partial
from typing import Any, Protocol

import attrs

from etcdpb import rusd_pb2
from rusd.base.tasks.together import first, gather
from rusd.base.values import frozen
from rusd.config import UsageError, check_unique, listed_members, mismatch, parse_initial_cluster
from rusd.config.errors import failed_start
from rusd.member import peers
from rusd.member.peers import PeerError
from rusd.raft import Entry, HardState, bootstrap
from rusd.store.state import Member, cluster_id, member_id
from rusd.version import parse_version, versions_to_join
lazy from rusd.base.logs import Logger
lazy from rusd.config import Config
lazy from rusd.environment import Environment
lazy from rusd.rpc.net.tls import TlsDialer
lazy from rusd.server.bootstrap import dns_discovery, etcd_discovery
lazy from rusd.server.bootstrap.addresses import Addresses

QUERY_TIMEOUT_SECONDS = 5.0
"""How long to wait for one peer's response.

A new member responds immediately, and a peer that is down is detected sooner.  So a silent peer is probably
restarting with existing data, and is worth waiting for.
"""

_NO_INFO = "cannot fetch cluster info from peer urls"


class PeerQueries(Protocol):
    """Queries for peers that are known only by their URLs.

    All methods raise :class:`PeerError` on failure, for example if there is no response within ``timeout``
    seconds.
    """

    async def fetch_members(self, url: str, timeout: float) -> tuple[int, Sequence[Member]]:
        """Return the cluster's id and its members."""

    async def fetch_removed(self, url: str, timeout: float) -> Sequence[int]:
        """Return the ids of the removed members."""

    async def fetch_version(self, url: str, timeout: float) -> tuple[str, str]:
        """Return the peer's version and the cluster version."""

    async def fetch_downgrade_enabled(self, url: str, timeout: float) -> bool:
        """Return whether the cluster is being downgraded."""


class HttpPeerQueries:
    """Queries peers over HTTP.  ``connect_timeout``, in seconds, is added to each query's timeout."""

    def __init__(
        self, environment: Environment, dialer: TlsDialer | None = None, connect_timeout: float = 1.0
    ) -> None:
        self._environment = environment
        self._dialer = dialer
        self._connect_timeout = connect_timeout

    def _options(self, timeout: float) -> dict[str, Any]:
        connect = self._connect_timeout
        return {"timeout": timeout + connect, "connect_timeout": connect, "dialer": self._dialer}

    async def fetch_members(self, url: str, timeout: float) -> tuple[int, Sequence[Member]]:
        return await peers.fetch_members(self._environment, [url], **self._options(timeout))

    async def fetch_removed(self, url: str, timeout: float) -> Sequence[int]:
        return await peers.fetch_removed(self._environment, url, **self._options(timeout))

    async def fetch_version(self, url: str, timeout: float) -> tuple[str, str]:
        return await peers.fetch_version(self._environment, url, **self._options(timeout))

    async def fetch_downgrade_enabled(self, url: str, timeout: float) -> bool:
        return await peers.fetch_downgrade_enabled(self._environment, url, **self._options(timeout))


@frozen
class NewMember:
    """A new member's identity, its initial log, and the member list that it fetched from its peers."""

    identity: rusd_pb2.Identity
    hard_state: HardState | None = None
    entries: Sequence[Entry] = ()
    members: Sequence[Member] = ()


async def begin(config: Config, queries: PeerQueries, addresses: Addresses, log: Logger) -> NewMember:
    """Bootstrap or join the cluster that ``config`` describes.  Raises :class:`~rusd.config.UsageError`."""
    if config.initial_cluster_state == "existing":
        return await _join(config, queries, addresses, log)
    own_urls = listed_members(config)[config.name]
    difference = await addresses.difference(map(str, config.initial_advertise_peer_urls), map(str, own_urls))
    if difference:
        raise mismatch(config, own_urls, difference)
    new_member = found(config)
    responses = await _ask_for_members(config, queries)
    _refuse_if_started(new_member.identity.member_id, responses)
    return new_member


async def with_discovered_members(config: Config, environment: Environment, log: Logger) -> Config:
    """Run discovery if it is configured, and return ``config`` with the resulting initial cluster.

    Raises :class:`~rusd.config.UsageError`.
    """
    if config.discovery_srv:
        return attrs.evolve(config, initial_cluster=await dns_discovery.discover(config, environment, log))
    if not config.discovery_endpoints:
        return config
    if config.initial_cluster_state == "existing":
        raise failed_start("discovery URL should not be set when joining existing initial cluster")
    members = await etcd_discovery.discover(config, environment, log)
    return attrs.evolve(config, initial_cluster=members, initial_cluster_token=config.discovery_token)


# -- founding -----------------------------------------------------------------------------


def found(config: Config) -> NewMember:
    """Compute this member's identity and initial log for a new cluster.

    Raises :class:`~rusd.config.UsageError`.
    """
    check_unique(listed_members(config))
    members = _founders(config)
    own = members[config.name]
    ids = [member.id for member in members.values()]
    hard_state, entries = bootstrap(
        [(member.id, _addition(member).SerializeToString()) for member in _by_id(members.values())]
    )
    identity = rusd_pb2.Identity(cluster_id=cluster_id(ids), member_id=own.id)
    return NewMember(identity, hard_state, entries)


def _founders(config: Config) -> Mapping[str, Member]:
    members: dict[str, Member] = {}
    for name, urls in parse_initial_cluster(config.initial_cluster).items():
        peer_urls = tuple(sorted(map(str, urls)))
        members[name] = Member(member_id(peer_urls, config.initial_cluster_token), peer_urls)
    return members


def _addition(member: Member) -> rusd_pb2.ConfigurationChange:
    return rusd_pb2.ConfigurationChange(
        type=rusd_pb2.ConfigurationChange.ADD_MEMBER,
        member=rusd_pb2.Member(id=member.id, peer_urls=member.peer_urls),
    )


# -- joining -------------------------------------------------------------------------------


async def _join(config: Config, queries: PeerQueries, addresses: Addresses, log: Logger) -> NewMember:
    # The URLs that this member advertises don't matter, because the cluster has known its URLs since it
    # was added.
    check_unique(listed_members(config))
    responses = await _ask_for_members(config, queries)
    cluster, members, own = await _choose_response(
        config, await _newest_first(responses, queries), addresses, log
    )
    if not await _is_compatible(own, members, queries, log):
        raise failed_start("incompatible with current running cluster")
    if sum(member.is_learner for member in members) > config.max_learners:
        raise failed_start("membership: too many learner members in cluster")
    return NewMember(rusd_pb2.Identity(cluster_id=cluster, member_id=own.id), members=members)


async def fetch_members_again(config: Config, queries: PeerQueries, cluster: int) -> Sequence[Member]:
    """Fetch the member list after a restart interrupted joining.  It is empty if no peer responds."""
    try:
        responses = [each for each in await _ask_for_members(config, queries) if each.cluster_id == cluster]
    except ValueError:  # a restart otherwise ignores --initial-cluster, so it may be invalid
        return ()
    return next((each.members for each in await _newest_first(responses, queries) if each.members), ())


async def _newest_first(
    responses: Sequence[_MembersResponse], queries: PeerQueries
) -> Sequence[_MembersResponse]:
    """Sort the responses by how many removed members they still list, fewest first.

    A stale list can match the flags if it includes a removed member with this member's URLs.  This member
    would then adopt an id that the others reject.
    """
    listing = [response for response in responses if response.members]
    if len({response.ids for response in listing}) < 2:
        return responses

    async def ask(url: str) -> Sequence[int]:
        try:
            return await queries.fetch_removed(url, QUERY_TIMEOUT_SECONDS)
        except PeerError:
            return ()

    removed = {member for ids in await gather(partial(ask, each.url) for each in listing) for member in ids}
    return sorted(responses, key=lambda response: len(response.ids & removed))


async def _choose_response(
    config: Config, responses: Sequence[_MembersResponse], addresses: Addresses, log: Logger
) -> tuple[int, Sequence[Member], Member]:
    """Return the cluster id, the member list and this member, from the first response that matches the flags.

    etcd simply uses the first response, but a lagging peer has a stale list, and a joining peer has none.
    """
    errors: list[UsageError] = []
    for response in responses:
        members = _by_id(response.members)
        if response.problem is not None:
            log.warn(
                "failed to get cluster response", address=f"{response.url}/members", error=response.problem
            )
        elif members:
            try:
                own = await _find_own(config, members, addresses)
                _refuse_if_started(own.id, responses)
            except ValueError as error:
                cluster = _format_like_go(response.cluster_id, members)
                errors.append(failed_start(f"error validating peerURLs {cluster}: {error}"))
            except UsageError as error:
                errors.append(error)
            else:
                return response.cluster_id, members, own
    if errors:
        raise errors[0]
    if any(response.problem is None for response in responses):
        raise failed_start(f"{_NO_INFO}: failed to get raft cluster member(s) from the given URLs")
    raise failed_start(f"{_NO_INFO}: could not retrieve cluster information from the given URLs")


async def _find_own(config: Config, members: Sequence[Member], addresses: Addresses) -> Member:
    """Find this member in ``members``.  ``--initial-cluster`` must list all of them."""
    initial = parse_initial_cluster(config.initial_cluster)
    listed = {name: list(map(str, urls)) for name, urls in initial.items()}
    if len(members) != len(listed):
        raise ValueError("member count is unequal")
    own: Member | None = None
    for member in members:
        if await _name_of(member, listed, addresses) == config.name:
            own = member
    if own is None:
        raise ValueError(f"unmatched member with the name {config.name}")
    return own


async def _name_of(member: Member, listed: Mapping[str, Sequence[str]], addresses: Addresses) -> str:
    """Return the name of ``member`` in ``--initial-cluster``.  Raises :class:`ValueError`."""
    for name, urls in listed.items():  # this usually finds it without looking up a host
        if sorted(urls) == sorted(member.peer_urls):
            return name
    difference = ""
    for name, urls in listed.items():
        difference = await addresses.difference(member.peer_urls, urls)
        if not difference:
            return name
    listing = " ".join(member.peer_urls)
    raise ValueError(
        f"PeerURLs: no match found for existing member ({member.id:x}, [{listing}]), "
        f"last resolver error ({difference})"
    )


async def _is_compatible(own: Member, members: Sequence[Member], queries: PeerQueries, log: Logger) -> bool:
    """Return whether this server is compatible with the cluster version that the other members report.

    At least one member must respond, and every reported version must be supported.
    """
    others = [member for member in members if member.id != own.id]
    downgrading = await first(partial(_is_downgrading, member, queries, log) for member in others)
    lowest, highest = versions_to_join(downgrading=downgrading or False)
    versions = await gather(partial(_cluster_version, member, queries) for member in others)
    found = False
    for member, version in zip(others, versions, strict=True):
        parsed = None if version is None else parse_version(version)
        if parsed is None:
            log.warn("failed to get version", remote_member_id=f"{member.id:x}")
            continue
        if not lowest <= parsed <= highest:
            problem = "too low" if parsed < lowest else "too high"
            log.warn(
                f"cluster version of remote member is not compatible; {problem}",
                remote_member_id=f"{member.id:x}",
                remote_member_cluster_version=version,
                lowest_cluster_version_supported=".".join(map(str, lowest)),
                highest_cluster_version_supported=".".join(map(str, highest)),
            )
            return False
        found = True
    return found


async def _is_downgrading(member: Member, queries: PeerQueries, log: Logger) -> bool | None:
    """Return whether the cluster is being downgraded, or ``None`` if ``member`` doesn't answer."""
    problem: object = "it has no peer URL"
    for url in member.peer_urls:
        try:
            return await queries.fetch_downgrade_enabled(url, QUERY_TIMEOUT_SECONDS)
        except PeerError as error:
            problem = error
    log.warn("failed to get downgrade enabled status", remote_member_id=f"{member.id:x}", error=problem)
    return None


async def _cluster_version(member: Member, queries: PeerQueries) -> str | None:
    for url in member.peer_urls:
        try:
            _, version = await queries.fetch_version(url, QUERY_TIMEOUT_SECONDS)
        except PeerError:
            continue
        return version
    return None


# -- both ------------------------------------------------------------------------------------


@frozen
class _MembersResponse:
    """The member list returned by the peer at ``url``.  ``problem`` is set if the request failed."""

    url: str
    cluster_id: int = 0
    members: Sequence[Member] = ()
    problem: PeerError | None = None

    @property
    def ids(self) -> frozenset[int]:
        return frozenset(member.id for member in self.members)


async def _ask_for_members(config: Config, queries: PeerQueries) -> Sequence[_MembersResponse]:
    """Fetch the member list from all other members in ``--initial-cluster``, concurrently."""

    async def ask(url: str) -> _MembersResponse:
        try:
            return _MembersResponse(url, *await queries.fetch_members(url, QUERY_TIMEOUT_SECONDS))
        except PeerError as error:
            return _MembersResponse(url, problem=error)

    members = parse_initial_cluster(config.initial_cluster)
    urls = sorted(str(url) for name, urls in members.items() if name != config.name for url in urls)
    return await gather(partial(ask, url) for url in urls)


def _refuse_if_started(own: int, responses: Sequence[_MembersResponse]) -> None:
    """Raise an error if a peer reports that member ``own`` has run before.

    In that case the member has lost its data, and could vote for a leader that is missing entries the member
    had acknowledged.  A member that was added but never started is fine.  It has no client URLs yet, because
    members publish those at startup.
    """
    members = [*response.members for response in responses]
    if any(member.id == own and member.client_urls for member in members):
        raise failed_start(lost_data(own))


def lost_data(member: int) -> str:
    """Return the error message for a member that has run before but has lost its data."""
    return (
        f"member {member:x} has already been bootstrapped, but its data is lost; to replace it, run "
        f"'etcdctl member remove {member:x}' and 'etcdctl member add', then start it with an empty data "
        "directory and --initial-cluster-state=existing; 'member remove' needs a running majority, so if "
        "the majority is permanently lost, stop all members, start the one with the newest data once with "
        "--force-new-cluster, and add each of the others with an empty data directory"
    )


def _by_id(members: Iterable[Member]) -> Sequence[Member]:
    return sorted(members, key=lambda member: member.id)


def _format_like_go(cluster: int, members: Sequence[Member]) -> str:
    """Format a cluster as it appears in etcd's error message."""
    shown = " ".join(
        f"&{{ID:{member.id:x} RaftAttributes:{{PeerURLs:[{' '.join(member.peer_urls)}] "
        f"IsLearner:{str(member.is_learner).lower()}}} "
        f"Attributes:{{Name:{member.name} ClientURLs:[{' '.join(member.client_urls)}]}}}}"
        for member in members
    )
    return f"{{ClusterID:{cluster:x} Members:[{shown}] RemovedMemberIDs:[]}}"
