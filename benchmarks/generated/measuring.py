"""Runs one load on a new server or cluster, and measures its CPU time."""

import sys
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager

import attrs
import trio

from benchmarks.access_control import USER, enable_access_control, log_in
from benchmarks.bench import Bench
from benchmarks.generated.calls import KINDS
from benchmarks.generated.data import Data
from benchmarks.generated.script import PREFIX, Stage, write_script
from benchmarks.generator import Flag
from benchmarks.servers import Server, Subject, TlsPort, cpu_seconds_when_idle
from rusd.testing.certificates import Authority

_FOR_ROOT = ("Maintenance/", "Cluster/", "KV/Compact")

_START = """
from rusd.server.process import MODULES_FOR_LATER
for name in MODULES_FOR_LATER:
    __import__(name)
from rusd.cli import main
main()
"""


def with_all_modules(rusd: Subject) -> Subject:
    """Return a rusd that imports everything before it serves, because Python's start is not measured."""
    return attrs.evolve(rusd, command=(sys.executable, "-P", "-c", _START))


def cpu_seconds(bench: Bench, subject: Subject, data: Data) -> float:
    """Return the CPU time of a load, including the work that the server does afterwards.

    Raises :class:`~benchmarks.servers.BenchmarkError` if a response is wrong.
    """
    load, generator, script = data.load, bench.generator, bench.folder / "script.json"
    kind = KINDS[load.call]

    def prepare(stages: Sequence[Stage]) -> None:
        write_script(script, stages, is_json=False, connections=1)
        generator.play(server, script)

    authority = Authority(bench.folder.resolve()) if "tls" in load else None
    with _started(bench, subject, 3 if "three-members" in load else 1, authority) as members:
        server = members[0]
        for seed in range(1 + data.passes):
            sizes = {"span": data.txn_puts, "calls": len(data.keys) // data.txn_puts, "streams": 16}
            generator.fill(
                server, len(data.keys), prefix=PREFIX.decode(), value=len(data.value), seed=seed, **sizes
            )
        prepare([data.last_changes(), *kind.prepare(data)])
        connections = 1 if "one-stream" in load else data.clients
        stages = kind.stages(data)
        write_script(script, stages, is_json="json" in load, connections=connections, at_once="crowd" in load)
        if "access-control" in load:
            trio.run(enable_access_control, server, [PREFIX.decode()])
        if "restart" in load:
            server.stop()
            generator.start(server)
        flags: dict[str, Flag] = {"timeout": "120s", "pause": server.pid if "pause" in load else 0}
        if authority is not None and server.tls is not None:
            flags |= {"address": server.tls.address, "cacert": str(authority.cert)}
        if "access-control" in load:
            user = "root" if stages[0][0][0].method.startswith(_FOR_ROOT) else USER
            flags["header"] = f"authorization:{trio.run(log_in, server, user)}"
        before = (
            sum(map(Server.cpu_seconds, members)) if "restart" in load else cpu_seconds_when_idle(members)
        )
        generator.play(server, script, **flags)
        return cpu_seconds_when_idle(members) - before


@contextmanager
def _started(
    bench: Bench, subject: Subject, size: int, authority: Authority | None
) -> Iterator[list[Server]]:
    """Yield the running members.  The clients call the first, which in a cluster is a follower."""
    cluster = bench.cluster(subject) if size > 1 else None
    members = cluster.members if cluster else [bench.server(subject)]
    if authority is not None:
        issued = authority.issue("server")
        for member in members:
            member.tls = TlsPort(issued.cert, issued.key)
    with ExitStack() as stack:
        if cluster is None:
            bench.generator.start(stack.enter_context(members[0]))
        else:
            members = [*stack.enter_context(cluster).followers(), cluster.leader()]
        yield members
