"""Argument parsing and the main flow of ``rusd run``."""

import argparse
import contextlib
import gc
import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import NoReturn

from rusd.base.arguments import Parser
from rusd.base.printable import printable
from rusd.base.words import last_lines
from rusd.isolation import caller_environment
from rusd.testing import etcdctl
from rusd.testing.browser import OPEN_HELP, opened_page
from rusd.testing.etcd_binary import VARIABLE, chosen_etcd
from rusd.testing.run.job import FAILED, FETCH_SECONDS, OPENING_SECONDS, Job, RunError, is_in_foreground
from rusd.testing.run.programs import (
    ETCD_VARIABLES,
    has_started_etcd,
    last_writes,
    link_programs,
    write_programs,
)
from rusd.testing.run.signals import Signals, describe_status, exit_as
from rusd.testing.saved_pages import FOLDER_VARIABLE
from rusd.testing.variables import (
    MAX_MEMBERS,
    PARTS,
    PARTS_HELP,
    add_env_flag,
    add_ports_flag,
    fill,
    with_addresses,
)
lazy from rusd.config import FLAGS

DESCRIPTION = """\
Start an in-memory server, run a command, clean up, and exit with the command's status. The command finds \
rusd's `etcd` and `etcdutl` on its PATH. Any processes that it leaves running are terminated.

If RUSD_ETCD_BINARY names a real etcd, that binary is the server and the `etcd` on PATH. It can't be used \
with --tls or --frozen-time. See docs/testing/real-etcd.md."""

EPILOG = f"""\
Examples:
  rusd run -- go test ./...
  rusd run --port 2379 -- make test               for tests with a fixed address
  rusd run --members 3 --port 2379,22379,32379 -- make test
  rusd run --env ETCD_ADDR -- npm test            for tests that read their own variable
  rusd run --members 3 --tls --auth -- npm test
  rusd run --open -- ./my-service                 to see its calls in a browser
  rusd run --members 0 -- behave                  for tests that start `etcd` themselves

The command gets these variables:
  ETCDCTL_ENDPOINTS                               the members' URLs, separated by commas
  RUSD_ENDPOINT                                   the same addresses as host:port
  ETCDCTL_CACERT, ETCDCTL_CERT, ETCDCTL_KEY       with --tls
  ETCDCTL_USER                                    with --auth, as user:password
  RUSD_CONTROL_URL, RUSD_CONTROL_TOKEN            for injecting faults, as `rusd cluster --help` describes
  RUSD_TIMELINE_URL                               the URL of the timeline page, with its token
  TEST_ASSET_ETCD, KWOK_ETCD_BINARY               the path of rusd's `etcd`, for envtest and kwok
With `--members 0`, it gets only the last two.

{PARTS_HELP}
  {{etcd}}                   the path of rusd's `etcd`, for tests that start a server themselves

If RUSD_TIMELINE_DIR names a folder, a failed run saves its timeline page there. The page has the keys' \
values only with RUSD_TIMELINE_VALUES=1.

The exit status is normally the command's. It is 1 if the command succeeds although one of its faults hit \
nothing, 2 for an invalid flag, 125 if the server or --setup fails, \
126 if the command can't be run, and 127 if it is not found."""

SHOWN_LINES = 30
"""The number of calls, or lines of ``--setup`` output, to show after a failure."""

MOMENT_SECONDS = 1.0
"""How long a command must run before ``rusd run`` warns that it never used the server.

A command that exits sooner is probably not a test.
"""

_UNUSED = (
    "the command neither called rusd's server nor started rusd's `etcd`. To point it at rusd, use "
    "--port 2379 for a fixed address, --env NAME to pass the address in a variable, or --env 'NAME={etcd}' "
    "to pass the path of `etcd`."
)
_NOT_STARTED = (
    "the command did not start rusd's `etcd`. If it reads etcd's path from a variable, use "
    "--env 'NAME={etcd}'. If it needs a running server, leave out --members 0."
)
_TWO_SERVERS = (
    "the command started an `etcd` in addition to rusd's server. To use only that one, pass --members 0."
)
_STILL_RUNNING = "Press Enter or Ctrl-C to stop the server. To keep the page, press its Save button first."
_NOT_SAVED = f"to keep the timeline page, press its Save button before Ctrl-C, or set {FOLDER_VARIABLE}."

