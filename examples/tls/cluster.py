"""Start a cluster of three members that use TLS, for clients and among themselves.

Members and clients all have certificates, and check those of the others ("mutual TLS").  Run this in the
virtual environment that scripts/serve creates:

    .venv/bin/python examples/tls/cluster.py [FOLDER [PORT]]

It makes new certificates in FOLDER (default: tls-cluster) and prints how to use the cluster.  The members use
six ports, from PORT on (default: 12379).  Ctrl-C stops them.
"""

import contextlib
import subprocess
import sys
import time
from pathlib import Path

from certificates import Authority

FIRST_PORT = int(sys.argv[2]) if len(sys.argv) > 2 else 12379
MEMBERS = {name: FIRST_PORT + 2 * index for index, name in enumerate("abc")}
"""Each member's client port.  Its peer port is the next one."""


def main() -> None:
    """Run the cluster until Ctrl-C."""
    folder = Path(sys.argv[1] if len(sys.argv) > 1 else "tls-cluster")
    folder.mkdir(parents=True, exist_ok=True)
    authority = Authority(folder)
    for name in MEMBERS:
        authority.issue(name, hosts=["localhost", "127.0.0.1"])
    authority.issue("alice")
    members = [start(name, folder) for name in MEMBERS]
    try:
        wait_until_ready(folder, members)
        endpoints = ",".join(f"https://127.0.0.1:{port}" for port in MEMBERS.values())
        print(f"""The cluster is running. In another terminal, use it as alice:

export ETCDCTL_ENDPOINTS={endpoints}
export ETCDCTL_CACERT={folder}/ca.crt ETCDCTL_CERT={folder}/alice.crt ETCDCTL_KEY={folder}/alice.key
etcdctl put greeting hello
etcdctl endpoint status -w table
""")
        sys.stdout.flush()
        with contextlib.suppress(KeyboardInterrupt):
            members[0].wait()
    finally:
        for member in members:
            member.terminate()
        for member in members:
            member.wait()


def start(name: str, folder: Path) -> subprocess.Popen[bytes]:
    """Start the member ``name``, with its data and its log in ``folder``."""
    port = MEMBERS[name]
    certificate, key, ca = folder / f"{name}.crt", folder / f"{name}.key", folder / "ca.crt"
    cluster = ",".join(f"{other}=https://127.0.0.1:{MEMBERS[other] + 1}" for other in MEMBERS)
    ready = folder / f"{name}.ready"
    ready.unlink(missing_ok=True)
    command = [
        *(sys.executable, "-m", "rusd", f"--name={name}", f"--data-dir={folder / name}.etcd"),
        *(f"--ready-file={ready}", f"--initial-cluster={cluster}"),
        # For clients:
        *(
            f"--listen-client-urls=https://127.0.0.1:{port}",
            f"--advertise-client-urls=https://127.0.0.1:{port}",
        ),
        *(f"--cert-file={certificate}", f"--key-file={key}"),
        *("--client-cert-auth", f"--trusted-ca-file={ca}"),
        # For the other members:
        f"--listen-peer-urls=https://127.0.0.1:{port + 1}",
        f"--initial-advertise-peer-urls=https://127.0.0.1:{port + 1}",
        *(f"--peer-cert-file={certificate}", f"--peer-key-file={key}"),
        *("--peer-client-cert-auth", f"--peer-trusted-ca-file={ca}"),
    ]
    with (folder / f"{name}.log").open("wb") as log:
        return subprocess.Popen(command, stderr=log)  # noqa: S603 - all of it is from above


def wait_until_ready(folder: Path, members: list[subprocess.Popen[bytes]]) -> None:
    """Wait until all members serve clients.  Exit if a member dies first."""
    while not all((folder / f"{name}.ready").exists() for name in MEMBERS):
        for name, member in zip(MEMBERS, members, strict=True):
            if member.poll() is not None:
                sys.exit(f"member {name} did not start; see {folder / name}.log")
        time.sleep(0.1)


if __name__ == "__main__":
    main()
