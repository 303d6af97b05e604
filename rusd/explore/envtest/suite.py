"""Runs the user's command once to discover its test programs, and from then on runs them directly.

This way ``make`` and the compiler run only once, and the explorer can select tests and see their names.
During discovery, :mod:`.etcd` stops each test program immediately, unless that would affect the rest of the
command.
"""

import bisect
import itertools
import json
import math
import os
import pickle
import re
import shlex
import shutil
import subprocess
import sys
import tempfile
from collections import defaultdict
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from datetime import datetime
from pathlib import Path
from typing import Any

import attrs
import psutil
import trio

from rusd.control.kubernetes import ROOT, resources_for
from rusd.explore.envtest.arguments import focused, kept_flags
from rusd.explore.envtest.errors import API_SERVER_ERROR, GET_API_SERVER, failure
from rusd.explore.envtest.history import KubeHistory, KubeStep
from rusd.explore.envtest.output import GoOutputParser, plain_text
from rusd.explore.envtest.plan import SuitePlan
from rusd.explore.envtest.signature import Verb
from rusd.explore.envtest.sources import METRICS_PACKAGE, METRICS_PORT, USE_OUR_ETCD
from rusd.explore.options import ExploreError, ProgramError, output_lines
from rusd.isolation import FOR_PROJECT, caller_environment, own_environment
from rusd.testing.commands import ProcessTree

_NEEDS_DEFAULT_PREFIX = "rusd needs tests that are not skipped, and an API server without --etcd-prefix."
_HOW_TO_USE_OUR_ETCD = (
    "The tests must use envtest, and must not set TEST_ASSET_ETCD or the path of etcd. "
    f"If they let envtest download its binaries, set {USE_OUR_ETCD}."
)
_AUDIT_POLICY = """\
apiVersion: audit.k8s.io/v1
kind: Policy
omitStages: [RequestReceived]
rules:
- {level: None, users: ["system:apiserver"]}
- {level: Metadata, verbs: [watch, create, update, patch, delete]}
"""
"""The API server's audit log shows what etcd can't: which kinds a client watches, and refused writes."""

_CACHED = re.compile(rb"^ok\s+\S+\s+\(cached\)", re.MULTILINE)
_FIRST_RANDOM_PORT = 32768
"""The start of Linux's default range of ephemeral ports.  A lower port counts as fixed."""
_DEFAULT_METRICS_ADDRESSES = (("::", METRICS_PORT), ("0.0.0.0", METRICS_PORT))  # noqa: S104 - only compared
_POLL_SECONDS = 0.25
"""The interval between checks of a running program's time limit and ports."""
_NOT_READY = "timeout waiting for process kube-apiserver"  # envtest also says this if the process has exited
_RERUN_SECONDS = 120.0
_SEARCHED_BYTES = 1 << 20
_REFUSAL_STATUS_CODES = (404, 409, 422)
"""The HTTP statuses of refused writes: NotFound, Conflict or AlreadyExists, and Invalid.

The rules see such a write only in the audit log.
"""


@attrs.frozen(eq=False)
class Package:
    """A test program that uses envtest, with the arguments and environment from the user's command."""

    name: str
    arguments: Sequence[str]
    folder: str
    variables: Mapping[str, str]
    api_server: str
    has_metrics_options: bool = True
    """Whether its version of controller-runtime includes :data:`METRICS_PACKAGE`."""


@attrs.frozen
class SuiteRun:
    """The result of running a test program once.

    ``tests`` are the tests that started, and ``watched`` the resources that the program watched.
    ``last_lines`` is the end of its output, or the error message if its setup failed.  ``has_started`` says
    whether its API server came up.  ``fixed_ports`` are the fixed ports that it listened on or connected to,
    where two copies could interfere with each other.
    """

    tests: Mapping[str, KubeHistory]
    watched: Collection[str] = ()
    fixed_ports: Collection[int] = ()
    last_lines: Sequence[str] = ()
    has_started: bool = False
    is_cut_short: bool = False
    """Whether tests crashed the program so often that the later tests never ran."""
    skipped: int = 0
    """The number of specs skipped because an earlier one in their ``Ordered`` container failed."""
    serves_metrics: bool = False
    """Whether the program listened on the manager's default metrics address."""
    seconds: float = 0.0
    api_server_log: Sequence[str] = ()
    """The end of the API server's log, if it failed to start."""


