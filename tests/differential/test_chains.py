"""rusd and etcd accept the same certificate chains from clients, incoming peers and outgoing peers."""

import collections
import contextlib
import selectors
import socket
import ssl
import time
from collections.abc import Sequence
from pathlib import Path

import pytest

from rusd.testing.certificates import Authority
from rusd.testing.ports import free_ports
from tests.differential.chains import RANGES, Chain, generate
from tests.support.processes import ADVERTISED_PEER_URL, Server, kind_under_test

SECONDS = 120
CHAINS_PER_SERVER = 50

DOCUMENTED_REFUSALS = {"maps a required policy"}
"""The oddities for which rusd may refuse a chain that etcd accepts.  compatibility.md lists them."""

CHANGED_IN_GO_1_27 = {
    "address in IPv6",
    *(f"permits {ranges}" for ranges, is_found in RANGES.items() if not is_found),
}
"""The oddities that the reference judges differently from etcd's release, which is built with Go 1.26."""


@pytest.mark.parametrize("count", [50, pytest.param(1500, marks=pytest.mark.long)])
def test_rusd_accepts_the_chains_that_etcd_accepts(count: int, tmp_path: Path) -> None:
    chains = [each for each in generate(count, seed=count) if CHANGED_IN_GO_1_27.isdisjoint(each.oddities)]
    outcomes: collections.Counter[tuple[str, bool, bool]] = collections.Counter()
    wrong = []
    for start in range(0, len(chains), CHAINS_PER_SERVER):
        batch = Batch(chains[start : start + CHAINS_PER_SERVER], tmp_path / str(start))
        wanted, got = batch.present_to("etcd"), batch.present_to(kind_under_test())
        for role in wanted:
            for chain, by_etcd, by_rusd in zip(batch.chains, wanted[role], got[role], strict=True):
                outcomes[role, by_etcd, by_rusd] += 1
                if by_rusd != by_etcd and (by_rusd or DOCUMENTED_REFUSALS.isdisjoint(chain.oddities)):
                    wrong.append(
                        f"only {'rusd' if by_rusd else 'etcd'} accepts the {role} {chain.description}"
                    )

    for (role, by_etcd, by_rusd), number in sorted(outcomes.items()):
        print(f"{role}: accepted by etcd {by_etcd}, by rusd {by_rusd}: {number}")
    assert not wrong, "\n".join(wrong)
    for role in ("client", "calling peer", "called peer"):
        assert min(outcomes[role, True, True], outcomes[role, False, False]) >= count // 5


class Batch:
    """Chains for one server, which trusts the roots of all of them."""

    def __init__(self, chains: Sequence[Chain], folder: Path) -> None:
        self.chains = chains
        self._folder = folder
        folder.mkdir()
        authority = Authority(folder)
        own = authority.issue("server")
        trusted = folder / "trusted.pem"
        trusted.write_text(authority.cert.read_text() + "".join(chain.trusted for chain in chains))
        files = {"cert-file": own.cert, "key-file": own.key, "trusted-ca-file": trusted}
        self._flags = [f"--{kind}{flag}={path}" for kind in ("", "peer-") for flag, path in files.items()]
        self._files = [folder / f"{number}.pem" for number in range(len(chains))]
        for path, chain in zip(self._files, chains, strict=True):
            path.write_text(chain.sent + chain.key)

    def present_to(self, kind: str) -> dict[str, Sequence[bool]]:
        """Return, for each role, which chains a server of this ``kind`` accepts."""
        clients = [_context(ssl.PROTOCOL_TLS_CLIENT, path) for path in self._files]
        for context in clients[::3]:
            context.maximum_version = ssl.TLSVersion.TLSv1_2
        (port,) = free_ports(1)
        with self._server(kind, "called", f"--listen-peer-urls=https://127.0.0.1:{port}") as server:
            accepted: dict[str, Sequence[bool]] = {
                "client": [_is_served(server.host_and_port, context) for context in clients],
                "calling peer": [_is_served(("127.0.0.1", port), context) for context in clients],
            }
        return accepted | {"called peer": self._get_called_by(kind)}

    def _server(self, kind: str, purpose: str, *flags: str) -> Server:
        folder = self._folder / f"{Path(kind).name}-{purpose}"
        folder.mkdir()
        return Server(kind, folder, [*self._flags, *flags], sync=False, secure=True)

    def _get_called_by(self, kind: str) -> Sequence[bool]:
        """Start a member of a cluster in which each chain belongs to another member."""
        verdicts: dict[Path, bool] = {}
        with contextlib.ExitStack() as stack:
            waiting = stack.enter_context(selectors.DefaultSelector())
            members = [f"default={ADVERTISED_PEER_URL}"]
            for path in self._files:
                listener = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
                waiting.register(listener, selectors.EVENT_READ, (listener, path))
                members.append(f"m{path.stem}=https://127.0.0.1:{listener.getsockname()[1]}")
            server = self._server(kind, "calling", f"--initial-cluster={','.join(members)}")
            server.launch()
            stack.callback(server.kill)
            deadline = time.monotonic() + SECONDS
            while len(verdicts) < len(self._files):
                assert server.running and time.monotonic() < deadline, server.log_tail()
                for key, _ in waiting.select(1):
                    listener, path = key.data
                    if (verdict := _gets_request(listener, path)) is not None:
                        verdicts[path] = verdict
                        waiting.unregister(listener)
                        listener.shutdown(socket.SHUT_RDWR)  # further connections fail immediately
        return [verdicts[path] for path in self._files]


def _context(protocol: int, path: Path) -> ssl.SSLContext:
    context = ssl.SSLContext(protocol)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    context.set_ciphers("DEFAULT:@SECLEVEL=0")  # or OpenSSL would not send the weak certificates
    context.load_cert_chain(path)
    return context


def _is_served(address: tuple[str, int], context: ssl.SSLContext) -> bool:
    with socket.create_connection(address, SECONDS) as plain:
        try:
            with context.wrap_socket(plain) as secure:
                secure.sendall(b"GET /version HTTP/1.1\r\nHost: localhost\r\n\r\n")
                return secure.recv(100).startswith(b"HTTP/1.1 200")
        except ssl.SSLError, ConnectionError:
            return False


def _gets_request(listener: socket.socket, path: Path) -> bool | None:
    """Accept one connection, and return whether a request arrives on it.

    Returns None if the peer gave up without a TLS alert, because it will try again.
    """
    with listener.accept()[0] as plain:
        plain.settimeout(SECONDS)
        try:
            with _context(ssl.PROTOCOL_TLS_SERVER, path).wrap_socket(plain, server_side=True) as secure:
                return True if secure.recv(1) else None
        except ssl.SSLEOFError, ConnectionError:
            return None
        except ssl.SSLError:
            return False
