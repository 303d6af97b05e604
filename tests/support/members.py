"""A cluster of server processes, whose members can run different programs."""

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from rusd.testing.ports import free_ports
from tests.support.processes import Server


class Members:
    """The members of one cluster, by name.  Each has its own folder in ``directory``.

    ``peer_urls`` and ``flags`` apply to the members that are started next.
    """

    def __init__(self, directory: Path, names: Sequence[str], flags: Sequence[str]) -> None:
        self.servers: dict[str, Server] = {}
        self._directory = directory
        self.flags = list(flags)
        ports = free_ports(len(names))
        self.peer_urls = {name: f"http://127.0.0.1:{port}" for name, port in zip(names, ports, strict=True)}

    def __getitem__(self, name: str) -> Server:
        return self.servers[name]

    def launch(self, prepare: Callable[[], None] | None = None, /, **kinds: str) -> None:
        """Start members without waiting.  Each keyword maps a member's name to a ``kind`` of :class:`Server`.

        A running member is stopped first, and keeps its data.  Each new process calls ``prepare`` first.
        """
        for name, kind in kinds.items():
            if name in self.servers and self.servers[name].running:
                self.servers[name].terminate()
            folder = self._directory / name
            folder.mkdir(parents=True, exist_ok=True)
            flags = [
                f"--name={name}",
                f"--listen-peer-urls={self.peer_urls[name]}",
                f"--initial-advertise-peer-urls={self.peer_urls[name]}",
                "--initial-cluster=" + ",".join(f"{each}={url}" for each, url in self.peer_urls.items()),
                *self.flags,
            ]
            self.servers[name] = Server(kind, folder, flags)
            self.servers[name].launch(prepare=prepare)

    def start(self, **kinds: str) -> None:
        """Like :meth:`launch`, but wait until these members are serving."""
        self.launch(**kinds)
        for name in kinds:
            self.servers[name].wait_until_ready()


@contextmanager
def member_processes(directory: Path, names: Sequence[str], *flags: str) -> Iterator[Members]:
    """Provide :class:`Members` that are not started yet, and kill them at the end."""
    members = Members(directory, names, flags)
    try:
        yield members
    finally:
        for server in members.servers.values():
            server.kill()
