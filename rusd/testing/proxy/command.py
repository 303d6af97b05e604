"""The ``rusd fault-proxy`` command.

The exit status is 1 if the proxy could not start, and 2 for invalid flags.  A signal terminates the process
immediately, because it has no data to save.
"""

import argparse
import contextlib
import signal
import sys
from collections.abc import Sequence
from functools import partial
from typing import NoReturn

import attrs
import trio

from rusd.base.arguments import CommaList, Parser
from rusd.base.default_signals import end_at
from rusd.base.logs import Logger, make_logger
from rusd.config import Url, parse_url
from rusd.control.api import ControlPort
from rusd.control.data import Data
from rusd.control.declarations import Target
from rusd.control.routes import Routes, commands_of
from rusd.control.status import Status
from rusd.environment import Environment, real_environment
from rusd.rpc.net.certificates import LibraryError, TlsSettings
from rusd.rpc.net.tls import TlsDialer
from rusd.server.listeners import StartError, open_listener
from rusd.server.ready_file import end_with_parent, remove_stale_ready_file, write_ready_file
from rusd.testing.browser import OPEN_HELP, opened_page
from rusd.testing.control_port import start_control
from rusd.testing.proxy.grpc_proxy import Proxy, ProxyControl
from rusd.testing.remote_backend import RemoteBackend

DESCRIPTION = (
    "Run a proxy in front of a real etcd. Through an HTTP API, a test can fail calls, delay them or drop "
    "their responses. See docs/testing/other-languages.md."
)
EPILOG = (
    "The command runs until a signal stops it. The exit status is 1 if the proxy can't start, and 2 for an"
    " invalid flag."
)


def main(arguments: Sequence[str]) -> NoReturn:
    """Run the command until a signal ends the process."""
    parser = make_parser()
    options = parser.parse_args(arguments)
    environment = real_environment()
    log = make_logger(environment.log_sink, environment.clock)
    tls = TlsSettings(cert_file=options.cert, key_file=options.key, trusted_ca_file=options.cacert)
    try:
        tls.check()
        listen = _listen_url(options.listen)
        upstreams = [_upstream_url(text) for text in ",".join(options.upstream).split(",")]
        if options.user and ":" not in options.user:
            raise ValueError("--user must be NAME:PASSWORD")
        hosts = [name for name in options.host_whitelist.split(",") if name]
        token_log = None if options.ready_file else log
        control = ControlPort(
            options.control, options.control_token, hosts, environment, log, token_log=token_log
        )
    except ValueError as error:
        parser.error(str(error))
    end_at(signal.SIGINT)
    remove_stale_ready_file(options.ready_file)
    dialer = TlsDialer(tls, environment, log)
    try:
        serve = partial(_serve, listen, upstreams, dialer=dialer, options=options)
        trio.run(serve, control, log)
    except* StartError as failures:
        log.fatal("the fault proxy can't start", error=str(failures.exceptions[0]))
    sys.exit(1)


