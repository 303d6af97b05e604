"""The ``rusd`` command.

This module dispatches to the server or a subcommand, and handles ``help``, ``version`` and invalid flags.
Imports are lazy, because importing everything takes far longer than printing a version.
"""

import gc
import os
import signal
import sys
from collections.abc import Callable, Sequence
from importlib import import_module
from importlib.util import find_spec
from io import TextIOWrapper
from types import ModuleType
from typing import NoReturn
lazy import faulthandler
lazy from contextlib import nullcontext

from rusd.base.default_signals import GO_STATUS, end_at, unblock, use_default_actions
from rusd.isolation import restart
from rusd.version import platform_problem, version_text
lazy from rusd.base.endings import quiet_endings
lazy from rusd.base.interruptible import call_interruptibly
lazy from rusd.base.logs import make_logger
lazy from rusd.config import ExitRequest, UsageError, parse, usage
lazy from rusd.early_ports import open_ports
lazy from rusd.environment import Hooks, LogOutputs, RealClock
lazy from rusd.environment.system.process_name import show_as
lazy from rusd.server.process import run

MODULES = {
    "run": "rusd.testing.run.command",
    "explore": "rusd.explore.frontends.command",
    "chaos": "rusd.chaos.__main__",
    "cluster": "rusd.testing.cluster_command",
    "fault-proxy": "rusd.testing.proxy.command",
    "vendor": "rusd.vendoring.command",
    "learn": "rusd.teaching.learn.command",
    "course": "rusd.teaching.course.command",
    "lab": "rusd.teaching.lab.command",
    "completion": "rusd.completion",
}
"""Maps each subcommand to its module, which defines ``main(arguments)`` and ``make_parser()``."""


def main(
    arguments: Sequence[str] | None = None, *, make_hooks: Callable[[], Hooks] | None = None
) -> NoReturn:
    """Run the command with ``arguments`` (by default ``sys.argv``), and exit.

    If the command starts a server, ``make_hooks`` is called to create its hooks, after
    :mod:`rusd.early_ports` has opened any ports.  ``--control`` replaces these hooks.
    """
    if problem := platform_problem():
        sys.exit(problem)
    argv = list(sys.argv if arguments is None else arguments)
    first, *rest = argv[1:] or [""]
    if _is_command():  # see the top of rusd/__init__.py
        use_default_actions(status=None if first in MODULES else GO_STATUS)
    unblock()
    _open_standard_streams()
    if first == "help" or (first == "version" and rest in (["-h"], ["--help"])):
        _help(rest)
    if first in MODULES:
        if argv[1:3] == ["course", "check"] and arguments is None:
            _restart_with_fixed_hashes()
        _run_command(first, [*rest[1:], "--help"] if rest[:1] == ["help"] else rest)
    if first in ("--version", "-version", "-V", "version") and not rest:
        _print(version_text() + "\n")
    if first == "version":
        _print_error("rusd version takes no arguments\n")
        sys.exit(2)
    # Imports create many objects but no garbage.  Collections would take a tenth of the startup time.
    gc.disable()
    listening = {}
    if arguments is None:
        _restart_in_utf8_mode()
        if os.path.basename(sys._xoptions.get("rusd_command", argv[0])) == "etcd":
            listening = open_ports(argv[1:], os.environ)
        _set_process_name()
        if _is_command():  # etcd handles these signals even if its parent ignores them
            end_at(signal.SIGTERM, status=GO_STATUS)
            signal.signal(signal.SIGQUIT, _quit)
    try:
        parsed = parse(argv[1:], os.environ, _read_file, exists=os.path.exists)
    except ExitRequest as request:
        sys.stderr.write(request.stderr)
        _print(request.output)
    except UsageError as error:
        _refuse(error)
    run(parsed, argv, listening, make_hooks() if make_hooks else None)


def _quit(_number: int, _frame: object) -> NoReturn:
    """Handle SIGQUIT during startup by printing the stack and exiting, as etcd does.

    Once the server has been imported, :mod:`rusd.server.stack_dump` handles the signal instead.
    """
    faulthandler.dump_traceback(2)
    os._exit(GO_STATUS)


def _import_command(name: str) -> ModuleType:
    if name == "chaos" and not find_spec("rusd.chaos"):  # running from an uninstalled checkout
        return import_module("chaos.__main__")
    return import_module(MODULES[name])


