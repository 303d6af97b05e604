"""Handles ``--initial-cluster``, and fills in the addresses that are known only at startup.

A member reads this flag once, when it bootstraps or joins a cluster.  After that, the member list is in its
data directory.
"""

from collections.abc import Mapping, Sequence
from typing import Any

import attrs

from rusd.config.config import FLAGS, Config
from rusd.config.errors import UsageError, failed_start
from rusd.config.urls import Url, format_initial_cluster, format_urls, parse_initial_cluster

# Pairs of Config fields: (advertised URLs, listen URLs).
_PAIRS = (
    ("initial_advertise_peer_urls", "listen_peer_urls"),
    ("advertise_client_urls", "listen_client_urls"),
)


def with_name(config: Config) -> Config:
    """Return ``config`` with the member's own name and addresses in ``initial_cluster``, if that setting was
    left at its default.

    As in etcd, this happens only if the member has a name other than "default".  For example, with
    ``--name a``, the initial cluster is ``a=http://localhost:2380``.
    """
    if config.name == "default" or config.initial_cluster != FLAGS["initial-cluster"].default:
        return config
    name = config.name or "default"  # so that a member without a name isn't in it, and is refused
    members = {name: config.initial_advertise_peer_urls}
    return attrs.evolve(config, initial_cluster=format_initial_cluster(members))


def with_default_host(config: Config, host: str) -> Config:
    """Return a configuration that advertises ``host``, this machine's address, instead of 0.0.0.0.

    If the first listen URL has the host 0.0.0.0, only that URL is advertised, with ``host`` substituted.
    This applies to both client and peer URLs.  Advertised URLs are kept only if their flag is in
    ``config.explicit`` and they differ from the default, so URLs that were passed to ``Config(...)`` are
    replaced.

    The ``rusd`` command calls this, because listening on 0.0.0.0 means that other machines should reach the
    server.  :func:`rusd.serve` doesn't.
    """
    changes: dict[str, Any] = {}
    for advertise, listen in _PAIRS:
        urls: tuple[Url, ...] = getattr(config, advertise)
        listeners: tuple[Url, ...] = getattr(config, listen)
        chosen = advertise.replace("_", "-") in config.explicit and urls != _default(advertise)
        if listeners and listeners[0].host == "0.0.0.0" and not chosen:  # noqa: S104
            changes[advertise] = (attrs.evolve(listeners[0], host=host),)
    if not changes:
        return config
    changed = attrs.evolve(config, **changes)
    return attrs.evolve(changed, initial_cluster=_updated_initial_cluster(config, changed))


def with_ports(config: Config, *, client_ports: Sequence[int], peer_ports: Sequence[int] = ()) -> Config:
    """Return ``config`` with port 0 replaced by the ports assigned by the operating system.

    ``client_ports`` and ``peer_ports`` are the listeners' actual ports, in the order of the listen URLs.
    Omit ``peer_ports`` if there are no peer listeners.

    An advertised URL with port 0 gets the port of the listener at the same position.  So does one that was
    left at its default, if the listener had port 0.  ``initial_cluster`` is updated to match.
    """
    config = with_name(config)
    changes: dict[str, Any] = {}
    for (advertise, listen), ports in zip(_PAIRS, (peer_ports, client_ports), strict=True):
        listeners: tuple[Url, ...] = getattr(config, listen)
        urls: tuple[Url, ...] = getattr(config, advertise)
        if not ports or not any(url.has_any_port for url in listeners):
            continue
        if advertise.replace("_", "-") not in config.explicit and urls == _default(advertise):
            urls = tuple(url if url.is_unix else attrs.evolve(urls[0], port=0) for url in listeners)
        changes[listen] = tuple(
            attrs.evolve(url, port=port) for url, port in zip(listeners, ports, strict=True)
        )
        changes[advertise] = tuple(
            attrs.evolve(url, port=ports[at if at < len(ports) else 0]) if url.has_any_port else url
            for at, url in enumerate(urls)
        )
    if not changes:
        return config
    changed = attrs.evolve(config, **changes)
    return attrs.evolve(changed, initial_cluster=_updated_initial_cluster(config, changed))


def listed_members(config: Config) -> Mapping[str, tuple[Url, ...]]:
    """Return the peer URLs of each member of the initial cluster, by name.

    Call :func:`validate` or :func:`with_name` first, because the default lists only a member named "default".

    Raises :class:`UsageError` if the setting can't be parsed, or this member isn't in it.
    """
    try:
        members = parse_initial_cluster(config.initial_cluster)
    except ValueError as error:
        raise failed_start(f"error setting up initial cluster: {error}") from None
    if config.name not in members:
        raise failed_start(f'couldn\'t find local name "{config.name}" in the initial cluster configuration')
    return members


def check_unique(members: Mapping[str, Sequence[Url]]) -> None:
    """Raise a :class:`UsageError` if a URL is listed twice."""
    listed = [*urls for urls in members.values()]
    if len(set(listed)) != len(listed):
        raise failed_start(f"initial cluster {format_initial_cluster(members)} has duplicate url")


def mismatch(config: Config, own: Sequence[Url], difference: str) -> UsageError:
    """Return the error for when ``--initial-cluster`` and ``--initial-advertise-peer-urls`` give this member
    different URLs.  The caller raises it.

    Args:
        config: The configuration, which supplies ``--initial-advertise-peer-urls``.
        own: This member's URLs in ``--initial-cluster``.
        difference: A description of how the URLs differ after name resolution, to include in the message.
    """
    advertised = config.initial_advertise_peer_urls
    missing = [url for url in own if url not in advertised]
    if missing:
        listed = format_initial_cluster({config.name: missing})
        return failed_start(
            f"--initial-cluster has {listed} but missing from "
            f"--initial-advertise-peer-urls={format_urls(advertised)} ({difference})"
        )
    listed = format_initial_cluster({config.name: advertised})
    extra = [url for url in advertised if url not in own]
    if extra:
        return failed_start(
            f"--initial-advertise-peer-urls has {format_urls(extra)} but missing from "
            f"--initial-cluster={listed}"
        )
    return failed_start(
        f"failed to resolve {format_urls(advertised)} to match --initial-cluster={listed} ({difference})"
    )


def _default(attribute: str) -> tuple[Url, ...]:
    default: tuple[Url, ...] = FLAGS[attribute.replace("_", "-")].default
    return default


def _updated_initial_cluster(before: Config, after: Config) -> str:
    """Return ``initial_cluster``, updated for a change in advertised peer URLs from ``before`` to ``after``.

    This member's entry is updated only if the flag was not given explicitly, or if the entry had port 0.
    """
    if before.initial_advertise_peer_urls == after.initial_advertise_peer_urls:
        return before.initial_cluster
    try:
        members = dict(parse_initial_cluster(before.initial_cluster))
    except ValueError:
        return before.initial_cluster  # listed_members reports it
    own = members.get(before.name, ())
    by_default = "initial-cluster" not in before.explicit
    if own and (by_default or all(url.has_any_port for url in own)):
        members[before.name] = after.initial_advertise_peer_urls
    return format_initial_cluster(members)
