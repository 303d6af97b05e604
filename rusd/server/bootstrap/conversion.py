"""Converts an etcd data directory in place when rusd is started on it.

:mod:`rusd.etcd_files.stopped` describes which members can be converted.  For any other member, the server
refuses to start and changes nothing.

1. etcd's files are locked and read.
2. A marker file is created in the log directory.  Its name ends with ``.wal``, so if etcd is started
   mid-conversion, it fails instead of bootstrapping an empty cluster.  A second marker in ``member/snap``
   stops rusd if it is restarted without its ``--wal-dir``.
3. etcd's files are moved to ``member/before-rusd``, which becomes a valid etcd data directory.  The database
   is moved last.
4. rusd's snapshot is written, and then its log.  Writing the log commits the conversion.
5. The markers are removed.

Each step is durable before the next begins.  If the server finds a marker but no rusd log at startup, it
moves everything back and starts over.  etcd's files are only ever renamed, so a crash loses nothing.

If ``before-rusd`` already holds files from an earlier conversion, the next backup is ``before-rusd.2``, and
so on.  The marker's name includes the same number.  A script that repeatedly restores the same fixture would
fill the disk, so the new backup is deleted at the end if it is identical to an earlier one.
"""

import contextlib
import itertools
import os
import posixpath
import shlex
import stat
from collections.abc import Iterator
from typing import NamedTuple

from rusd.base.sizes import SIZES, Sizes
from rusd.environment import RealDisk
from rusd.etcd_files.bbolt import Database, DatabaseError
from rusd.etcd_files.database import map_database
from rusd.etcd_files.errors import RefusedError
from rusd.etcd_files.locks import locked
from rusd.etcd_files.log import log_files
from rusd.etcd_files.stopped import StoppedMember, read_member
from rusd.member.storage import FormatError, MissingLogError, StorageError
from rusd.member.storage.batch import MAGIC_NAME
from rusd.member.storage.datadir import CONVERSION_MARK, KEPT_DIRECTORY, conversion_mark, make_durably
from rusd.member.storage.recovery import is_own_log
from rusd.server.bootstrap.creating import continue_member
lazy from rusd.base.logs import Logger
lazy from rusd.environment import Disk

_DATABASE = "db"
_BLOCK_BYTES = 1 << 20


class _Backup(NamedTuple):
    """The backup directories for etcd's files.  ``number`` is their name suffix: "", ".2", ".3", …"""

    number: str
    path: str
    snapshots: str
    logs: str

    @property
    def mark(self) -> str:
        return CONVERSION_MARK.replace(".", f"{self.number}.")


