"""Settings for connections to other members: timeouts, the source address, and URL checks."""

import ipaddress
from functools import partial

import attrs

from rusd.base.tasks.together import gather
from rusd.config import parse_initial_cluster
from rusd.environment import SocketTransport
from rusd.member.peers import Timing
from rusd.member.peers.context import HTTP2_ADVICE
lazy from rusd.base.logs import Logger
lazy from rusd.config import Config
lazy from rusd.environment import Environment
lazy from rusd.member.peers.http import refuses_http2  # a single member doesn't need it
lazy from rusd.rpc.net.tls import TlsDialer


def peer_timing(config: Config) -> Timing:
    """Return the timeouts for peer connections.

    The connect timeout grows with the election timeout, because users raise that on slow networks.
    """
    return Timing(
        connect_timeout=1 + config.election_timeout / 1000,  # as in etcd
        read_timeout=config.raft_read_timeout,
        write_timeout=config.raft_write_timeout,
    )


def peer_environment(config: Config, environment: Environment, log: Logger) -> Environment:
    """Return the environment to use for calls to other members.

    If the ``SetMemberLocalAddr`` feature is enabled, calls originate from the first advertised IP address
    that is not a loopback address.  The feature has no effect on a simulated network.
    """
    if "SetMemberLocalAddr" not in config.enabled_features:
        return environment
    urls = config.initial_advertise_peer_urls
    address = next((url.host for url in urls if _is_own_address(url.host)), None)
    if address is None:
        log.warn(
            "unable to set a member local address due to lack of suitable local addresses",
            advertise_peer_urls=[str(url) for url in urls],
        )
    elif isinstance(environment.transport, SocketTransport):
        log.info("setting member local address", LocalAddr=address)
        return attrs.evolve(environment, transport=SocketTransport(local_address=address))
    return environment


async def warn_about_proxies(
    config: Config, environment: Environment, dialer: TlsDialer | None, log: Logger
) -> None:
    """Warn about each URL in ``--initial-cluster`` that supports only HTTP/1.  Runs while a member joins.

    A joining member's queries get through an HTTP/1 proxy.  But the member then waits for the leader to
    connect, and without this warning nothing would explain why that never happens.
    """

    async def check(url: str) -> None:
        if await refuses_http2(environment, url, dialer):
            error = f"the server speaks HTTP/1, not HTTP/2; {HTTP2_ADVICE}"
            log.warn("failed to reach the peer", urls=[url], error=error)

    try:
        members = parse_initial_cluster(config.initial_cluster)
    except ValueError:
        return  # the error is reported when the member joins
    if len(members) > 1:  # otherwise the flag has its default, and joining fails
        await gather(partial(check, str(url)) for urls in members.values() for url in urls)


def _is_own_address(host: str) -> bool:
    try:
        address = ipaddress.ip_address(host)
    except ValueError:
        return False
    return not address.is_loopback and not address.is_unspecified
