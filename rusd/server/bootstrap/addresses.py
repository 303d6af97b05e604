"""Comparing URLs that may name a host by its name or by its IP address.

A new member compares the URLs in its configuration with those that it advertises, or with those that the
cluster knows.  If the texts differ, the host names are resolved.  This is repeated for a while, because the
names may appear later than the members, for example in a Kubernetes cluster that has just been created.

``localhost`` is not resolved, so it equals only itself.  The rules, times and texts are etcd's
(``pkg/netutil/netutil.go``).  But etcd compares only the first address of each host, which depends on the
order of a DNS answer.  Here, the other addresses count too.
"""

from __future__ import annotations

import contextlib
from collections.abc import Collection, Iterable, Sequence
from typing import TYPE_CHECKING

import attrs

from rusd.config import Url, parse_url

if TYPE_CHECKING:
    from rusd.base.logs import Logger
    from rusd.environment import Clock, Resolver

PATIENCE_SECONDS = 30.0
RETRY_SECONDS = 1.0
"""How long, and how often, an unknown host is looked up."""


class _UnknownError(Exception):
    """A URL can't be resolved.  The text names it and the reason."""


def is_same_host(one: Collection[str], other: Collection[str]) -> bool:
    """Return whether one host has all addresses of the other.

    A common address is not enough, because different machines can have one, for example Docker's 172.17.0.1.
    """
    return set(one) <= set(other) or set(other) <= set(one)


class Addresses:
    """Compares URLs during one start of a server.

    All look-ups together take at most :data:`PATIENCE_SECONDS`.  Addresses that were found are remembered.
    """

    def __init__(self, resolver: Resolver, clock: Clock, log: Logger) -> None:
        self._resolver = resolver
        self._clock = clock
        self._log = log
        self._deadline: float | None = None  # set at the first look-up
        self._known: dict[str, str] = {}

    async def difference(self, one: Iterable[str], other: Iterable[str]) -> str:
        """Return how two lists of URLs differ, as etcd says it, or "" if they mean the same addresses."""
        first, second = sorted(one), sorted(other)
        if len(first) != len(second):
            return f"len({_quoted(first)}) != len({_quoted(second)})"
        if first == second:
            return ""
        try:
            resolved = zip(await self._resolved(first), await self._resolved(second), strict=True)
        except _UnknownError as error:
            return str(error)
        differences = [f'resolved urls: "{mine}" != "{yours}"' for mine, yours in resolved if mine != yours]
        return differences[0] if differences and not await self._have_same_hosts(first, second) else ""

    async def _have_same_hosts(self, first: Sequence[str], second: Sequence[str]) -> bool:
        """Return whether each URL has its like in the other list, by all addresses of their hosts."""
        ours = [await self._places(parse_url(text)) for text in first]
        theirs = [await self._places(parse_url(text)) for text in second]
        matches = [[is_same_host(mine, yours) for yours in theirs] for mine in ours]
        return all(map(any, matches)) and all(map(any, zip(*matches, strict=True)))

    async def _places(self, url: Url) -> Sequence[str]:
        """Return ``url`` once for each address of its host."""
        if url.host in self._known and not url.is_unix:
            with contextlib.suppress(OSError):
                addresses = await self._resolver.addresses(url.host)
                return [str(attrs.evolve(url, host=address)) for address in addresses]
        return [str(url)]

    async def _resolved(self, urls: Sequence[str]) -> list[str]:
        return sorted([await self._resolve(url) for url in urls])

    async def _resolve(self, text: str) -> str:
        try:
            url = parse_url(text)
        except ValueError as error:  # MemberUpdate accepts any text
            raise _UnknownError(f'failed to resolve "{text}" ({error})') from None
        if url.is_unix or url.host == "localhost":
            return text
        if url.host not in self._known:
            self._known[url.host] = await self._look_up(url)
        address = attrs.evolve(url, host=self._known[url.host])
        return str(address)

    async def _look_up(self, url: Url) -> str:
        fields = {"url": str(url), "host": url.authority}
        if self._deadline is None:
            self._deadline = self._clock.monotonic() + PATIENCE_SECONDS
        while True:
            try:
                address = await self._resolver.address(url.host)
            except OSError as error:
                problem = (error.strerror or str(error)).lower()
            else:
                found = attrs.evolve(url, host=address).authority
                self._log.info("resolved URL Host", **fields, resolved_addr=found)
                return address
            self._log.warn("failed to resolve URL Host", **fields, retry_interval="1s", error=problem)
            now = self._clock.monotonic()
            if now + RETRY_SECONDS >= self._deadline:
                raise _UnknownError(f'failed to resolve "{url}" (lookup {url.host}: {problem})')
            await self._clock.sleep_until(now + RETRY_SECONDS)


def _quoted(urls: Iterable[str]) -> str:
    """Return a list as Go prints it."""
    return "[" + " ".join(f'"{url}"' for url in urls) + "]"
