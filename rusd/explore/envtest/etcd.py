"""The program that envtest starts as its etcd: ``python -m rusd.explore.envtest.etcd FOLDER [flags]``.

If the folder contains a plan, this program executes it.  Otherwise it only records which test program started
it, and stops that program if possible.  :mod:`.suite` reads the files that it writes to the folder.
"""

import json
import os
import pickle
import re
import shutil
import signal
import sys
import time
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import IO

import attrs
import psutil
import trio

from rusd.config import Config, parse
from rusd.control import Control, ControlHooks, Faults, LeaseClock
from rusd.control.holds import HeldCall, Hold
from rusd.control.kubernetes import ROOT
from rusd.environment import real_environment
from rusd.environment.system import sleep
from rusd.explore.envtest.history import KubeStep
from rusd.explore.envtest.interceptor import WriteInterceptor
from rusd.explore.envtest.output import GoOutputParser
from rusd.server.listeners import StartError
from rusd.server.server import serve

_REGISTERED_APIS = f"{ROOT}apiregistration.k8s.io/apiservices/"
"""Every API server writes keys with this prefix before it becomes ready."""
_OWN_LEASE = f"{ROOT}masterleases/"
"""The API server deletes this key when it starts to shut down.

The key does not exist with ``--endpoint-reconciler-type=none``.
"""
_CLEAN_UP_SECONDS = 10.0
_ONE_PROGRAM = re.compile(r"(cd [^;&|\n]+&&)?[^;&|`(\n]+")


def main(folder: Path, flags: Sequence[str]) -> None:
    """Run the server until it receives SIGTERM or SIGINT."""
    config = parse(flags, {}, lambda path: Path(path).read_bytes(), exists=os.path.exists).config
    with (
        (folder / f"{os.getpid()}.steps").open("w", buffering=1) as steps,
        (folder / f"{os.getpid()}.times").open("w", buffering=1) as times,
        (folder / "output").open("rb") as out,
        suppress(StartError),  # another program took the port; envtest will retry
    ):
        trio.run(_serve, folder, attrs.evolve(config, log_level="error"), steps, times, out)


async def _serve(folder: Path, config: Config, steps: IO[str], times: IO[str], printed: IO[bytes]) -> None:
    environment = real_environment(fsync=False)
    faults, parser = Faults(environment.clock), GoOutputParser()

    programs = [os.getppid()]

    def is_awake() -> bool:
        return any(map(sleep.is_awake, programs))

    def running_test() -> str:
        if data := printed.read():  # a test prints its name before it writes, so this is never behind
            parser.feed(data)
            times.write(json.dumps([printed.tell(), time.time()]) + "\n")
        return parser.current

    def dump_goroutines() -> None:
        os.kill(programs[0], signal.SIGQUIT)

    with trio.open_signal_receiver(signal.SIGTERM, signal.SIGINT) as signals:
        async with (
            serve(config, attrs.evolve(environment, hooks=ControlHooks(faults))) as server,
            trio.open_nursery() as nursery,
        ):
            await nursery.start(_follow_api_server, faults, folder, server.client_urls[0], programs, nursery)
            with suppress(FileNotFoundError):
                plan = pickle.loads((folder / "plan").read_bytes())  # noqa: S301 - the search has written it
                control = Control(server, faults, LeaseClock(environment.clock))
                interceptor = WriteInterceptor(
                    control,
                    plan,
                    running_test,
                    partial(_record, steps),
                    is_awake=is_awake,
                    dump_goroutines=dump_goroutines,
                )
                nursery.start_soon(interceptor.run)
            await anext(signals)
            nursery.cancel_scope.cancel()


def _record(file: IO[str], test: str, step: KubeStep) -> None:
    file.write(json.dumps([test, attrs.asdict(step, recurse=False)]) + "\n")


