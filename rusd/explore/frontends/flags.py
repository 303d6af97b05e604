"""Command-line flags for ``rusd explore``."""

import argparse
import os
import shutil
from collections.abc import Sequence

import attrs

from rusd.base.arguments import CommaList, Parser, offer, seconds
from rusd.control.faults import check_environment
from rusd.explore.envtest import plan as envtest
from rusd.explore.fault_kinds import FAULTS, KINDS, When
from rusd.explore.findings.baseline import Baseline, read_baseline
from rusd.explore.findings.memory import FOLDER
from rusd.explore.options import DEPTH, RUNS, Options, choose_faults, choose_rules
from rusd.explore.rules.failure import RULES
from rusd.explore.rules.hangs import names
from rusd.explore.runs.trial import Cast
from rusd.explore.schedules.schedule import Plan
from rusd.explore.waits import GIVING_UP, MAX_CALLS, PATIENCE_SECONDS

DESCRIPTION = """\
Find bugs in programs that use etcd. The explorer runs them repeatedly, each time on a new server, with \
different faults and a different order of calls. It prints the shortest trace that breaks them.

Examples:
  rusd explore --service './gateway --etcd $RUSD_ENDPOINT'
  rusd explore --setup 'etcdctl put n 0' --actor './worker a' --actor './worker b' --check ./check.sh
  rusd explore --envtest 'go test ./...'\
"""

EPILOG = """\
Commands run through sh -c, with these variables:
  ETCDCTL_ENDPOINTS  the URL to connect to, or several with --endpoints; each program has its own
  RUSD_ENDPOINT      the same as host:port
  ETCDCTL_USER       with --auth: the login, as user:password; --setup needs none
  ETCDCTL_CACERT     with --tls: the certificate to trust; ETCDCTL_CERT and ETCDCTL_KEY are the client's
  RUSD_ACTOR         the program's name: a, b, and so on, starting with the actors
  RUSD_GAVE_UP       for the check: the actors that were crashed or failed after a fault, separated by spaces
  RUSD_RUN_DIR       a new folder for this run's files; it is removed after the run
The --envtest command gets none of these. It finds its etcd through TEST_ASSET_ETCD.

The exit status is 0 if no bug was found, and 1 if one was. Warnings don't count, nor do bugs that the \
baseline accepts. The status is 2 if the whole search has no verdict, for example because a program can't \
start, or if the result can't be written."""

_ON_REQUEST = [name for name in KINDS if name not in FAULTS]
_WITHOUT_CHECK = [name for name, row in KINDS.items() if row.by_default is When.WITHOUT_CHECK]

_ONLY_FOR_PROGRAMS = (
    "service actor setup check port endpoints auth tls runs depth prefix patience no_skip etcd_binary"
)


def parse_flags(arguments: Sequence[str]) -> argparse.Namespace:
    """Parse the flags, including the replay token and the baseline.  Exit with status 2 if one is invalid."""
    parser = make_parser()
    flags = parser.parse_args(arguments)
    try:
        if flags.envtest is None:
            _complete_for_programs(flags)
        else:
            _complete_for_envtest(flags, parser)
        _complete(flags)
        check_environment()
    except ValueError as error:
        parser.error(str(error))
    return flags


def _complete_for_envtest(flags: argparse.Namespace, parser: Parser) -> None:
    if not flags.envtest.strip():
        raise ValueError("--envtest needs the command that runs the tests, such as 'go test ./...'")
    for name in _ONLY_FOR_PROGRAMS.split():
        if getattr(flags, name) != parser.get_default(name):
            raise ValueError(f"--{name.replace('_', '-')} can't be used with --envtest")
    flags.faults = envtest.choose_faults(flags.faults)
    flags.replay = None if flags.replay is None else envtest.Replay.from_token(flags.replay)


def _complete_for_programs(flags: argparse.Namespace) -> None:
    if not flags.actor and not flags.service:
        raise ValueError("pass at least one --actor or --service, or --envtest")
    Cast(flags.actor, flags.service)
    flags.faults = choose_faults(flags.faults or (FAULTS if flags.check else (*FAULTS, *_WITHOUT_CHECK)))
    flags.replay = None if flags.replay is None else Plan.from_token(flags.replay)


