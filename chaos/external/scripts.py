"""A fault defined by the user's two shell commands, ``--break`` and ``--heal``.

Each command runs in its own session, so that Ctrl-C reaches neither the command nor a member that it started.
Its output goes to a file, because such a member would keep a pipe open, and die when this tool closes it.
"""

import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from typing import IO, Protocol

import attrs
import trio

from rusd.base.words import last_lines
from rusd.isolation import caller_environment

from . import script_runner
from .preconditions import NEED_ADDRESSES

OUTPUT_BYTES = 16 * 1024
SCRIPT_BYTES = 1 << 20
SHOWN_LINES = 5
UNKNOWN = "unknown.invalid"
"""A placeholder for an unknown variable, chosen so that it matches no member, file or host."""
_WITH_DEFAULT = r"\$\{%s:?[-+=]"
_BEFORE_ASSIGNMENT = r"(?:^|[;&|(]|\b(?:do|else|env|export|local|readonly|then)\b)\s*"
_LOST = "was lost, because the process that ran it was killed"


@attrs.frozen
class Invocation:
    """The parameters and callbacks for one invocation of a fault.

    ``variables`` are the environment variables that identify the member.  ``hold`` waits for the duration of
    the fault.  ``on_line`` is called with each line of output.  If a command fails, ``on_problem`` is called
    with the reason and the last lines of its output.
    """

    variables: Mapping[str, str]
    hold: Callable[[], Awaitable[None]]
    on_line: Callable[[str], None]
    on_problem: Callable[[str, str], None]


class ExternalFault(Protocol):
    """A fault that needs no access to the cluster's processes."""

    @property
    def name(self) -> str: ...

    @property
    def needs(self) -> frozenset[str]:
        """The variables that must not be empty."""

    async def play(self, invocation: Invocation) -> None:
        """Start the fault, hold it, and end it.  The fault must end even if this call is cancelled."""


@attrs.frozen
class Scripts:
    """A pair of ``--break`` and ``--heal`` commands, each with a timeout of ``seconds``."""

    name: str
    breaking: str
    healing: str
    seconds: float
    grace: float = script_runner.GRACE_SECONDS
    """How long to wait for ``--break`` to finish if the process that supervises it was killed.

    For example, a script may run ``pkill python``.
    """

    @property
    def needs(self) -> frozenset[str]:
        """The environment variables used by the commands or by the scripts that they name."""
        texts = self._texts()
        return frozenset(name for name in NEED_ADDRESSES if any(_uses(text, name) for text in texts))

    def _texts(self) -> list[str]:
        """Return the source of each command and of the files that it names, without comment lines."""
        texts = ("\n".join([command, *_scripts_in(command)]) for command in (self.breaking, self.healing))
        return [re.sub(r"(?m)^\s*#.*", "", text) for text in texts]

    def _environment(self, invocation: Invocation) -> dict[str, str]:
        """Return the environment variables for the commands.

        A variable without a value is set to ``UNKNOWN``, because a command such as ``make`` can run scripts
        that the tool can't find, and those may use any variable.  It stays empty only if the commands allow
        for that, as in ``${NAME:-default}``.
        """
        text = "\n".join(self._texts())
        return caller_environment() | {
            name: value or ("" if re.search(_WITH_DEFAULT % name, text) else UNKNOWN)
            for name, value in invocation.variables.items()
        }

    async def play(self, invocation: Invocation) -> None:
        """Run both commands.  ``--heal`` always runs, but never before ``--break`` has finished.

        Cancellation doesn't stop ``--break``, because the remote half of an ``ssh`` or ``docker stop`` would
        keep running, and could break the member after it was healed.
        """
        await trio.lowlevel.checkpoint()
        with tempfile.TemporaryFile() as break_output, tempfile.TemporaryFile() as heal_output:
            outputs, problem = (break_output.fileno(), heal_output.fileno()), ""
            with trio.CancelScope(shield=True):
                process = await self._start(self.breaking, invocation, outputs)
            try:
                with trio.CancelScope(shield=True):
                    problem = await self._outcome(process, "was stopped")
                _report("--break", problem, invocation, break_output)
                if not problem:
                    await invocation.hold()
            finally:
                with trio.CancelScope(shield=True):
                    if problem == _LOST or process.returncode is not None:
                        await _close(process)
                        await trio.sleep(self.grace)
                        process = await self._start("true", invocation, outputs)
                        await self._outcome(process, "")
                    assert process.stdin is not None
                    await process.stdin.aclose()
                    problem = await self._outcome(
                        process, "was left running, because it may still start the member"
                    )
                    await _close(process)
                    _report("--heal", problem, invocation, heal_output)

    async def _start(self, breaking: str, invocation: Invocation, outputs: tuple[int, int]) -> trio.Process:
        """Start the process that runs the commands."""
        job = {
            "break": (breaking, outputs[0]),
            "heal": (self.healing, outputs[1]),
            "seconds": self.seconds,
            "environment": self._environment(invocation),
        }
        process = await trio.lowlevel.open_process(
            [sys.executable, "-I", "-S", script_runner.__file__],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=outputs[1],
            pass_fds=outputs,
            start_new_session=True,
        )
        assert process.stdin is not None
        with suppress(trio.BrokenResourceError):
            await process.stdin.send_all(f"{json.dumps(job)}\n".encode())
        return process

    async def _outcome(self, process: trio.Process, if_slow: str) -> str:
        """Wait for the next command to finish.  Return why it failed, or an empty string."""
        assert process.stdout is not None
        if not (line := await process.stdout.receive_some()):  # a pipe never splits a line this short
            return _LOST
        pid, status = json.loads(line)
        if status is None:
            return f"did not exit within {self.seconds:g} s (--script-timeout); process {pid} {if_slow}"
        if status < 0:
            return f"was killed by signal {-status}"
        return f"exited with status {status}" if status else ""


