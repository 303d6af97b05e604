"""Lookup of DNS SRV records (RFC 2782), which the operating system's resolver doesn't support."""

from collections.abc import Sequence
from typing import Protocol

import trio

from rusd.environment.dns_client import DnsSettings, read_settings, servers_of


class ServiceRecords(Protocol):
    """Looks up DNS SRV records."""

    async def servers(self, name: str) -> Sequence[tuple[str, int]]:
        """Return the host and port of each SRV record for ``name``, such as
        ``_etcd-server._tcp.example.com``.  Raises :class:`OSError`.
        """


class DnsServiceRecords:
    """Queries the DNS server at ``address``, or by default the servers in ``/etc/resolv.conf``.

    ``timeout`` is in seconds, and covers all attempts to look up one name on one server.
    """

    def __init__(self, address: tuple[str, int] | None = None, timeout: float = 10.0) -> None:
        self._address = address
        self._timeout = timeout

    async def servers(self, name: str) -> Sequence[tuple[str, int]]:
        try:
            return await trio.to_thread.run_sync(self._servers, name, abandon_on_cancel=True)
        except OSError as error:
            raise OSError(f"lookup {name}: {error}") from None

    def _servers(self, name: str) -> Sequence[tuple[str, int]]:
        settings = DnsSettings([self._address], timeout=self._timeout) if self._address else read_settings()
        timeout = min(settings.timeout, self._timeout / settings.attempts)
        return servers_of(name, settings._replace(timeout=timeout))