def _complete(flags: argparse.Namespace) -> None:
    try:
        Options(
            **{
                name: getattr(flags, name)
                for name in ("runs", "depth", "patience", "time", "endpoints", "port")
            }
        )
    except ValueError as error:  # It names explore()'s arguments, of which `time` has another name here.
        raise ValueError(f"--{error}".replace("--time ", "--duration ")) from None
    for name in ("allow", "strict"):
        setattr(flags, name, [*choose_rules(name, names) for names in getattr(flags, name)])
    flags.jobs = _jobs(flags.jobs, has_port=bool(flags.port))
    if flags.etcd_binary:
        _check_etcd_binary(flags)
    if flags.write_baseline == "":
        if not flags.baseline:
            raise ValueError("--write-baseline needs the name of a file")
        flags.write_baseline = flags.baseline
    for name in ("report", "junit", "write_baseline"):
        if path := getattr(flags, name):
            _check_writable(name.replace("_", "-"), path)
    flags.baseline = _baseline(flags.baseline, flags.write_baseline)


def _jobs(text: str | None, *, has_port: bool) -> int | None:
    """Parse the value of ``--jobs``.  Return 0 for "auto", or None to let the explorer choose."""
    if text is None or text == "auto":
        if has_port:
            return 1
        return None if text is None else 0
    if not text.isdecimal() or int(text) < 1:
        raise ValueError(f"--jobs must be a number of at least 1, or auto, not {text}")
    if has_port and int(text) != 1:
        raise ValueError("--port needs --jobs 1, because only one run at a time can use the port")
    return int(text)


def _check_etcd_binary(flags: argparse.Namespace) -> None:
    if not shutil.which(flags.etcd_binary):
        raise ValueError(f"--etcd-binary must be an executable program, not {flags.etcd_binary}")
    if flags.tls:
        raise ValueError(
            "--etcd-binary can't be used with --tls, because the proxy in front of etcd doesn't support TLS"
        )


def _check_writable(flag: str, path: str) -> None:
    folder = os.path.dirname(path) or "."
    if os.path.isdir(path) or not os.path.isdir(folder) or not os.access(folder, os.W_OK):
        raise ValueError(f"--{flag} must name a file in a writable folder, not {path}")


def _baseline(path: str | None, written: str | None) -> Baseline | None:
    if written is not None and path not in (None, written):
        raise ValueError("--write-baseline adds to the file that it names, so omit --baseline")
    if (path := written or path) is None:
        return None
    try:
        is_new = written is not None and not os.path.exists(path)
        return attrs.evolve(Baseline(path) if is_new else read_baseline(path), accepts_all=bool(written))
    except OSError as error:
        advice = f"; --write-baseline {path} creates it" * isinstance(error, FileNotFoundError)
        raise ValueError(f"the baseline {path} can't be read ({error.strerror}){advice}") from None