async def _follow_api_server(
    faults: Faults,
    folder: Path,
    url: str,
    programs: list[int],
    nursery: trio.Nursery,
    *,
    task_status: trio.TaskStatus[None],
) -> None:
    """Track the API server's process, and kill it as soon as it starts to shut down.

    Its process id is added to ``programs`` once it is up.  It is killed because a graceful shutdown would
    wait for open watches, which fails suites that leave a manager running.
    """
    start = faults.hold("write", times=1, prefix=_REGISTERED_APIS)
    lease = faults.hold("write", times=None, prefix=_OWN_LEASE)
    task_status.started()

    def note_start() -> psutil.Process | None:
        with suppress(psutil.Error):
            if api_server := _note_programs(folder, url):
                programs.append(api_server.pid)
                if not (folder / "plan").exists() and _may_stop_tests(folder):
                    nursery.start_soon(_stop_tests, programs[0], api_server)
                return api_server
        return None

    held = await _next_call(start, faults)
    api_server, has_lease = note_start(), False
    held.release()
    while True:
        held = await _next_call(lease, faults)
        if any(each.HasField("request_put") for each in getattr(held.call.request, "success", ())):
            api_server, has_lease = api_server or note_start(), True  # a test may have restarted it
        elif api_server and has_lease:  # at startup, it only deletes an old lease
            with suppress(psutil.Error):
                api_server.kill()
            api_server, has_lease = None, False
        held.release()


async def _next_call(hold: Hold, faults: Faults) -> HeldCall:
    while not hold.calls:
        await faults.timeline.changed()
    return hold.calls[0]


def _may_stop_tests(folder: Path) -> bool:
    """Return whether the test program can be stopped early during discovery, and if so, leave a marker file.

    There is no need to let it finish, because the search runs the tests later.  But a stopped program exits
    with an error, which would abort the rest of a script.  So the program must be either the last step of the
    user's command, or a child of the wrapper that reports success to ``go test``.
    """
    tests = psutil.Process(os.getppid())
    if str(folder / "exec") in psutil.Process(tests.ppid()).cmdline():
        (folder / f"{tests.ppid()}.stopped").touch()
    elif _ends_command(tests):
        (folder / "command.stopped").touch()
    else:
        return False
    return True


async def _stop_tests(tests: int, api_server: psutil.Process) -> None:
    """Interrupt the test program like Ctrl-C, so that Ginkgo's ``AfterSuite`` can remove a container."""
    try:
        if os.getppid() == tests:
            os.kill(tests, signal.SIGINT)
        with trio.move_on_after(_CLEAN_UP_SECONDS):
            while os.getppid() == tests:  # noqa: ASYNC110 - a parent can't be waited for
                await trio.sleep(0.05)
        if os.getppid() == tests:
            os.kill(tests, signal.SIGKILL)
        os.kill(os.getpid(), signal.SIGTERM)
    finally:
        with suppress(psutil.Error):
            api_server.kill()


def _ends_command(tests: psutil.Process) -> bool:
    """Return whether the test program is the last step of the user's command.

    Some shells exec their last command, while others run it as a child.
    """
    shell = psutil.Process(os.getsid(tests.pid))
    match shell.cmdline():
        case ["sh", "-c", command] if shell.pid == tests.ppid():
            return bool(_ONE_PROGRAM.fullmatch(command))
    return shell == tests


def _note_programs(folder: Path, url: str) -> psutil.Process | None:
    """Record how the test program was started, and return its API server process."""
    tests, port = psutil.Process(os.getppid()), url.rpartition(":")[2]
    for child in tests.children():
        with suppress(psutil.Error):
            if any(
                each.startswith("--etcd-servers=") and each.endswith(f":{port}") for each in child.cmdline()
            ):
                copy = folder / str(tests.pid) / os.path.basename(tests.exe())
                if not (folder / "plan").exists() and not copy.exists():  # go test deletes its programs
                    copy.parent.mkdir(exist_ok=True)
                    shutil.copy(tests.exe(), copy)
                note = tests.as_dict(["cmdline", "cwd", "environ"]) | {"copy": str(copy), "api": child.exe()}
                draft = folder / f"{os.getpid()}.draft"
                draft.write_text(json.dumps(note))
                draft.rename(draft.with_suffix(".up"))
                return child
    return None


if __name__ == "__main__":
    main(Path(sys.argv[1]), sys.argv[2:])
