"""Print which of the explorer's default faults each client library passes on to its program.

    python -m benchmarks.bugs.visibility [LIBRARY ...]

Each program in probes/ watches a key, renews a lease, and reads and writes once a second with a deadline of
5 s.  It prints the errors that it gets.  The exit status is 1 if a library hides all timeouts of a call.
"""

import re
import sys
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path

from rusd.explore.fault_kinds import FAULTS, FORMS, OTHER_ERRORS, CallEffect
from rusd.explore.findings.exploration import Exploration
from rusd.explore.findings.memory import Memory
from rusd.explore.frontends.progress import Progress
from rusd.explore.frontends.script import player
from rusd.explore.runs.outcome import Mode
from rusd.explore.schedules.keys import label_of
from rusd.explore.schedules.schedule import Plan
from rusd.testing import Etcd

from .build import build_program
from .pairs import FOLDER, Library

PROBES = {
    "clientv3": (Library("go.etcd.io/etcd/client/v3"), "3.7.5", "probe.go"),
    "jetcd": (Library("io.etcd:jetcd-core"), "0.8.5", "Probe.java"),
    "node-etcd3": (Library("etcd3"), "1.1.2", "probe.js"),
    "python-etcd3": (Library("etcd3", ["protobuf==3.20.3", "six"]), "0.12.0", "probe_etcd3.py"),
    "aetcd": (Library("aetcd"), "1.0.0", "probe_aetcd.py"),
    "etcd3gw": (Library("etcd3gw"), "2.7.0", "probe_etcd3gw.py"),
}
READ, WRITE = (f"a.{label_of(method, b'key')}.2" for method in ("KV/Range", "KV/Put"))
WITHOUT_ERROR = ("stale", "crash")
WITHOUT_LOGIN = ("etcd3gw", "python-etcd3")  # the latter needs TLS to log in
JOBS = 6


def moves_for(fault: str) -> list[str]:
    """Return the moves to inject a fault into, one in each run."""
    row = FORMS[fault]
    if row.call_effect is CallEffect.LOST or row.name == "bad-member":
        return [READ, WRITE]
    return [WRITE] if row.times_out else ["a.idle.1"]


def errors_seen(command: list[str], move: str, fault: str) -> set[str]:
    """Return the operations whose errors reach the program, or "?" if the fault could not be injected."""
    name = FORMS[fault].name

    def test(etcd: Etcd) -> None:
        etcd.put("watched", "1")
        etcd.explore(services=[command], auth=name == "token", endpoints=3 if name == "bad-member" else 1)

    play = player(Exploration(Memory(None, ""), str, Progress(None)), test, {}, None)
    outcome = play(Plan.from_token(f"{move}={fault}"), Mode(has_trace=True, waits_for_services=True))
    output = "\n".join(line.text for line in outcome.lines if line.is_output)
    return set(re.findall(r"error in (read|write|watch|lease)", output)) if outcome.has_deviated else {"?"}


def main(libraries: list[str]) -> int:
    """Print a line for each library and fault, and return the exit status."""
    faults = [
        name
        for name, row in FORMS.items()
        if row.name in FAULTS and name not in (*OTHER_ERRORS, *WITHOUT_ERROR)
    ]
    timeouts = {name: set[str]() for name in libraries}
    with ProcessPoolExecutor(JOBS) as pool:
        runs = {}
        for name in libraries:
            library, version, program = PROBES[name]
            command = build_program(
                library, version, FOLDER / "probes" / program, Path.home() / ".cache/rusd/bugs"
            )
            for fault in faults:
                if fault != "token" or name not in WITHOUT_LOGIN:
                    runs[name, fault] = [
                        pool.submit(errors_seen, command, move, fault) for move in moves_for(fault)
                    ]
        for (name, fault), futures in runs.items():
            seen = {each for future in futures for each in future.result()}
            print(f"{name:14}{fault:18}{', '.join(sorted(seen)) or '-'}", flush=True)
            if FORMS[fault].times_out:
                timeouts[name] |= seen
    return 0 if all(seen >= {"read", "write"} for seen in timeouts.values()) else 1


if __name__ == "__main__":
    if not set(sys.argv[1:]) <= set(PROBES):
        sys.exit(f"{__doc__}\nThe libraries are {', '.join(PROBES)}.")
    sys.exit(main(sys.argv[1:] or list(PROBES)))
