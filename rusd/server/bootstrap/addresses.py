"""Compares URLs that may refer to the same host by name or by IP address.

A new member compares its configured URLs with the ones that it advertises, or that the cluster has on record.
If the strings differ, the host names are resolved.  Lookups are retried for a while, because DNS records may
appear after the members start, for example in a newly created Kubernetes cluster.

``localhost`` is not resolved, so it equals only itself.  The rules, timeouts and messages match etcd's
(``pkg/netutil/netutil.go``), with one exception.  etcd compares only each host's first address, which depends
on the order of the DNS response, while rusd considers all addresses.
"""

import contextlib
from collections.abc import Collection, Iterable, Sequence

import attrs

from rusd.config import Url, parse_url
lazy from rusd.base.logs import Logger
lazy from rusd.environment import Clock, Resolver

LOOKUP_TIMEOUT_SECONDS = 30.0
RETRY_SECONDS = 1.0
"""How long to keep retrying a failed host lookup, and the delay between attempts."""


class _UnresolvedError(Exception):
    """A URL can't be resolved.  The message includes the URL and the reason."""


def is_same_host(one: Collection[str], other: Collection[str]) -> bool:
    """Return whether two sets of addresses belong to the same host.

    One set must be a subset of the other.  An overlap is not enough, because different machines can share an
    address, such as Docker's 172.17.0.1.
    """
    return set(one) <= set(other) or set(other) <= set(one)


class Addresses:
    """Compares URLs during server startup, resolving their hosts if necessary.

    All lookups together take at most :data:`LOOKUP_TIMEOUT_SECONDS`.  Successful lookups are cached.
    """

    def __init__(self, resolver: Resolver, clock: Clock, log: Logger) -> None:
        self._resolver = resolver
        self._clock = clock
        self._log = log
        self._deadline: float | None = None  # set at the first lookup
        self._known: dict[str, str] = {}

    async def difference(self, one: Iterable[str], other: Iterable[str]) -> str:
        """Return etcd's message for how two URL lists differ, or "" if they refer to the same addresses."""
        first, second = sorted(one), sorted(other)
        if len(first) != len(second):
            return f"len({_quoted(first)}) != len({_quoted(second)})"
        if first == second:
            return ""
        try:
            resolved = zip(await self._resolved(first), await self._resolved(second), strict=True)
        except _UnresolvedError as error:
            return str(error)
        differences = [f'resolved urls: "{mine}" != "{yours}"' for mine, yours in resolved if mine != yours]
        return differences[0] if differences and not await self._have_same_hosts(first, second) else ""

    async def _have_same_hosts(self, first: Sequence[str], second: Sequence[str]) -> bool:
        """Return whether each URL has a match in the other list, considering all of each host's addresses."""
        ours = [await self._with_each_address(parse_url(text)) for text in first]
        theirs = [await self._with_each_address(parse_url(text)) for text in second]
        matches = [[is_same_host(mine, yours) for yours in theirs] for mine in ours]
        return all(map(any, matches)) and all(map(any, zip(*matches, strict=True)))

    async def _with_each_address(self, url: Url) -> Sequence[str]:
        """Return a copy of ``url`` for each address that its host resolves to."""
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
            raise _UnresolvedError(f'failed to resolve "{text}" ({error})') from None
        if url.is_unix or url.host == "localhost":
            return text
        if url.host not in self._known:
            self._known[url.host] = await self._look_up(url)
        address = attrs.evolve(url, host=self._known[url.host])
        return str(address)

    async def _look_up(self, url: Url) -> str:
        fields = {"url": str(url), "host": url.authority}
        if self._deadline is None:
            self._deadline = self._clock.monotonic() + LOOKUP_TIMEOUT_SECONDS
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
                raise _UnresolvedError(f'failed to resolve "{url}" (lookup {url.host}: {problem})')
            await self._clock.sleep_until(now + RETRY_SECONDS)


def _quoted(urls: Iterable[str]) -> str:
    """Format a list of strings the way Go does."""
    return "[" + " ".join(f'"{url}"' for url in urls) + "]"
