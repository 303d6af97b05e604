"""A fault that consists of two shell commands of the user.

Each command runs in a session of its own, so that Ctrl-C reaches neither it nor a member that it has started.
Its output goes to a file, because such a member would keep a pipe open, and die when this tool closes it.
"""

from __future__ import annotations

import os
import signal
import subprocess
import tempfile
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from typing import IO, Protocol

import attrs
import trio

from rusd.isolation import caller_environment

GRACE_SECONDS = 5.0
"""How long a command may go on after an interruption, and again after SIGTERM."""
OUTPUT_BYTES = 16 * 1024
SHOWN_LINES = 5
_WHEN_RELEASED = 'read -r _; exec /bin/sh -c "$1" </dev/null'


@attrs.frozen
class Turn:
    """One use of a fault.

    ``variables`` name the member.  ``hold`` waits while the fault lasts.  ``is_whole`` returns whether all
    members answer.  ``on_line`` gets the output, and ``on_problem`` why a command has failed, and its last
    lines.
    """

    variables: Mapping[str, str]
    hold: Callable[[], Awaitable[None]]
    is_whole: Callable[[], bool]
    on_line: Callable[[str], None]
    on_problem: Callable[[str, str], None]


class ExternalFault(Protocol):
    """A fault that needs no access to the processes of the cluster."""

    @property
    def name(self) -> str: ...

    async def play(self, turn: Turn) -> None:
        """Begin the fault, hold it, and end it, also if this is cancelled."""


@attrs.frozen
class Scripts:
    """The commands of ``--break`` and ``--heal``.  Each may take ``seconds``."""

    name: str
    breaking: str
    healing: str
    seconds: float

    async def play(self, turn: Turn) -> None:
        """Run both commands.  The second one runs whatever happens."""
        await trio.lowlevel.checkpoint()
        with tempfile.TemporaryFile() as break_output, tempfile.TemporaryFile() as heal_output:
            # This shell waits until its input is closed, which also happens if this tool gets SIGKILL.
            healer = await _start([_WHEN_RELEASED, "heal", self.healing], turn, subprocess.PIPE, heal_output)
            try:
                if await self._break(turn, break_output):
                    await turn.hold()
            finally:
                with trio.CancelScope(shield=True):
                    if healer.returncode is not None:  # as after a `pkill` that matches too much
                        await _release(healer)
                        healer = await _start([self.healing], turn, subprocess.DEVNULL, heal_output)
                    await self._heal(healer, turn, heal_output)

    async def _break(self, turn: Turn, output: IO[bytes]) -> bool:
        process = await _start([self.breaking], turn, subprocess.DEVNULL, output)
        try:
            with trio.move_on_after(self.seconds):
                await process.wait()
        except trio.Cancelled:
            # A half-done `docker stop` would go on in Docker's daemon, and could overtake the healing.
            with trio.move_on_after(GRACE_SECONDS) as grace:
                grace.shield = True
                await process.wait()
            raise
        finally:
            if (status := process.returncode) is None:
                await _stop(process)
        _report("--break", self._problem(status), turn, output)
        return status == 0

    async def _heal(self, process: trio.Process, turn: Turn, output: IO[bytes]) -> None:
        was_whole = turn.is_whole()
        await _release(process)
        with trio.move_on_after(self.seconds):
            await process.wait()
        problem = self._problem(process.returncode)
        if process.returncode is None and turn.is_whole() and not was_whole:
            problem += (
                f"; process {process.pid} keeps running, because it may be the member (start that with &)"
            )
        elif process.returncode is None:
            await _stop(process)
        _report("--heal", problem, turn, output)

    def _problem(self, status: int | None) -> str:
        if status is None:
            return f"did not end within the {self.seconds:g} s of --script-timeout"
        if status < 0:
            return f"was ended by signal {-status}"
        return f"ended with exit status {status}" if status else ""


async def _start(arguments: list[str], turn: Turn, stdin: int, output: IO[bytes]) -> trio.Process:
    return await trio.lowlevel.open_process(
        ["/bin/sh", "-c", *arguments],
        stdin=stdin,
        stdout=output,
        stderr=output,
        env={**caller_environment(), **turn.variables},
        start_new_session=True,
    )


async def _release(process: trio.Process) -> None:
    if process.stdin is not None:
        await process.stdin.aclose()


async def _stop(process: trio.Process) -> None:
    """End a command with its process group."""
    for number in (signal.SIGTERM, signal.SIGKILL):
        with suppress(ProcessLookupError, PermissionError):
            os.killpg(process.pid, number)
        with trio.move_on_after(GRACE_SECONDS) as grace:
            grace.shield = True
            await process.wait()


def _report(flag: str, problem: str, turn: Turn, output: IO[bytes]) -> None:
    skipped = max(0, os.fstat(output.fileno()).st_size - OUTPUT_BYTES)
    text = os.pread(output.fileno(), OUTPUT_BYTES, skipped).decode(errors="replace")
    lines = text.splitlines()[bool(skipped) :]
    for line in lines:
        turn.on_line(line)
    if problem:
        heading = f"{flag} with MEMBER={turn.variables['MEMBER']} {problem}"
        turn.on_problem(heading, "\n".join(lines[-SHOWN_LINES:]))
