"""A real etcd with the control API, which ``RUSD_ETCD_BINARY`` puts in the place of a served cluster."""

from __future__ import annotations

import contextlib
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Any

import trio

from rusd.control.api import ControlPort
from rusd.control.declarations import Target
from rusd.environment import LogSink
from rusd.server.ready_file import write_ready_file
from rusd.testing.control_port import control_variables
from rusd.testing.real_etcd import RealEtcd, find_unsupported, refuse
from rusd.testing.served_cluster import FOR_LOG

_NOT_FOR_ETCD = ("explicit", "ready_file", "end_with_parent", "frozen_time")
_LOG_SECONDS = 0.25
"""How often etcd's new log lines are copied."""


class ServedEtcd(RealEtcd):
    """Has the interface of a :class:`~.served_cluster.ServedCluster` with one member, but runs ``path``.

    If ``settings`` mention the log, it is copied to the log sink of ``port``.  The constructor and the
    commands raise :class:`NeedsRusdError` for anything that only rusd can do.
    """

    saves_page = False

    def __init__(
        self, path: str, port: ControlPort, size: int, settings: Mapping[str, Any], warnings: Sequence[str]
    ) -> None:
        if size > 1:
            refuse(f"a cluster of {size} members")
        if name := find_unsupported(settings):
            refuse(f"--{name.replace('_', '-')}")
        for_etcd = {name: value for name, value in settings.items() if name not in _NOT_FOR_ETCD}
        # The default logger of etcd 3.4 ignores --log-level.
        super().__init__(path, **{"name": "member0", "logger": "zap"} | for_etcd)
        self.warnings = list(warnings)
        self._control_port = port
        self._ready_file = settings.get("ready_file")

    @property
    def uses(self) -> int:
        """A counter that increases with every client call."""
        return self.timeline.last_number

    @property
    def control_env(self) -> dict[str, str]:
        """Environment variables that hold the control API's address and token."""
        return control_variables(self._control_port)

    async def serve_here(self, while_serving: Callable[[], Awaitable[None]]) -> None:
        """Run the proxy in the caller's event loop until ``while_serving`` returns.

        Raises an error, possibly in a group, if etcd can't start or has exited unexpectedly.
        """

        async def main() -> None:
            await self._open()
            await while_serving()
            if death := self.find_death():
                raise OSError(death)

        try:
            await trio.to_thread.run_sync(self._process.begin)
            await trio.to_thread.run_sync(self._process.wait_until_started, abandon_on_cancel=True)
            await self._loop.serve(main)
        finally:
            with trio.CancelScope(shield=True):
                await trio.to_thread.run_sync(self._close, limiter=trio.CapacityLimiter(1))

    def remove_files(self) -> None:
        """Do nothing, because etcd's folder is removed even if this process is killed."""

    def find_death(self) -> str:
        """Return the reason if etcd exited unexpectedly, otherwise ""."""
        return self._process.find_death()

    def describe(self) -> dict[str, object]:
        """Return the content of the ready file."""
        api = self._control_port.url
        member = {"name": self._process.name, "client_urls": [self.url], "control_url": f"{api}/members/0"}
        return {
            "client_urls": [self.url],
            "members": [member],
            **self._control_port.describe(),
            "env": self.env,
            "etcd_binary": self._process.program.name,
            **({"user": self.user, "password": self.password} if self.user else {}),
        }

    async def _open(self) -> None:
        await super()._open()
        if any(name in self._settings for name in FOR_LOG):
            self._loop.nursery.start_soon(self._copy_log, self._control_port.environment.log_sink)
        await self._serve_api(
            self._control_port,
            target=Target.CLUSTER,
            members=[self.make_routes(unmet=list)],  # the cluster reports their shared faults
            pages={"/ready-file": self.describe},
        )
        if self._ready_file:
            write_ready_file(self._ready_file, self.describe())

    async def _copy_log(self, sink: LogSink) -> None:
        with contextlib.suppress(OSError), self._process.open_log() as log:
            while True:
                try:
                    await trio.sleep(_LOG_SECONDS)
                finally:
                    for line in log:
                        sink.write(line.decode(errors="replace").rstrip())