_TOX = re.compile(r"(?<![\w.-])tox(?![\w./-])")  # also in `python -m tox`, but not in `.tox/py/bin/pytest`
_WITH_VALUE = ("--members", "--port", "--env", "--setup", "--flag")
_FOR_SERVER = ("port", "tls", "auth", "frozen_time", "flag", "open")


def main(arguments: Sequence[str]) -> NoReturn:
    """Run the command, and exit the process."""
    parser = make_parser()
    options = _parse(parser, arguments)
    try:
        options.real_etcd = chosen_etcd()
        with contextlib.ExitStack() as stack:
            signals = stack.enter_context(contextlib.closing(Signals()))
            folder = Path(tempfile.mkdtemp(prefix="rusd-run-")).absolute()
            stack.callback(shutil.rmtree, folder, ignore_errors=True)
            if options.real_etcd:
                programs = link_programs(folder, options.real_etcd)
            else:
                programs = write_programs(folder, SHOWN_LINES if options.verbose else 0)
            with contextlib.closing(Job(options, folder, signals)) as job:
                status = _run(job, options, programs)
            if status and options.verbose and has_started_etcd(programs):
                _show_writes(programs)  # only now, because a test that panics leaves its etcd running
    except ValueError as error:
        parser.error(str(error))
    except (RunError, OSError) as error:
        if message := str(error):
            _say(message)
        status = error.status if isinstance(error, RunError) else FAILED
    gc.freeze()  # skips Python's garbage collection of all modules at exit
    exit_as(status)


def _run(job: Job, options: argparse.Namespace, programs: Path) -> int:
    if not os.access(programs / "etcd", os.X_OK):
        problem = f"programs in {programs.parent.parent} can't be run; set TMPDIR to another folder"
        if not options.members:
            raise RunError(problem)
        _say(f"the `etcd` on PATH is not rusd's, because {problem}")
    cluster_variables = job.wait_until_ready()
    for warning in job.warnings:
        _say(warning)
    variables = _environment(options, cluster_variables, programs)
    if options.setup:
        _set_up(job, options.setup, variables)
        job.take_calls(0)
    if not options.open:
        return _run_command(job, options, variables, programs)
    with opened_page(cluster_variables["RUSD_TIMELINE_URL"]) as has_browser:
        status = _run_command(job, options, variables, programs)
        ending = f"the command ended with {describe_status(status)}"
        with contextlib.suppress(RunError):  # the status stays the command's
            if is_in_foreground() and not job.interruption:
                job.wait_for_enter(lambda: _say(f"{ending}. {_STILL_RUNNING}"))
            elif job.take_page_poll():
                job.wait_for_page(FETCH_SECONDS)
            elif has_browser and not job.interruption:
                _say(f"{ending}. Waiting up to {OPENING_SECONDS:g} s for the browser.")
                job.wait_for_page(OPENING_SECONDS)
    return status


def _run_command(job: Job, options: argparse.Namespace, variables: Mapping[str, str], programs: Path) -> int:
    began = time.monotonic()
    status = job.run(options.command, variables) or _check_faults(job)
    is_long = time.monotonic() - began > MOMENT_SECONDS and status >= 0 and not job.interruption
    if status > 0 or (status and options.verbose):
        calls = job.take_calls(SHOWN_LINES)  # this also reports a server that has died
        if options.verbose and options.members and (calls != [] or not has_started_etcd(programs)):
            _show_calls(calls, status)
            is_long = False  # _show_calls() already reports if there were no calls
    elif is_long:
        with contextlib.suppress(RunError):  # the command has passed
            job.take_calls(0)
    for name, text in job.hints.items():
        _say(f"hint {name}: {text}")
    if has_started_etcd(programs):
        if status > 0 and (job.was_server_used or options.port):
            _say(_TWO_SERVERS)
    elif not job.was_server_used:
        if is_long and not options.real_etcd:  # rusd can't see whether the command started a real etcd
            _say(_UNUSED if options.members else _NOT_STARTED)
        if (is_long or status > 0) and _TOX.search(" ".join(options.command)):
            _say(_advice_for_tox(options))
    # Ctrl-C is the usual way to end a service that the user is watching, and it stops the server too.
    loses_page = options.open and job.interruption == signal.SIGINT
    if loses_page and not os.environ.get(FOLDER_VARIABLE):
        _say(_NOT_SAVED)
    elif loses_page or status not in (0, -signal.SIGINT):
        _save_page(job, os.path.basename(options.command[0]))  # its arguments may hold passwords
    return status


