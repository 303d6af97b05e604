"""Runs a server as a standalone process, and handles signals, the ready file and the exit status.

Only this module and ``stack_dump`` install signal handlers, tune the garbage collector and exit the process.
The exit codes match etcd's: 0 for a clean shutdown, and 1 for a failed startup or a fatal error.  After
SIGINT or SIGTERM, the process kills itself with the same signal.  PID 1 can't do that, so it exits with 0 if
it had started serving, and with 2 otherwise.
"""

import contextlib
import gc
import linecache
import os
import shlex
import signal
import socket
import sys
import warnings
from collections.abc import AsyncIterator, Mapping, Sequence
from functools import partial
from importlib import import_module
from typing import NoReturn

import attrs
import trio

from rusd.base.collector import Collector, release_memory, save_address_space
from rusd.base.default_signals import GO_STATUS, end_at, use_default_actions
from rusd.base.groups import leaves
from rusd.base.interruptible import call_interruptibly
from rusd.base.logs import Logger, make_logger
from rusd.config import Config, Parsed, parse_url, with_default_host, without_secrets
from rusd.environment import Environment, Hooks, LogOutputs, RealClock, SocketTransport, real_environment
from rusd.environment.network import raise_descriptor_limit
from rusd.member.storage import WalFailedError
from rusd.raft import InvariantViolation
from rusd.server.background.descriptors import watch_descriptors
from rusd.server.lifecycle import RemovedError
from rusd.server.listeners import StartError
from rusd.server.ready_file import end_with_parent, remove_stale_ready_file, write_ready_file
from rusd.server.restarts import Restartable, serve_restartable
from rusd.server.server import Server
from rusd.server.stack_dump import dump_stacks_at_signals
from rusd.version import build_name
lazy from rusd.control.api import ControlPort
lazy from rusd.control.crash_points import CrashPoints, check_point, parse_list, points_of_process
lazy from rusd.control.gofail import serve_gofail, url_of
lazy from rusd.control.outages import Power

THREAD_SWITCH_SECONDS = 0.0002

MODULES_FOR_LATER = (
    "psutil",
    "rusd.etcd_files.backend",
    "rusd.environment.memory",
    "rusd.api.gateway.json_gateway",
    "rusd.rpc.net.client",
    "rusd.rpc.net.http1",
    "rusd.rpc.net.web",
    "rusd.rpc.net.websocket",
    "rusd.member.peers.peer",
)
"""Modules that are imported by the first request that needs them, for example a snapshot."""

ADVICE_TO_COMPILE = (
    "This build is pure Python. To make it about twice as fast, run scripts/build in rusd's source tree. "
    "Then run scripts/serve, or install the wheel from dist/."
)

_SIGNAL_NAMES = {signal.SIGINT: "interrupt", signal.SIGTERM: "terminated"}
_LEVEL_SIGNALS = (signal.SIGUSR1, signal.SIGUSR2)


