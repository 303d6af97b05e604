"""A server for one test."""

from __future__ import annotations

from typing import Any

from rusd.environment.memory_network import MemoryTransport
from rusd.testing.credentials import Credentials
from rusd.testing.event_loop import EventLoop
from rusd.testing.explorable import Explorable
from rusd.testing.kit import member_settings
from rusd.testing.member import Member
from rusd.testing.member_environment import MemberTransport, listen_peer_url, peer_url
from rusd.testing.with_block import WithBlock

__tracebackhide__ = True  # pytest shows the line of the test instead


class Etcd(Member, Explorable, WithBlock):
    """An etcd server in memory, on a free port, for the duration of a ``with`` block::

        with rusd.testing.Etcd() as etcd:
            client = etcd3.client(etcd.host, etcd.port)

    It runs in a thread of its own, so it serves clients of any kind.  ``async with`` works too, under Trio
    and asyncio.

    ``settings`` are fields of :class:`rusd.Config`, for example ``quota_backend_bytes=1_000_000``.  With
    ``frozen_time``, leases expire only when the test calls :meth:`advance`.  ``tls`` makes certificates
    (:attr:`ca_file`), and ``auth`` enables access control (:attr:`user`).  :attr:`env` has both.

    Raises :class:`rusd.StartError` with the server's log if it can't start.  At the end of the block, raises
    :class:`AssertionError` if an error was planned with :meth:`fail` that no call has met.
    """

    def __init__(
        self, *, frozen_time: bool = False, tls: bool = False, auth: bool = False, **settings: Any
    ) -> None:
        defaults = member_settings(settings.get("name", "default"), "http://127.0.0.1:0", peer_url(0))
        defaults["listen_peer_urls"] = listen_peer_url(0)
        transport = MemberTransport(MemoryTransport())
        credentials = Credentials(tls=tls, auth=auth)
        settings = credentials.settings(defaults, settings)
        super().__init__(EventLoop(), transport, settings, frozen_time=frozen_time, credentials=credentials)

    async def _open(self) -> None:
        self._credentials.open()
        await self.start()
        await self._credentials.enable(await self._find_backend())

    def _close(self) -> None:
        super()._close()
        self._credentials.close()
