"""Run the user's application against the cluster while faults are injected."""

import contextlib
import re
import signal
import subprocess
from collections import deque
from collections.abc import Callable, Mapping

import trio

from rusd.base.words import counted, cut
from rusd.testing.commands import ProcessTree

from ..history import Output, Recorder

STOP_SECONDS = 5.0
DRAIN_SECONDS = 1.0
POLL_SECONDS = 0.05
LINE_BYTES = 64 * 1024
"""Output lines longer than this are split."""
TERMINATED = "was still running when the time ran out"

OnLine = Callable[[str, bool], None]
"""A callback that receives each line of the command's output, and whether it came from stderr."""

_ESCAPES = re.compile(r"\x1b\[[0-?]*[ -/]*[@-~]|[\x00-\x08\x0b-\x1f\x7f]")


async def play_application(
    command: str, variables: Mapping[str, str], seconds: float, on_line: OnLine | None = None
) -> str:
    """Run a shell command with additional environment ``variables``, for at most ``seconds``.

    Its output goes to ``on_line`` if given, and to the terminal otherwise.  Returns a description of the
    failure, or an empty string if the exit status was 0.
    """
    with contextlib.closing(ProcessTree()) as process_tree:
        process_tree.guard()
        return await _play(process_tree, command, variables, seconds, on_line)


async def _play(
    process_tree: ProcessTree,
    command: str,
    variables: Mapping[str, str],
    seconds: float,
    on_line: Callable[[str, bool], None] | None,
) -> str:
    pipe = None if on_line is None else subprocess.PIPE
    process = await trio.lowlevel.open_process(
        command, shell=True, stdout=pipe, stderr=pipe, **process_tree.options(variables)
    )
    process_tree.adopt(process.pid)
    status = None
    async with trio.open_nursery() as readers:
        for stream in (process.stdout, process.stderr):
            if stream is not None and on_line is not None:
                is_error = stream is process.stderr
                readers.start_soon(_read_lines, stream, is_error, on_line, name="output of the command")
        try:
            with trio.move_on_after(seconds):
                status = await process.wait()
        finally:
            with trio.CancelScope(shield=True):
                await _stop(process, process_tree)
        # Another user's process may keep the pipes open.
        readers.cancel_scope.deadline = trio.current_time() + DRAIN_SECONDS
    if status is None:
        return TERMINATED
    if status < 0:
        return f"was killed by signal {-status}"
    return f"exited with status {status}" if status else ""


async def _read_lines(stream: trio.abc.ReceiveStream, is_error: bool, on_line: OnLine) -> None:
    rest = b""
    try:
        async with stream:
            async for data in stream:
                *lines, rest = (rest + data).split(b"\n")
                if len(rest) >= LINE_BYTES:
                    lines, rest = [*lines, rest], b""
                for line in lines:
                    on_line(line.decode(errors="replace"), is_error)
    finally:
        if rest:
            on_line(rest.decode(errors="replace"), is_error)


async def _stop(process: trio.Process, process_tree: ProcessTree) -> None:
    """Terminate all processes that the command started, and kill any that survive."""
    process_tree.send(signal.SIGTERM)
    with trio.move_on_after(STOP_SECONDS):
        await process.wait()
        # A shell exits immediately, but the program that it started may take longer.
        while await trio.to_thread.run_sync(process_tree.send, 0):
            await trio.sleep(POLL_SECONDS)
    await trio.to_thread.run_sync(process_tree.kill)
    with trio.move_on_after(STOP_SECONDS):
        await process.wait()


class Transcript:
    """Records the beginning and the end of a command's output in the history.

    It keeps the first ``max_lines`` lines and the last ``max_lines`` lines, each truncated to ``width``
    characters.
    """

    def __init__(self, recorder: Recorder, max_lines: int = 1000, width: int = 1000) -> None:
        self._recorder = recorder
        self._max_lines = max_lines
        self._width = width
        self._count = 0
        self._last: deque[Output] = deque(maxlen=max_lines)

    def add(self, line: str) -> None:
        """Record ``line`` as a terminal would show it, but without colours."""
        text = _ESCAPES.sub("", line.rstrip("\r").rpartition("\r")[2])
        output = Output(self._recorder.now(), cut(text, self._width))
        self._count += 1
        if self._count <= self._max_lines:
            self._recorder.add(output)
        else:
            self._last.append(output)

    def close(self) -> None:
        """Record the last lines."""
        if (left_out := self._count - 2 * self._max_lines) > 0:
            self._recorder.add(
                Output(self._last[0].at, f"… {counted(left_out, 'more line')} in output.log …")
            )
        for output in self._last:
            self._recorder.add(output)
