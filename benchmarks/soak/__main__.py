"""Kill and restart the members of a busy cluster, check that nothing is lost, and show what grows."""

import argparse
import statistics
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

import trio

from benchmarks import machine, report
from benchmarks.bench import megabytes, milliseconds
from benchmarks.command import parse, run_command, working_folder
from benchmarks.members import SIZE
from benchmarks.readings import Better, Reading, collect
from benchmarks.servers import BenchmarkError, Subject, compiled, etcd, rusd
from benchmarks.soak.cluster import ScriptedCluster, Usage
from benchmarks.soak.load import Load, call
from etcdpb import rpc_pb2
from rusd.base.groups import leaves

ROOT = Path(__file__).resolve().parents[2]
TABLE = "One member"
ROUND_SECONDS = 10.0
DOWN_SHARE = 0.2


class Round(NamedTuple):
    """How long one restart took, and what each member used at the end of the round."""

    restart_seconds: float
    members: list[Usage]


async def play(cluster: ScriptedCluster, load: Load, seconds: float) -> list[Round]:
    """Run the load, and kill one member in each round: alternately the leader and the next in turn."""
    count = max(4, round(seconds / ROUND_SECONDS))
    rounds, began = [], trio.current_time()
    async with trio.open_nursery() as watching:
        for number in range(SIZE):
            watching.start_soon(load.watch, number)
        async with trio.open_nursery() as changing:
            changing.start_soon(load.change)
            for number in range(1, count + 1):
                victim = "leader" if number % 2 else str(number % SIZE)
                output = await trio.to_thread.run_sync(cluster.run, "kill", victim)
                member = int(output.split()[0].removeprefix("n"))
                await trio.sleep(DOWN_SHARE * seconds / count)
                took = await _restart(cluster, member)
                await load.audit(cluster.ports[member])
                await trio.sleep_until(began + number * seconds / count)
                rounds.append(Round(took, [cluster.usage(each) for each in range(SIZE)]))
                memory, disk, descriptors = rounds[-1].members[member]
                print(
                    f"kill {number}/{count}: n{member} was back in {took:.1f} s, with {memory / 1e6:.0f} MB"
                    f" of memory, {disk / 1e6:.0f} MB of disk and {descriptors} descriptors",
                    file=sys.stderr,
                )
            changing.cancel_scope.cancel()
        for port in cluster.ports:
            await load.audit(port)
        watching.cancel_scope.cancel()
    return rounds


async def _restart(cluster: ScriptedCluster, member: int) -> float:
    """Restart a member, and return the seconds until it answers a linearizable read."""
    began = trio.current_time()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(trio.to_thread.run_sync, cluster.run, "restart", str(member))
        await call([cluster.ports[member]], "KV/Range", rpc_pb2.RangeRequest(key=b"any"))
        answered = trio.current_time()
    return answered - began


def readings(rounds: Sequence[Round]) -> Iterator[Reading]:
    """Yield the figures of the second and the last quarter.  The first is left out, as a warm-up."""
    size = len(rounds) // 4
    for column, quarter in ("second quarter", rounds[size : 2 * size]), ("last quarter", rounds[-size:]):
        memory, disk, descriptors = zip(*(usage for one in quarter for usage in one.members), strict=True)
        restarts = [one.restart_seconds * 1e3 for one in quarter]
        for name, values, reading in (
            ("memory", memory, megabytes),
            ("disk space", disk, megabytes),
            ("descriptors", descriptors, _count),
            ("restart", restarts, milliseconds),
        ):
            yield reading(TABLE, f"{name}, mean", column, statistics.fmean(values))
            yield reading(TABLE, f"{name}, highest", column, max(values))


def _count(table: str, row: str, measure: str, value: float) -> Reading:
    return Reading(table, row, measure, "", Better.LOWER, value)


def soak(subject: Subject, options: argparse.Namespace) -> str:
    """Soak one server, and return the page of results.  Raises :class:`BenchmarkError` if a check fails."""
    with working_folder(options.directory) as folder:
        facts = {"command": options.command, **machine.facts(folder, [subject])}
        cluster = ScriptedCluster(subject, folder / "cluster")
        load = Load(cluster.ports)
        try:
            cluster.run("start", str(SIZE))
            rounds = trio.run(play, cluster, load, options.minutes * 60)
        except BaseExceptionGroup as group:
            raise leaves(group)[0] from None
        finally:
            cluster.run("down")
    if not load.puts:
        raise BenchmarkError("no write was acknowledged, so nothing could be checked")
    facts["load"] = (
        f"{len(rounds)} kills, {load.puts:,} acknowledged puts, {len(load.held | load.revoked):,} leases,"
        f" {min(load.ledger.watched) - 1:,} events for each watcher, {load.compactions:,} compactions"
    )
    facts["result"] = "nothing was lost, and no alarm was raised"
    series = collect((subject.label, 1, reading) for reading in readings(rounds))
    return report.page(f"Soak of {subject.label}", facts, [subject.label], series)


def main(words: Sequence[str]) -> int:
    """Soak the servers one after the other, print the results, and return the exit status."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.soak", description=__doc__)
    parser.add_argument(
        "--minutes", type=float, default=20, help="the duration for each server (default: 20)"
    )
    parser.add_argument("--servers", choices=("rusd", "etcd"), help="run only this server")
    parser.add_argument("--pure", action="store_true", help="run rusd in pure Python, not the compiled build")
    parser.add_argument("--directory", type=Path, help="a folder for the data, which must be on a disk")
    options = parse(parser, words)
    if options.minutes <= 0:
        parser.error("--minutes must be above 0")

    def run() -> int:
        subjects = []
        if options.servers != "etcd":
            subjects.append(rusd(ROOT if options.pure else compiled(ROOT), revision=machine.revision(ROOT)))
        if options.servers != "rusd":
            subjects.append(etcd())
        for subject in subjects:
            print(soak(subject, options), flush=True)
        return 0

    return run_command(run)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
