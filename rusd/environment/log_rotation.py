"""Log rotation, for ``--enable-log-rotation``.

A full file is renamed, and a new one is started.  For example, ``etcd.log`` is renamed to
``etcd-2026-01-02T15-04-05.000.log``.  File names and options match lumberjack, the library that etcd uses.
"""

import contextlib
import gzip
import os
import re
import shutil
import threading
from datetime import UTC, datetime, timedelta
from typing import BinaryIO

import attrs

_TIME_FORMAT = "%Y-%m-%dT%H-%M-%S"
_TIME = r"(\d{4}-\d\d-\d\dT\d\d-\d\d-\d\d)\.\d{3}"

_cleaning = threading.Lock()
"""Held while old files are compressed and deleted.

The lock is process-wide, because a log can be closed and reopened while its cleanup thread is still running.
"""


@attrs.frozen
class LogRotation:
    """When to start a new log file, and how long to keep the old ones: ``--log-rotation-config-json``.

    ``maxsize`` is in megabytes of 1024 * 1024 bytes; 0 means 100.  ``maxage`` is in days, and ``maxbackups``
    is a number of files; 0 means no limit.  If ``localtime`` is true, file names use local time instead of
    UTC.  If ``compress`` is true, old files are gzipped.
    """

    maxsize: int = 0
    maxage: int = 0
    maxbackups: int = 0
    localtime: bool = False
    compress: bool = False

    @property
    def file_bytes(self) -> int:
        """The size in bytes at which the file is rotated."""
        return (self.maxsize or 100) * 1024 * 1024


class RotatingFile:
    """A log file that is replaced by a new one when it is full.

    The directory is created if necessary.  Old files are compressed and deleted in a thread, because that can
    be slow.  Raises :class:`OSError` if the file can't be opened.
    """

    def __init__(self, path: str, rotation: LogRotation) -> None:
        self._path = path
        self._rotation = rotation
        self._limit = rotation.file_bytes
        self._file = self._open()
        self._size = os.fstat(self._file.fileno()).st_size

    def write(self, data: bytes) -> None:
        """Append one line.  Raises :class:`OSError`."""
        if self._size and self._size + len(data) > self._limit:
            # If a new file can't be opened, keep using the old one, and retry on the next write.
            with contextlib.suppress(OSError):
                self._rotate()
        self._file.write(data)
        self._size += len(data)

    def close(self) -> None:
        """Close the file.

        This doesn't wait until old files are compressed and deleted, because the event loop may call it.  If
        the process exits first, they are compressed and deleted after the next rotation.
        """
        self._file.close()

    def _open(self) -> BinaryIO:
        folder = os.path.dirname(self._path)
        if folder and not os.path.exists(folder):
            os.makedirs(folder, mode=0o755, exist_ok=True)
        # Unbuffered, so that each line is a single write and nothing piles up when the disk is full.
        return open(self._path, "ab", buffering=0)

    def _rotate(self) -> None:
        now = self._now()
        while os.path.exists(old := self._old_path(now)):
            now += timedelta(milliseconds=1)
        with contextlib.suppress(FileNotFoundError):  # a user or a failed rotation moved the file
            os.rename(self._path, old)
        full, self._file = self._file, self._open()
        self._size = 0
        full.close()
        if self._rotation.compress or self._rotation.maxage or self._rotation.maxbackups:
            with contextlib.suppress(RuntimeError):  # no thread can be started now
                threading.Thread(target=self._clean_up, name="log rotation", daemon=True).start()

    def _now(self) -> datetime:
        return datetime.now().astimezone() if self._rotation.localtime else datetime.now(UTC)

    def _old_path(self, time: datetime) -> str:
        stem, extension = os.path.splitext(self._path)
        return f"{stem}-{time:{_TIME_FORMAT}}.{time.microsecond // 1000:03}{extension}"

    def _clean_up(self) -> None:
        """Delete and compress old files.  Anything that fails is retried after the next rotation."""
        with _cleaning, contextlib.suppress(OSError):
            old = self._old_files()
            keep = old[: self._rotation.maxbackups or None]
            if self._rotation.maxage:
                oldest = self._now() - timedelta(days=self._rotation.maxage)
                keep = [path for path in keep if self._time(path) >= f"{oldest:{_TIME_FORMAT}}"]
            for path in old:
                if path not in keep:
                    os.remove(path)
                elif self._rotation.compress and not path.endswith(".gz"):
                    _compress(path)

    def _old_files(self) -> list[str]:
        """Return the paths of the old files, newest first."""
        folder = os.path.dirname(self._path)
        paths = [os.path.join(folder, name) for name in os.listdir(folder or ".")]
        return sorted((path for path in paths if self._time(path)), reverse=True)

    def _time(self, path: str) -> str:
        """Return the timestamp in a rotated file's name, or "" if ``path`` is not a rotated log file."""
        stem, extension = os.path.splitext(self._path)
        match = re.fullmatch(f"{re.escape(stem)}-{_TIME}{re.escape(extension)}(\\.gz)?", path)
        return match[1] if match else ""


def _compress(path: str) -> None:
    temporary = f"{path}.gz.tmp"
    with open(path, "rb") as source, gzip.open(temporary, "wb") as target:
        shutil.copyfileobj(source, target)
    os.rename(temporary, f"{path}.gz")
    os.remove(path)
