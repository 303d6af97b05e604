"""Server processes for black-box tests: start, wait until ready, kill, start again.

The same class runs rusd and the reference etcd, so each test can be checked against the original.  With
``RUSD_TEST_SERVER=etcd``, :func:`kind_under_test` returns ``"etcd"``.  The variable can also be the path of
an etcd binary.

All servers advertise the same URLs, whichever ports they listen on.  Member and cluster ids are computed from
these URLs, so any two servers have the same ids, and their responses can be compared directly.
"""

import os
import subprocess
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Self

from rusd import StartError
from rusd.testing.process import GUARD, STOP_SECONDS, Program, ServerProcess, this_rusd
from tests.support.tools import etcd_binary

__all__ = ["Server", "StartError", "kind_under_test", "started"]

READY_LINE = "ready to serve client requests"
START_SECONDS = 120.0
ADVERTISED_CLIENT_URL = "http://localhost:2379"
ADVERTISED_PEER_URL = "http://localhost:2380"


def kind_under_test() -> str:
    """Return which server to test: rusd, unless ``RUSD_TEST_SERVER`` names another."""
    return os.environ.get("RUSD_TEST_SERVER", "rusd")


@contextmanager
def started(command: Sequence[Any], **options: Any) -> Iterator[subprocess.Popen[Any]]:
    """Like ``with subprocess.Popen(…)``, but limit the wait at the end, and then kill the process group.

    ``Popen`` would wait forever if a test failed before it stopped the program.  The group is also killed if
    pytest dies.
    """
    with (
        subprocess.Popen(GUARD, stdin=subprocess.PIPE, process_group=0) as guard,
        subprocess.Popen(command, process_group=guard.pid, **options) as process,
    ):
        try:
            yield process
            if process.stdin:
                process.stdin.close()
            process.wait(STOP_SECONDS)
        finally:
            guard.communicate(b"\n")


class Server(ServerProcess):
    """A server process and its folder.  As a context manager, it starts the process and kills it on exit.

    ``kind`` is ``"rusd"``, ``"etcd"`` for the reference, or the path of another etcd binary.  ``directory``
    must exist, and holds the data and the log.  ``flags`` are passed on unchanged.  ``sync=False`` disables
    fsync, for tests that don't kill the server.  With ``secure``, clients use https, and ``flags`` must name
    the certificate.
    """

    def __init__(
        self,
        kind: str,
        directory: Path,
        flags: Sequence[str] = (),
        *,
        sync: bool = True,
        secure: bool = False,
    ) -> None:
        if kind == "rusd":
            program = this_rusd()
        else:
            program = Program(kind, (str(etcd_binary()) if kind == "etcd" else kind,))
        scheme = "https" if secure else "http"
        super().__init__(
            folder=directory, program=program, scheme=scheme, advertised_peer_url=ADVERTISED_PEER_URL
        )
        self.kind = kind
        self.target = self.address
        self.host_and_port = ("127.0.0.1", self.client_port)
        self.peer_host_and_port = ("127.0.0.1", self.peer_port)
        self._ready_file = directory / "ready.json"
        self._flags = [*flags, *([] if sync else ["--unsafe-no-fsync"])]

    def settings(self) -> dict[str, Any]:
        own = {
            "advertise_client_urls": ADVERTISED_CLIENT_URL,
            "listen_peer_urls": f"http://127.0.0.1:{self.peer_port}",
        }
        return (
            super().settings() | own | ({"ready_file": str(self._ready_file)} if self.kind == "rusd" else {})
        )

    def start(self) -> None:
        """Start the process, and wait until it is serving.  A restart uses the same ports and data.

        Raises :class:`StartError`.
        """
        self.launch()
        self.wait_until_ready()

    def launch(self, more: Sequence[str] = (), prepare: Callable[[], None] | None = None) -> None:
        """Start the process with an empty log file.  Use :meth:`wait_until_ready` to wait for it."""
        assert not self.running, "already running"
        self._ready_file.unlink(missing_ok=True)
        self.log_path.unlink(missing_ok=True)
        super().launch([*self._flags, *more], prepare)

    def wait_until_ready(self, seconds: float = START_SECONDS) -> None:
        """Wait for the ready line (etcd) or the ready file (rusd); raises :class:`StartError`."""
        self.wait_until(self._ready, seconds)

    def restart(self) -> None:
        """Stop the process gracefully, and start it again with the same data and ports."""
        self.terminate()
        self.start()

    def __enter__(self) -> Self:
        try:
            self.start()
        except BaseException:
            self.kill()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()

    def _ready(self) -> bool:
        if self.kind != "rusd":
            return READY_LINE.encode() in self.log_path.read_bytes()
        return self._ready_file.exists()
