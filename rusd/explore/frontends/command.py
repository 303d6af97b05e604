"""The ``rusd explore`` command.

The exit status is 0 if nothing was found, 1 for a bug, and 2 if there is no verdict.
"""

import argparse
import contextlib
import os
import signal
import sys
import tempfile
import traceback
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Any

from rusd.base.quoting import shell_line
from rusd.base.words import counted, last_lines
from rusd.explore.findings.exploration import Exploration
from rusd.explore.findings.junit import write_junit
from rusd.explore.findings.memory import FOLDER, Memory
from rusd.explore.findings.report import write_report
from rusd.explore.findings.result import Result
from rusd.explore.findings.summary import describe_result
from rusd.explore.frontends.flags import make_parser, parse_flags
from rusd.explore.frontends.jobs import interrupt_once
from rusd.explore.frontends.progress import Progress
from rusd.explore.frontends.script import player, run_exploration
from rusd.explore.options import ExploreError, ProgramError, output_lines
from rusd.explore.programs.actors import CommandActor
from rusd.explore.runs.arrivals import Surroundings, describe_rejection
from rusd.explore.runs.trial import current_trial
from rusd.explore.schedules.coverage import Stop
from rusd.explore.waits import GIVING_UP, MIN_CONNECT_SECONDS
lazy from rusd.explore.envtest.result import SuiteResult
lazy from rusd.explore.frontends.envtest import say, search_suite

__all__ = ["main", "make_parser"]  # rusd.cli finds both in each command's module

_REPORTS = ("--report", "--junit")
"""The commands that a search prints leave these out, because they would overwrite the search's own files."""
_NOT_REPLAYED = ("--replay", "--baseline", "--write-baseline", *_REPORTS)
_SHOWN_LINES = 20


def main(arguments: Sequence[str]) -> int:
    """Run the command, and return the exit status."""
    flags = parse_flags(arguments)
    jobs = 1 if flags.jobs is None else flags.jobs
    progress = Progress(
        sys.stderr,
        writes_lines=True,
        prints_traces=not (flags.first or flags.replay),
        jobs=jobs,
        interval=60 if flags.envtest else 10,
    )
    prepare = partial(_prepare_suite, arguments) if flags.envtest else _prepare_programs
    result, search = prepare(flags, progress, partial(_replay_command, arguments))
    status, problem = _run_search(search, result, progress)
    is_shown = not problem or _has_something_to_show(result, status)
    if status == 2 and not problem:
        problem = _why_no_verdict(result)
        sys.stderr.write(f"There is no verdict: {problem}.\n")
    try:
        if is_shown:
            _show(flags, result, progress)
        _write_files(flags, result, problem)
    except OSError as error:
        sys.stderr.write(f"The result could not be written: {error}\n")
        return status or 2
    return status


def _why_no_verdict(result: Result) -> str:
    if not result.has_judged_no_fault:
        return result.too_few_verdicts
    problem = "no fault was fully tested" if result.steady_states else "no run with a fault gave a verdict"
    is_late = result.coverage.stopped_by == Stop.TIME
    return problem + " before time ran out; give the search a longer --duration" * is_late


def _run_search(search: Callable[[], None], result: Result, progress: Progress) -> tuple[int, str]:
    """Run the search.  Return the exit status, and the reason if it ended early (otherwise "")."""
    try:
        interrupt_once()
        with progress:
            search()
    except (ExploreError, OSError) as error:
        result.coverage.stopped_by = Stop.ERROR
        _explain(error, result, progress)
        return 1 if result.failures else 2, str(error)
    except Exception:  # Python would exit with status 1, which means a finding
        result.coverage.stopped_by = Stop.ERROR
        traceback.print_exc()
        sys.stderr.write("There is no verdict, because the explorer itself failed. Please report this.\n")
        return 2, "the explorer failed"
    except KeyboardInterrupt as interruption:
        result.coverage.stopped_by = Stop.INTERRUPTION
        if not result.coverage.runs and not result.findings:
            sys.stderr.write("Interrupted, so there is no verdict.\n")
        return 128 + int(next(iter(interruption.args), signal.SIGINT)), "interrupted"
    if result.failures:
        return 1, ""
    writes_baseline = result.accepted and result.baseline and result.baseline.accepts_all
    return 2 if result.has_no_verdict and not writes_baseline else 0, ""


def _explain(error: Exception, result: Result, progress: Progress) -> None:
    start = "The search ended early" if result.coverage.runs > 1 else "Nothing could be explored"
    if isinstance(error, ProgramError):
        progress.explain(error, f"{start}: ")
    else:
        sys.stderr.write(f"{start}: {error}\n")


def _has_something_to_show(result: Result, status: int) -> bool:
    """Return whether an aborted search has results to print.

    If an error ended the search before it found anything, it must have made more than one run.
    """
    if result.findings or result.accepted or result.pending_confirmations:
        return True
    return result.coverage.runs > (1 if status == 2 else 0)


def _prepare_programs(
    flags: argparse.Namespace, progress: Progress, repeat_command: Callable[[str], str]
) -> tuple[Result, Callable[[], None]]:
    search_id = repr((flags.setup, flags.actor, flags.service, flags.check, flags.prefix))
    exploration = Exploration(
        Memory(None if flags.no_remember else Path(FOLDER), search_id),
        repeat_command,
        progress,
        replay=flags.replay,
        has_etcd=bool(flags.etcd_binary),
        seconds=flags.time,
        baseline=flags.baseline,
        has_only_services=not (flags.actor or flags.check),
        live=progress.say if flags.replay else None,
    )

    def search() -> None:
        progress.show("run 1")
        play = player(exploration, partial(_test, flags, progress), {"tls": flags.tls}, flags.etcd_binary)
        run_exploration(exploration, play, None, flags.jobs)

    return exploration.result, search


