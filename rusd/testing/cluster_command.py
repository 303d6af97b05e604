"""The ``rusd cluster`` command: a :class:`~rusd.testing.Cluster` with the control API, for any language.

The exit status is 1 if the cluster could not start, and 2 for invalid flags.  On SIGINT or SIGTERM, the
process removes its certificates and then re-raises the signal.
"""

import argparse
import contextlib
import signal
import sys
from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial
from typing import NoReturn

import trio

import rusd
from rusd.base.arguments import Parser
from rusd.base.logs import make_logger
from rusd.base.printable import printable
from rusd.config.parsing import KINDS
from rusd.control.api import ControlPort
from rusd.environment import LogOutputs, LogSink, real_environment
from rusd.server.ready_file import end_with_parent, remove_stale_ready_file, write_ready_file
from rusd.testing.browser import OPEN_HELP, opened_page
from rusd.testing.etcd_binary import chosen_etcd, refuse
from rusd.testing.garbage import tune_collector
from rusd.testing.member_flags import read_settings
from rusd.testing.on_demand import MAX_SERVERS, serve_on_demand
from rusd.testing.served_cluster import ServedCluster
from rusd.testing.variables import MAX_MEMBERS, add_ports_flag
lazy from rusd.testing.real_member import find_unsupported

DESCRIPTION = """\
Start a cluster for tests. All members run in this one process, keep their data in memory, and get free \
ports unless you pass --port. Once the cluster has a leader, the command prints one line of JSON with \
`client_urls`, `control_url`, `control_token`, `timeline_url`, `members`, `api_version`, `pid`, and \
etcdctl's variables in `env`.

Other flags of `rusd --help` are passed on to all members. For example, \
--heartbeat-interval=20 --election-timeout=200 makes elections five times as fast. Flags for data \
directories, peer URLs and the initial cluster are rejected. --name and client URLs need `--members 1`, \
except for one --listen-client-urls with port 0.

If RUSD_ETCD_BINARY names a real etcd, each member is a process of that etcd behind the fault proxy, and \
the JSON also has `etcd_binary`. See docs/testing/real-etcd.md."""

EPILOG = f"""\
A test controls the cluster with POST requests to control_url. Members are numbered from 0:

  curl -H "Authorization: Bearer $TOKEN" $CONTROL_URL/kill -d '{{"member": 0}}'

  /kill {{"member": 0}}              like kill -9; the member keeps its data and its port
  /restart {{"member": 0}}           kill it if running, and start it; without "member", restart all
  /pause, /resume {{"member": 0}}    like SIGSTOP and SIGCONT
  /cut {{"member": 0, "other": 1}}   cut one link; without "other", cut all of the member's links
  /add-member                      add and start a member, and return its number
  /remove-member {{"member": 0}}     remove a member; the others keep their numbers
  /heal                            restore all links
  /leader, /move-leader {{"to": 1}}  return the leader's number; make another member the leader

The commands of `rusd --control`, such as /fail, /hold and /restore, act on the whole cluster. \
For one member, use a path such as /members/0/fail. See docs/testing/other-languages.md.

With --on-demand, one process serves a whole suite. It starts without a cluster, and its JSON line has only \
`control_url`, `control_token`, `api_version` and `pid`. Each test asks for a new server, \
which takes milliseconds:

  /start {{"flags": ["--tls"]}}      start a server, and return its JSON with an `id` and its `warnings`
  /stop {{"server": 1}}              stop the server with this id, and remove its files

/start also takes `members`, by default 1. `flags` takes this command's flags, and is appended to the flags \
that the process was started with. With `"keep_log": true`, /stop returns the server's log as `log` and its \
remaining `hints`, and the log is not written to standard error. \
At most {MAX_SERVERS} servers can run at a time.

The command runs until a signal stops it. The exit status is 1 if the cluster can't start, and 2 for an \
invalid flag."""
_ANY_PORT = "127.0.0.1:0"
_NO_PAGE = "--open can't be used with --on-demand; open the timeline_url that /start returns instead"