class SuiteCommand:
    """Discovers and runs the tests that a shell command starts.  Temporary files go in ``folder``."""

    def __init__(self, command: str, folder: Path) -> None:
        self._command, self._folder = command, folder
        self.status = 0
        """The command's exit status.  It may have failed in a step that does not use envtest."""
        # an API server uses a full core at startup
        self._starting = trio.CapacityLimiter(os.cpu_count() or 1)

    async def find_packages(self, only: str | None = None) -> list[Package]:
        """Run the command, and return the test programs that use envtest.

        If ``only`` is given, stop as soon as that package starts.  Raises :class:`ExploreError`.
        """
        folder, variables = Path(tempfile.mkdtemp(dir=self._folder)), caller_environment()
        variables.setdefault("KUBEBUILDER_CONTROLPLANE_START_TIMEOUT", "2m")
        variables |= {"ACK_GINKGO_DEPRECATIONS": "99.0.0", "ACK_GINKGO_RC": "true"}  # they hide the failure
        variables["GOFLAGS"] = (
            f"{_exec_flag(folder)} {await _go_flags(variables)} -count=1"  # Go must not cache
        )
        status = await _execute(
            ["sh", "-c", self._command], ".", variables, folder, lambda _: only in _notes(folder)
        )
        notes, lines = _notes(folder), _last_lines(folder, max_bytes=_SEARCHED_BYTES)
        has_etcd, output = _has(folder, "*.steps"), output_lines("tests", lines)
        if only in notes:
            return [_package(only, notes[only])]
        if has_etcd and not notes and not status:
            headline = f"the command succeeded, but no API server wrote to {ROOT}"
            raise ProgramError(headline, output, _NEEDS_DEFAULT_PREFIX + _advice_on_assets(variables))
        if has_etcd and not notes:
            log = await self._api_server_log(variables) if any(_NOT_READY in line for line in lines) else ()
            raise failure(f"the command exited with status {status} before an API server was up", lines, log)
        if status and not notes:
            raise failure(
                f"the command exited with status {status} before any test started rusd's etcd", lines
            )
        if _CACHED.search((folder / "output").read_bytes()):
            raise ExploreError("Go used its cached test results; pass -count=1 to go test")
        if not notes:
            advice = _HOW_TO_USE_OUR_ETCD + _advice_on_assets(variables)
            raise ProgramError("the command did not start rusd's etcd", output, advice)
        if only is not None:
            raise ExploreError(f"--replay names the package {only}, but the command runs {', '.join(notes)}")
        self.status = 0 if _has(folder, "command.stopped") else status or 0
        return list(itertools.starmap(_package, notes.items()))

    async def _api_server_log(self, variables: Mapping[str, str]) -> list[str]:
        """Rerun the command to capture the API server's output, which envtest discards by default."""
        folder = Path(tempfile.mkdtemp(dir=self._folder))
        variables = {**variables, "KUBEBUILDER_ATTACH_CONTROL_PLANE_OUTPUT": "true"}

        def has_error(_: int) -> bool:
            return any(map(API_SERVER_ERROR.search, _last_lines(folder)))

        with trio.move_on_after(_RERUN_SECONDS):
            await _execute(["sh", "-c", self._command], ".", variables, folder, has_error)
        return _last_lines(folder, max_bytes=_SEARCHED_BYTES)

    async def run(self, package: Package, plan: SuitePlan, focus: Sequence[str], seconds: float) -> SuiteRun:
        """Run the tests in ``focus`` (all tests if it is empty), with a timeout of ``seconds``."""
        folder, addresses = Path(tempfile.mkdtemp(dir=self._folder)), set[tuple[str, int]]()
        (folder / "plan").write_bytes(pickle.dumps(plan))
        (folder / "policy").write_text(_AUDIT_POLICY)
        # With the API server's own cache disabled, only informers lag; direct reads stay fast and correct.
        flags = "--watch-cache=false --storage-media-type=application/json"
        here = shlex.quote(str(folder))
        flags += f" --audit-policy-file={here}/policy --audit-log-path={here}/$$.audit"
        start = f'exec {shlex.quote(package.api_server)} "$@" {flags} 2>{here}/api-server.log'
        variables = {
            **package.variables,
            "TEST_ASSET_KUBE_APISERVER": _script(folder / "kube-apiserver", start),
            "GOMAXPROCS": "1",  # so that one test runs at a time; Ginkgo refuses -test.parallel
        }

        def end_start() -> None:
            if trio.lowlevel.current_task() in self._starting.statistics().borrowers:
                self._starting.release()

        def poll(pid: int) -> bool:
            if _has(folder, "*.up"):
                end_start()
            if not plan.tests:
                addresses.update(_fixed_addresses(pid))
            return trio.current_time() > deadline

        await self._starting.acquire()
        try:
            deadline = trio.current_time() + seconds
            await _execute(focused(package.arguments, focus), package.folder, variables, folder, poll)
            if _has(folder, "*.up") and not _has(folder, "*.audit"):
                raise ExploreError(
                    f"the tests in {package.name} set the path of kube-apiserver themselves, so its flags "
                    "can't be changed. Let envtest find it via KUBEBUILDER_ASSETS or BinaryAssetsDirectory."
                )
            return attrs.evolve(
                read_run(folder),
                fixed_ports={port for _, port in addresses},
                serves_metrics=not addresses.isdisjoint(_DEFAULT_METRICS_ADDRESSES),
                has_started=_has(folder, "*.up"),
                api_server_log=() if _has(folder, "*.up") else _last_lines(folder, "api-server.log"),
            )
        finally:
            end_start()
            shutil.rmtree(folder, ignore_errors=True)