def run(
    parsed: Parsed,
    argv: Sequence[str],
    listening: Mapping[tuple[str, int], socket.socket] | None = None,
    hooks: Hooks | None = None,
) -> NoReturn:
    """Run the server configured by ``parsed`` until a signal arrives, then exit.

    ``argv`` is the command line, shown in the log and at ``/debug/vars``.  ``listening`` holds the sockets
    opened by :mod:`rusd.early_ports`.
    """
    config = parsed.config
    save_address_space()
    try:
        # Opening a pipe blocks until it has a reader.
        log_outputs = call_interruptibly(partial(LogOutputs, config.log_outputs, config.log_rotation))
    except OSError as error:
        path, reason = error.filename, (error.strerror or str(error)).lower()
        log = make_logger(LogOutputs(), RealClock())
        log.warn("failed to verify flags", error=f'open sink "{path}": open {path}: {reason}')
        sys.exit(1)
    collector = Collector()
    command_line = without_secrets(argv)
    environment = attrs.evolve(
        real_environment(fsync=not config.unsafe_no_fsync, log_sink=log_outputs),
        transport=SocketTransport(listening=listening),
        after_slice=collector.after_slice,
        after_load=collector.after_load,
        release_memory=release_memory,
        command_line=command_line,
        hooks=hooks or Hooks(),
    )
    log = make_logger(log_outputs, environment.clock, level=config.log_level, format=config.log_format)
    _log_python_warnings(log)
    log.info("Running: ", args=command_line, build=build_name())
    for notice in parsed.notices:
        notice.write(log)
    config = _advertise_this_machine(config, log)
    raise_descriptor_limit()
    # A thread that has finished a sync waits this long for the GIL while the event loop is busy.  The default
    # of 5 ms is many times longer than the sync.
    sys.setswitchinterval(THREAD_SWITCH_SECONDS)
    remove_stale_ready_file(config.ready_file)
    # Until the server is running, a signal terminates the process immediately.  No data is lost.
    use_default_actions(status=GO_STATUS)
    end_at(*_SIGNAL_NAMES, status=GO_STATUS)
    for number in _LEVEL_SIGNALS:  # by default, they would end the process while Trio starts or ends
        signal.signal(number, signal.SIG_IGN)
    try:
        received = trio.run(_main, config, environment, log, instruments=[collector])
    except Exception as error:
        if _find(error, WalFailedError):  # already logged
            sys.exit(1)
        if _find(error, RemovedError):  # already logged; the cluster asked for it
            sys.exit(0)
        if violation := _find(error, InvariantViolation):
            log.fatal("this member can't continue", error=str(violation))
            sys.exit(1)
        cause = _find(error, StartError)
        if cause is None:
            raise
        log.fatal("discovery failed", error=str(cause))
        sys.exit(1)
    finally:
        log_outputs.close()
    _end(received)


def _log_python_warnings(log: Logger) -> None:
    """Log Python's warnings and unraisable exceptions, because printing them would break the JSON log."""
    warnings.showwarning = lambda message, category, filename, lineno, *_: log.warn(
        "Python warning", warning=f"{category.__name__}: {message}", place=f"{filename}:{lineno}"
    )
    sys.unraisablehook = lambda ignored: log.warn("Python ignored an error", error=repr(ignored.exc_value))


async def _main(config: Config, environment: Environment, log: Logger) -> int:
    """Run :func:`_serve_until_signal`.  The log level can be changed even before the cluster has a leader."""
    dump_stacks_at_signals(trio.lowlevel.current_task())
    with trio.open_signal_receiver(*_LEVEL_SIGNALS) as signals:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(_change_log_level, signals, log, config.log_level, name="log level signals")
            received = await _serve_until_signal(config, environment, log)
            nursery.cancel_scope.cancel()
    return received


async def _change_log_level(signals: AsyncIterator[int], log: Logger, configured: str) -> None:
    """Switch the log level to debug on SIGUSR1, and back to ``configured`` on SIGUSR2."""
    async for number in signals:
        level = "debug" if number == signal.SIGUSR1 else configured
        log.set_level("info")  # so that the next line is written
        log.info("changed log level", log_level=level)
        log.set_level(level)


