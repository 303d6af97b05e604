"""Decide from the flags what to run on a cluster that the tool starts, and reject flags that conflict.

A test has two parts: scenarios, and then random faults.  The flags choose between them::

    rusd chaos                                    both
    rusd chaos --scenarios figure-8               only that scenario
    rusd chaos --duration 30s                     only random faults
    rusd chaos --scenarios all --faults kill      both

A fault or workload that can't work here is left out with a warning, unless none remains.
"""

import argparse
import math
import os
import shutil
from collections.abc import Sequence
from pathlib import Path

import attrs

from ..checkers.known import BUGS
from ..faults import APPLICATION_FAULTS, FAULTS, TLS_FAULTS, obstacles
from ..faults.schedule import parse_selection
from ..members.server import find_server
from ..runs.settings import RunSettings
from ..scenarios import SCENARIOS, Scenario
from ..workloads import WORKLOADS
from .flags import choose, choose_scenarios, named, replay_command

COMMAND_SECONDS = 600.0
"""The default ``--duration`` with ``--command``, which is that command's time limit."""
LARGE_DATA = "large-data"
"""The scenario that a default run leaves out, because it would then take over three minutes on two cores."""


class NoFaultError(Exception):
    """None of the chosen faults is possible here."""


@attrs.frozen
class Agenda:
    """What one command line runs."""

    settings: RunSettings
    """Its ``duration`` is 0 if the random faults are skipped.  Its ``folder`` is not set yet."""
    scenarios: Sequence[Scenario]
    warnings: Sequence[str]
    """What is left out or overridden, and why."""


def make_agenda(options: argparse.Namespace, given: Sequence[str]) -> Agenda:
    """Return what to run for the command line ``given``, which was parsed into ``options``.

    Raises :class:`ValueError` for invalid flags, :class:`NoServerError`, :class:`NoFaultError`, and
    :class:`ScenarioError` for a mistake in the user's file of scenarios.
    """
    settings = _settings(options, replay_command(given, options.seed))
    scenarios = _scenarios(options)
    impossible = _impossible_faults(settings, options)
    named_workloads = named(options.workloads, WORKLOADS)
    if options.scenarios is not None and scenarios and not _asks_for_random_faults(options):
        reason = "it runs only with the random faults"
        warnings = [f"the workload {name} is left out: {reason}" for name in named_workloads]
        return Agenda(attrs.evolve(settings, duration=0.0, faults=(), workloads=()), scenarios, warnings)

    if not settings.workloads and choose(options.workloads or "", WORKLOADS):
        raise ValueError(f"--workloads {options.workloads} needs --auth")
    settings = attrs.evolve(
        settings,
        faults=[one for one in settings.faults if one.name not in impossible],
        named=[name for name in named(options.faults, FAULTS) if name not in impossible],
    )
    warnings = [f"{name} is left out: {reason}" for name, reason in impossible.items()]
    if impossible and not settings.faults:
        raise NoFaultError("\n".join(["none of these faults is possible", *warnings]))
    _ = settings.plans  # this raises ValueError if --only selects a fault that the schedule lacks
    unusable = [name for name in named_workloads if WORKLOADS[name].needs_users and not options.auth]
    warnings += [f"the workload {name} is left out: it needs --auth" for name in unusable]
    warnings += settings.overridden
    if scenarios and options.scenarios is None and not options.show_schedule:
        reason = f"it runs only with --scenarios {LARGE_DATA} or all"
        warnings.append(f"the scenario {LARGE_DATA} is left out: {reason}")
    return Agenda(settings, scenarios, warnings)


def _asks_for_random_faults(options: argparse.Namespace) -> bool:
    """Return whether the user gave a flag that applies only to the random faults."""
    about_faults = (options.faults, options.only, options.duration, options.command)
    return options.serve_clients or any(value is not None for value in about_faults)


def _scenarios(options: argparse.Namespace) -> list[Scenario]:
    if options.scenarios is not None:
        return choose_scenarios(options.scenarios)
    if _asks_for_random_faults(options):
        return []
    return [one for one in SCENARIOS.values() if one.name != LARGE_DATA]


def _settings(options: argparse.Namespace, command: str) -> RunSettings:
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
    return RunSettings(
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


def _impossible_faults(settings: RunSettings, options: argparse.Namespace) -> dict[str, str]:
    """Return the faults that this system, this server or other flags rule out, each with the reason.

    If a flag rules out a fault that only ``all`` selects, it is omitted, because nearly every run has those.
    """
    reasons = obstacles([fault.name for fault in settings.faults], settings.server, tls=settings.tls)
    for name in named(options.faults, FAULTS):
        if flag := _missing_flag(name, options):
            reasons[name] = f"it needs {flag}"
        elif FAULTS[name].nodes > options.members:
            reasons[name] = f"it needs at least {FAULTS[name].nodes} members"
    return reasons


def _which_server(options: argparse.Namespace) -> str:
    """Return the name or path of the server, to pass to :func:`find_server`.

    The value of ``--etcd-binary`` is looked up on PATH, as in rusd's other commands.
    """
    if options.etcd_binary is None:
        return "rusd" if options.server is None else str(options.server)
    program: str = options.etcd_binary
    return os.path.abspath(shutil.which(program) or program)
