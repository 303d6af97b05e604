"""A member that runs a real etcd, behind the proxy that injects faults and records the timeline."""

import contextlib
import signal
import threading
from collections.abc import Mapping
from functools import partial
from typing import Any, NoReturn

import attrs
import trio

import rusd
from etcdpb import rpc_pb2
from rusd.base.logs import make_logger
from rusd.config import Url, parse_url
from rusd.environment import Listener, real_environment
from rusd.testing.etcd_process import EtcdProcess
from rusd.testing.kit import local_config
from rusd.testing.member import START_SECONDS, Member, RecentLines
from rusd.testing.member_environment import reachable
from rusd.testing.proxy.grpc_proxy import CONNECTION_SETTINGS, Proxy, ProxyControl, SharedState
from rusd.testing.remote_backend import translated
from rusd.testing.settings import as_bool, read_setting
from rusd.testing.threads import EndingThreads
from rusd.testing.variables import describe_port_error

_STARTING_POLL_SECONDS = 0.01
_POLL_SECONDS = 0.1
"""How often a running member's process, log and leader are checked."""

_FOR_PROXY = (*CONNECTION_SETTINGS, "listen_client_urls", "socket_reuse_port")
_NOT_FOR_ETCD = (
    # The proxy listens there.
    *("listen_client_urls", "socket_reuse_port"),
    # All clients share the proxy's one connection to etcd.
    "max_concurrent_streams",
    # Only rusd has these.
    *("explicit", "ready_file", "end_with_parent", "frozen_time"),
)

__tracebackhide__ = True  # hide these frames, so that pytest points at the test


def find_unsupported(settings: Mapping[str, Any]) -> str:
    """Return the name of a setting that needs rusd, or "" if a real etcd supports all of them."""
    urls = client_urls(settings)
    needs_rusd = {
        "frozen_time": read_setting("frozen_time", settings.get("frozen_time", False)),
        "tls": as_bool(settings.get("tls")) or any(url.is_tls for url in urls),
        "listen_client_urls": len(urls) > 1 or any(url.is_unix for url in urls),
        "listen_client_http_urls": settings.get("listen_client_http_urls"),
        "max_watch_bytes": "max_watch_bytes" in settings,
        "max_buffered_bytes": "max_buffered_bytes" in settings,
    }
    return next((name for name, is_needed in needs_rusd.items() if is_needed), "")


def client_urls(settings: Mapping[str, Any]) -> tuple[Url, ...]:
    """Return the URLs that a server with these settings listens on."""
    given = settings.get("listen_client_urls") or "http://127.0.0.1:0"
    return rusd.Config(listen_client_urls=given).listen_client_urls


