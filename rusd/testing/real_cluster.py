"""The processes of a :class:`~rusd.testing.Cluster` that runs a real etcd, and the links between them."""

from collections.abc import Iterable, Mapping, Sequence
from typing import Any

import trio

from rusd.config import FLAGS
from rusd.environment import Transport
from rusd.environment.system.ports import reserve_port
from rusd.store.state.members import member_id
from rusd.testing.etcd_process import EtcdProcess
from rusd.testing.event_loop import EventLoop
from rusd.testing.network.links import Network, Rule, Way
from rusd.testing.network.proxy import Directory, Proxy
from rusd.testing.proxy.grpc_proxy import SharedState
from rusd.testing.real_member import RealMember

_CUT = Rule(hold=True)

_OF_THE_PROCESS = ("data_dir", "listen_peer_urls", "initial_advertise_peer_urls")
"""The settings for which each process has its own values."""


class RealMembers:
    """One process of the etcd at ``path`` for each of ``names``.  Call :meth:`close` after they have ended.

    Each member advertises the port of a TCP proxy as its peer URL, so that a test can cut its links.
    """

    def __init__(self, path: str, names: Sequence[str], settings: Mapping[str, Any]) -> None:
        self._names = list(names)
        self._processes = [EtcdProcess(path, name=name) for name in names]
        self._unused = iter(self._processes)
        self._shared = SharedState()
        self._ports = [reserve_port() for _ in names]
        self._network = Network()
        self._cut: set[Way] = set()
        urls = [f"http://127.0.0.1:{port.getsockname()[1]}" for port in self._ports]
        for process, url in zip(self._processes, urls, strict=True):
            process.advertised_peer_url = url
            process.initial_cluster = [f"{name}={each}" for name, each in zip(names, urls, strict=True)]
        token = settings.get("initial_cluster_token", FLAGS["initial-cluster-token"].default)
        ids = {f"{member_id([url], token):x}": number for number, url in enumerate(urls)}
        self._proxy = Proxy(self._network, Directory(ids, self._pids))

    def make_member(
        self, loop: EventLoop, transport: Transport, settings: Mapping[str, Any], **options: Any
    ) -> RealMember:
        """Return the next member.  The arguments are those of :class:`~rusd.testing.Member`."""
        process = next(self._unused)
        kept = {name: value for name, value in settings.items() if name not in _OF_THE_PROCESS}
        kept["initial_cluster"] = ",".join(process.initial_cluster)
        return RealMember(process, self._shared, loop, transport, kept, **options)

    async def serve_links(self, task_status: trio.TaskStatus[None]) -> None:
        """Forward the members' traffic until cancelled."""
        async with trio.open_nursery() as nursery:
            for number, (port, process) in enumerate(zip(self._ports, self._processes, strict=True)):
                (listener,) = await trio.open_tcp_listeners(port.getsockname()[1], host="127.0.0.1")
                await nursery.start(self._proxy.serve, number, listener, process.peer_port)
            task_status.started()

    def part(self, links: Iterable[tuple[str, str]]) -> None:
        """Hold back the data on these one-way links between named members, and restore all others."""
        cut = {(self._names.index(sender), self._names.index(receiver)) for sender, receiver in links}
        self._network.add(cut - self._cut, _CUT)
        self._network.remove(self._cut - cut, _CUT)
        self._cut = cut

    def close(self) -> None:
        """Remove the members' data, and free their ports."""
        for process, port in zip(self._processes, self._ports, strict=True):
            process.__exit__()
            port.close()

    def _pids(self) -> dict[int, int]:
        launched = ((number, each.process) for number, each in enumerate(self._processes))
        return {number: process.pid for number, process in launched if process is not None}
