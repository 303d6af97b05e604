"""The chaos tests' command-line interface: ``rusd chaos --help``.

The exit status is 0 if no error was found, and 1 if the cluster violated a guarantee or the user's command
failed.  It is 2 if nothing was tested: the cluster did not start, the command made no call, or no fault
occurred while the command used the cluster.
"""

from __future__ import annotations

import argparse
import errno
import math
import os
import random
import shutil
import sys
import tempfile
import traceback
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path

import attrs

from rusd.base.arguments import Parser
from rusd.base.groups import leaves

from . import history
from .checkers.judge import Verdict, judge
from .checkers.known import BUGS
from .command import endpoints
from .command.flags import choose, choose_scenarios, make_parser, named, replay_command, without
from .command.shell_scripts import generate_scripts
from .command.signals import Interruption, interruptions
from .faults import APPLICATION_FAULTS, FAULTS, TLS_FAULTS, obstacles
from .faults.preview import preview
from .faults.schedule import format_selection, parse_selection
from .long_history import load
from .members.server import NoServerError, find_server
from .reports.junit import write_junit
from .reports.results import (
    REPORT,
    as_played,
    conclude,
    how_to_check,
    indented,
    print_findings,
    print_played,
    print_result,
    with_notes,
    write_pages,
)
from .runs.progress import Progress
from .runs.run import (
    HISTORY,
    MEMBERS,
    NotStartedError,
    Settings,
    head,
    interrupted_history,
    run,
)
from .runs.scenario_runner import ScenarioRunner
from .runs.shrink import Failure, Search, Trial, find_failure
from .scenarios import SCENARIOS, Scenario
from .scenarios.base import ScenarioError
from .validation import validate
from .words import counted, listed
from .workloads import WORKLOADS

