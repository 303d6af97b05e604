"""Measure the round trips of rusd or etcd, and write them to ``table.txt``."""

import argparse
import tempfile
from pathlib import Path

import trio
import trio.testing

from benchmarks.servers import etcd
from tests.round_trips import table
from tests.round_trips.measuring import Counts, Setup, measure
from tests.round_trips.worlds import in_memory, measure_processes


async def _measure_in_memory(folder: Path) -> Counts:
    counts: Counts = {}
    for setup in Setup:
        async with in_memory(setup, folder) as world:
            counts |= await measure(world, setup, tries=3, expected=table.read()["rusd"])
    return counts


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m tests.round_trips", description=__doc__)
    parser.add_argument("server", choices=table.SERVERS)
    server = parser.parse_args().server
    with tempfile.TemporaryDirectory() as name:
        if server == "rusd":
            clock = trio.testing.MockClock(autojump_threshold=0)
            counts = trio.run(_measure_in_memory, Path(name), clock=clock)
        else:
            counts = trio.run(measure_processes, etcd(), Path(name), 3, {})
    table.PATH.write_text(table.render(table.read() | {server: counts}))


if __name__ == "__main__":
    main()