async def _serve_until_signal(config: Config, environment: Environment, log: Logger) -> int:
    """Serve until a signal arrives, shut down gracefully, and return the signal number."""
    crash_points = _open_crash_points(config, log)
    if crash_points is not None:
        environment = attrs.evolve(environment, crash_point=crash_points.reach)
    control = _open_control(config, environment, log, crash_points)
    if control is not None:
        environment = control.environment
        config = attrs.evolve(config, enable_pprof=True)  # for /debug/tasks
    async with (
        serve_restartable(attrs.evolve(config, control="", frozen_time=False), environment, log) as running,
        trio.open_nursery() as helpers,
    ):
        if control is not None:
            try:
                await helpers.start(_serve_control, control, running, name="control API")
            except OSError as error:
                raise StartError(f"cannot listen on --control {config.control}: {error}") from error
        end_at(*_SIGNAL_NAMES, status=0)  # in case another signal arrives during shutdown
        with trio.open_signal_receiver(*_SIGNAL_NAMES) as signals:
            _announce(config, running.server, log, control)
            if sys.stderr.isatty():
                _greet(running.server.client_urls, config, log)
            helpers.start_soon(
                end_with_parent,
                config.ready_file,
                config.end_with_parent,
                name="exit with the parent process",
            )
            _release_startup_memory()
            helpers.start_soon(import_modules_for_later, name="preload modules")
            helpers.start_soon(watch_descriptors, environment, log, name="count file descriptors")
            first = await anext(signals)
            log.info("received signal; shutting down", signal=_SIGNAL_NAMES[signal.Signals(first)])
            async with trio.open_nursery() as nursery:
                nursery.start_soon(_cancel_on_signal, signals, nursery.cancel_scope, name="second signal")
                await running.drain()
                nursery.cancel_scope.cancel()
        helpers.cancel_scope.cancel()
    return first


def _open_crash_points(config: Config, log: Logger) -> CrashPoints | None:
    """Return the crash points, or ``None`` if nothing can set them.  Raises :class:`StartError`."""
    address, listed = os.environ.get("GOFAIL_HTTP"), os.environ.get("GOFAIL_FAILPOINTS", "")
    if not (address or listed or config.control):
        return None
    points = points_of_process()
    try:
        for point, terms in parse_list(listed).items():
            try:
                check_point(point)
            except ValueError as unknown:  # a script written for etcd may use its backend failpoints
                log.warn("ignored an unknown name in GOFAIL_FAILPOINTS", error=str(unknown))
            else:
                points.enable({point: terms})
    except ValueError as error:
        raise StartError(f"GOFAIL_FAILPOINTS: {error}") from error
    if listed:
        log.warn("crash points are set; never use this server for real data", crash_points=listed)
    if address:
        try:
            url = url_of(serve_gofail(address, points))
        except ValueError as error:
            raise StartError(str(error)) from error
        log.warn("any local program can crash this server; never use it for real data", gofail_url=url)
    return points


def _open_control(
    config: Config, environment: Environment, log: Logger, points: CrashPoints | None
) -> ControlPort | None:
    """Return the control API, or ``None`` if ``--control`` isn't set.  Raises :class:`StartError`."""
    if not config.control:
        return None
    stderr = make_logger(LogOutputs(["stderr"]), environment.clock, format=config.log_format)
    try:
        return ControlPort(
            config.control,
            config.control_token,
            config.host_whitelist,
            environment,
            log,
            frozen_time=config.frozen_time,
            points=points,
            token_log=None if config.ready_file else stderr,
        )
    except ValueError as error:
        raise StartError(str(error)) from error


async def _serve_control(
    control: ControlPort, running: Restartable, task_status: trio.TaskStatus[None]
) -> None:
    async def restart() -> None:
        await control.faults.identify_clients()
        control.faults.check_not_down()
        control.faults.note("restart")
        control.faults.note_dropped_connections()
        await running.restart()

    power = Power(running.kill, running.start)
    await control.serve(running, task_status, more={"/restart": restart}, power=power)


async def _cancel_on_signal(signals: AsyncIterator[int], scope: trio.CancelScope) -> None:
    """Cancel the graceful shutdown when a second signal arrives."""
    await anext(signals)
    scope.cancel()


