"""The ``rusd`` command.

``--version``, ``--help`` and wrong flags are answered here.  :mod:`rusd.server.process` runs a server,
:mod:`rusd.testing.proxy.command` a proxy, :mod:`rusd.teaching.lab` the lab, :mod:`rusd.teaching.learn`
the lessons, and :mod:`rusd.teaching.course` the course.  Each import waits until it is needed, because
importing everything takes many times as long as printing a version.
"""

from __future__ import annotations

import gc
import os
import signal
import sys
from collections.abc import Callable, Sequence
from importlib import import_module
from importlib.util import find_spec
from io import TextIOWrapper
from typing import TYPE_CHECKING, NoReturn

from rusd.version import platform_problem, version_text

if TYPE_CHECKING:
    from rusd.config import UsageError


def main(arguments: Sequence[str] | None = None) -> NoReturn:
    """Run the command with ``arguments`` (by default ``sys.argv``) and end the process."""
    if problem := platform_problem():
        sys.exit(problem)
    _open_standard_streams()
    argv = list(sys.argv if arguments is None else arguments)
    if argv[1:2] == ["chaos"]:
        sys.exit(_find_chaos()(argv[2:]))
    if argv[1:2] == ["learn"]:
        from rusd.teaching.learn.command import main as learn

        signal.signal(signal.SIGPIPE, signal.SIG_DFL)  # end quietly in `rusd learn figure-8 | head`
        sys.exit(learn(argv[2:]))
    if argv[1:2] == ["course"]:
        if argv[2:3] == ["check"] and arguments is None:
            _restart_with_fixed_hashes()
        from rusd.teaching.course.command import main as run_course

        if argv[2:3] != ["serve"]:
            signal.signal(signal.SIGPIPE, signal.SIG_DFL)
        sys.exit(run_course(argv[2:]))
    if argv[1:2] == ["explore"]:
        from rusd.explore.frontends.command import main as explore

        sys.exit(explore(argv[2:]))
    if argv[1:2] == ["lab"]:
        from rusd.teaching.lab.command import main as run_lab

        sys.exit(run_lab(argv[2:]))
    if argv[1:2] == ["cluster"]:
        from rusd.testing.cluster_command import main as run_cluster

        run_cluster(argv[2:])
    if argv[1:2] == ["fault-proxy"]:
        from rusd.testing.proxy.command import main as run_proxy

        run_proxy(argv[2:])
    if argv[1:] in (["--version"], ["-version"]):
        _print(version_text() + "\n")
    if arguments is None:
        _restart_in_utf8_mode()
    # Imports make many objects and no garbage.  Collections would take a tenth of the time of a start.
    gc.disable()
    from rusd.config import ExitRequest, UsageError, parse

    try:
        parsed = parse(argv[1:], os.environ, _read_file, exists=os.path.exists)
    except ExitRequest as request:
        sys.stderr.write(request.stderr)
        _print(request.output)
    except UsageError as error:
        _refuse(error)
    from rusd.server.process import run

    run(parsed, argv)


def _find_chaos() -> Callable[[Sequence[str]], int]:
    """Return the main function of ``rusd chaos``.

    The folder ``chaos`` of a checkout is installed as the package ``rusd.chaos``.
    """
    package = "rusd.chaos" if find_spec("rusd.chaos") else "chaos"
    main_function: Callable[[Sequence[str]], int] = import_module(f"{package}.__main__").main
    return main_function


def _print(text: str) -> NoReturn:
    """Print ``text`` and end the process."""
    signal.signal(signal.SIGPIPE, signal.SIG_DFL)  # end quietly in `rusd --help | head`
    sys.stdout.write(text)
    sys.exit(0)


def _refuse(error: UsageError) -> NoReturn:
    """End the process because its configuration can't be used, with etcd's output and exit code."""
    sys.stderr.write(error.stderr)
    if error.notices:
        from rusd.base.logs import make_logger
        from rusd.environment import LogOutputs, RealClock

        log = make_logger(LogOutputs(), RealClock())
        for notice in error.notices:
            notice.write(log)
    sys.exit(error.exit_code)


def _open_standard_streams() -> None:
    """Open ``/dev/null`` for each standard stream that is closed, as after ``2>&-``.

    Without this, the next file or socket that is opened would get its number, and text for the
    standard stream would end up there.  Go does the same.
    """
    for descriptor in range(3):
        try:
            os.fstat(descriptor)
        except OSError:
            os.open(os.devnull, os.O_RDWR)  # takes the lowest number that is free
    sys.stdout = sys.stdout or os.fdopen(1, "w", encoding="utf-8")
    sys.stderr = sys.stderr or os.fdopen(2, "w", encoding="utf-8")
    if isinstance(sys.stdout, TextIOWrapper):
        sys.stdout.reconfigure(errors="backslashreplace")  # an ASCII locale must not end a report


def _restart_in_utf8_mode() -> None:
    """Replace the process by one in Python's UTF-8 mode, if the locale has another encoding.

    For etcd, flags, variables and paths are UTF-8 in any locale.  Python could neither read ``--name Zoë``
    in an ASCII locale, nor open such a path from the configuration file.
    """
    if _is_command() and sys.getfilesystemencoding() != "utf-8" and "utf8" not in sys._xoptions:
        os.execv(sys.executable, [sys.executable, "-X", "utf8", *sys.orig_argv[1:]])  # noqa: S606


def _restart_with_fixed_hashes() -> None:
    """Replace the process by one in which a learner's sets of strings have the same order each time."""
    is_debugged = "bdb" in sys.modules or "pydevd" in sys.modules
    if _is_command() and os.environ.get("PYTHONHASHSEED") != "0" and not is_debugged:
        environment = os.environ | {"PYTHONHASHSEED": "0"}
        os.execve(sys.executable, [sys.executable, *sys.orig_argv[1:]], environment)  # noqa: S606


def _is_command() -> bool:
    """Return whether the process may be replaced.  Another program that calls main() must not run twice."""
    return os.path.basename(sys.argv[0].removesuffix("/__main__.py")) in ("rusd", "etcd")


def _read_file(path: str) -> bytes:
    with open(path, "rb") as file:
        return file.read()
