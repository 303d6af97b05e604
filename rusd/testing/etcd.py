"""A server for one test."""

from typing import Any, Self, cast

from rusd.environment.memory_network import MemoryTransport
from rusd.testing.credentials import Credentials
from rusd.testing.etcd_binary import chosen_etcd, refuse, skip
from rusd.testing.event_loop import EventLoop
from rusd.testing.explorable import Explorable
from rusd.testing.kit import member_settings
from rusd.testing.member import Member
from rusd.testing.member_environment import MemberTransport, listen_peer_url, peer_url
from rusd.testing.settings import check_tls
from rusd.testing.with_block import WithBlock
lazy from rusd.testing.real_etcd import RealEtcd, SkippingEtcd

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
        etcd_binary: The path of a real etcd to run instead (docs/testing/real-etcd.md), or "" for rusd.  The
            default is the value of ``RUSD_ETCD_BINARY``.  Methods and settings that need rusd raise
            :class:`unittest.SkipTest` if the variable chose etcd, and :class:`ValueError` if you passed it.
        **settings: Fields of :class:`rusd.Config`, which are etcd's flags.  For example,
            ``quota_backend_bytes=1_000_000`` is ``--quota-backend-bytes=1000000``.  The data stays in memory
            even with ``data_dir``.  Strings such as ``"false"`` or ``"1s"`` are parsed like flag values.  A
            value that the flag would reject is an error.

    Raises:
        TypeError: There is no such setting.  The message suggests similar names.
        ValueError: ``frozen_time`` or ``RUSD_ETCD_BINARY`` is invalid, or a setting needs ``tls=True``.
        rusd.StartError: At the start of the block, if the server can't start, for example because a setting
            has an invalid value.  The message includes its log.
        AssertionError: At the end of the block, if a fault hit nothing (see :meth:`check_faults`).

    Example:
        import rusd.testing

        with rusd.testing.Etcd(frozen_time=True) as etcd:
            print(etcd.url)  # any etcd client can connect there
            etcd.put("greeting", "hello")
            assert etcd.get("greeting") == b"hello"
    """

    def __new__(cls, *arguments: Any, **settings: Any) -> Self:
        """Return a real etcd instead if the caller or ``RUSD_ETCD_BINARY`` asks for one."""
        given = settings.pop("etcd_binary", None)
        if cls is not Etcd or arguments or not (path := chosen_etcd() if given is None else given):
            return super().__new__(cls)
        return cast("Self", (SkippingEtcd if given is None else RealEtcd)(path, **settings))

    def __init__(
        self,
        *,
        frozen_time: bool | str = False,
        tls: bool | str = False,
        auth: bool | str = False,
        etcd_binary: str | None = None,
        **settings: Any,
    ) -> None:
        if etcd_binary:
            refuse("a subclass of Etcd")
        if etcd_binary is None and chosen_etcd():
            skip("a subclass of Etcd")
        check_tls(settings, tls=tls)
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
