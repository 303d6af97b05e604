"""Run the deterministic simulation of Raft clusters: python -m tests.simulation --seeds 0:1000 --members 3.

Each seed generates a schedule of client requests and faults, and runs it on a simulated cluster while
checking the safety and liveness properties.  The command prints the seeds per second, how often each kind of
event occurred, and a command that reproduces each failure. docs/internals/how-it-is-tested.md has more.  To
read the code, start at world.py.
"""

import argparse
import json
import sys
import time
from collections.abc import Sequence
from pathlib import Path

import attrs

from rusd.base.shrinking import shrink
from rusd.teaching.events.rules import title_of
from rusd.teaching.viewer import page
from tests.simulation.coverage import Coverage
from tests.simulation.mutants import MUTANTS
from tests.simulation.properties import Violation
from tests.simulation.schedule import PROFILES, Decision, Profile, describe, draw
from tests.simulation.world import Settings, World, simulate, spare_hosts


def main(arguments: Sequence[str] | None = None) -> int:
    """Return the exit status: 1 if a property was violated."""
    options = _parser().parse_args(arguments)
    settings, profile = _cluster(options)
    first, _, last = options.seeds.partition(":")
    seeds = range(int(first), int(last) if last else int(first) + 1)
    if options.trace:
        return _print_trace(seeds[0], settings, profile, options.trace)
    return _run(seeds, settings, profile, options)


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="python -m tests.simulation", description=__doc__)
    parser.add_argument("--seeds", default="0:100", help="one seed, or FIRST:LAST with LAST exclusive")
    parser.add_argument("--members", type=int, default=3, help="the number of initial members")
    parser.add_argument("--profile", choices=PROFILES, default="rough", help="the mix of faults")
    parser.add_argument("--minutes", type=float, help="stop after this many minutes")
    parser.add_argument("--seconds", type=int, help="simulated seconds of faults in each run")
    parser.add_argument("--plain", action="store_true", help="disable PreVote and CheckQuorum")
    parser.add_argument("--no-pre-vote", action="store_true", help="disable only PreVote")
    parser.add_argument("--mutant", choices=[mutant.broken.__name__ for mutant in MUTANTS])
    parser.add_argument(
        "--trace",
        nargs="?",
        const="-",
        metavar="FILE",
        help="shrink the first seed's failure and print its trace, or save it as FILE.html or FILE.json",
    )
    parser.add_argument("--keep-going", action="store_true", help="do not stop at the first failure")
    return parser


def _cluster(options: argparse.Namespace) -> tuple[Settings, Profile]:
    profile = PROFILES[options.profile]
    settings = Settings(
        size=options.members + spare_hosts(profile),
        voters=options.members,
        pre_vote=not (options.plain or options.no_pre_vote),
        check_quorum=not options.plain,
    )
    for mutant in MUTANTS:
        if mutant.broken.__name__ == options.mutant:
            settings, profile = mutant.settings, mutant.profile
    if options.seconds:
        profile = attrs.evolve(profile, seconds=options.seconds)
    return settings, profile


def _run(seeds: range, settings: Settings, profile: Profile, options: argparse.Namespace) -> int:
    total, failed, done = Coverage(), 0, 0
    begin = time.monotonic()
    for seed in seeds:
        if options.minutes and time.monotonic() - begin > 60 * options.minutes:
            break
        done += 1
        try:
            total.update(simulate(seed, settings, profile).coverage)
        except Violation as violation:
            failed += 1
            print(f"seed {seed}: {violation}\n    to reproduce: {_command_to_reproduce(seed)}", flush=True)
            if not options.keep_going:
                break
    took = time.monotonic() - begin
    print(f"{done} seeds, {failed} failed, {done / took:.1f} per second\n\n{total.report(done)}")
    return 1 if failed else 0


def _command_to_reproduce(seed: int) -> str:
    given, words = iter(sys.argv[1:]), []
    for word in given:
        if word == "--seeds":
            next(given)
        elif not word.startswith("--seeds=") and word not in {"--trace", "--keep-going"}:
            words.append(word)
    return " ".join(["python -m tests.simulation", *words, f"--seeds {seed} --trace"])


def _print_trace(seed: int, settings: Settings, profile: Profile, file: str) -> int:
    """Shrink the schedule of a failing seed, and print the remaining decisions and their trace.

    If the seed passes and a ``file`` is given, the whole run is written to it.
    """
    decisions = draw(seed, settings.size, profile)
    violation, world = attempt(seed, settings, profile, decisions, traced=file != "-")
    if violation is None:
        print(f"seed {seed} is clean")
        if file != "-":
            _write(file, world, f"Seed {seed}, in which nothing goes wrong", settings)
        return 0
    wanted = violation.property

    def fails(some: Sequence[Decision]) -> bool:
        found, _ = attempt(seed, settings, profile, some)
        return found is not None and found.property == wanted

    smallest = shrink(decisions, fails)
    last, world = attempt(seed, settings, profile, smallest, traced=True)
    if file == "-":
        print("\n".join(world.trace.lines))
    else:
        _write(file, world, f"Seed {seed}: {wanted}", settings)
    print(f"\n{last}\n\n{len(smallest)} of {len(decisions)} decisions:\n{describe(smallest)}")
    return 1


def _write(file: str, world: World, title: str, settings: Settings) -> None:
    """Write a recording: an HTML page if the name ends with ``.html``, and otherwise JSON."""
    recording = world.trace.recording(title, world.hosts)
    for mutant in MUTANTS:
        if mutant.settings == settings:
            recording["without"] = title_of(mutant.broken.__name__)
    text = page(recording) if file.endswith(".html") else json.dumps(recording, ensure_ascii=False)
    Path(file).write_text(text, encoding="utf-8")
    print(f"{file} has {len(recording['events'])} events")


def attempt(
    seed: int,
    settings: Settings,
    profile: Profile,
    decisions: Sequence[Decision],
    *,
    traced: bool = False,
) -> tuple[Violation | None, World]:
    """Run one schedule, and return the violation, if any, and the final state of the world."""
    world = World(seed, settings, traced=traced)
    try:
        world.run(decisions, seconds=profile.seconds)
    except Violation as violation:
        world.trace.violated(str(violation))
        return violation, world
    return None, world


if __name__ == "__main__":
    sys.exit(main())