PASSED, BROKEN, NOTHING = 0, 1, 2
TRIAL, SMALLEST = "trial", "smallest"
"""The subfolders that ``--shrink`` uses for the current run and for the smallest failing run."""
COMMAND_SECONDS = 600.0
LARGE_DATA = "large-data"
"""The scenario that a default run leaves out, because it would then take over three minutes on two cores."""
_NOT_REPEATED = ("--shrink", "--only", "--duration", "--scenarios", "--junit")
"""The options to drop from a command line that repeats only part of a test."""


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the command line.  Return the exit status."""
    given = list(sys.argv[1:] if arguments is None else arguments)
    parser = make_parser()
    options = parser.parse_args(given)
    if not options.subcommand:
        return _run(parser, options, given)
    if given[0] != options.subcommand:
        parser.error(f"{given[0]} applies only to a run, and can't be used with check")
    return _check(options.file)


def _run(parser: Parser, options: argparse.Namespace, given: Sequence[str]) -> int:
    progress = Progress()
    if options.list_faults:
        return _list(progress)
    if options.generate_scripts is not None:
        return _generate_scripts(parser, Path(options.generate_scripts), given)
    is_random = options.seed is None
    if is_random:
        options.seed = random.SystemRandom().randrange(1_000_000)
    if options.junit is not None and (options.junit.is_dir() or not os.access(options.junit.parent, os.W_OK)):
        parser.error(f"--junit needs a writable file, not {options.junit}")
    try:
        endpoints.check_flags(given)
        if options.endpoints:
            return _start(
                parser,
                options,
                endpoints.ExternalTest(endpoints.settings_of(options, given), progress),
                progress,
            )
        settings = _settings(options, replay_command(given, options.seed))
        scenarios, has_random_faults = _parts(options)
        if has_random_faults and not settings.workloads and choose(options.workloads or "", WORKLOADS):
            raise ValueError(f"--workloads {options.workloads} needs --auth")
        impossible = obstacles([fault.name for fault in settings.faults], settings.server, tls=settings.tls)
        impossible |= _named_but_impossible(options)
        left_out = [f"{name} is left out: {reason}" for name, reason in impossible.items()]
        possible = [fault for fault in settings.faults if fault.name not in impossible]
        settings = attrs.evolve(settings, faults=possible)
        plans = settings.plans if possible or not left_out else {}
    except (ValueError, NoServerError) as error:
        parser.error(str(error))
    except ScenarioError as error:
        return _give_up(str(error), options.junit, progress)
    if not has_random_faults:
        settings, left_out = attrs.evolve(settings, duration=0.0, faults=(), workloads=()), []
    if left_out and not possible:
        return _give_up("\n".join(["none of these faults is possible", *left_out]), options.junit, progress)
    left_out += [*_skipped_workloads(options, has_random_faults), *settings.overridden]
    if scenarios and options.scenarios is None and not options.show_schedule:
        left_out.append(
            f"the scenario {LARGE_DATA} is left out: it runs only with --scenarios {LARGE_DATA} or all"
        )
    if options.show_schedule:
        for line in left_out:
            progress.say(line, is_error=True)
        if not has_random_faults:
            progress.say(
                "--scenarios skips the random faults; add --faults all to include them", is_error=True
            )
            return PASSED
        if is_random:
            progress.say(f"seed={settings.seed}", is_error=True)
        for line in preview(plans, settings.nodes):
            progress.say(line)
        return PASSED
    return _start(
        parser, options, _Test(settings, given, progress, scenarios, options.shrink), progress, left_out
    )


def _start(
    parser: Parser,
    options: argparse.Namespace,
    test: _Test | endpoints.ExternalTest,
    progress: Progress,
    left_out: Sequence[str] = (),
) -> int:
    """Run ``test`` in a new report folder, and return the exit status."""
    try:
        folder = _new_folder(options.report)
    except OSError as error:
        parser.error(f"--report needs a writable folder: {error}")
    progress.say(test.heading)
    if options.report not in (None, folder):
        progress.say(f"{options.report} is not empty, so this run writes to {folder}")
    for line in left_out:
        progress.say(line)
    stopping = f"  interrupted: {test.ending}; a second signal exits at once"
    interruption = Interruption(
        on_first=partial(progress.say, stopping, is_error=True),
        on_second=partial(_abandon, test, folder, options.junit, progress),
    )
    try:
        with interruptions(interruption.handle):
            verdict = test.play(folder, interruption)
            if options.junit is not None:
                write_junit(options.junit, test.results, folder, verdict.untested)
            return NOTHING if interruption.overrides(verdict) else _status(verdict)
    except (Exception, BaseExceptionGroup, KeyboardInterrupt) as error:
        # This includes bugs in this tool.  They must not cause exit status 1, which means that the cluster
        # violated a guarantee.
        return _end_early(_reason(error, progress), options.junit, progress, test.results, folder)
    finally:
        if options.report is None and not _has_failed(test.results) and not (folder / REPORT).exists():
            shutil.rmtree(folder, ignore_errors=True)


def _abandon(
    test: _Test | endpoints.ExternalTest, folder: Path, junit: Path | None, progress: Progress
) -> int:
    """Say what a second signal leaves undone, and return the exit status."""
    reason = "\n".join(["interrupted twice", *test.left_undone(folder)])
    with suppress(RuntimeError):  # the signal arrived during another write to the same stream
        _end_early(reason, junit, progress, test.results, folder, word="NOT TESTED")
    return BROKEN if _has_failed(test.results) else NOTHING


def _end_early(
    reason: str,
    junit: Path | None,
    progress: Progress,
    results: Sequence[history.Played],
    folder: Path,
    *,
    word: str = "NOT RUN",
) -> int:
    if not _has_failed(results):
        return _give_up(reason, junit, progress, results, folder, word=word)
    if junit is not None:
        with suppress(OSError):
            write_junit(junit, results, folder, reason)
    progress.say(f"FAIL: a violation was found, and then the run ended early: {indented(reason)}")
    return BROKEN


def _has_failed(results: Sequence[history.Played]) -> bool:
    return any(one.outcome == history.VIOLATED for one in results)


def _give_up(
    reason: str,
    junit: Path | None,
    progress: Progress,
    results: Sequence[history.Played] = (),
    folder: Path = Path(),
    *,
    word: str = "NOT RUN",
) -> int:
    progress.say(f"{word}: {indented(reason)}", is_error=True)
    if junit is not None:
        with suppress(OSError):  # a write error may be why the run ended
            write_junit(junit, results, folder, reason)
    return NOTHING


def _parts(options: argparse.Namespace) -> tuple[list[Scenario], bool]:
    """Return the scenarios to run, and whether random faults follow them.

    Both run by default.  If the options mention only one of the two, the other is skipped.
    """
    about_faults = (options.faults, options.only, options.duration, options.command)
    wants_faults = options.serve_clients or any(value is not None for value in about_faults)
    if options.scenarios is None:
        return [] if wants_faults else [one for one in SCENARIOS.values() if one.name != LARGE_DATA], True
    scenarios = choose_scenarios(options.scenarios)
    return scenarios, wants_faults or not scenarios


def _settings(options: argparse.Namespace, command: str) -> Settings:
    """Build the settings from the options, leaving ``folder`` for the caller to fill in.

    Raises :class:`ValueError` for invalid options, and :class:`NoServerError` if the server is not found.
    """
    if options.command is not None and not options.command.strip():
        raise ValueError("--command is empty")
    duration = options.duration
    if duration is None:
        duration = COMMAND_SECONDS if options.command else 60.0
    serve_clients = options.serve_clients or bool(options.command)
    if serve_clients and options.workloads not in (None, "none"):
        raise ValueError("--workloads can't be used with --serve-clients or --command")
    if (options.port or options.env) and not serve_clients:
        raise ValueError(
            "--port and --env apply only to your own program, so they need --command or --serve-clients"
        )
    if not all(0 < number < math.inf for number in (options.members, duration, options.rate)):
        raise ValueError("--members, --duration and --rate must be positive")
    if options.stale_reads and (options.tls or options.auth):
        raise ValueError("--stale-reads can't be used with --tls or --auth")
    if options.shrink is not None and options.shrink < 1:
        raise ValueError("--shrink needs at least 1 run")
    if options.shrink and serve_clients and not options.command:
        raise ValueError("--shrink has to rerun your application, so pass it with --command")
    chosen = choose("all" if options.faults is None else options.faults, FAULTS)
    faults = [FAULTS[name] for name in chosen if not _missing_flag(name, options)]
    wanted = choose("none" if serve_clients else options.workloads or "all", WORKLOADS, "workload")
    workloads = [WORKLOADS[name] for name in wanted if options.auth or not WORKLOADS[name].needs_users]
    return Settings(
        server=find_server(_which_server(options)),
        nodes=options.members,
        seed=options.seed,
        duration=duration,
        faults=faults,
        workloads=workloads,
        folder=Path(),
        rate=options.rate,
        flags=options.flag,
        stale_reads=options.stale_reads,
        tls=options.tls,
        auth=options.auth,
        allowed=choose(options.allow, BUGS, "known bug"),
        serve_clients=serve_clients,
        application=options.command or "",
        port=options.port,
        own_variables=options.env,
        command=command,
        only=None if options.only is None else parse_selection(options.only),
    )


def _missing_flag(fault: str, options: argparse.Namespace) -> str:
    """Return the missing command-line flag that ``fault`` requires, or an empty string."""
    if fault in TLS_FAULTS and not options.tls:
        return "--tls"
    if fault in APPLICATION_FAULTS and not (options.serve_clients or options.command):
        return "--command or --serve-clients"
    return ""


def _named_but_impossible(options: argparse.Namespace) -> dict[str, str]:
    """Return the faults that ``--faults`` names but other flags rule out, each with the reason.

    Faults selected only through ``all`` are omitted, because nearly every run would list them.
    """
    reasons = {}
    for name in named(options.faults, FAULTS):
        if flag := _missing_flag(name, options):
            reasons[name] = f"it needs {flag}"
        elif FAULTS[name].nodes > options.members:
            reasons[name] = f"it needs at least {FAULTS[name].nodes} members"
    return reasons


def _skipped_workloads(options: argparse.Namespace, has_random_faults: bool) -> list[str]:
    """Return a message for each workload that was requested with ``--workloads`` but can't run."""
    names = named(options.workloads, WORKLOADS)
    if not has_random_faults:
        return [f"the workload {name} is left out: it runs only with the random faults" for name in names]
    needy = [name for name in names if WORKLOADS[name].needs_users and not options.auth]
    return [f"the workload {name} is left out: it needs --auth" for name in needy]