def make_parser() -> Parser:
    """Return the argument parser for ``rusd explore``."""
    parser = Parser(
        prog="rusd explore",
        usage="%(prog)s [--service COMMAND]... [--actor COMMAND]... [options]",
        description=DESCRIPTION,
        epilog=EPILOG,
    )
    add = parser.add_argument_group("programs").add_argument
    add(
        "--service",
        metavar="COMMAND",
        action="append",
        default=[],
        help="a program that keeps running, such as a server or a loop that sends requests to it; "
        "it is restarted if it exits after a fault; can be repeated",
    )
    add(
        "--actor",
        metavar="COMMAND",
        action="append",
        default=[],
        help="a program that does its work and then exits, or a test suite; can be repeated",
    )
    add(
        "--envtest",
        metavar="COMMAND",
        help="instead of services and actors: the tests of a Kubernetes operator, which use envtest; it "
        "can't be used with the other flags for programs and their connections, nor with --runs, "
        "--depth, --prefix, --patience, --no-skip or --etcd-binary",
    )
    add("--setup", metavar="COMMAND", help="prepares the data at the start of each run, without faults")
    add(
        "--check",
        metavar="COMMAND",
        help="runs after the actors, without faults; it must fail if the data is wrong; with services, a "
        "failing check is repeated for a while, so that they can catch up",
    )

    add = parser.add_argument_group("how the programs connect").add_argument
    add(
        "--port",
        metavar="N",
        type=int,
        default=0,
        help="serve etcd on this port for the first service, or for the first actor if there is no "
        "service; only one run at a time can use it (default: a free port)",
    )
    add(
        "--endpoints",
        metavar="N",
        type=int,
        default=1,
        help="give each program N addresses, as if etcd had N members (default: 1)",
    )
    add("--auth", action="store_true", help="enable access control, and give each program a user")
    add(
        "--tls", action="store_true", help="serve TLS; the certificates are in etcdctl's variables, see below"
    )

    add = parser.add_argument_group("the search").add_argument
    add(
        "--duration",
        dest="time",
        metavar="TIME",
        type=seconds,
        help="try new faults for this long, such as 30, 30s or 5m; confirming a suspected bug "
        "can take about 2 min longer; with --envtest, the first run of the tests "
        "doesn't count (default: 3m for services without a --check and without actors that call "
        "etcd, otherwise no limit)",
    )
    faults = add(
        "--faults",
        metavar="NAMES",
        action=CommaList,
        help="the faults to try: comma-separated names, or all, default or none. `default` is "
        f"{', '.join(FAULTS)}. `all` adds {names(_ON_REQUEST)}. --envtest has {', '.join(envtest.FLAGS)}, "
        f"and needs at least one (default: default, and also {names(_WITHOUT_CHECK)} if there is no --check)",
    )
    offer(faults, lambda: ["all", "default", "none", *KINDS, *envtest.FLAGS])
    add(
        "--runs",
        metavar="N",
        type=int,
        default=RUNS,
        help="try at most N combinations of faults and call orders; the runs that confirm and shrink a "
        "finding are not counted (default: %(default)s)",
    )
    add(
        "--depth",
        metavar="N",
        type=int,
        default=DEPTH,
        help="combine at most N faults and reorderings in one run (default: %(default)s)",
    )
    add("--first", action="store_true", help="stop at the first bug")
    add(
        "--jobs",
        metavar="N",
        help="do N runs in parallel; use `--jobs auto` to let the explorer add runs while the programs "
        "mostly sleep; without this flag, it runs up to 6 at a time for services that have no "
        "--check, use no fixed port and share no files, and up to 12 with --envtest (default: usually 1)",
    )
    add(
        "--prefix",
        default="",
        help="explore only the calls for keys that begin with PREFIX (default: all keys)",
    )
    add(
        "--patience",
        metavar="TIME",
        type=seconds,
        default=PATIENCE_SECONDS,
        help="report a hang when all actors have waited this long; a run ends without a verdict after "
        f"{MAX_CALLS} calls, or if it makes no progress for at least {GIVING_UP:g} times this long; "
        "a larger value also makes the explorer's other waits longer (default: %(default)gs)",
    )
    add(
        "--no-skip",
        action="store_true",
        help="also try orderings that only swap calls that don't affect each other",
    )

    about = f"The rules are: {', '.join(RULES)}. docs/explore/rules.md says which of them only warn."
    add = parser.add_argument_group("findings", about).add_argument
    allow = add(
        "--allow",
        metavar="RULE",
        action="append",
        default=[],
        help="report the findings of this rule as warnings, not as bugs; can be repeated",
    )
    strict = add(
        "--strict",
        metavar="RULE",
        action="append",
        nargs="?",
        const=True,
        default=[],
        help="treat the warnings of this rule as bugs; without RULE, all warnings",
    )
    offer(allow, RULES.keys)
    offer(strict, RULES.keys)
    add("--baseline", metavar="FILE", help="accept the known bugs in this file, and fail only for new ones")
    add(
        "--write-baseline",
        metavar="FILE",
        nargs="?",
        const="",
        help="accept all bugs, and add them to this file, keeping its existing lines; FILE defaults to "
        "--baseline",
    )
    add(
        "--verbose",
        "-v",
        action="store_true",
        help="show all steps and all output in the traces, and in a replay that passes; with --envtest, "
        "also the values of fields",
    )
    add(
        "--replay",
        metavar="TOKEN",
        help="repeat one run, with the same programs as in the search; the token is in the last line of a "
        "finding",
    )
    add(
        "--report",
        metavar="FILE",
        help="write the result as an HTML page, with a timeline for each finding; it is also written "
        "after a search that passes, but not if nothing could be explored",
    )
    add("--junit", metavar="FILE", help="write the result as JUnit XML, with one test for each kind of fault")
    add(
        "--etcd-binary",
        metavar="PATH",
        help="replay each bug on this etcd binary, and say whether it happens there too; the search and "
        "the exit status don't change; it can't be used with --tls",
    )
    add(
        "--no-remember",
        action="store_true",
        help=f"don't read or write the {FOLDER} folder; by default, a search without --envtest saves its "
        "first bug there, and the next search of the same programs tries it first",
    )
    return parser
