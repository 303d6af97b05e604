"""Writes the server's log to the destinations in ``--log-outputs``."""

import contextlib
import io
import os
import re
import stat
import sys
from collections.abc import Iterable
from types import TracebackType
from typing import BinaryIO, Self, TextIO
from urllib.parse import unquote

from rusd.environment.log_pipe import LogPipe
from rusd.environment.log_rotation import LogRotation, RotatingFile

_URL = r"(?s)(?:([A-Za-z][A-Za-z0-9+.-]*):)?(?://([^/?#]*))?([^?#]*)\??([^#]*)#?(.*)"
_FLUSH_SECONDS = 0.5
_BAD_ESCAPE = r"%(?![0-9A-Fa-f]{2}).{0,2}"


def path_of(output: str) -> str:
    """Convert an item of ``--log-outputs`` to a file path, ``stderr`` or ``stdout``.

    etcd parses everything except an absolute path as a URL, so ``a%20b`` is the file ``a b``.  A relative
    path that etcd rejects, such as ``12:30#1.log``, is used literally.  Raises :class:`ValueError` with
    etcd's message if a URL doesn't refer to a local file.
    """
    if output in ("default", "stderr"):
        return "stderr"
    parts = re.fullmatch(_URL, output)
    assert parts is not None
    scheme, authority, path, query, fragment = parts.groups("")
    bad_escape = re.search(_BAD_ESCAPE, path)
    scheme = scheme.lower()
    is_url = scheme == "file" or (scheme and output[len(scheme) + 1 :].startswith("/"))
    if not is_url and (output.startswith("/") or path != output or bad_escape):
        return output
    if bad_escape:
        raise ValueError(
            f'can\'t parse "{output}" as a URL: parse "{output}": invalid URL escape "{bad_escape[0]}"'
        )
    if is_url and scheme != "file":
        raise ValueError(f'no sink found for scheme "{scheme}"')
    host, port = re.split(r":(?=\d*$)|$", authority, maxsplit=1)
    for is_wrong, problem in (
        ("@" in authority, "user and password not allowed with file URLs"),
        (fragment, "fragments not allowed with file URLs"),
        (query, "query parameters not allowed with file URLs"),
        (port, "ports not allowed with file URLs"),
        (host not in ("", "localhost"), "file URLs must leave host empty or use localhost"),
    ):
        if is_wrong:
            raise ValueError(f"{problem}: got {output}")
    if is_url and not path.startswith("/"):
        raise ValueError("open : no such file or directory")
    if "%00" in path:
        raise ValueError(f"open {path}: invalid argument")
    return unquote(path, errors="surrogateescape")


class LogOutputs:
    """Writes each line to all of etcd's ``--log-outputs``, in UTF-8.

    An output is ``stderr`` (also called ``default``), ``stdout``, or a file's path or ``file:`` URL.  Files
    are created if necessary, and appended to, so a tool like logrotate may truncate them.  If ``rotation`` is
    given, a new file is started when the current one is full.  As in etcd, ``/dev/null`` silences all
    outputs.  If a pipe's reader falls more than 1 MiB behind, lines are dropped.

    Raises :class:`OSError` if a file can't be opened, and :class:`ValueError` for a bad URL.  Use it as a
    context manager, or call :meth:`close`, to close the files.
    """

    def __init__(self, outputs: Iterable[str] = ("default",), rotation: LogRotation | None = None) -> None:
        given = set(outputs)
        names = set() if "/dev/null" in given else {path_of(output) for output in given}
        self._streams = sorted(names & {"stderr", "stdout"})
        self._files: list[BinaryIO | RotatingFile] = []
        self._pipes: dict[int, LogPipe] = {}  # by descriptor
        try:
            for path in sorted(names - {"stderr", "stdout"}):
                # Unbuffered, so that each line is a single write and nothing piles up when the disk is full.
                self._files.append(
                    RotatingFile(path, rotation) if rotation else open(path, "ab", buffering=0)  # noqa: SIM115
                )
        except OSError:
            self.close()
            raise

    def write(self, line: str) -> None:
        """Write one line.  Errors are ignored, because a full disk must not stop the server."""
        for name in self._streams:
            with contextlib.suppress(OSError, ValueError):  # ValueError: the stream is closed
                stream = getattr(sys, name)  # looked up each time, because tests replace it
                if (pipe := self._pipe_of(stream)) is not None:
                    pipe.write(line.encode("utf-8") + b"\n")
                else:
                    _write_utf8(stream, line + "\n")
        for file in self._files:
            with contextlib.suppress(OSError, ValueError):
                (self._pipe_of(file) or file).write(line.encode("utf-8") + b"\n")

    def _pipe_of(self, output: object) -> LogPipe | None:
        """Return a non-blocking writer for ``output``, or None if it is a regular file or is in memory."""
        if not isinstance(output, io.TextIOWrapper | io.FileIO):
            return None
        try:
            descriptor = output.fileno()
        except io.UnsupportedOperation:
            return None
        if stat.S_ISREG(os.fstat(descriptor).st_mode):
            return None
        if descriptor not in self._pipes:
            self._pipes[descriptor] = LogPipe(descriptor)
        return self._pipes[descriptor]

    def take_dropped(self) -> int:
        """Return how many lines were dropped because a pipe's reader was too slow.  Each line is reported
        once, when that reader has caught up.
        """
        return sum(pipe.take_dropped() for pipe in list(self._pipes.values()))

    def close(self) -> None:
        """Give slow readers half a second to read the remaining lines, then close the files."""
        for pipe in self._pipes.values():
            pipe.flush(_FLUSH_SECONDS)
        for file in self._files:
            file.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()


def _write_utf8(stream: TextIO, text: str) -> None:
    """Write ``text`` as UTF-8, regardless of the locale.

    In an ASCII locale, Python would write escapes such as ``\\xeb``, which are invalid in JSON.
    """
    if text.isascii() or not hasattr(stream, "buffer"):
        stream.write(text)
    else:
        stream.flush()
        stream.buffer.write(text.encode("utf-8"))
    stream.flush()