def _which_server(options: argparse.Namespace) -> str:
    """Return the name or path of the server, to pass to :func:`find_server`.

    The value of ``--etcd-binary`` is looked up on PATH, as in rusd's other commands.
    """
    if options.etcd_binary is None:
        return "rusd" if options.server is None else str(options.server)
    program: str = options.etcd_binary
    return os.path.abspath(shutil.which(program) or program)


def _new_folder(chosen: Path | None) -> Path:
    """Return an empty folder for the run's files.

    This is a temporary folder if ``chosen`` is None.  Otherwise it is ``chosen`` or a new subfolder of it.
    """
    if chosen is None:
        return Path(tempfile.mkdtemp(prefix="chaos-"))
    chosen.mkdir(parents=True, exist_ok=True)
    if not any(chosen.iterdir()):
        with suppress(FileExistsError):  # another run created it first
            (chosen / HISTORY).touch(exist_ok=False)
            return chosen
    number = 2
    while True:
        with suppress(FileExistsError):
            (chosen / f"run-{number}").mkdir()
            (chosen / f"run-{number}" / HISTORY).touch()
            return chosen / f"run-{number}"
        number += 1


class _Test:
    """The scenarios and random faults that one command line runs.  ``results`` lists the finished parts."""

    ending = "checking what was recorded"
    """What the test still does after the first signal."""

    def __init__(
        self,
        settings: Settings,
        given: Sequence[str],
        progress: Progress,
        scenarios: Sequence[Scenario],
        shrink_runs: int | None,
    ) -> None:
        self.results: list[history.Played] = []
        self.heading = f"seed={settings.seed} server={settings.server.name} nodes={settings.nodes}"
        self._scenarios = scenarios
        self._notes: dict[Path, Sequence[str]] = {}  # by the path of a scenario's report
        self._shrink_runs = shrink_runs
        self._settings = settings
        self._given = given
        self._progress = progress

    def play(self, folder: Path, interruption: Interruption) -> Verdict:
        """Run the scenarios, and then the random faults unless their duration is 0.

        Raises :class:`KeyboardInterrupt` if the test is interrupted before there is anything to check.
        """
        settings = self._settings = attrs.evolve(self._settings, folder=folder)
        scenarios, progress = self._scenarios, self._progress
        later: list[history.Record] = [*self._play_scenarios(interruption)]
        if settings.duration and not (scenarios and interruption.is_requested):
            happened, verdict = self._play_random_faults(interruption)
            played = as_played(verdict)
            self.results.append(with_notes(played, verdict.notes))
            verdict = conclude(happened, verdict, settings.folder, interruption.overrides)
            if scenarios:
                print_played(attrs.evolve(played, report=""), settings.folder, progress)
            print_findings(happened, verdict, progress)
            later += self._shrink(happened, verdict, interruption)
        else:
            summary = attrs.evolve(head(settings), duration=0.0, faults=(), workloads=())
            happened, later = history.History(), [summary, *later]
            if settings.duration:
                later.append(history.Note("left out: the random faults, which follow the scenarios"))
            if interruption.is_requested:
                later.append(history.Unfinished(history.INTERRUPTED))
        if later:
            happened.records += later
            with (settings.folder / HISTORY).open("a") as file:
                file.writelines(map(history.to_line, later))
            verdict = judge(happened)
            verdict = conclude(happened, verdict, settings.folder, interruption.overrides)
        print_result(happened, verdict, settings.folder, progress)
        return verdict

    def left_undone(self, folder: Path) -> list[str]:
        """Return advice for the user, in case the process exits now."""
        runs = [folder, *folder.glob("*/"), *folder.glob("*/*/")]  # trials and scenarios have subfolders
        left = sorted(one / MEMBERS for one in runs if any(one.glob(f"{MEMBERS}/*/data")))
        return [
            how_to_check(folder),
            *(f"to free disk space, delete the members' data: {one}" for one in left),
        ]

    def _play_scenarios(self, interruption: Interruption) -> list[history.Played]:
        if not self._scenarios:
            return []
        runner = ScenarioRunner(self._settings, self._command_of, self._keep, self._on_result)
        with suppress(KeyboardInterrupt):
            interruption.run(runner.play, self._scenarios, self._progress)
        self.results += runner.not_started
        return [*runner.results, *runner.not_started]

    def _play_random_faults(self, interruption: Interruption) -> tuple[history.History, Verdict]:
        folder = self._settings.folder
        try:
            return _play(self._settings, self._progress, interruption)
        except KeyboardInterrupt:
            self._progress.begin("checking")
            happened = interrupted_history(folder)
            verdict = judge(happened)
            has_begun = any(happened.each(history.Load)) or bool(verdict.outcomes)
            if not (has_begun or self.results or verdict.violations):
                raise
        _tidy(verdict, folder)
        return happened, verdict

    def _shrink(
        self, happened: history.History, verdict: Verdict, interruption: Interruption
    ) -> list[history.Shrunk]:
        runs = None if interruption.is_requested else self._shrink_runs
        if runs and (failure := find_failure(happened, verdict)) is not None:
            self._progress.say(
                f"Shrinking, with at most {counted(runs, 'run')}.  Press Ctrl-C to keep the best result so"
                " far."
            )
            return [
                _Shrinking(self._settings, self._given, failure, self._progress, interruption).search(runs)
            ]
        if runs:
            self._progress.say("  The random faults revealed no failure, so there is nothing to shrink.")
        return []

    def _command_of(self, scenario: Scenario) -> str:
        others = ("--faults", "--command", "--serve-clients", "--port", "--env", "--workloads", "--report")
        kept = without(self._given, *_NOT_REPEATED, *others)
        return replay_command([*kept, f"--scenarios={scenario.selector}"], self._settings.seed)

    def _keep(self, happened: history.History, verdict: Verdict, settings: Settings) -> str:
        write_pages(happened, verdict, settings.folder)
        _tidy(verdict, settings.folder)
        self._notes[settings.folder / REPORT] = verdict.notes
        return REPORT

    def _on_result(self, played: history.Played) -> None:
        self.results.append(with_notes(played, self._notes.get(self._settings.folder / played.report, ())))
        print_played(played, self._settings.folder, self._progress)


