"""A real etcd for one test, to check that the test also passes there."""

from __future__ import annotations

from functools import partial
from typing import Any, Self

import attrs
import trio

from rusd.base.logs import make_logger
from rusd.config import parse_url
from rusd.control import ControlHooks
from rusd.control.data import Backend
from rusd.control.outages import Power
from rusd.environment import real_environment
from rusd.testing.credentials import Credentials, WithCredentials
from rusd.testing.etcd_process import EtcdProcess
from rusd.testing.event_loop import EventLoop
from rusd.testing.explorable import Explorable
from rusd.testing.member import RecentLines
from rusd.testing.ports import reserve_port
from rusd.testing.proxy.grpc_proxy import Proxy, ProxyControl
from rusd.testing.remote_backend import RemoteBackend
from rusd.testing.settings import as_bool
from rusd.testing.with_block import WithBlock


class RealEtcd(Explorable, WithCredentials, WithBlock):
    """Runs a real etcd binary behind a proxy that lets a test inject faults.

    Use it in a ``with`` block.  It has the methods of :class:`~rusd.testing.Etcd`, but those that etcd can't
    support raise :class:`ValueError`.  So does ``tls=True``, because the proxy doesn't serve TLS.

    Raises :class:`rusd.StartError`, including etcd's log, if it can't start.
    """

    def __init__(
        self, path: str, *, tls: bool | str = False, auth: bool | str = False, **settings: Any
    ) -> None:
        if as_bool(tls):
            raise ValueError(
                "tls=True needs rusd.testing.Etcd, because the proxy in front of etcd does not support TLS"
            )
        super().__init__(EventLoop(), settings)
        self._credentials = Credentials(auth=auth)
        self._backend: RemoteBackend | None = None
        self._port = reserve_port()
        # Some clients discover member addresses, so advertise the proxy's address.
        self._process = EtcdProcess(path, **({"advertise_client_urls": self.url} | settings))
        self._control: ProxyControl | None = None

    @property
    def url(self) -> str:
        """The proxy's address."""
        return f"http://127.0.0.1:{self._port.getsockname()[1]}"

    @property
    def env(self) -> dict[str, str]:
        """Environment variables that give ``etcdctl`` the proxy's address and the login."""
        return super().env | self._credentials.env

    @property
    def log(self) -> str:
        """The lines that etcd has logged since it first served clients."""
        return self._process.log

    @property
    def control(self) -> ProxyControl:
        """Controls etcd through the proxy."""
        if self._control is None:
            raise RuntimeError("etcd was not started; use it in a with statement")
        return self._control

    @property
    def power(self) -> Power:
        """The callbacks that kill and restart etcd.  The proxy refuses connections in between."""
        process = self._process
        return Power(
            partial(trio.to_thread.run_sync, process.kill), partial(trio.to_thread.run_sync, process.restart)
        )

    def restart(self) -> None:
        """Kill etcd, and restart it with its data.  Calls in progress fail, but the proxy keeps running."""
        self._faults.check_not_down()
        self._loop.call(lambda: self._faults.note("restart"))
        self._process.restart()

    async def _find_backend(self) -> Backend:
        assert self._backend is not None, "the event loop runs only after the start"
        return self._backend

    def __enter__(self) -> Self:
        try:
            self._process.__enter__()  # not in the event loop, so that Ctrl-C can interrupt it
        except BaseException:
            self._port.close()
            raise
        return super().__enter__()

    async def _open(self) -> None:
        """Start the proxy."""
        environment = attrs.evolve(real_environment(log_sink=RecentLines()), hooks=ControlHooks(self._faults))
        log = make_logger(environment.log_sink, environment.clock)
        upstream = parse_url(self._process.url)
        proxy = Proxy([upstream], environment, log, self._loop.nursery, follows_root=True)
        self._control = ProxyControl(self._faults, proxy)
        host, port = self._port.getsockname()
        listener = await environment.transport.listen(host, port, reuse_port=True)
        await self._loop.nursery.start(proxy.serve, listener)
        self._backend = RemoteBackend(proxy, self.user, self.password)
        await self._credentials.enable(self._backend)

    def _close(self) -> None:
        self._process.__exit__(None, None, None)
        super()._close()
        self._port.close()
