"""The lab's command-line interface.  See ``rusd lab --help``."""

import signal
import sys
from collections.abc import Callable, Sequence
from functools import partial

import trio

from rusd.base.arguments import Parser
from rusd.base.endings import is_output_closed
from rusd.environment import Environment, real_environment
from rusd.teaching.lab.cluster import Lab
from rusd.teaching.lab.member import PortError
from rusd.teaching.lab.server import serve_api
from rusd.teaching.viewer import page

DESCRIPTION = (
    "Run a cluster in this process, and watch what Raft does on a web page. The page can slow time"
    " down, kill members and cut links, and etcdctl works with the cluster. The command prints the"
    " page's address, and does not open a browser. The data is kept only in memory."
)
EPILOG = "The exit status is 0 after Ctrl-C or SIGTERM, 1 if a port can't be used, and 2 for an invalid flag."
MAX_MEMBERS = 9


def main(arguments: Sequence[str]) -> int:
    """Run the command, and return the exit status."""
    parser = make_parser()
    options = parser.parse_args(arguments)
    if not 1 <= options.members <= MAX_MEMBERS:
        parser.error(f"--members must be between 1 and {MAX_MEMBERS}, not {options.members}")
    for flag, port in (("--port", options.port), ("--client-port", options.client_port)):
        if not 0 <= port <= 65535:
            parser.error(f"{flag} must be between 0 and 65535, not {port}")
    return run_lab(partial(Lab, options.members, client_port=options.client_port), options.port)


def run_lab(make_lab: Callable[[Environment], Lab], port: int) -> int:
    """Run a lab and its page until SIGINT or SIGTERM, and return the exit status."""
    status = 0
    try:
        trio.run(_run, make_lab, port, real_environment())
    except* BrokenPipeError:
        if not is_output_closed():
            raise
        status = 128 + signal.SIGPIPE
    except* PortError as errors:
        sys.stderr.write(f"Error: {errors.exceptions[0]}. Choose another --client-port, or omit it.\n")
        status = 1
    except* OSError as errors:
        sys.stderr.write(f"Error: can't listen on port {port}: {errors.exceptions[0]}\n")
        status = 1
    return status


def make_parser() -> Parser:
    """Build the argument parser."""
    parser = Parser(prog="rusd lab", description=DESCRIPTION, epilog=EPILOG)
    parser.add_argument(
        "--members",
        type=int,
        default=5,
        metavar="N",
        help=f"the number of members, from 1 to {MAX_MEMBERS} (default: 5)",
    )
    parser.add_argument(
        "--port", type=int, default=0, metavar="PORT", help="the web page's port (default: any free port)"
    )
    parser.add_argument(
        "--client-port",
        type=int,
        default=0,
        metavar="PORT",
        help="member1's client port; member2 gets PORT+1, and so on (default: any free ports)",
    )
    return parser


async def _run(make_lab: Callable[[Environment], Lab], port: int, environment: Environment) -> None:
    with trio.open_signal_receiver(signal.SIGINT, signal.SIGTERM) as signals:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(_run_cluster, make_lab(environment), port, environment)
            await anext(signals)
            nursery.cancel_scope.cancel()


async def _run_cluster(lab: Lab, port: int, environment: Environment) -> None:
    async with trio.open_nursery() as nursery:
        url = await nursery.start(serve_api, lab, page, environment, port)
        await nursery.start(lab.run)
        sys.stdout.write(_introduction(lab, url))
        sys.stdout.flush()


def _introduction(lab: Lab, url: str) -> str:
    endpoints = ",".join(member.url for member in lab.members)
    return f"""\
The cluster is running. Open this page:

  {url}

For etcdctl and other clients, in another terminal:

  export ETCDCTL_ENDPOINTS={endpoints}
  export ETCDCTL_COMMAND_TIMEOUT=1h    # because the page can slow the cluster down
  etcdctl put greeting hello

The data is kept only in memory. Ctrl-C stops the cluster.
"""