def _status(verdict: Verdict) -> int:
    return BROKEN if verdict.violations else NOTHING if verdict.untested else PASSED


def _play(
    settings: Settings, progress: Progress, interruption: Interruption
) -> tuple[history.History, Verdict]:
    """Run the test and check it.  Raises :class:`KeyboardInterrupt` if a signal cancels the test."""
    happened = interruption.run(run, settings, progress)
    verdict = judge(happened)
    _tidy(verdict, settings.folder)
    return happened, verdict


def _tidy(verdict: Verdict, folder: Path) -> None:
    if not verdict.violations:
        for data in folder.glob(f"{MEMBERS}/*/data"):
            shutil.rmtree(data, ignore_errors=True)  # keep the logs; the data only helps after a failure


class _Shrinking:
    """Runs the trials of ``--shrink``, and keeps only the folder of the smallest failing trial."""

    def __init__(
        self,
        settings: Settings,
        given: Sequence[str],
        failure: Failure,
        progress: Progress,
        interruption: Interruption,
    ) -> None:
        self._interruption = interruption
        self._settings = settings
        self._given = given
        self._failure = failure
        self._progress = progress
        self._folder = settings.folder / TRIAL
        self._count = 0

    def search(self, max_runs: int) -> history.Shrunk:
        """Search for the smallest failing run.  After an interruption or error, return the best so far."""
        settings = self._settings
        search = Search(
            self._failure,
            settings.plans,
            settings.duration,
            self._attempt,
            self._keep,
            has_command=bool(settings.application),
            max_runs=max_runs,
        )
        try:
            cut_short = "" if search.run() else f"it was limited to {counted(max_runs, 'run')}"
        except (Exception, BaseExceptionGroup, KeyboardInterrupt) as error:
            cut_short = _reason(error, self._progress).partition("\n")[0]
        shutil.rmtree(self._folder, ignore_errors=True)
        page = f"{SMALLEST}/{REPORT}" if (settings.folder / SMALLEST / REPORT).exists() else ""
        return search.result(self._command(search.best), page, cut_short)

    def _attempt(self, trial: Trial) -> Failure | None:
        self._count += 1
        self._progress.label = f"run {self._count}: "
        settings = attrs.evolve(
            self._settings,
            only=trial.only,
            duration=trial.duration,
            folder=self._folder,
            command=self._command(trial),
            echo=False,
        )
        shutil.rmtree(self._folder, ignore_errors=True)
        happened, verdict = _play(settings, self._progress, self._interruption)
        failure = find_failure(happened, verdict, self._failure.kind)
        if failure is not None:
            write_pages(happened, verdict, self._folder)
        names = listed(f"{plan.fault} at {plan.at:.1f} s" for plan in settings.schedule) or "no fault"
        result = (
            "failed" if failure else "failed in a different way" if verdict.violations else "did not fail"
        )
        self._progress.say(f"  run {self._count} with {names}: {result}")
        return failure

    def _keep(self) -> None:
        shutil.rmtree(self._settings.folder / SMALLEST, ignore_errors=True)
        self._folder.rename(self._settings.folder / SMALLEST)

    def _command(self, trial: Trial) -> str:
        kept = without(self._given, *_NOT_REPEATED)
        words = [*kept, f"--duration={trial.duration:g}", f"--only={format_selection(trial.only)}"]
        return replay_command(words, self._settings.seed)