def _run_command(name: str, arguments: Sequence[str]) -> NoReturn:
    """Run a subcommand, and exit with its status."""
    was_collecting = gc.isenabled()
    gc.disable()  # imports create many objects but no garbage
    module = _import_command(name)
    if _is_command():
        gc.freeze()  # otherwise the next collections would scan all of these objects
    if was_collecting:
        gc.enable()
    if name == "learn" or (name == "course" and arguments[:1] != ["serve"]):
        signal.signal(signal.SIGPIPE, signal.SIG_DFL)  # these commands run user code and have no sockets
    with quiet_endings() if _is_command() else nullcontext():
        if name == "completion":
            sys.exit(
                module.main(
                    arguments, lambda: {each: _import_command(each).make_parser() for each in MODULES}
                )
            )
        sys.exit(module.main(arguments))


def _help(topic: Sequence[str]) -> NoReturn:
    """Print the help for ``rusd help [TOPIC...]``, such as ``rusd help course check``, and exit."""
    if topic and topic[0] in MODULES:
        _run_command(topic[0], [*topic[1:], "--help"])
    if not topic or topic[0] in ("help", "version", "-h", "--help"):
        _print(usage.OVERVIEW)
    if topic[0] in ("flags", "server") or topic[0].startswith("-"):
        _print(usage.full_help())
    _print_error(usage.unknown_topic(topic[0]))
    sys.exit(2)


def _print(text: str) -> NoReturn:
    """Print ``text`` and exit with status 0."""
    signal.signal(signal.SIGPIPE, signal.SIG_DFL)  # end quietly in `rusd --help | head`
    sys.stdout.write(text)
    sys.exit(0)


def _print_error(text: str) -> None:
    """Print ``text`` to standard error, just before the process exits."""
    if _is_command():
        signal.signal(signal.SIGPIPE, signal.SIG_DFL)
    sys.stderr.write(text)


def _refuse(error: UsageError) -> NoReturn:
    """Report an invalid configuration and exit, with the same output and exit code as etcd."""
    _print_error(error.stderr)
    if error.notices:
        log = make_logger(LogOutputs(), RealClock())
        for notice in error.notices:
            notice.write(log)
    sys.exit(error.exit_code)


def _open_standard_streams() -> None:
    """Open ``/dev/null`` for each standard stream that is closed, as after ``2>&-``.

    Without this, the next file or socket that is opened would get its descriptor number, and output meant for
    the standard stream would end up there.  Go does the same.
    """
    for descriptor in range(3):
        try:
            os.fstat(descriptor)
        except OSError:
            os.open(os.devnull, os.O_RDWR)  # gets the lowest free descriptor
    sys.stdout = sys.stdout or os.fdopen(1, "w", encoding="utf-8")
    sys.stderr = sys.stderr or os.fdopen(2, "w", encoding="utf-8")
    if isinstance(sys.stdout, TextIOWrapper):
        sys.stdout.reconfigure(errors="backslashreplace")  # don't crash mid-report in an ASCII locale


def _set_process_name() -> None:
    """Show the command's name instead of Python's in ``ps``, because scripts look for ``etcd``."""
    command = sys._xoptions.get("rusd_command")  # see scripts/launcher.c
    if not command and os.path.basename(os.path.realpath(sys.argv[0])) in ("rusd", "etcd"):
        command = sys.argv[0]
    if isinstance(command, str):
        show_as([command, *sys.argv[1:]], exactly=True)


def _restart_in_utf8_mode() -> None:
    """Re-exec Python in UTF-8 mode if the locale uses a different encoding.

    etcd treats flags, environment variables and paths as UTF-8 in every locale.  In an ASCII locale, Python
    could neither read ``--name Zoë`` nor open a non-ASCII path from the configuration file.
    """
    if _is_command() and sys.getfilesystemencoding() != "utf-8" and "utf8" not in sys._xoptions:
        restart(["-X", "utf8"], dict(os.environ))


def _restart_with_fixed_hashes() -> None:
    """Re-exec Python with a fixed hash seed, for ``rusd course check``.

    Sets of strings in a student's code then have the same iteration order in every run.
    """
    is_debugged = "bdb" in sys.modules or "pydevd" in sys.modules
    if _is_command() and os.environ.get("PYTHONHASHSEED") != "0" and not is_debugged:
        restart([], os.environ | {"PYTHONHASHSEED": "0"})


def _is_command() -> bool:
    """Return whether this process is the ``rusd`` command.

    If another program calls main(), rusd must leave that program's process state alone.
    """
    return os.path.basename(sys.argv[0].removesuffix("/__main__.py")) in ("rusd", "etcd")


def _read_file(path: str) -> bytes:
    """Return a file's contents.  It is read in a thread, because a pipe can block forever."""

    def read() -> bytes:
        with open(path, "rb") as file:
            return file.read()

    return call_interruptibly(read)
