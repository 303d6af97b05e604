"""Syncs on the real disk, and on macOS with its system calls faked."""

import errno
import fcntl
import os
import sys
from contextlib import closing
from pathlib import Path

import attrs
import pytest

from rusd.environment import RealDisk

F_FULLFSYNC = 51


@attrs.define
class MacOS:
    """Records the syncs.  A full sync fails with the error number ``failure``, unless that is 0."""

    calls: list[str] = attrs.Factory(list)
    failure: int = 0

    def fcntl(self, _fd: int, command: int) -> None:
        assert command == F_FULLFSYNC
        self.calls.append("full")
        if self.failure:
            raise OSError(self.failure, os.strerror(self.failure))

    def fsync(self, _fd: int) -> None:
        self.calls.append("plain")


def sync_on(system: MacOS, what: str, folder: Path) -> None:
    disk = RealDisk()
    with closing(disk.open(str(folder / "file"), create=True)) as file, pytest.MonkeyPatch.context() as patch:
        patch.setattr(sys, "platform", "darwin")
        patch.setattr(fcntl, "F_FULLFSYNC", F_FULLFSYNC, raising=False)
        patch.setattr(fcntl, "fcntl", system.fcntl)
        patch.setattr(os, "fsync", system.fsync)
        if what == "file":
            file.sync()
        else:
            disk.sync_directory(str(folder))


@pytest.mark.parametrize("what", ["file", "directory"])
@pytest.mark.parametrize(("failure", "calls"), [(0, ["full"]), (errno.ENOTSUP, ["full", "plain"])])
def test_a_full_sync_is_used_if_the_file_system_supports_it(
    tmp_path: Path, what: str, failure: int, calls: list[str]
) -> None:
    system = MacOS(failure=failure)
    sync_on(system, what, tmp_path)
    assert system.calls == calls


@pytest.mark.parametrize("what", ["file", "directory"])
def test_a_full_sync_that_fails_is_not_replaced_by_a_weaker_one(tmp_path: Path, what: str) -> None:
    system = MacOS(failure=errno.EIO)
    with pytest.raises(OSError, match=os.strerror(errno.EIO)):
        sync_on(system, what, tmp_path)
    assert system.calls == ["full"]


@pytest.mark.parametrize("number", [errno.EINVAL, errno.EIO])
def test_a_failed_sync_names_the_call_and_the_folder(tmp_path: Path, monkeypatch, number: int) -> None:
    def fail(*_: int) -> None:
        raise OSError(number, os.strerror(number))

    for module, name in ((os, "fsync"), (os, "fdatasync"), (fcntl, "fcntl")):
        monkeypatch.setattr(module, name, fail, raising=False)
    disk = RealDisk()
    with closing(disk.open(str(tmp_path / "file"), create=True)) as file:
        for sync in (file.sync, lambda: disk.sync_directory(str(tmp_path))):
            with pytest.raises(OSError, match="cannot sync") as caught:
                sync()
            assert f"{tmp_path}: {os.strerror(number)}" in str(caught.value)
            assert ("local disk" in str(caught.value)) == (number == errno.EINVAL)
            assert caught.value.errno == number