def _prepare_suite(
    arguments: Sequence[str],
    flags: argparse.Namespace,
    progress: Progress,
    repeat_command: Callable[[str], str],
) -> tuple[Result, Callable[[], None]]:
    result = SuiteResult(flags.baseline, partial(say, progress), partial(_command_for_faults, arguments))
    return result, partial(search_suite, flags, result, progress, repeat_command)


def _show(flags: argparse.Namespace, result: Result, progress: Progress) -> None:
    """Print the result.  Traces already shown on stderr are repeated if stdout goes somewhere else."""
    is_one_screen = False
    with contextlib.suppress(OSError, ValueError):
        is_one_screen = os.path.sameopenfile(sys.stdout.fileno(), sys.stderr.fileno())
    text = describe_result(
        result, has_table=not flags.envtest, printed=progress.printed if is_one_screen else ()
    )
    with contextlib.suppress(BrokenPipeError):
        sys.stdout.write("\n" * bool(flags.envtest or (is_one_screen and result.steady_states)) + text)
        sys.stdout.flush()
    if flags.report:
        write_report(flags.report, result)


def _write_files(flags: argparse.Namespace, result: Result, problem: str) -> None:
    if flags.junit:
        write_junit(flags.junit, result, problem, flags.faults)
    if flags.write_baseline and (result.accepted or not problem):
        bugs = [(entry, finding.title) for finding, entry in result.accepted.items()]
        added = flags.baseline.write(flags.write_baseline, bugs)
        sys.stderr.write(f"Added {counted(added, 'bug')} to {flags.write_baseline}.\n")


def _test(flags: argparse.Namespace, progress: Progress, etcd: Any) -> None:
    """Execute one run: the setup command, the programs, and the check."""
    seconds = max(GIVING_UP * flags.patience, MIN_CONNECT_SECONDS)
    with contextlib.ExitStack() as stack:
        folder = stack.enter_context(tempfile.TemporaryDirectory(prefix="rusd-", ignore_cleanup_errors=True))
        trial = current_trial()
        variables = trial.variables = {"RUSD_RUN_DIR": folder}
        variables = variables | {"RUSD_ENDPOINT": etcd.endpoint}
        trial.has_check = bool(flags.check)
        stack.callback(trial.stop_actors)  # before their folder is removed
        setup = CommandActor("--setup", flags.setup or "", variables, keeps_children=True)
        if flags.setup and (lines := _run(setup, etcd, stack, seconds)):
            *printed, status = lines
            reason = describe_rejection(etcd.log, "") or f"failed with {status}"
            raise ProgramError(f"--setup {reason}", output_lines("setup", printed))
        trial.surroundings = Surroundings(setup.has_daemons, progress.explain)
        run = etcd.explore(
            *flags.actor,
            services=flags.service,
            faults=flags.faults,
            runs=flags.runs,
            depth=flags.depth,
            prefix=flags.prefix,
            skip_equivalent=not flags.no_skip,
            patience=flags.patience,
            time=flags.time,
            first=flags.first,
            allow=flags.allow,
            strict=flags.strict,
            auth=flags.auth,
            endpoints=flags.endpoints,
            port=flags.port,
            verbose=flags.verbose,
        )
        variables = variables | trial.login | {"RUSD_GAVE_UP": " ".join(run.gave_up)}
        check = partial(CommandActor, "--check", flags.check, variables, keeps_children=True)
        if flags.check and (lines := trial.retry_check(lambda: _run(check(), etcd, stack, seconds))):
            *printed, status = lines
            headline = _headline(printed) or f"The check has failed with {status}"  # frozen text
            details = [f"check  | {line}" for line in printed if len(printed) > 1]
            raise AssertionError("\n".join([headline, *details]))


def _run(actor: CommandActor, etcd: Any, stack: contextlib.ExitStack, seconds: float) -> list[str]:
    """Run a command without faults.

    Return [] on success.  On failure, return its last lines of output and its exit status.
    """
    flag = actor.name
    stack.callback(actor.stop)
    actor.start(etcd)
    ending = actor.wait(seconds)
    if ending is None:
        raise ExploreError(f"{flag} did not exit within {seconds:g} s; raise --patience to give it more time")
    lines = last_lines([line for line in actor.output.text.splitlines() if line.strip()], _SHOWN_LINES)
    if not ending.has_started:
        raise ProgramError(f"{flag} could not be started: {ending.summary}", output_lines(flag[2:], lines))
    return [] if ending.error is None else [*lines, ending.summary]


def _headline(printed: Sequence[str]) -> str:
    """Return the line in a check's output that describes the problem."""
    messages = [line.partition("AssertionError")[2].partition(": ")[2] for line in printed]
    return next(filter(None, reversed(messages)), printed[-1] if printed else "").strip()


def _replay_command(arguments: Sequence[str], token: str) -> str:
    """Return the command that replays a run.  The baseline is left out, because it would suppress the bug."""
    return shell_line(["rusd", "explore", *_without(_NOT_REPLAYED, arguments), "--replay", token])


def _command_for_faults(arguments: Sequence[str], faults: str) -> str:
    """Return a command line that tries only ``faults``, with no time limit."""
    kept = _without(("--faults", "--duration", *_REPORTS), arguments)
    return shell_line(["rusd", "explore", *kept, "--faults", faults])


def _without(flags: Sequence[str], arguments: Sequence[str]) -> list[str]:
    """Return ``arguments`` with the given ``flags`` and their values removed."""
    return [
        argument
        for before, argument in zip(("", *arguments), arguments, strict=False)
        if argument.partition("=")[0] not in flags and (before not in flags or argument.startswith("-"))
    ]
