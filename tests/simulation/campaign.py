"""Run the simulation for hours: ``python -m tests.simulation.campaign --file campaign.json --cpu-hours 2``.

Each seed runs on every kind of cluster: with 3 and 5 servers, with each profile, and with both PreVote and
CheckQuorum, only CheckQuorum, or neither.  The campaign continues after a failure, and saves its event counts
and CPU time in a file.  Running it again with the same file resumes it, and ``--report`` prints the results
so far.  In the report, a *truncation* means that a follower deleted conflicting entries, and a *torn disk*
lost only part of its unsynced data.
"""

import argparse
import json
import os
import sys
import time
from collections.abc import Sequence
from itertools import product
from pathlib import Path

import attrs

from tests.simulation.coverage import Coverage
from tests.simulation.schedule import PROFILES
from tests.simulation.world import Settings, simulate, spare_hosts

FIRST_SEED = 1_000_000
"""Far from the seeds that the tests use."""

SAVE_SECONDS = 20
"""How often progress is saved.  An interrupted campaign loses at most this much work."""

REPORTED_EVENTS = (
    "elections",
    "truncations",
    "configuration changes",
    "snapshots taken",
    "snapshots installed",
    "crashes",
    "crashes in recovery",
    "torn disks",
    "restarts",
    "partitions",
    "one-way cuts",
    "storms",
    "pauses",
    "transfers",
    "messages lost",
    "messages duplicated",
    "linearizable reads",
    "requests answered",
    "watch events",
)
"""The events that the report lists, in this order."""


ADDITIONS = {"": (True, True), " --no-pre-vote": (False, True), " --plain": (False, False)}
"""Maps a command-line option to whether PreVote and CheckQuorum are enabled."""


@attrs.frozen
class Kind:
    """One combination of cluster size, fault profile and election settings."""

    nodes: int
    profile: str
    additions: str

    @property
    def options(self) -> str:
        """The equivalent options of ``python -m tests.simulation``."""
        return f"--members {self.nodes} --profile {self.profile}{self.additions}"

    def play(self, seed: int) -> Coverage:
        """Run one seed, and return its event counts.  Raises :class:`Violation` if it fails."""
        profile = PROFILES[self.profile]
        pre_vote, check_quorum = ADDITIONS[self.additions]
        settings = Settings(
            size=self.nodes + spare_hosts(profile),
            voters=self.nodes,
            pre_vote=pre_vote,
            check_quorum=check_quorum,
        )
        return simulate(seed, settings, profile).coverage


KINDS = tuple(Kind(*some) for some in product((3, 5), PROFILES, ADDITIONS))


@attrs.define
class Campaign:
    """The progress so far.  Each of the ``failures`` is a message and the command that reproduces it."""

    next_seed: int = FIRST_SEED
    cpu_seconds: float = 0.0
    schedules: dict[str, int] = attrs.field(factory=dict)
    coverage: dict[str, dict[str, int]] = attrs.field(factory=dict)
    failures: list[tuple[str, str]] = attrs.field(factory=list)

    def round(self) -> None:
        """Run the next seed on every kind of cluster."""
        seed, self.next_seed = self.next_seed, self.next_seed + 1
        for kind in KINDS:
            begin = time.process_time()
            try:
                found = kind.play(seed)
            except Exception as error:
                again = f"python -m tests.simulation --seeds {seed} {kind.options} --trace"
                self.failures.append((f"{type(error).__name__}: {error}", again))
                print(f"{error}\n    {again}", flush=True)
            else:
                total = Coverage(self.coverage.get(kind.options, {}))
                total.update(found)
                self.coverage[kind.options] = dict(total)
            self.schedules[kind.options] = self.schedules.get(kind.options, 0) + 1
            self.cpu_seconds += time.process_time() - begin

    def save(self, path: Path) -> None:
        """Write the progress to ``path`` atomically."""
        draft = path.with_suffix(".new")
        draft.write_text(json.dumps(attrs.asdict(self), indent=1))
        os.replace(draft, path)

    @classmethod
    def load(cls, path: Path) -> Campaign:
        """Read the progress from ``path``, or start a new campaign if the file doesn't exist."""
        return cls(**json.loads(path.read_text())) if path.exists() else cls()

    def report(self) -> str:
        """Return a Markdown table of each event's count: in total, per schedule, and by cluster size."""
        total, done = self._sum(""), sum(self.schedules.values())
        small, large = self._sum("--members 3"), self._sum("--members 5")
        few = sum(count for options, count in self.schedules.items() if options.startswith("--members 3"))
        lines = [
            f"{done:,} schedules in {self.cpu_seconds / 3600:.2f} hours of CPU time, "
            f"{len(self.failures)} failed; seeds {FIRST_SEED} to {self.next_seed - 1}, "
            f"each in {len(self.schedules)} kinds of cluster.",
            "",
            "| | total | per schedule | 3 servers | 5 servers |",
            "|---|--:|--:|--:|--:|",
        ]
        for name in REPORTED_EVENTS:
            each = (_ratio(total, done, name), _ratio(small, few, name), _ratio(large, done - few, name))
            lines.append(f"| {name} | {total[name]:,} | {each[0]} | {each[1]} | {each[2]} |")
        lines += [f"\n{what}\n    {again}" for what, again in self.failures]
        return "\n".join(lines)

    def _sum(self, beginning: str) -> Coverage:
        total = Coverage()
        for options, coverage in self.coverage.items():
            if options.startswith(beginning):
                total.update(coverage)
        return total


def _ratio(coverage: Coverage, schedules: int, name: str) -> str:
    return f"{coverage[name] / max(schedules, 1):.2f}"


def main(arguments: Sequence[str] | None = None) -> int:
    """Return the exit status: 1 if a property was violated."""
    parser = argparse.ArgumentParser(prog="python -m tests.simulation.campaign", description=__doc__)
    parser.add_argument("--file", type=Path, required=True, help="the progress file; created if needed")
    parser.add_argument("--cpu-hours", type=float, default=2.0, help="stop at this total CPU time")
    parser.add_argument("--report", action="store_true", help="only print the results so far")
    options = parser.parse_args(arguments)
    campaign = Campaign.load(options.file)
    saved = time.monotonic()
    while not options.report and campaign.cpu_seconds < 3600 * options.cpu_hours:
        campaign.round()
        if time.monotonic() - saved > SAVE_SECONDS:
            campaign.save(options.file)
            saved = time.monotonic()
    if not options.report:
        campaign.save(options.file)
    print(campaign.report())
    return 1 if campaign.failures else 0


if __name__ == "__main__":
    sys.exit(main())