def _advice_on_assets(variables: Mapping[str, str]) -> str:
    """Return advice if kube-apiserver is missing, because many suites then skip their tests."""
    usual = os.path.join(variables.get("KUBEBUILDER_ASSETS", "/usr/local/kubebuilder/bin"), "kube-apiserver")
    path = variables.get("TEST_ASSET_KUBE_APISERVER", usual)
    return "" if shutil.which(path) else f" There is no executable at {path}. {GET_API_SERVER}"


async def _execute(
    arguments: Sequence[str],
    cwd: str,
    variables: Mapping[str, str],
    folder: Path,
    is_done: Callable[[int], bool],
) -> int | None:
    """Run a program with rusd as its etcd, and return its exit status.

    ``is_done`` is polled with the process id.  If it returns true, the program is killed.
    """
    own = {name: value for name, value in own_environment().items() if name in (*FOR_PROJECT, "PYTHONHOME")}
    start = shlex.join([sys.executable, "-P", "-m", f"{__package__}.etcd", str(folder)])
    etcd = _script(
        folder / "etcd",
        '[ "${1-}" = --help ] && exit',
        f"unset {' '.join(FOR_PROJECT)}",
        *(f"export {name}={shlex.quote(value)}" for name, value in own.items()),
        f'exec {start} "$@" 2>>{shlex.quote(str(folder / "errors"))}',
    )
    process_tree, process = ProcessTree(), None
    try:
        process_tree.guard()
        with (folder / "output").open("ab") as output:
            process = await trio.lowlevel.open_process(
                arguments,
                cwd=cwd,
                env={**variables, **process_tree.variables, "TEST_ASSET_ETCD": etcd, "TMPDIR": str(folder)},
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                start_new_session=True,
            )
        process_tree.adopt(process.pid)
        while process.poll() is None and not is_done(process.pid):
            with trio.move_on_after(_POLL_SECONDS):
                await process.wait()
        if any("Traceback" in line for line in _last_lines(folder, "errors")):
            raise ProgramError("rusd's etcd failed", output_lines("etcd", _last_lines(folder, "errors")))
        return process.returncode
    finally:
        process_tree.kill()
        process_tree.close()
        if process is not None:
            process.poll()


def _script(path: Path, *lines: str) -> str:
    path.write_bytes(os.fsencode("\n".join(["#!/bin/sh", *lines, ""])))
    path.chmod(0o700)
    if not os.access(path, os.X_OK):
        raise ExploreError(f"programs in {tempfile.gettempdir()} can't be run; set TMPDIR to another folder")
    return str(path)


def _exec_flag(folder: Path) -> str:
    """Return a flag that makes ``go test`` report success for a test program that :mod:`.etcd` stopped."""
    stopped = f"{shlex.quote(str(folder))}/$$.stopped"
    path = _script(folder / "exec", '"$@"', "status=$?", f"[ -e {stopped} ] || exit $status")
    return f"-exec={path}" if re.fullmatch(r"[\w./-]+", path) else ""  # GOFLAGS has no escapes


async def _go_flags(variables: Mapping[str, str]) -> str:
    """Return the user's GOFLAGS, which may also come from ``go env -w``."""
    with suppress(OSError, subprocess.CalledProcessError):
        done = await trio.run_process(
            ["go", "env", "GOFLAGS"], env=variables, capture_stdout=True, capture_stderr=True
        )
        return os.fsdecode(done.stdout).strip()
    return variables.get("GOFLAGS", "")


def _fixed_addresses(pid: int) -> Iterator[tuple[str, int]]:
    with suppress(psutil.Error):
        for each in psutil.Process(pid).net_connections("tcp"):
            ends = [address for address in (each.laddr, each.raddr) if address]
            if ends and ends[0].ip == ends[-1].ip and 0 < ends[-1].port < _FIRST_RANDOM_PORT:
                yield ends[-1].ip, ends[-1].port


# -- a run's files