def _reason(error: BaseException, progress: Progress) -> str:
    """Explain why ``error`` ended the run.  Print the traceback if it is a bug in this tool."""
    if BaseExceptionGroup("", [error]).subgroup(KeyboardInterrupt) is not None:
        return "interrupted"
    if full := _full_disk(error):
        return f"the results can't be written: {full.strerror}; set --report to a folder with more free space"
    if not isinstance(error, NotStartedError | ScenarioError):
        progress.say("".join(traceback.format_exception(error)).rstrip(), is_error=True)
    return str(error)


def _full_disk(error: BaseException) -> OSError | None:
    codes = (errno.ENOSPC, errno.EDQUOT, errno.EFBIG)
    return next((each for each in leaves(error) if isinstance(each, OSError) and each.errno in codes), None)


def _check(file: Path) -> int:
    progress, folder = Progress(), file.parent
    try:
        if file.is_file():  # a pipe can be read only once
            with file.open(encoding="utf-8-sig") as lines:
                validate(lines)
        happened = load(file)
        verdict = judge(happened)
        write_pages(happened, verdict, folder)
    except (OSError, UnicodeDecodeError, history.FormatError) as error:
        progress.say(f"NOT CHECKED: {error}", is_error=True)
        return NOTHING
    except Exception as error:  # status 1 would mean that the cluster violated a guarantee
        reason = _reason(error, progress)
        progress.say(
            f"NOT CHECKED: the history is inconsistent, or this tool has a bug: {reason}", is_error=True
        )
        return NOTHING
    print_findings(happened, verdict, progress)
    print_result(happened, verdict, folder, progress)
    return _status(verdict)


def _generate_scripts(parser: Parser, folder: Path, given: Sequence[str]) -> int:
    if without(given, "--generate-scripts"):
        parser.error("--generate-scripts takes no other flags; the scripts have their own settings")
    try:
        generate_scripts(folder, Progress())
    except OSError as error:
        parser.error(f"--generate-scripts needs a writable folder: {error}")
    return PASSED


def _list(progress: Progress) -> int:
    progress.say("scenarios:")
    for scenario in SCENARIOS.values():
        progress.say(f"  {scenario.name:20} {scenario.title}")
    progress.say("faults:")
    for fault in FAULTS.values():
        progress.say(f"  {fault.name:12} {fault.summary}")
    progress.say("workloads:")
    for workload in WORKLOADS.values():
        progress.say(f"  {workload.name:12} {workload.summary}")
    return PASSED


if __name__ == "__main__":
    sys.exit(main())
