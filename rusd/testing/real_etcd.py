"""A real etcd for one test, to check that the test also passes there."""

from __future__ import annotations

import socket
from collections.abc import Mapping
from functools import partial
from typing import Any, NoReturn, Self

import attrs
import trio

import rusd
from rusd.base.logs import make_logger
from rusd.config import Url, parse_url
from rusd.control import ControlHooks
from rusd.control.commands import commands_for
from rusd.control.data import Backend
from rusd.control.declarations import Target
from rusd.control.outages import Power
from rusd.control.requests import NeedsRusdError
from rusd.control.routes import Command, Routes, commands_of
from rusd.control.status import Status
from rusd.environment import real_environment
from rusd.environment.system.ports import reserve_fixed_port, reserve_port
from rusd.testing.credentials import Credentials, WithCredentials
from rusd.testing.etcd_binary import VARIABLE
from rusd.testing.etcd_process import EtcdProcess
from rusd.testing.event_loop import EventLoop
from rusd.testing.explorable import Explorable
from rusd.testing.member import RecentLines
from rusd.testing.proxy.grpc_proxy import Proxy, ProxyControl
from rusd.testing.remote_backend import RemoteBackend
from rusd.testing.settings import as_bool, read_setting
from rusd.testing.variables import describe_port_error
from rusd.testing.with_block import WithBlock


def find_unsupported(settings: Mapping[str, Any]) -> str:
    """Return the name of a setting that needs rusd, or "" if :class:`RealEtcd` supports all of them."""
    urls = _client_urls(settings)
    needs_rusd = {
        "frozen_time": read_setting("frozen_time", settings.get("frozen_time")),
        "tls": as_bool(settings.get("tls")) or any(url.is_tls for url in urls),
        "listen_client_urls": len(urls) > 1 or any(url.is_unix for url in urls),
        "listen_client_http_urls": settings.get("listen_client_http_urls"),
        "max_watch_bytes": "max_watch_bytes" in settings,
    }
    return next((name for name, is_needed in needs_rusd.items() if is_needed), "")


def _client_urls(settings: Mapping[str, Any]) -> tuple[Url, ...]:
    given = settings.get("listen_client_urls") or "http://127.0.0.1:0"
    return rusd.Config(listen_client_urls=given).listen_client_urls


def _reserve(url: Url) -> socket.socket:
    try:
        return reserve_port(url.host) if url.has_any_port else reserve_fixed_port(url.host, url.port)
    except OSError as error:
        raise rusd.StartError(describe_port_error(url.port, error)) from error


async def _keep_nursery(task_status: trio.TaskStatus[trio.Nursery]) -> None:
    async with trio.open_nursery() as nursery:
        task_status.started(nursery)
        await trio.sleep_forever()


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
        if name := find_unsupported(settings):
            raise ValueError(f"{name} needs rusd.testing.Etcd")
        super().__init__(EventLoop(), settings)
        self._credentials = Credentials(auth=auth)
        self._backend: RemoteBackend | None = None
        self._port = _reserve(_client_urls(settings)[0])
        settings.pop("listen_client_urls", None)  # the proxy listens there
        # Some clients discover member addresses, so advertise the proxy's address.
        self._process = EtcdProcess(path, **({"advertise_client_urls": self.url} | settings))
        self._control: ProxyControl | None = None
        self._held_calls = trio.CancelScope()

    @property
    def url(self) -> str:
        """The proxy's address."""
        host, port = self._port.getsockname()[:2]
        return str(Url("http", {"0.0.0.0": "127.0.0.1", "::": "::1"}.get(host, host), port))  # noqa: S104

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
        return Power(self._kill, partial(trio.to_thread.run_sync, self._process.restart))

    async def _kill(self) -> None:
        """Kill etcd, and drop the proxy's connections and held calls, as a crash of rusd does."""
        nursery = await self._loop.nursery.start(_keep_nursery)
        await trio.to_thread.run_sync(self._process.stop)
        self._faults.cut_connections()
        self._hold_calls_in(nursery)

    def _hold_calls_in(self, nursery: trio.Nursery) -> None:
        """Cancel the calls that are held now, and run future ones in ``nursery``."""
        self._held_calls.cancel()
        self._held_calls = nursery.cancel_scope
        self._faults.begin_serving(nursery)

    def restart(self) -> None:
        """Kill etcd, and restart it with its data.  Connections are closed, and new calls wait for etcd."""
        self._loop.run(self._restart)

    async def _restart(self) -> None:
        # Without the lock, the proxy would fail the calls that a client of etcd sends after reconnecting.
        async with self.control.proxy.connecting:
            self._faults.check_not_down()
            self._faults.note("restart")
            with trio.CancelScope(shield=True):  # or a cancelled caller would leave etcd down
                await self.power.kill()
                await self.power.start()

    def make_routes(self, target: Target = Target.MEMBER, **options: Any) -> Routes:
        of_proxy = commands_of(self.control)
        own: dict[str, Command] = {
            "/restart": self._restart_member,
            "/leader": lambda: 0,
            "/heal": lambda: None,
        }
        commands = {
            each.path: of_proxy[each.path]
            if Target.PROXY in each.targets
            else own.get(each.path, partial(refuse, f"the command {each.name}"))
            for each in commands_for(target)
            if each.by == "target"
        }
        options |= {"env": self._credentials.env, "status": self._status}
        return Routes(self._faults, self.data, commands, power=self.power, target=target, **options)

    def _status(self) -> Status:
        is_stopped = (process := self._process.process) is None or process.poll() is not None
        return Status(self._process.name, "stopped" if is_stopped else "running")

    async def _restart_member(self, member: int | None = None, wiped: bool = False) -> None:
        if member:
            raise ValueError(f"there is no member {member}; the only member is 0")
        if wiped:
            refuse("a restart with an empty disk")
        try:
            await self._restart()
        except rusd.StartError as error:
            raise ValueError(str(error)) from error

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
        host, port = self._port.getsockname()[:2]
        listener = await environment.transport.listen(host, port, reuse_port=True)
        await self._loop.nursery.start(proxy.serve, listener)
        self._hold_calls_in(await self._loop.nursery.start(_keep_nursery))
        self._backend = RemoteBackend(proxy, self.user, self.password)
        await self._credentials.enable(self._backend)

    def _close(self) -> None:
        super()._close()  # first, so that no command can restart etcd afterwards
        self._process.__exit__(None, None, None)
        self._port.close()


def refuse(what: str, /, **_arguments: object) -> NoReturn:
    """Raise :class:`NeedsRusdError` for a feature that a real etcd lacks."""
    raise NeedsRusdError(f"{what} needs rusd, and {VARIABLE} runs a real etcd")