def _has(folder: Path, pattern: str) -> bool:
    return any(folder.glob(pattern))


def _notes(folder: Path) -> dict[str, dict[str, Any]]:
    """Return the startup details that :mod:`.etcd` recorded for each test program, by package name."""
    notes: dict[str, dict[str, Any]] = {}
    for path in sorted(folder.glob("*.up"), key=os.path.getmtime):
        note = json.loads(path.read_text())
        note["cmdline"] = [os.path.basename(note["copy"]), *kept_flags(note["cmdline"][1:])]
        siblings = [each for each in notes.values() if each["cwd"] == note["cwd"]]
        if not any(each | {"copy": ""} == note | {"copy": ""} for each in siblings):
            name = os.path.relpath(note["cwd"]).replace(":", "_")
            notes[f"{name}#{len(siblings) + 1}" if siblings else name] = note
    return notes


def _package(name: str, note: Mapping[str, Any]) -> Package:
    code = Path(note["copy"]).read_bytes()
    if b"testing.(*M).Run" not in code:
        raise ExploreError(f"{note['cmdline'][0]} started etcd, but --envtest needs Go tests")
    flags = ["-test.v"]
    if re.search(rb"onsi/ginkgo(/v2)?\.RunSpecs", code):
        flags += ["-ginkgo.v", "-ginkgo.seed=1"]
    arguments = [note["copy"], *flags, *note["cmdline"][1:]]
    # A test may have changed directory by now.  Shells and go test put the original one in PWD.
    first = note["environ"].get("PWD", "")
    has_moved = any(Path(first).glob("*_test.go")) and not any(Path(note["cwd"]).glob("*_test.go"))
    folder = first if first and has_moved else note["cwd"]
    return Package(name, arguments, folder, note["environ"], note["api"], METRICS_PACKAGE.encode() in code)


def read_run(folder: Path) -> SuiteRun:
    """Load a run from the output, steps and audit logs in ``folder``."""
    parser, marks, offset = GoOutputParser(), sorted(_lines(folder, "*.times")), 0
    with (folder / "output").open("rb") as file:
        for line in file:
            offset += len(line)
            index = bisect.bisect_left(marks, [offset])
            parser.feed(line, marks[index][1] if index < len(marks) else math.inf)
    parser.end()
    own = sorted(
        ((test, KubeStep(**step)) for test, step in _lines(folder, "*.steps")), key=lambda each: each[1].time
    )
    audited = list(_audited(folder, {step.resource for _, step in own}))
    steps: defaultdict[str, list[KubeStep]] = defaultdict(list)
    for test, step in own:
        steps[test].append(step)
    for step in audited:  # every test has a final step, so the next step identifies the running test
        if (index := bisect.bisect(own, step.time, key=lambda each: each[1].time)) < len(own):
            bisect.insort(steps[own[index][0]], step, key=lambda each: each.time)
    tests = {name: KubeHistory(name, report, steps[name]) for name, report in parser.tests.items()}
    watched = {step.resource for step in audited if step.verb is Verb.WATCH}
    last_lines = (parser.set_up.has_failed and parser.set_up.message) or _last_lines(folder)
    return SuiteRun(tests, watched, last_lines=last_lines, skipped=parser.skipped)


def _audited(folder: Path, resources: Collection[str]) -> Iterator[KubeStep]:
    for event in _lines(folder, "*.audit"):
        target, status = event.get("objectRef", {}), event.get("responseStatus", {})
        time = datetime.fromisoformat(event["stageTimestamp"]).timestamp()
        for resource in resources_for(target.get("apiGroup", ""), target.get("resource", "?")):
            if resource in resources and event["verb"] == "watch":
                yield KubeStep(
                    time, Verb.WATCH if event["stage"] == "ResponseStarted" else Verb.UNWATCH, resource
                )
            elif resource in resources and status.get("code") in _REFUSAL_STATUS_CODES:
                key = ROOT + "/".join(filter(None, [resource, target.get("namespace"), target.get("name")]))
                yield KubeStep(
                    time, Verb.REFUSE, resource, key, request=event["verb"], error=status.get("reason", "")
                )


def _lines(folder: Path, pattern: str) -> Iterator[Any]:
    for path in folder.glob(pattern):
        with path.open("rb") as file:
            yield from (json.loads(line) for line in file if line.endswith(b"\n"))  # skip a truncated line


def _last_lines(folder: Path, name: str = "output", max_bytes: int = 16384) -> list[str]:
    with suppress(FileNotFoundError), (folder / name).open("rb") as file:
        file.seek(max(0, file.seek(0, os.SEEK_END) - max_bytes))
        return [line for line in plain_text(file.read()).splitlines() if line.strip()]
    return []