def _check_faults(job: Job) -> int:
    """Return the status of a command that has succeeded, which is 1 if one of its faults has hit nothing."""
    with contextlib.suppress(RunError):  # the command may have crashed the server on purpose
        if unmet := job.find_unmet_faults():
            _say(f"the command succeeded, but has not tested all its faults: {unmet}")
            return 1
    return 0


def _save_page(job: Job, title: str) -> None:
    if os.environ.get(FOLDER_VARIABLE) and (line := job.save_page(title)):
        _say(line)


def _advice_for_tox(options: argparse.Namespace) -> str:
    ours = ["ETCDCTL_*", "RUSD_*"] if options.members else ETCD_VARIABLES
    names = ", ".join(dict.fromkeys([*ours, *dict(options.env)]))
    return f"tox hides most variables from its tests. Under [testenv], it needs `pass_env = {names}`."


def _environment(
    options: argparse.Namespace, cluster_variables: Mapping[str, str], programs: Path
) -> dict[str, str]:
    """Return the command's full environment, and write its ``etcdctl`` wrapper."""
    etcd = options.real_etcd or str(programs / "etcd")
    variables = etcdctl.without_leftovers(caller_environment(), cluster_variables)
    if options.real_etcd:
        variables[VARIABLE] = etcd  # as an absolute path, because the command may change its folder
    if os.access(etcd, os.X_OK):
        variables |= dict.fromkeys(ETCD_VARIABLES, etcd)
    if options.members:
        ours = with_addresses(cluster_variables, options.env, etcd=etcd)
        etcdctl.write_wrapper(programs, ours, are_exported=not options.no_etcdctl_env)
        left_out = etcdctl.FLAGS.keys() - dict(options.env) if options.no_etcdctl_env else ()
        variables |= {name: value for name, value in ours.items() if name not in left_out}
    else:
        variables |= fill(options.env, {"etcd": etcd})
    return variables | {"PATH": f"{programs}{os.pathsep}{os.environ.get('PATH', os.defpath)}"}


def _set_up(job: Job, command: str, variables: Mapping[str, str]) -> None:
    """Run the ``--setup`` command.  Its output is shown only if it fails."""
    with tempfile.TemporaryFile() as output:
        status = job.run(
            ["/bin/sh", "-c", command], variables, stdin=subprocess.DEVNULL, stdout=output, stderr=output
        )
        if job.interruption:
            raise RunError("", -job.interruption)
        if status:
            job.take_calls(0)
            _save_page(job, "setup")
            output.seek(0)
            lines = last_lines(output.read().decode(errors="replace").splitlines(), SHOWN_LINES)
            raise RunError("\n  ".join([f"--setup failed with {describe_status(status)}", *lines]))


def _show_calls(calls: Sequence[str] | None, status: int) -> None:
    ending = f"the command ended with {describe_status(status)}"
    if calls is None:
        _say(f"{ending}. Its calls are unknown, because the server is not responding.")
    elif calls:
        _say("\n".join([f"{ending}. Its last calls to etcd (times in seconds since the start):", *calls]))
    else:
        _say(f"{ending}, and made no calls to this etcd. To pass it the address, use --port or --env.")


