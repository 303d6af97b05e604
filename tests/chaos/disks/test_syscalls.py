"""A process's intercepted syncs can be delayed or made to fail, while its other calls work as usual."""

import errno
import fcntl
import select
import struct
import subprocess
import sys
from pathlib import Path

import pytest
import trio

from chaos.disks.syscalls import SyncInterceptor, available

PROGRAM = """
import os, sys, time
with open(sys.argv[1], "wb") as file:
    for _ in range(3):
        file.write(b"x")
        begun = time.monotonic()
        try:
            os.fdatasync(file.fileno())
        except OSError as error:
            print("failed", error.errno, flush=True)
        else:
            print("synced", int(1000 * (time.monotonic() - begun)), flush=True)
"""
PATIENCE = 120.0
RECEIVE, SEND = 0xC0502100, 0xC0182101


async def run_intercepted(interceptor: SyncInterceptor, *arguments: str, cwd: Path | None = None) -> str:
    """Run Python with ``interceptor`` until it exits successfully, and return its output."""
    command = [sys.executable, "-I", "-S", "-c", *arguments]
    with trio.fail_after(PATIENCE):
        process = await trio.lowlevel.open_process(
            command, stdout=subprocess.PIPE, cwd=cwd, preexec_fn=interceptor.prepare()
        )
        try:
            async with trio.open_nursery() as nursery, process.stdout:
                nursery.start_soon(interceptor.serve)
                output = b"".join([data async for data in process.stdout])
                assert await process.wait() == 0
        finally:
            process.kill()
    return output.decode()


async def run(interceptor: SyncInterceptor, path: Path) -> list[list[str]]:
    """Run ``PROGRAM``, and return the result of each sync."""
    return [line.split() for line in (await run_intercepted(interceptor, PROGRAM, str(path))).splitlines()]


@pytest.fixture(autouse=True)
def _possible() -> None:
    if not available():
        pytest.skip("no seccomp user notification here")


async def test_syncs_pass_when_nothing_is_wrong(tmp_path: Path) -> None:
    interceptor = SyncInterceptor()
    assert [word for word, _ in await run(interceptor, tmp_path / "file")] == ["synced"] * 3
    assert interceptor.held == 0


async def test_a_slow_disk_is_slow(tmp_path: Path) -> None:
    interceptor = SyncInterceptor()
    interceptor.delay = 0.05
    said = await run(interceptor, tmp_path / "file")
    assert all(word == "synced" and int(milliseconds) >= 50 for word, milliseconds in said)
    assert interceptor.held == 3


async def test_a_full_disk_fails_with_enospc(tmp_path: Path) -> None:
    interceptor = SyncInterceptor()
    interceptor.error = errno.ENOSPC
    assert await run(interceptor, tmp_path / "file") == [["failed", str(errno.ENOSPC)]] * 3


async def test_no_call_is_received_after_the_process_exits(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def ioctl(fd, request, argument, real=fcntl.ioctl):
        state = select.poll()
        state.register(fd, select.POLLIN)
        assert request != RECEIVE or state.poll(0) == [(fd, select.POLLIN)], "this blocks before Linux 6.11"
        return real(fd, request, argument)

    monkeypatch.setattr(fcntl, "ioctl", ioctl)
    assert len(await run(SyncInterceptor(), tmp_path / "file")) == 3


def test_a_kernel_that_cannot_let_a_call_continue_is_unsupported(monkeypatch: pytest.MonkeyPatch) -> None:
    def ioctl(fd, request, argument, real=fcntl.ioctl):
        if request == SEND and struct.unpack("QqiI", argument)[3]:  # Linux 5.0 to 5.4 support no flags
            raise OSError(errno.EINVAL, "Invalid argument")
        return real(fd, request, argument)

    monkeypatch.setattr(fcntl, "ioctl", ioctl)
    assert not available()


@pytest.mark.parametrize("call", ["fsync(fd)", "syncfs(fd)", "msync(0, 0, 4)"])
async def test_each_kind_of_sync_can_fail(call: str) -> None:
    interceptor = SyncInterceptor()
    interceptor.error = errno.EIO
    program = f"from ctypes import *; fd = 1; print(CDLL(None, use_errno=True).{call}, get_errno())"
    assert await run_intercepted(interceptor, program) == f"-1 {errno.EIO}\n"
