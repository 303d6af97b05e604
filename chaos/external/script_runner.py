"""A supervisor process that runs one ``--break`` and then its ``--heal``, even if the tool gets SIGKILL.

It reads its job as a line of JSON, and runs ``--break``.  Once that has exited and the tool has closed stdin,
it runs ``--heal``.  For each command, it prints the process id and the exit status as a line of JSON.

The commands are not passed as arguments, so that a script's ``pkill -f etcd`` doesn't match this process.
This module imports only the standard library, because it is run by its path.
"""

import json
import os
import signal
import subprocess
import sys
import time
from contextlib import suppress
from pathlib import Path
from typing import Any

GRACE_SECONDS = 5.0
"""The time between SIGTERM and SIGKILL."""
_LISTEN = "0A"


def main() -> None:
    """Read the job from stdin, and run its ``--break`` and ``--heal`` commands."""
    for number in (signal.SIGHUP, signal.SIGINT, signal.SIGTERM):
        signal.signal(number, lambda *_: None)  # the commands would inherit SIG_IGN
    job = json.loads(sys.stdin.readline())

    breaking = _run(job, "break")
    status = breaking.returncode
    if status is None:  # left running, it could break the member after --heal
        stop(breaking)
    _report(breaking.pid, status)

    sys.stdin.read()
    # A slow --heal is never stopped, because it may still start the member, or be the member.
    healing = _run(job, "heal")
    _report(healing.pid, healing.returncode)


def _run(job: dict[str, Any], step: str) -> subprocess.Popen[bytes]:
    """Start a command, and wait until it exits or times out."""
    command, output = job[step]
    process = subprocess.Popen(
        ["/bin/sh", "-c", command],
        stdin=subprocess.DEVNULL,
        stdout=output,
        stderr=output,
        env=job["environment"],
        start_new_session=True,
    )
    with suppress(subprocess.TimeoutExpired):
        process.wait(job["seconds"])
    return process


def stop(process: subprocess.Popen[bytes]) -> None:
    """Terminate a command and its process group, except for any servers that it started."""
    for number in (signal.SIGTERM, signal.SIGKILL):
        for target in _targets(process.pid):
            with suppress(OSError):
                os.kill(target, number)
        deadline = time.monotonic() + GRACE_SECONDS
        while (process.poll() is None or _has_children(process.pid)) and time.monotonic() < deadline:
            time.sleep(0.05)


def _targets(group: int) -> list[int]:
    """Return the ids to pass to :func:`os.kill` to signal a process group, except for its servers.

    Servers can be recognised only on Linux.  If none is found, the result addresses the whole group.
    """
    processes = _processes(group)
    servers = {pid for pid in processes if _listens(pid)}
    return [pid for pid in processes if pid not in servers] if servers else [-group]


def _has_children(group: int) -> bool:
    return not all(map(_listens, _processes(group)))


def _processes(group: int) -> list[int]:
    """Return the ids of the processes in a process group, excluding zombies."""
    found = []
    for file in Path("/proc").glob("[0-9]*/stat"):
        with suppress(OSError):
            state, _, its_group, *_ = file.read_bytes().rpartition(b")")[2].split()
            if int(its_group) == group and state != b"Z":
                found.append(int(file.parent.name))
    return found


def _listens(pid: int) -> bool:
    """Return whether a process has a listening TCP socket."""
    with suppress(OSError):
        tables = Path(f"/proc/{pid}/net").glob("tcp*")
        rows = [line.split() for table in tables for line in table.read_text().splitlines()]
        listening = {f"socket:[{row[9]}]" for row in rows if row[3] == _LISTEN}
        return any(Path(os.path.realpath(one)).name in listening for one in Path(f"/proc/{pid}/fd").iterdir())
    return False


def _report(pid: int, status: int | None) -> None:
    with suppress(OSError):  # the tool may be gone
        os.write(sys.stdout.fileno(), f"{json.dumps([pid, status])}\n".encode())


if __name__ == "__main__":
    main()
