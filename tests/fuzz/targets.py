"""All fuzz targets by name, and the corpus of inputs that found a bug or reach many branches.

rusd rejects most random bytes immediately, so most targets also use the bytes to choose valid actions, such
as "reset the stream".  Some run with tiny limits, to reach the code for large data.  ``test_judges.py``
breaks each rule on purpose, to test the targets.
"""

from collections.abc import Callable
from pathlib import Path
from typing import Final

import attrs

from tests.fuzz import calls, databases, files, frames, headers, http1, peers, requests, settings

CORPUS: Final = Path(__file__).with_name("corpus")


@attrs.frozen
class Target:
    """``run`` takes any bytes.  ``measured`` has globs for the files whose branches it should reach."""

    run: Callable[[bytes], None]
    measured: tuple[str, ...]


TARGETS: Final = {
    "frames": Target(frames.target, ("rusd/rpc/http2/*.py",)),
    "headers": Target(headers.target, ("rusd/rpc/http2/hpack.py",)),
    "calls": Target(calls.target, ("rusd/rpc/grpc/[!p]*.py",)),
    "requests": Target(
        requests.target,
        (
            "rusd/api/services/*.py",
            "rusd/store/mvcc/*.py",
            "rusd/store/state/*.py",
            "rusd/store/lease/*.py",
            "rusd/store/watch/*.py",
        ),
    ),
    "files": Target(
        files.target,
        ("rusd/member/storage/*.py", "rusd/store/mvcc/snapshot.py", "rusd/store/state/snapshot.py"),
    ),
    "databases": Target(databases.target, ("rusd/etcd_files/bbolt/*.py", "rusd/etcd_files/backend/*.py")),
    "settings": Target(settings.target, ("rusd/config/*.py", "rusd/base/durations.py")),
    "peers": Target(
        peers.target,
        ("rusd/member/peers/codec.py", "rusd/member/peers/identity.py", "rusd/member/peers/snapshots.py"),
    ),
    "http1": Target(http1.target, ("rusd/rpc/net/http1.py", "rusd/rpc/net/sniff.py")),
}
"""The first four are the entry points of the client protocols.  A campaign runs them by default."""


def load_corpus(name: str) -> list[bytes]:
    """Return a target's stored inputs.  The file has one per line, in hexadecimal."""
    path = CORPUS / f"{name}.hex"
    return [bytes.fromhex(line) for line in path.read_text().split()] if path.exists() else []


def save_corpus(name: str, inputs: list[bytes]) -> None:
    """Replace a target's stored inputs, smallest first."""
    lines = [data.hex() for data in sorted(set(inputs), key=lambda data: (len(data), data)) if data]
    CORPUS.mkdir(exist_ok=True)
    (CORPUS / f"{name}.hex").write_text("".join(line + "\n" for line in lines))