async def _close(process: trio.Process) -> None:
    assert process.stdio is not None
    await process.stdio.aclose()
    await process.wait()


def _report(flag: str, problem: str, invocation: Invocation, output: IO[bytes]) -> None:
    skipped = max(0, os.fstat(output.fileno()).st_size - OUTPUT_BYTES)
    text = os.pread(output.fileno(), OUTPUT_BYTES, skipped).decode(errors="replace")
    lines = text.splitlines()[bool(skipped) :]
    for line in lines:
        invocation.on_line(line)
    if problem:
        heading = f"{flag} with MEMBER={invocation.variables['MEMBER']} {problem}"
        invocation.on_problem(heading, "\n".join(last_lines(lines, SHOWN_LINES)))


def _uses(text: str, name: str) -> bool:
    """Return whether the script ``text`` depends on the environment variable ``name``.

    It does not if it sets the variable itself, or always provides a default, as in ``${NAME:-}``.
    """
    code = re.sub(_WITH_DEFAULT % name, "", text)
    is_read = re.search(rf"\$\{{?{name}\b|[\[({{]['\"]{name}['\"]", code)  # also os.environ["NAME"]
    is_set = re.search(rf"{_BEFORE_ASSIGNMENT}{name}=(?!\"?\$\{{?{name}\b)", code, re.MULTILINE)
    return bool(is_read and not is_set)


def _scripts_in(command: str) -> list[str]:
    """Return the contents of each text file that ``command`` names, by path or as a program on PATH."""
    texts = []
    for word in re.findall(r"[^\s;&|<>()'\"]+", os.path.expandvars(command)):
        path = shutil.which(word) or os.path.expanduser(word)
        with suppress(OSError, ValueError):
            if os.path.isfile(path) and 0 < os.path.getsize(path) < SCRIPT_BYTES:
                with open(path, "rb") as file:
                    texts.append(file.read().decode(errors="replace"))
    return [text for text in texts if "\0" not in text]
