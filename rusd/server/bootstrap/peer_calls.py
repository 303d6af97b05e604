"""What the flags say about calls to other members: their timeouts, and the address that they come from."""

from __future__ import annotations

import ipaddress
from typing import TYPE_CHECKING

import attrs

from rusd.environment import SocketTransport
from rusd.member.peers import Timing

if TYPE_CHECKING:
    from rusd.base.logs import Logger
    from rusd.config import Config
    from rusd.environment import Environment


def peer_timing(config: Config) -> Timing:
    """Return the timeouts between members.  A user who raises the election timeout has a slow network."""
    return Timing(
        connect_timeout=1 + config.election_timeout / 1000,  # as in etcd
        read_timeout=config.raft_read_timeout,
        write_timeout=config.raft_write_timeout,
    )


def peer_environment(config: Config, environment: Environment, log: Logger) -> Environment:
    """Return the environment through which this member calls the others.

    With the feature ``SetMemberLocalAddr``, calls come from the first advertised IP address that is not a
    loopback address.  A simulated network has no addresses to choose from.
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


def _is_own_address(host: str) -> bool:
    try:
        address = ipaddress.ip_address(host)
    except ValueError:
        return False
    return not address.is_loopback and not address.is_unspecified
