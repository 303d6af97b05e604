"""Discovers a cluster's initial members from SRV records, for ``--discovery-srv``.

``_etcd-server-ssl._tcp.DOMAIN`` lists the https members, and ``_etcd-server._tcp.DOMAIN`` the http members.
A member recognises its own record by the addresses that the host resolves to.  The records don't include
member names, so the other members are numbered.  The rules and messages match etcd's
(``client/pkg/srv/srv.go``).
"""

import itertools
from collections.abc import Mapping, Sequence

from rusd.config import Url, format_initial_cluster
from rusd.config.errors import UsageError, failed_start
from rusd.server.bootstrap.addresses import is_same_host
lazy from rusd.base.logs import Logger
lazy from rusd.config import Config
lazy from rusd.environment import Environment

_SERVICES = {"https": "etcd-server-ssl", "http": "etcd-server"}

_Found = Sequence[tuple[Url, bool]]
"""One service's peer URLs, each paired with a flag that is true for this member's own URLs."""


async def discover(config: Config, environment: Environment, log: Logger) -> str:
    """Return the members as a value for ``--initial-cluster``.  Raises :class:`~rusd.config.UsageError`."""
    suffix = f"-{config.discovery_srv_name}" if config.discovery_srv_name else ""
    services: list[_Found] = []
    problems: list[str] = []
    for scheme, service in _SERVICES.items():
        found: _Found = ()
        failure: dict[str, str] = {}
        try:
            found = await _look_up(scheme, service + suffix, config, environment, log)
        except OSError as error:
            failure["error"] = f"error querying DNS SRV records for _{service}{suffix} {error}"
            problems += failure.values()
        log.info(
            f"get cluster for {service} SRV",
            service_scheme=scheme,
            service_name=service + suffix,
            server_name=config.name,
            discovery_srv=config.discovery_srv,
            advertise_peer_urls=[str(url) for url in config.initial_advertise_peer_urls],
            found_cluster=[f"{name}={url}" for name, url in _named([found], config.name)],
            **failure,
        )
        services.append(found)
    if problems:
        log.warn("failed to resolve during SRV discovery", error="\n".join(problems))
    members: dict[str, list[Url]] = {}
    for name, url in _named(services, config.name):
        log.info("got bootstrap from DNS for etcd-server", node=f"{name}={url}")
        members.setdefault(name, []).append(url)
    if problems and not members:
        raise _failure("\n".join(problems))
    if config.name not in members:
        raise _failure(
            f'cannot find local etcd member "{config.name}" in SRV records; one record must match the '
            "scheme, address and port of --initial-advertise-peer-urls"
        )
    return format_initial_cluster(members)


async def _look_up(
    scheme: str, service: str, config: Config, environment: Environment, log: Logger
) -> _Found:
    """Return the members that offer ``service``.  Raises :class:`OSError` if no record can be used."""
    advertised = {url: await _addresses(url, environment) for url in config.initial_advertise_peer_urls}
    listed: dict[Url, Sequence[str]] = {}
    problem: OSError | None = None
    records = await environment.service_records.servers(f"_{service}._tcp.{config.discovery_srv}")
    for host, port in sorted(records):
        url = Url(scheme, host, port)
        try:
            listed[url] = await _addresses(url, environment)
        except OSError as error:
            log.warn("skipped an SRV record whose host can't be resolved", url=str(url), error=error)
            problem = error
    owners = {
        url: own
        for own in sorted(advertised, key=lambda own: own.scheme == scheme)  # the right scheme wins
        for url in _records_of(own, advertised[own], listed)
    }
    found: list[tuple[Url, bool]] = []
    for url in listed:
        own = owners.get(url)
        if own is None or own.scheme == scheme:
            found.append((url, own is not None))
        else:
            problem = OSError(
                f"bootstrap at {url} from DNS for {service} has scheme mismatch with expected peer {own}"
            )
    if problem is not None and not found:
        raise problem
    return found


async def _addresses(url: Url, environment: Environment) -> Sequence[str]:
    """Resolve the URL's host.  IPv4 addresses come first, as in Go."""
    try:
        addresses = await environment.resolver.addresses(url.host)
    except OSError as error:
        raise OSError(f"lookup {url.host}: {(error.strerror or str(error)).lower()}") from None
    return sorted(addresses, key=lambda address: ":" in address)


def _records_of(own: Url, addresses: Sequence[str], listed: Mapping[Url, Sequence[str]]) -> Sequence[Url]:
    """Return the records that match the advertised URL ``own``, whose host resolves to ``addresses``.

    etcd compares only the first addresses, and so misses its record if DNS changes their order.
    """
    with_port = {url: theirs for url, theirs in listed.items() if url.port == own.port}
    same_host = [url for url, theirs in with_port.items() if is_same_host(addresses, theirs)]
    same_first = [url for url, theirs in with_port.items() if theirs[0] == addresses[0]]
    return [url for url in same_host if url in same_first] or same_host or same_first


def _named(services: Sequence[_Found], own_name: str) -> list[tuple[str, Url]]:
    """Pair each URL with its member's name.

    If this member offers both services, the others are assumed to do so too, and the n-th records of the two
    services belong to the same member.  Otherwise each record is a separate member.
    """
    has_both = all(any(is_own for _, is_own in found) for found in services)
    named: list[tuple[str, Url]] = []
    for found in services if has_both else [list(itertools.chain(*services))]:
        numbers = (name for name in map(str, itertools.count()) if name != own_name)
        named += [(own_name if is_own else next(numbers), url) for url, is_own in found]
    return named


def _failure(reason: str) -> UsageError:
    return failed_start(f"error setting up initial cluster: {reason}")