def main(arguments: Sequence[str]) -> NoReturn:
    """Run the command until a signal ends the process."""
    parser = make_parser()
    options, flags = parser.parse_known_args(arguments)
    try:
        if options.on_demand:
            serve = _prepare_for_demand(options, flags)
        else:
            serve = partial(_serve, _make_checked(options, flags, members=3), options)
    except ValueError as error:
        parser.error(str(error))
    except rusd.StartError as error:
        sys.exit(f"rusd cluster can't start: {error}")
    tune_collector()
    remove_stale_ready_file(options.ready_file)
    try:
        received = trio.run(serve)
    except* rusd.StartError as errors:
        sys.exit(f"rusd cluster can't start: {errors.exceptions[0]}")
    signal.signal(received, signal.SIG_DFL)
    signal.raise_signal(received)
    sys.exit(0)  # process 1 ignores the signal


def _make_checked(
    options: argparse.Namespace,
    flags: Sequence[str],
    members: int,
    streams: Mapping[str, LogSink] | None = None,
) -> ServedCluster:
    """Validate the command's arguments, and create the cluster.  ``members`` is the default size."""
    options.members = _checked_size(members if options.members is None else options.members)
    return make_cluster(
        options,
        flags,
        control=options.control,
        token=options.control_token,
        client_port=options.port,
        streams=streams,
    )


def _checked_size(members: int) -> int:
    if not 1 <= members <= MAX_MEMBERS:
        raise ValueError(f"--members must be 1 to {MAX_MEMBERS}, not {members}")
    return members


def _prepare_for_demand(options: argparse.Namespace, flags: Sequence[str]) -> Callable[[], Awaitable[int]]:
    """Return the main function for ``--on-demand``.  Raises :class:`ValueError` for invalid flags."""
    if options.open:
        raise ValueError(_NO_PAGE)
    parser = make_parser(_RefusingParser)
    defaults = vars(options) | {
        "control": _ANY_PORT,
        "control_token": "",
        "ready_file": "-",  # /start returns it
        "on_demand": False,
    }

    # All servers share these, because each one buffers up to 1 MiB if its pipe is not read.
    stderr, stdout = LogOutputs(["stderr"]), LogOutputs(["stdout"])

    def make(more: Sequence[str], log: LogSink) -> ServedCluster:
        own, own_flags = parser.parse_known_args(more, argparse.Namespace(**defaults))
        if own.open:
            raise ValueError(_NO_PAGE)
        if own.on_demand or own.ready_file not in ("", "-"):
            raise ValueError(
                "--on-demand and --ready-file apply only to the whole process; /start returns the ready file"
            )
        return _make_checked(own, [*flags, *own_flags], members=1, streams={"stderr": log, "stdout": stdout})

    settings, _ = read_settings(
        flags, _checked_size(1 if options.members is None else options.members), tls=options.tls
    )
    environment = real_environment(log_sink=stderr)
    log = make_logger(environment.log_sink, environment.clock, level=settings.get("log_level", "info"))
    hosts = settings.get("host_whitelist", ())
    port = ControlPort(options.control, options.control_token, hosts, environment, log)
    return partial(serve_on_demand, port, make, stderr, options.ready_file, options.end_with_parent)


class _RefusingParser(Parser):
    """Parses the flags in an API request, raising :class:`ValueError` instead of exiting on errors."""

    def error(self, message: str) -> NoReturn:
        raise ValueError(message)

    def print_help(self, file: object = None) -> NoReturn:
        raise ValueError("--help does not start a server; run `rusd cluster --help`")