async def _serve(
    listen: Url,
    upstreams: Sequence[Url],
    control: ControlPort,
    log: Logger,
    *,
    dialer: TlsDialer,
    options: argparse.Namespace,
) -> None:
    """Serve forever.  If startup fails, raises :class:`StartError`, possibly in an exception group."""
    environment: Environment = control.environment
    if any(upstream.is_tls for upstream in upstreams):
        try:
            await dialer.load()
        except LibraryError as error:
            log.warn("calls to an https --upstream will fail", error=str(error))
        except OSError as error:  # not fatal, because a script may write the files later
            log.warn("calls will fail; check --cacert, --cert and --key", error=str(error))
    elif options.cacert or options.cert:
        log.warn("ignoring --cacert, --cert and --key, because no --upstream begins with https://")
    listener = await open_listener(listen, environment)
    url = str(attrs.evolve(listen, port=listener.address[1]))
    async with trio.open_nursery() as nursery:
        proxy = Proxy(upstreams, environment, log, nursery, dialer)
        user, _, password = options.user.partition(":")
        backend = RemoteBackend(proxy, user, password)
        data = Data(backend.find, control.faults)
        commands = commands_of(ProxyControl(control.faults, proxy))

        def status() -> Status:
            return Status(faults=proxy.stale_reads.describe())

        routes = Routes(control.faults, data, commands, target=Target.PROXY, status=status)
        await start_control(nursery, control, routes)
        await nursery.start(proxy.serve, listener)
        log.info("forwarding calls to etcd", listen=url, upstream=[str(upstream) for upstream in upstreams])
        if options.ready_file:
            write_ready_file(options.ready_file, {"client_urls": [url], **control.describe()})
        page = opened_page(control.timeline_url, has_ready_file=bool(options.ready_file))
        with page if options.open else contextlib.nullcontext():
            await end_with_parent(options.ready_file, options.end_with_parent)
            await trio.sleep_forever()


def _listen_url(text: str) -> Url:
    url = parse_url(text)
    if url.is_tls:
        raise ValueError(f"--listen must begin with http:// or unix://, because the proxy has no TLS: {text}")
    return url


def _upstream_url(text: str) -> Url:
    url = parse_url(text)
    if url.is_unix or url.has_any_port:
        raise ValueError(
            f"--upstream must look like http://127.0.0.1:2379 or https://127.0.0.1:2379, not {text}"
        )
    return url


def make_parser() -> Parser:
    """Build the command-line parser."""
    parser = Parser(
        prog="rusd fault-proxy",
        usage="%(prog)s --upstream URL --listen URL [options]",
        description=DESCRIPTION,
        epilog=EPILOG,
    )
    parser.add_argument(
        "--upstream",
        metavar="URL",
        action="extend",
        nargs="+",
        required=True,
        help="etcd's address, such as http://127.0.0.1:2379; "
        "if you pass several, the proxy uses the first one that it can reach",
    )
    parser.add_argument(
        "--listen",
        metavar="URL",
        required=True,
        help="address that clients connect to, such as http://127.0.0.1:23790; https is not supported; "
        "port 0 picks a free port",
    )
    parser.add_argument(
        "--control",
        metavar="HOST:PORT",
        default="127.0.0.1:0",
        help="address of the HTTP API for tests (default: a free port on 127.0.0.1, which is logged)",
    )
    parser.add_argument(
        "--control-token",
        metavar="TOKEN",
        default="",
        help="the token that requests to --control must carry (default: a random token, which is written to "
        "the ready file, or else to standard error)",
    )
    parser.add_argument(
        "--host-whitelist",
        metavar="NAMES",
        action=CommaList,
        default="",
        help="comma-separated host names that requests to --control may use, in addition to localhost and IP "
        "addresses",
    )
    parser.add_argument(
        "--cacert",
        metavar="FILE",
        default="",
        help="certificate of the CA that signed etcd's certificate; --cacert, --cert and --key apply "
        "only to an https --upstream",
    )
    parser.add_argument(
        "--cert", metavar="FILE", default="", help="client certificate that the proxy presents to etcd"
    )
    parser.add_argument("--key", metavar="FILE", default="", help="private key for --cert")
    parser.add_argument(
        "--user",
        metavar="NAME:PASSWORD",
        default="",
        help="login for commands such as /put and /restore, if etcd has access control enabled",
    )
    parser.add_argument(
        "--end-with-parent",
        action="store_true",
        help="exit when the parent process exits; this is always on with --ready-file=-",
    )
    parser.add_argument(
        "--ready-file",
        metavar="FILE",
        default="",
        help="once the proxy is ready, write client_urls, control_url, control_token, timeline_url, "
        "api_version and pid to this file as JSON; the file is not deleted on exit; - means standard output",
    )
    parser.add_argument("--open", action="store_true", help=OPEN_HELP)
    return parser