def _show_writes(programs: Path) -> None:
    servers = last_writes(programs)
    for folder, writes in servers:
        title = (
            f"the last writes to the `etcd` that was started in {folder} (times in seconds since it started):"
        )
        _say("\n".join([title, *writes]))
    if not servers:
        _say("the command's own `etcd` received no writes, was killed, or ran with --control.")


def _say(message: str) -> None:
    with contextlib.suppress(OSError):  # the terminal may have gone
        sys.stderr.write("rusd run: " + "".join(f"{printable(line)}\n" for line in message.split("\n")))
        sys.stderr.flush()


def _parse(parser: Parser, arguments: Sequence[str]) -> argparse.Namespace:
    """Parse the options.  The command starts after ``--``, or at the first word that isn't part of a flag."""
    words = list(arguments)
    end = 0
    while end < len(words) and words[end].startswith("-") and words[end] != "--":
        if not parser.knows(words[end].partition("=")[0]):
            _refuse_flag_of_server(parser, words[end])
        end += 2 if words[end] in _WITH_VALUE else 1
    options = parser.parse_args(words[:end])
    options.command = words[end + (words[end : end + 1] == ["--"]) :]
    if not options.command or not options.command[0]:
        parser.error("specify a command, as in `rusd run -- make test`; to start only a server, run `rusd`")
    if not 0 <= options.members <= MAX_MEMBERS:
        parser.error(f"--members must be 0 to {MAX_MEMBERS}, not {options.members}")
    for flag in options.flag:
        if not flag.startswith("-"):
            parser.error(f"--flag needs a complete flag, as in --flag=--max-txn-ops=1000, not {flag!r}")
    for name in () if options.members else _FOR_SERVER:
        if getattr(options, name):
            parser.error(f"--{name.replace('_', '-')} needs a server, but --members 0 starts none")
    if not options.members and any(f"{{{part}}}" in text for _, text in options.env for part in PARTS):
        parser.error("--env needs a server for an address, but --members 0 starts none")
    return options


def _refuse_flag_of_server(parser: Parser, word: str) -> None:
    name, _, value = word.partition("=")
    if flag := FLAGS.get(name.lstrip("-")):
        whole = word if value or flag.kind.is_boolean else f"{name}=VALUE"
        parser.error(f"{name} is a server flag; use --flag={whole}")


def make_parser() -> Parser:
    """Build the command-line parser."""
    parser = Parser(
        prog="rusd run",
        usage="%(prog)s [options] -- COMMAND [ARGUMENT ...]",
        description=DESCRIPTION,
        epilog=EPILOG,
    )
    add = parser.add_argument
    add(
        "--members",
        metavar="N",
        type=int,
        default=1,
        help=f"the number of members, at most {MAX_MEMBERS}; with 0, no server is started (default: 1)",
    )
    add_ports_flag(parser)
    add_env_flag(parser, (*PARTS, "etcd"))
    add(
        "--no-etcdctl-env",
        action="store_true",
        help="don't set the ETCDCTL_* variables, for a command that passes flags to its own copy of etcdctl",
    )
    add("--tls", action="store_true", help="serve https, with generated certificates")
    add("--auth", action="store_true", help="enable access control, with the user root and a random password")
    add("--frozen-time", action="store_true", help="freeze the lease clock; a test moves it with /advance")
    add(
        "--setup",
        metavar="COMMAND",
        help="a shell command that prepares the data before the command starts; its output is shown only "
        "if it fails",
    )
    add(
        "--flag",
        action="append",
        default=[],
        help="pass this flag to every member, as in --flag=--max-txn-ops=1000; flags for data directories "
        "and peer URLs are rejected; can be repeated",
    )
    add(
        "--verbose",
        "-v",
        action="store_true",
        help=f"if the command fails, show its last {SHOWN_LINES} calls to etcd, or the last writes to an "
        "`etcd` that it started",
    )
    add(
        "--open",
        action="store_true",
        help=f"{OPEN_HELP}; at a terminal, the server keeps running after the command, until you press Enter",
    )
    return parser
