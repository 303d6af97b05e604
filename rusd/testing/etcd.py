"""A server for one test."""

from __future__ import annotations

from typing import Any

from rusd.environment.memory_network import MemoryTransport
from rusd.testing.credentials import Credentials
from rusd.testing.etcd_binary import warn_if_ignored
from rusd.testing.event_loop import EventLoop
from rusd.testing.explorable import Explorable
from rusd.testing.kit import member_settings
from rusd.testing.member import Member
from rusd.testing.member_environment import MemberTransport, listen_peer_url, peer_url
from rusd.testing.with_block import WithBlock

__tracebackhide__ = True  # hide these frames, so that pytest points at the test


class Etcd(Member, Explorable, WithBlock):
    """An in-memory etcd server that runs on a free port for the duration of a ``with`` block.

    It runs in its own thread, so it works with both blocking and async clients.  ``async with`` works too,
    under Trio and asyncio.  Each block needs a new object.  It has all methods and attributes of
    :class:`Member`, such as :meth:`fail` and :meth:`hold`.

    Args:
        frozen_time: If true, leases age only through :meth:`advance`, so a slow machine can't make them
            expire.
        tls: If true, clients must use TLS, and trust :attr:`ca_file`.
        auth: If true, authentication is enabled, and clients log in with :attr:`user` and :attr:`password`.
        **settings: Fields of :class:`rusd.Config`, which are etcd's flags.  For example,
            ``quota_backend_bytes=1_000_000`` is ``--quota-backend-bytes=1000000``.  The data stays in memory
            even with ``data_dir``.  Strings such as ``"false"`` or ``"1s"`` are parsed like flag values.  A
            value that the flag would reject is an error.

    Raises:
        TypeError: There is no such setting.  The message suggests similar names.
        ValueError: ``frozen_time`` is invalid.
        rusd.StartError: At the start of the block, if the server can't start, for example because a setting
            has an invalid value.  The message includes its log.
        AssertionError: At the end of the block, if a planned error was never triggered (see
            :meth:`check_faults`).

    Example:
        import rusd.testing

        with rusd.testing.Etcd(frozen_time=True) as etcd:
            print(etcd.url)  # any etcd client can connect there
            etcd.put("greeting", "hello")
            assert etcd.get("greeting") == b"hello"
    """

    def __init__(
        self,
        *,
        frozen_time: bool | str = False,
        tls: bool | str = False,
        auth: bool | str = False,
        **settings: Any,
    ) -> None:
        warn_if_ignored("Etcd")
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
        self._kept_ports.close()
        self._credentials.close()
