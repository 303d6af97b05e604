"""A :class:`~rusd.testing.Cluster` with the control API, for ``rusd cluster`` and ``rusd run``."""

import contextlib
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Any

import attrs
import trio

import rusd
from rusd.config import Url, parse_url, parse_urls
from rusd.control.api import ControlPort
from rusd.environment import LogOutputs, LogSink, SocketTransport
from rusd.environment.log_outputs import path_of
from rusd.server.ready_file import API_VERSION, write_ready_file
from rusd.testing.cluster import Cluster
from rusd.testing.control_port import control_variables
from rusd.testing.member import Member
from rusd.testing.member_environment import reachable
from rusd.testing.variables import describe_port_error
lazy from rusd.testing.ports import free_port  # it takes 5 ms

FOR_LOG = ("log_outputs", "log_level", "log_format")
"""If any of these settings is given, the members write their logs like a standalone server."""

_FOR_LOG_FILES = ("log_outputs", "enable_log_rotation", "log_rotation_config_json")
"""The settings that the cluster applies itself, because its members share the files."""


class ServedCluster(Cluster):
    """A cluster that also serves the control API, through ``port``, in its event loop.

    The first members listen on ``client_ports``, where 0 means a free port.  ``warnings`` describe problems
    with ``settings``.  ``streams`` holds the log sinks that replace "stderr" and "stdout" in
    ``--log-outputs``.  With ``etcd_binary``, the members are processes of that program.
    """

    saves_page = False

    def __init__(
        self,
        port: ControlPort,
        size: int,
        settings: Mapping[str, Any],
        client_ports: Sequence[int] = (),
        warnings: Sequence[str] = (),
        *,
        streams: Mapping[str, LogSink] | None = None,
        etcd_binary: str = "",
    ) -> None:
        for_members = {name: value for name, value in settings.items() if name not in _FOR_LOG_FILES}
        super().__init__(size, etcd_binary=etcd_binary, **for_members)
        self._log_settings = {name: value for name, value in settings.items() if "log_" in name}
        self.warnings = list(warnings)
        self._streams = streams or {}
        self._log_copies: list[LogSink] = []
        self._log_format = ""
        self._log_files = contextlib.ExitStack()
        self._port = port
        self._client_ports = client_ports
        scheme, advertised = "https" if self.ca_file else "http", settings.get("advertise_client_urls")
        if urls := settings.get("listen_client_urls"):
            _listen_at(self[0], [_with_port(url) for url in urls], advertised)
        for index, number in enumerate(client_ports):
            if number:
                _listen_at(self[index], parse_urls(f"{scheme}://127.0.0.1:{number}"), advertised)

    @property
    def urls(self) -> list[str]:
        return [str(reachable(parse_url(url))) for url in super().urls]

    @property
    def uses(self) -> int:
        """A counter that increases with every client connection and call."""
        return self.timeline.last_number + sum(slot.transport.connections for slot in self._slots)

    @property
    def control_env(self) -> dict[str, str]:
        """Environment variables that hold the control API's address and token."""
        return control_variables(self._port)

    async def serve_here(self, while_serving: Callable[[], Awaitable[None]]) -> None:
        """Run the cluster in the caller's event loop until ``while_serving`` returns.

        This is an alternative to a ``with`` block.  Raises an exception group if the cluster can't start, or
        if a member failed unexpectedly.
        """

        async def main() -> None:
            await self._open()
            await while_serving()
            if death := self._describe_deaths():
                raise OSError(death)

        try:
            await self._loop.serve(main)
        finally:
            if self._real:  # removing its files takes too long for the event loop
                with trio.CancelScope(shield=True):
                    await trio.to_thread.run_sync(self._close, limiter=trio.CapacityLimiter(1))
            else:
                self._close()

    def _describe_deaths(self) -> str:
        return next(filter(None, (member.find_death() for member in self)), "")

    def free_calls(self) -> None:
        """Like :meth:`clear_calls`, for a cluster that has stopped."""
        self._faults.forget_calls()
        for member in self._membership.all:
            member.faults.forget_calls()

    def last_hints(self) -> dict[str, str]:
        """Like :meth:`take_hints`, for a cluster that has stopped."""
        return self._faults.hints.take()

    def remove_files(self) -> None:
        """Remove the certificates before the process exits."""
        self._credentials.close()

    def find_death(self) -> str:
        """Return the reason if a member died unexpectedly, otherwise ""."""
        try:
            return self._loop.call(self._describe_deaths)
        except RuntimeError:
            return "its event loop stopped"

    async def _open(self) -> None:
        for port in filter(None, self._client_ports):
            await _check_port(port)
        if any(name in self._log_settings for name in FOR_LOG):
            self._open_log()
        await super()._open()
        await self._serve_api(self._port, pages={"/ready-file": self.describe})
        if path := self._settings.get("ready_file"):
            write_ready_file(path, self.describe())

    def _open_log(self) -> None:
        config = rusd.Config(**self._log_settings)
        try:
            paths = {output: path_of(output) for output in config.log_outputs}
            others = [output for output, path in paths.items() if path not in self._streams]
            self._log_copies = [self._log_files.enter_context(LogOutputs(others, config.log_rotation))]
        except (OSError, ValueError) as error:
            raise rusd.StartError(f"cannot open --log-outputs: {error}") from error
        self._log_format = config.log_format
        if "/dev/null" not in paths:  # which silences all outputs
            self._log_copies += {self._streams[path] for path in paths.values() if path in self._streams}

    def _prepare(self, member: Member) -> None:
        super()._prepare(member)
        if self._log_copies and not member.etcd_binary:  # etcd 3.4 has no such flag
            member.configure(log_format=self._log_format)
        for sink in self._log_copies:
            member.copy_log_to(sink)

    def _close(self) -> None:
        super()._close()
        self._log_files.close()

    def describe(self) -> dict[str, object]:
        """Return the content of the ready file."""
        api = self._port.url
        members = [
            {"name": member.name, "client_urls": [member.url], "control_url": f"{api}/members/{index}"}
            | ({} if index in self._membership.numbers else {"removed": True})
            for index, member in enumerate(self._membership.all)
        ]
        content = {
            "client_urls": self.urls,
            "members": members,
            **self._port.describe(),
            "api_version": API_VERSION,
            "env": self.env,
            "etcd_binary": self[0].etcd_binary or None,
            "ca_file": self.ca_file,
            "cert_file": self.cert_file,
            "key_file": self.key_file,
            "user": self.user,
            "password": self.password,
        }
        return {name: value for name, value in content.items() if value is not None}


def _listen_at(member: Member, urls: Sequence[Url], advertised: Sequence[Url] | None) -> None:
    member.configure(
        listen_client_urls=urls,
        advertise_client_urls=advertised or [reachable(url) for url in urls],
        socket_reuse_port=False,  # or it would share the port and the clients with another rusd
    )


def _with_port(url: Url) -> Url:
    """Replace port 0 in ``url`` with a free port, so that a member keeps its port across restarts."""
    if not url.has_any_port:
        return url
    return attrs.evolve(url, port=free_port())


async def _check_port(port: int) -> None:
    """Raise :class:`rusd.StartError` if ``port`` is unavailable.

    This is checked in advance, because the other members would otherwise keep waiting for the member that
    can't listen on it.
    """
    try:
        (await SocketTransport().listen("127.0.0.1", port)).close()
    except OSError as error:
        raise rusd.StartError(describe_port_error(port, error)) from error