class RealMember(Member):
    """A :class:`Member` that runs ``process`` instead of rusd.  Its URL is that of its proxy.

    The proxy starts, pauses and ends together with the process, so clients see the two as one server.  The
    other arguments are those of :class:`Member`.  The owner must call ``process.__exit__`` in the end.
    """

    def __init__(self, process: EtcdProcess, shared: SharedState, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, **options)
        self.etcd_binary = process.program.name
        self._process = process
        self._shared = shared
        if self.user:
            shared.login.name, shared.login.password = self.user, self.password or ""
        self._proxy: Proxy | None = None
        self._id = self._leader_id = 0
        self._polling = trio.Lock()  # so that an older status can't replace a newer one
        self._copying = threading.Lock()
        self._copied_bytes = 0
        self._has_served = False

    # -- what only rusd can do

    def advance(self, seconds: float) -> NoReturn:
        self._refuse("advance")

    def lose_leader(self, seconds: float = 3.0) -> NoReturn:
        self._refuse("lose_leader")

    @property
    def components(self) -> NoReturn:
        self._refuse("components")

    def _refuse(self, what: str) -> NoReturn:
        if self._cluster is not None:
            self._cluster._refuse(what)
        super()._refuse(what)

    # -- the process

    def start_soon(self, *, wiped: bool = False) -> None:
        if self._proxy is None:
            parts: dict[str, Any] = {"clock": self._clock, "transport": self._transport, "hooks": self._hooks}
            environment = attrs.evolve(real_environment(log_sink=RecentLines()), **parts)
            log = make_logger(environment.log_sink, environment.clock)
            upstreams, nursery = [parse_url(self._process.url)], self._loop.nursery
            self._proxy = Proxy(upstreams, environment, log, nursery, follows_root=True, shared=self._shared)
            self._control = ProxyControl(self._faults, self._proxy)  # type: ignore[assignment]
        self._launch(self._loop.nursery, self._serve_etcd)

    def _start_seconds(self) -> float:
        # Unlike rusd, etcd waits for its election timer even in a new cluster.
        timeout_ms: int = read_setting("election_timeout", self._settings.get("election_timeout", 0))
        return START_SECONDS + 2 * timeout_ms / 1000

    async def _serve_etcd(self) -> None:
        assert self._proxy is not None
        config = local_config(**{name: it for name, it in self._settings.items() if name in _FOR_PROXY})
        try:
            with contextlib.closing(listener := await self._listen(config)):
                async with trio.open_nursery() as nursery:
                    async with self._proxy.connecting:  # so that new calls wait for etcd
                        await nursery.start(partial(self._proxy.serve, config=config), listener)
                        await self._start_process()
                    await self._monitor()
                    nursery.cancel_scope.cancel()
        except BaseExceptionGroup as group:  # it also holds Cancelled if the cluster is being closed
            if errors := group.subgroup(Exception):
                raise errors.exceptions[0] from None
            raise
        finally:
            self.is_serving = False
            with trio.CancelScope(shield=True):
                await EndingThreads().run(self._process.stop)
            self._copy_log()

    async def _listen(self, config: rusd.Config) -> Listener:
        (url,) = config.listen_client_urls
        try:
            return await self._transport.listen(url.host, url.port, reuse_port=config.socket_reuse_port)
        except OSError as error:
            raise rusd.StartError(describe_port_error(url.port, error)) from error

    async def _start_process(self) -> None:
        settings = {name: value for name, value in self._settings.items() if name not in _NOT_FOR_ETCD}
        await EndingThreads().run(self._process.launch_with, settings)
        self.set_paused(self.is_paused)  # the test may have paused it meanwhile
        while not await self._poll():
            try:
                self._process.check()
            except rusd.StartError:
                self._copied_bytes = self._process.log_path.stat().st_size  # the error quotes the log
                raise
            await trio.sleep(_STARTING_POLL_SECONDS)
        self._copy_log()
        if not self._has_served:
            self._has_served = True
            self._log.clear()
        self._url = self._url or str(reachable(client_urls(self._settings)[0]))
        self.is_serving = True
        self._settled.set()

    async def _monitor(self) -> None:
        """Return when the process has exited.  Raise :class:`OSError` if that is unexpected."""
        while self._process.process and self._process.process.poll() is None:
            await trio.sleep(_POLL_SECONDS)
            self._copy_log()
            if len(self._process.initial_cluster) > 1:
                await self.refresh_leader()
        if death := self._process.find_death():
            self._faults.note_dropped_connections()
            raise OSError(death)

    def find_death(self) -> str:
        if self.failure is not None:
            return str(self.failure)
        return self._process.find_death() if self.is_serving else ""

    def _after_end(self) -> None:
        if not isinstance(self.failure, rusd.StartError):  # which the caller of start() gets
            super()._after_end()

    async def stop(self) -> None:
        with trio.CancelScope(shield=True):
            if self.is_serving and self._proxy is not None:
                # Kill etcd first.  Otherwise it would see the proxy's calls end, and release their locks.
                # And in a restart, the proxy's port is then closed only for a moment.
                self.is_serving = False
                self._faults.note_dropped_connections()
                self._process.signal_group(signal.SIGKILL)
                async with self._proxy.connecting:
                    await EndingThreads().run(self._process.stop)
            await super().stop()

    def set_paused(self, is_paused: bool) -> None:
        self._process.signal_group(signal.SIGSTOP if is_paused else signal.SIGCONT)
        super().set_paused(is_paused)

    @property
    def log(self) -> str:
        self._copy_log()
        return super().log

    def _copy_log(self) -> None:
        with self._copying, contextlib.suppress(OSError), self._process.log_path.open("rb") as file:
            file.seek(self._copied_bytes)
            for line in file:
                if not line.endswith(b"\n"):  # etcd is still writing it
                    break
                self._copied_bytes += len(line)
                self._log.write(line.decode(errors="replace").rstrip())

    # -- leadership

    async def refresh_leader(self) -> None:
        if not self.is_paused:
            await self._poll()

    async def _poll(self) -> bool:
        """Ask etcd for its leader.  Return whether it responds, which it does once it serves clients."""
        async with self._polling:
            status = await self._process.raft_status()
        self._leader_id = int(status["lead"], 16) if status else 0
        if status:
            self._id = int(status["id"], 16)
            if self._leader_id == self._id:
                self._faults.note_leader(status["term"])
        return bool(status)

    @property
    def member_id(self) -> int:
        return self._id

    @property
    def is_leader(self) -> bool:
        return self.follows(self)

    def follows(self, leader: Member) -> bool:
        return self.is_serving and bool(self._leader_id) and self._leader_id == leader.member_id

    async def hand_over(self, successor: Member) -> None:
        assert self._proxy is not None
        request = rpc_pb2.MoveLeaderRequest(targetID=successor.member_id)
        await translated(self._proxy.ask("Maintenance/MoveLeader", request))