def _advertise_this_machine(config: Config, log: Logger) -> Config:
    """Advertise this machine's address instead of localhost if the server listens on all addresses."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
        try:
            probe.connect(("192.0.2.1", 9))  # sends nothing, but chooses the address for other networks
        except OSError:
            return config
        host: str = probe.getsockname()[0]
    changed = with_default_host(config, host)
    if changed != config:
        log.info("detected default host for advertise", host=host)
    return changed


async def import_modules_for_later(delay: float = 5.0) -> None:
    """Preload :data:`MODULES_FOR_LATER` after ``delay`` seconds, so that short-lived test servers skip it.

    An upgrade replaces the package's files while the server is running, and the new modules may be
    incompatible with the ones in memory.  Taking a backup before the restart must still work.
    """
    await trio.sleep(delay)
    for name in MODULES_FOR_LATER:
        with contextlib.suppress(Exception):  # a request that needs the module will report the error
            await trio.to_thread.run_sync(import_module, name)


def _release_startup_memory() -> None:
    """Exempt all existing objects from garbage collection, and release memory needed only during startup.

    That memory consists of the source code that attrs keeps for tracebacks of its generated methods, and
    freed memory that the C library has not returned to the system.
    """
    gc.freeze()  # no gc.collect() first, because that is slow with a large store
    linecache.clearcache()
    release_memory()


def _announce(config: Config, server: Server, log: Logger, control: ControlPort | None) -> None:
    """Write the ready file and notify systemd that the server is ready.  Raises :class:`StartError`."""
    if config.ready_file:
        write_ready_file(config.ready_file, _describe(server, control))
    address = os.environ.get("NOTIFY_SOCKET")
    if address:
        log.info("notifying init daemon")
        try:
            with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as notify:
                # In systemd's abstract socket names, @ stands for the null byte.
                notify.sendto(b"READY=1", "\0" + address[1:] if address.startswith("@") else address)
        except OSError as error:
            log.error("failed to notify systemd for readiness", error=str(error))
        else:
            log.info("successfully notified init daemon")


def _greet(client_urls: Sequence[str], config: Config, log: Logger) -> None:
    """Greet an interactive user.  This uses the log, because a program reading the terminal expects JSON."""
    log.info(welcome(client_urls, config))
    if build_name() != "compiled":
        log.info(ADVICE_TO_COMPILE)


def welcome(client_urls: Sequence[str], config: Config) -> str:
    """Return the welcome message, which says where the server listens and what to try next."""
    url = parse_url(client_urls[0])
    if url.host in ("0.0.0.0", "::"):  # noqa: S104
        url = attrs.evolve(url, host="localhost")
    command = ["etcdctl"]
    if str(url) not in ("http://localhost:2379", "http://127.0.0.1:2379"):
        command.append(f"--endpoints={url}")
    if url.is_tls:
        is_generated = config.auto_tls and not config.cert_file
        authority = config.trusted_ca_file or "CA.crt"
        command.append("--insecure-skip-tls-verify" if is_generated else f"--cacert={authority}")
        if not is_generated and (config.client_cert_auth or config.trusted_ca_file):
            command += ["--cert=CLIENT.crt", "--key=CLIENT.key"]
    command += ["put", "greeting", "hello"]
    return (
        f"rusd is listening on {', '.join(client_urls)}. Stop it with Ctrl-C, or try: {shlex.join(command)}"
    )


def _describe(server: Server, control: ControlPort | None) -> dict[str, object]:
    """Return the ready file's contents."""
    content: dict[str, object] = {
        "client_urls": server.client_urls,
        "client_http_urls": server.client_http_urls,
        "metrics_urls": server.metrics_urls,
        "peer_urls": server.peer_urls,
        "advertise_client_urls": server.advertised_client_urls,
        "initial_advertise_peer_urls": server.advertised_peer_urls,
        "member_id": f"{server.member_id:x}",
        "cluster_id": f"{server.cluster_id:x}",
    }
    if control is not None:
        content |= control.describe()
    return content


def _end(received: int) -> NoReturn:
    """Kill this process with the signal ``received``, so that its parent sees it.  PID 1 just exits."""
    if received and os.getpid() != 1:
        signal.signal(received, signal.SIG_DFL)
        os.kill(os.getpid(), received)
    sys.exit(0)


def _find(error: BaseException, kind: type[BaseException]) -> BaseException | None:
    """Return the first exception of type ``kind`` in ``error``, which may be a group."""
    return next((each for each in leaves(error) if isinstance(each, kind)), None)