class Conversion:
    """Converts the data directory ``path`` from etcd's format to rusd's.

    ``wal_directory`` is the value of ``--wal-dir``, or "".
    """

    def __init__(self, disk: Disk, path: str, wal_directory: str, log: Logger) -> None:
        self._disk = disk
        self._path = path
        self._wal_directory = wal_directory
        self._log = log
        self._member = posixpath.join(path, "member")
        self._snapshots = f"{self._member}/snap"
        self._logs = wal_directory or f"{self._member}/wal"
        # Files can't be renamed across file systems.
        self._has_separate_log = bool(wal_directory) or self._are_on_two_disks(self._member, self._logs)

    def run(self, *, force_new_cluster: bool = False, sizes: Sizes = SIZES) -> StoppedMember | None:
        """Convert the directory, or complete an interrupted conversion.

        If ``force_new_cluster`` is true, all other members are removed.  Returns the member if this call has
        converted it, so that the caller needn't load its keys again.  Raises
        :class:`~rusd.member.storage.StorageError` and :class:`OSError`.
        """
        busy = "another process is using it; stop that process first"
        member = None
        try:
            backup = self._choose_backup()
            # Hold the locks throughout, because another rusd may be converting the same directory.
            with locked(self._disk, self._files_to_lock(backup)):
                if self._has_own_log() and not self._is_marked():
                    return None
                if backup != self._choose_backup():
                    raise self._refusal(busy)
                if not self._has_own_log():
                    member = self._convert(backup, sizes, force_new_cluster=force_new_cluster)
                self._remove_marks()
                backup = self._without_duplicate(backup)
        except BlockingIOError as error:
            raise self._refusal(busy) from error
        except (RefusedError, DatabaseError) as error:
            raise self._refusal(str(error)) from error
        etcd_command = ["etcd", f"--data-dir={backup.path}"]
        if self._has_separate_log:
            etcd_command.append(f"--wal-dir={backup.logs}")
        self._log.warn(
            "converted etcd's data directory",
            data_dir=self._path,
            etcd_files=backup.path,
            back_to_etcd_if_single=shlex.join(["rusdutl", "migrate", *self._own_flags(), "--output-dir=NEW"]),
            back_to_etcd_without_later_writes=shlex.join(etcd_command),
        )
        return member

    def _convert(self, backup: _Backup, sizes: Sizes, *, force_new_cluster: bool) -> StoppedMember:
        disk = self._disk
        if self._is_marked():
            self._log.info("undoing an interrupted conversion", data_dir=self._path)
            self._undo(backup)
        if not disk.exists(f"{self._snapshots}/{_DATABASE}"):
            raise MissingLogError(
                f"{self._logs}: the log of this member is missing; put it back, or pass its directory as "
                "--wal-dir"
            )
        if any(self._is_rusd_file(f"{self._logs}/{name}") for name in log_files(disk, self._logs)):
            raise RefusedError(
                f"it also contains rusd's files; empty {self._snapshots} and {self._logs} before you copy "
                "etcd's files there"
            )
        with self._open_database() as database:
            member = read_member(
                database,
                disk,
                self._logs,
                snapshots=self._snapshots,
                force_new_cluster=force_new_cluster,
                sizes=sizes,
            )
        self._log.info("converting etcd's data directory", data_dir=self._path)
        for warning in member.warnings:
            self._log.warn(warning)
        try:
            self._move_to_backup(backup)
            continue_member(self._path, member, wal_directory=self._wal_directory or None, disk=disk)
        except OSError, StorageError:
            # For example, the disk is full.  If the rollback fails too, it is retried at the next startup.
            with contextlib.suppress(OSError, RefusedError):
                if self._is_marked() and not self._has_own_log():
                    self._undo(backup)
            raise
        return member

    def _move_to_backup(self, backup: _Backup) -> None:
        disk = self._disk
        for directory in (backup.snapshots, backup.logs):
            make_durably(disk, directory)
        if isinstance(disk, RealDisk):
            self._copy_owners(backup)
        for directory in (self._logs, self._snapshots):
            if not conversion_mark(disk, directory):
                with contextlib.closing(disk.open(f"{directory}/{backup.mark}", create=True)) as mark:
                    mark.sync()
            disk.sync_directory(directory)
        # Move the oldest files first, so that the remaining log always has the newest entries.
        for name in log_files(disk, self._logs):
            self._move(name, self._logs, backup.logs)
        for name in sorted(self._names(self._snapshots), key=_DATABASE.__eq__):
            self._move(name, self._snapshots, backup.snapshots)

    def _copy_owners(self, backup: _Backup) -> None:
        """Copy the original directories' owner and mode to the backup, so that etcd's user can use it."""
        models = {
            backup.path: self._member,
            posixpath.dirname(backup.snapshots): self._member,
            backup.snapshots: self._snapshots,
            backup.logs: self._logs,
        }
        if any(map(os.path.islink, models)):  # root must not give away a symlink's target
            return
        for directory, model in models.items():
            status = os.stat(model)
            for user in (status.st_uid, -1):  # only root can change the user; others may change the group
                with contextlib.suppress(OSError):
                    os.chown(directory, user, status.st_gid, follow_symlinks=False)
            with contextlib.suppress(OSError):
                os.chmod(directory, stat.S_IMODE(status.st_mode) | stat.S_IRWXU)

    def _undo(self, backup: _Backup) -> None:
        """Move etcd's files back, in reverse order."""
        disk = self._disk
        names = self._names(backup.snapshots)
        if _DATABASE in names:  # then all of etcd's files have moved, and these are rusd's
            if disk.exists(f"{self._snapshots}/{_DATABASE}") and log_files(disk, self._logs):
                raise RefusedError(
                    "different etcd files were put there during a conversion; to use them, delete "
                    f"{self._logs}/{backup.mark}"
                )
            for name in self._names(self._snapshots):
                disk.remove(f"{self._snapshots}/{name}")
            disk.sync_directory(self._snapshots)
        for name in sorted(names, key=_DATABASE.__ne__):
            self._move(name, backup.snapshots, self._snapshots)
        for name in reversed(log_files(disk, backup.logs)):
            self._move(name, backup.logs, self._logs)
        self._remove_marks()

    def _move(self, name: str, source: str, target: str) -> None:
        if self._disk.exists(f"{target}/{name}"):
            raise RefusedError(f"both {source} and {target} have a file {name}; move one of them away")
        self._disk.rename(f"{source}/{name}", f"{target}/{name}")
        self._disk.sync_directory(target)
        self._disk.sync_directory(source)

    def _remove_marks(self) -> None:
        # A process that was killed may have left renames that aren't durable yet.
        for directory in (self._snapshots, self._logs):
            self._disk.sync_directory(directory)
        for directory in (self._snapshots, self._logs):
            if name := conversion_mark(self._disk, directory):
                self._disk.remove(f"{directory}/{name}")
                self._disk.sync_directory(directory)

    def _all_backups(self) -> Iterator[_Backup]:
        """Yield the backup locations ``before-rusd``, ``before-rusd.2``, and so on, forever."""
        for number in itertools.chain([""], (f".{count}" for count in itertools.count(2))):
            yield self._backup(number)

    def _backup(self, number: str) -> _Backup:
        name = KEPT_DIRECTORY + number
        path = f"{self._member}/{name}"
        logs = posixpath.join(self._logs, name) if self._has_separate_log else f"{path}/member/wal"
        return _Backup(number, path, f"{path}/member/snap", logs)

    def _choose_backup(self) -> _Backup:
        """Return the backup location of an interrupted conversion, falling back to the first empty one."""
        if mark := conversion_mark(self._disk, self._logs):
            return self._backup(posixpath.splitext(mark.removesuffix(".wal"))[1])
        return next(backup for backup in self._all_backups() if not self._files(backup))

    def _without_duplicate(self, backup: _Backup) -> _Backup:
        """Delete ``backup`` if an identical earlier one exists.  Return the backup that remains."""
        files = self._files(backup)
        with contextlib.suppress(OSError):  # for example, an earlier one belongs to another user
            for earlier in self._all_backups():
                if earlier == backup or not (others := self._files(earlier)):
                    break
                if list(others) == list(files) and all(
                    map(self._are_equal, files.values(), others.values(), strict=False)
                ):
                    self._delete(backup)
                    return earlier
        return backup

    def _delete(self, backup: _Backup) -> None:
        with contextlib.suppress(OSError):
            for path in self._files(backup).values():
                self._disk.remove(path)
            if isinstance(self._disk, RealDisk):
                for directory in (
                    backup.logs,
                    backup.snapshots,
                    posixpath.dirname(backup.snapshots),
                    backup.path,
                ):
                    os.rmdir(directory)

    def _files(self, backup: _Backup) -> dict[str, str]:
        """Return the paths of the files in ``backup``, by name."""
        return {
            name: f"{each}/{name}" for each in (backup.snapshots, backup.logs) for name in self._names(each)
        }

    def _are_equal(self, first: str, second: str) -> bool:
        disk = self._disk
        with contextlib.closing(disk.open(first)) as one, contextlib.closing(disk.open(second)) as other:
            return one.size() == other.size() and all(
                one.read_at(offset, _BLOCK_BYTES) == other.read_at(offset, _BLOCK_BYTES)
                for offset in range(0, one.size(), _BLOCK_BYTES)
            )

    def _files_to_lock(self, backup: _Backup) -> list[str]:
        """Return etcd's files, wherever an interrupted conversion has left them."""
        disk = self._disk
        databases = (f"{directory}/{_DATABASE}" for directory in (self._snapshots, backup.snapshots))
        logs = (f"{each}/{name}" for each in (self._logs, backup.logs) for name in log_files(disk, each))
        return [*filter(disk.exists, databases), *logs]

    @contextlib.contextmanager
    def _open_database(self) -> Iterator[Database]:
        path = f"{self._snapshots}/{_DATABASE}"
        if isinstance(self._disk, RealDisk):
            with open(path, "rb") as real_file, map_database(real_file, path) as data:
                yield Database(data)
        else:
            with contextlib.closing(self._disk.open(path)) as file:
                yield Database(file.read_at(0, file.size()))

    def _has_own_log(self) -> bool:
        return self._disk.exists(self._logs) and is_own_log(self._disk, self._logs)

    def _is_rusd_file(self, path: str) -> bool:
        with contextlib.closing(self._disk.open(path)) as file:
            return file.read_at(0, len(MAGIC_NAME)) == MAGIC_NAME

    def _is_marked(self) -> bool:
        return bool(conversion_mark(self._disk, self._logs))

    def _names(self, directory: str) -> list[str]:
        """List ``directory``, excluding the conversion marker."""
        mark = conversion_mark(self._disk, directory)
        names = self._disk.list_directory(directory) if self._disk.exists(directory) else []
        return [name for name in names if name != mark]

    def _are_on_two_disks(self, first: str, second: str) -> bool:
        is_real = isinstance(self._disk, RealDisk) and os.path.exists(second)
        return is_real and os.stat(first).st_dev != os.stat(second).st_dev

    def _own_flags(self) -> list[str]:
        return [f"--data-dir={self._path}", *([f"--wal-dir={self._logs}"] if self._wal_directory else [])]

    def _refusal(self, reason: str) -> FormatError:
        return FormatError(
            f"{self._path}: this data directory belongs to etcd, and can't be converted: {reason}"
        )