def make_cluster(
    options: argparse.Namespace,
    flags: Sequence[str],
    *,
    control: str = "127.0.0.1:0",
    token: str = "",
    client_port: int | Sequence[int] = 0,
    is_quiet: bool = False,
    streams: Mapping[str, LogSink] | None = None,
) -> ServedCluster:
    """Create a cluster from ``--members``, ``--frozen-time``, ``--tls`` and ``--auth`` in ``options``.

    ``flags`` are passed to the members.  ``control`` and ``token`` are the control API's address and token.
    ``client_port`` is the first member's port, or a port for each member.  If ``is_quiet`` is true, the API
    logs only errors.  See :class:`ServedCluster` for ``streams``.  Raises :class:`ValueError` for invalid
    flags.
    """
    ports = [client_port] if isinstance(client_port, int) else client_port
    if len(ports) > 1 and len(ports) != options.members:
        raise ValueError(
            f"--port has {len(ports)} ports, but --members is {options.members}; give one port for each "
            "member, or a single one for the first member"
        )
    environment = real_environment(log_sink=streams["stderr"] if streams else None)
    etcd = chosen_etcd()
    settings, warnings = read_settings(flags, options.members, tls=options.tls, for_etcd=bool(etcd))
    if any(ports) and "listen_client_urls" in settings:
        raise ValueError("pass either --port or --listen-client-urls, not both")
    control, token = settings.pop("control", "") or control, settings.pop("control_token", token)
    is_frozen = options.frozen_time or settings.get("frozen_time", False)
    settings |= {"frozen_time": is_frozen, "tls": options.tls, "auth": options.auth}
    level = "error" if is_quiet else settings.get("log_level", "info")
    log = make_logger(environment.log_sink, environment.clock, level=level)
    hosts = settings.get("host_whitelist", ())
    port = ControlPort(control, token, hosts, environment, log)
    if etcd and (name := find_unsupported(settings)):
        refuse(f"--{name.replace('_', '-')}")
    return ServedCluster(port, options.members, settings, ports, warnings, streams=streams, etcd_binary=etcd)


async def _serve(cluster: ServedCluster, options: argparse.Namespace) -> int:
    """Serve until SIGINT or SIGTERM arrives, and return the signal number."""
    with trio.open_signal_receiver(signal.SIGINT, signal.SIGTERM) as signals, contextlib.ExitStack() as stack:
        async with cluster:
            sys.stderr.writelines(f"rusd cluster: {printable(text)}\n" for text in cluster.warnings)
            write_ready_file(options.ready_file, cluster.describe())
            if options.open:
                stack.enter_context(opened_page(cluster.timeline_url, has_ready_file=True))
            async with trio.open_nursery() as nursery:
                nursery.start_soon(end_with_parent, options.ready_file, options.end_with_parent)
                received = await anext(signals)
                nursery.cancel_scope.cancel()
            cluster.clear_faults()  # a fault that never triggered must not make this process fail
    return received


def make_parser(kind: type[Parser] = Parser) -> Parser:
    """Build the command-line parser."""
    parser = kind(
        prog="rusd cluster",
        usage="%(prog)s [options] [flags for the members]",
        description=DESCRIPTION,
        epilog=EPILOG,
        other_flags=[f"--{name}" for name in KINDS],
    )
    add = parser.add_argument
    add(
        "--members",
        metavar="N",
        type=int,
        help=f"the number of members, from 1 to {MAX_MEMBERS} (default: 3, or 1 with --on-demand)",
    )
    add_ports_flag(parser)
    add(
        "--on-demand",
        action="store_true",
        help="start a new cluster for each /start request, and none at startup; if standard input is a pipe, "
        "the process exits when the pipe closes, unless it was already closed at startup",
    )
    add(
        "--ready-file",
        metavar="FILE",
        default="-",
        help="write the JSON line to this file, which only you can read, and which is not deleted on exit; "
        "- means standard output (default: -)",
    )
    add(
        "--end-with-parent",
        action="store_true",
        help="exit when the parent process exits; this is always on with --ready-file=-",
    )
    add(
        "--control",
        metavar="HOST:PORT",
        default=_ANY_PORT,
        help="address of the HTTP API for tests (default: a free port on 127.0.0.1)",
    )
    add(
        "--control-token",
        metavar="TOKEN",
        default="",
        help="the token that requests to --control must carry (default: a random token)",
    )
    add("--frozen-time", action="store_true", help="freeze the lease clock; a test moves it with /advance")
    add(
        "--tls",
        action="store_true",
        help="serve https; the JSON then includes ca_file, cert_file and key_file",
    )
    add("--auth", action="store_true", help="enable access control; the JSON then includes user and password")
    add("--open", action="store_true", help=f"{OPEN_HELP}; not with --on-demand")
    return parser
