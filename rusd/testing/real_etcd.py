"""A real etcd for one test, to check that the test also passes there."""

import socket
from typing import Any, NoReturn

import attrs
import trio

import rusd
from rusd.config import Url
from rusd.environment import SocketTransport
from rusd.environment.system.ports import reserve_fixed_port, reserve_port
from rusd.testing.credentials import Credentials
from rusd.testing.etcd_binary import skip
from rusd.testing.etcd_process import EtcdProcess
from rusd.testing.event_loop import EventLoop
from rusd.testing.explorable import Explorable
from rusd.testing.faulty import check_names
from rusd.testing.member_environment import reachable
from rusd.testing.proxy.grpc_proxy import SharedState
from rusd.testing.real_member import RealMember, client_urls, find_unsupported
from rusd.testing.settings import check_tls
from rusd.testing.variables import describe_port_error
from rusd.testing.with_block import WithBlock

__tracebackhide__ = True  # hide these frames, so that pytest points at the test


class RealEtcd(RealMember, Explorable, WithBlock):
    """Runs a real etcd binary behind a proxy that lets a test inject faults.

    Use it in a ``with`` block.  It has the methods of :class:`~rusd.testing.Etcd`, but those that etcd can't
    support raise :class:`ValueError`.  So does ``tls=True``, because the proxy doesn't serve TLS.

    Raises :class:`rusd.StartError`, including etcd's log, if it can't start.
    """

    def __init__(
        self, path: str, *, tls: bool | str = False, auth: bool | str = False, **settings: Any
    ) -> None:
        self._cluster = None
        check_names(settings)
        if name := find_unsupported({"tls": tls, **settings}):
            self._refuse(name)
        check_tls(settings, tls=tls)
        credentials, (url,) = Credentials(auth=auth), client_urls(settings)
        self._port = _reserve(url)
        url = attrs.evolve(url, port=self._port.getsockname()[1])
        # Some clients discover member addresses, so etcd advertises the proxy's address.
        settings = {"advertise_client_urls": [reachable(url)], **settings}
        settings |= {"listen_client_urls": [url], "socket_reuse_port": True}
        process = EtcdProcess(path, name=settings.get("name", "default"))
        super().__init__(
            process, SharedState(), EventLoop(), SocketTransport(), settings, credentials=credentials
        )
        self._url = str(reachable(url))

    async def _open(self) -> None:
        await self.start()
        await self._credentials.enable(await self._find_backend())

    async def _stop_for_restart(self) -> None:
        with trio.CancelScope(shield=True):  # or a cancelled caller would leave the server down
            await self.stop()

    async def _take_down(self) -> None:
        async with self._restarting:
            await self._stop_for_restart()

    def _close(self) -> None:
        super()._close()  # first, so that no command can restart etcd afterwards
        self._process.__exit__()
        self._port.close()


class SkippingEtcd(RealEtcd):
    """The etcd that ``RUSD_ETCD_BINARY`` names.  It skips a test that asks for what only rusd can do."""

    def _refuse(self, what: str) -> NoReturn:
        skip(what)


def _reserve(url: Url) -> socket.socket:
    try:
        return reserve_port(url.host) if url.has_any_port else reserve_fixed_port(url.host, url.port)
    except OSError as error:
        raise rusd.StartError(describe_port_error(url.port, error)) from error
