"""The flags of ``rusd explore``."""

from __future__ import annotations

import argparse
import os
import shutil
from collections.abc import Sequence

from rusd.base.durations import NANOSECONDS_PER_SECOND, parse_duration
from rusd.explore.fault_kinds import FAULTS
from rusd.explore.findings.memory import FOLDER
from rusd.explore.options import DEPTH, PATIENCE_SECONDS, RUNS, Options, choose_faults, choose_rules
from rusd.explore.rules.failure import RULES
from rusd.explore.runs.trial import Cast
from rusd.explore.schedules.schedule import Plan

DESCRIPTION = """\
Run programs that use etcd again and again, with faults and with other orders of their calls, and print the
shortest story that breaks them. Each run has a new server. Examples:

  rusd explore --service './gateway --etcd $RUSD_ENDPOINT'
  rusd explore --setup 'etcdctl put n 0' --actor './worker a' --actor './worker b' --check ./check.sh"""

EPILOG = """\
Commands run through sh -c, with these variables:
  ETCDCTL_ENDPOINTS  the URL to connect to; each actor and service has its own
  RUSD_ENDPOINT      the same as host:port
  ETCDCTL_USER       with --auth: the login, as user:password
  RUSD_ACTOR         the name of the actor or service: a, b, and so on
  RUSD_GAVE_UP       for the check: the actors that were crashed or failed after a fault, separated by spaces
  RUSD_RUN_DIR       an empty folder for the files of this run

The exit status is 0 if nothing was found, 1 for a bug, and 2 if nothing could be explored."""


def parse_flags(arguments: Sequence[str]) -> argparse.Namespace:
    """Return the flags, with a :class:`Plan` in ``replay``.  A wrong flag ends the program with status 2."""
    parser = _parser()
    flags = parser.parse_args(arguments)
    try:
        _complete(flags)
    except ValueError as error:
        parser.error(str(error))
    return flags


def _complete(flags: argparse.Namespace) -> None:
    if not flags.actor and not flags.service:
        raise ValueError("give at least one --actor or --service")
    Cast(flags.actor, flags.service)
    try:
        Options(
            **{
                name: getattr(flags, name)
                for name in ("runs", "depth", "patience", "time", "endpoints", "port")
            }
        )
    except ValueError as error:
        raise ValueError(f"--{error}") from None
    # A bystander shifts revisions, on which a check may rely.
    flags.faults = choose_faults(flags.faults or ("default" if flags.check else "default,bystander"))
    for name in ("allow", "strict"):
        setattr(flags, name, [rule for names in getattr(flags, name) for rule in choose_rules(name, names)])
    flags.replay = None if flags.replay is None else Plan.from_token(flags.replay)
    if flags.jobs != "auto" and not (flags.jobs.isdecimal() and int(flags.jobs) >= 1):
        raise ValueError(f"--jobs must be a number of at least 1, or auto, not {flags.jobs}")
    flags.jobs = int(bool(flags.port)) if flags.jobs == "auto" else int(flags.jobs)
    if flags.port and flags.jobs > 1:
        raise ValueError("--port needs --jobs 1, because only one run at a time can have the port")
    if flags.etcd_binary and not shutil.which(flags.etcd_binary):
        raise ValueError(f"--etcd-binary must be a program, and {flags.etcd_binary} is none")
    for name in ("report", "junit"):
        if path := getattr(flags, name):
            folder = os.path.dirname(path) or "."
            if os.path.isdir(path) or not os.path.isdir(folder) or not os.access(folder, os.W_OK):
                raise ValueError(f"--{name} must name a file in a folder that can be written, unlike {path}")


def _seconds(text: str) -> float:
    try:
        return float(text) if text[-1:].isdigit() else parse_duration(text) / NANOSECONDS_PER_SECOND
    except ValueError:
        raise argparse.ArgumentTypeError(f"must be a time such as 90, 90s or 5m, not {text!r}") from None


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog="rusd explore",
        usage="%(prog)s [--service COMMAND]... [--actor COMMAND]... [options]",
        description=DESCRIPTION,
        epilog=EPILOG,
        allow_abbrev=False,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    add = parser.add_argument_group("programs").add_argument
    add(
        "--service",
        metavar="COMMAND",
        action="append",
        default=[],
        help="is explored, never ends, and is started again if a fault ends it; can be repeated",
    )
    add(
        "--actor",
        metavar="COMMAND",
        action="append",
        default=[],
        help="is explored, and must end; can be repeated",
    )
    add("--setup", metavar="COMMAND", help="runs before them, without faults")
    add(
        "--check",
        metavar="COMMAND",
        help="runs after the actors, without faults, and fails if the data is wrong",
    )

    add = parser.add_argument_group("their addresses").add_argument
    add(
        "--port",
        metavar="N",
        type=int,
        default=0,
        help="a fixed port for the first service, or else for the first actor",
    )
    add(
        "--endpoints",
        metavar="N",
        type=int,
        default=1,
        help="give each of them N addresses, as of a cluster (default: 1)",
    )
    add("--auth", action="store_true", help="switch access control on, and give each of them a user")

    add = parser.add_argument_group("the search").add_argument
    add(
        "--time",
        metavar="TIME",
        type=_seconds,
        help="end the search after this time, such as 90 or 5m (default: 3m if there are only services)",
    )
    add(
        "--faults",
        metavar="NAMES",
        help=f"separated by commas; or none, default or all (default: {', '.join(FAULTS)}, "
        "and without a check bystander; there is also restore)",
    )
    add(
        "--runs", metavar="N", type=int, default=RUNS, help="the most schedules to run (default: %(default)s)"
    )
    add(
        "--depth",
        metavar="N",
        type=int,
        default=DEPTH,
        help="the most departures in one schedule: faults, and changes of the order (default: %(default)s)",
    )
    add("--first", action="store_true", help="stop at the first bug")
    add(
        "--jobs",
        metavar="N",
        default="1",
        help="make N runs at once; auto makes more if they mostly sleep (default: 1)",
    )
    add("--prefix", default="", help="let calls for other keys pass without exploring them")
    add(
        "--patience",
        metavar="TIME",
        type=_seconds,
        default=PATIENCE_SECONDS,
        help="actors wait for ever if all of them have slept so long; "
        "other waits grow with it (default: %(default)gs)",
    )
    add("--no-skip", action="store_true", help="also run the schedules that only reorder calls that commute")

    add = parser.add_argument_group(
        "findings", f"The rules are: {', '.join(list(RULES)[:7])},\n{', '.join(list(RULES)[7:])}."
    ).add_argument
    add(
        "--allow",
        metavar="RULE",
        action="append",
        default=[],
        help="let this rule only warn; can be repeated",
    )
    add(
        "--strict",
        metavar="RULE",
        action="append",
        nargs="?",
        const=True,
        default=[],
        help="let warnings fail the search: all, or those of this rule",
    )
    add("--verbose", "-v", action="store_true", help="show all steps and all output in the stories")
    add("--replay", metavar="TOKEN", help="run only this schedule, from the last line of a finding")
    add("--report", metavar="FILE", help="write an HTML page with one lane for each actor")
    add("--junit", metavar="FILE", help="write the result as JUnit XML, for a CI system")
    add("--etcd-binary", metavar="PATH", help="replay a finding on this program of a real etcd")
    add("--no-remember", action="store_true", help=f"don't keep a finding in {FOLDER} to try it first")
    return parser
