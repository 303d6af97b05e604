"""A power cut rolls back a real process's unsynced changes, and nothing else."""

import random
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from chaos.disks.power import SECTOR_BYTES, PageCache, PowerCutLoss
from chaos.disks.syscalls import SyncInterceptor, available
from tests.chaos.disks.test_syscalls import run_intercepted

pytestmark = pytest.mark.skipif(not available(), reason="no seccomp user notification here")

HELPERS = """
import os
def create(name, content, sync=True):
    fd = os.open(name, os.O_RDWR | os.O_CREAT)
    os.write(fd, content)
    if sync:
        os.fsync(fd)
    return fd
def sync_directory(name):
    os.fsync(os.open(name, os.O_RDONLY))
def libc():
    import ctypes
    return ctypes.CDLL(None)
def source():
    return os.open('../source', os.O_RDONLY)
"""
# Some calls go through libc, because a Python that was built for an old libc lacks them.
VECTORS = """
from ctypes import byref, c_char_p, c_long, c_size_t, c_void_p, cast
address = lambda data: cast(c_char_p(data), c_void_p).value
array = c_size_t * 2
RWF_DSYNC = 2
"""
OLD, NEW = b"old content", b"new content"


class Machine:
    """Runs one program after the other in the directory ``root``."""

    def __init__(self, root: Path) -> None:
        root.mkdir()
        (root.parent / "source").write_bytes(NEW)
        self.root = root
        self.cache = PageCache(root)

    async def run(self, program: str, error: int = 0) -> None:
        interceptor = SyncInterceptor(self.cache)
        interceptor.error = error
        await run_intercepted(interceptor, f"{HELPERS}\nOLD, NEW = {OLD}, {NEW}\n{program}", cwd=self.root)

    def cut(self, survival: float = 0.0) -> dict[str, bytes]:
        """Cut the power, and return the remaining files."""
        self.loss = self.cache.cut(random.Random(1), survival)
        files = (path for path in self.root.rglob("*") if path.is_file())
        return {str(path.relative_to(self.root)): path.read_bytes() for path in files}


@pytest.fixture
def machine(tmp_path: Path) -> Iterator[Machine]:
    machine = Machine(tmp_path / "data")
    yield machine
    machine.cache.close()


@pytest.mark.parametrize(
    ("program", "expected"),
    [
        ("create('a', OLD)", {"a": OLD}),
        ("os.makedirs('d/e'); create('d/e/a', OLD)", {"d/e/a": OLD}),
        ("create('a', NEW, sync=False)", {}),
        ("create('a', NEW, sync=False); sync_directory('.')", {"a": b""}),
        ("os.write(create('a', OLD), NEW)", {"a": OLD}),
        ("os.pwrite(create('a', OLD), NEW, 0)", {"a": OLD}),
        ("fd = create('a', OLD); os.pwrite(fd, NEW, 0); os.fdatasync(fd)", {"a": NEW}),
        ("create('a', OLD); os.write(os.open('a', os.O_WRONLY | os.O_APPEND), NEW)", {"a": OLD}),
        ("create('a', OLD); os.rename('a', 'b')", {"a": OLD}),
        ("create('a', OLD); os.rename('a', 'b'); sync_directory('.')", {"b": OLD}),
        ("create('a', OLD); create('b', NEW); os.rename('b', 'a')", {"a": OLD, "b": NEW}),
        ("create('a', OLD); os.remove('a')", {"a": OLD}),
        ("create('a', OLD); os.remove('a'); sync_directory('.')", {}),
        ("os.mkdir('d'); create('d/a', OLD); os.rename('d', 'e')", {"d/a": OLD}),
        ("os.mkdir('d'); create('d/a', OLD); os.remove('d/a'); os.rmdir('d')", {"d/a": OLD}),
        ("fd = create('a', OLD); os.ftruncate(fd, 3); os.pwrite(fd, NEW, 3)", {"a": OLD[:3]}),
    ],
)
async def test_only_what_was_synced_survives(
    program: str, expected: dict[str, bytes], machine: Machine
) -> None:
    await machine.run(program)
    assert machine.cut() == expected


async def test_unsynced_changes_can_survive(machine: Machine) -> None:
    await machine.run("os.write(create('a', OLD), NEW); os.rename('a', 'b')")
    assert machine.cut(survival=1.0) == {"b": OLD + NEW}
    assert machine.loss == PowerCutLoss(0, 0)
    assert machine.cut() == {"b": OLD + NEW}  # the surviving changes are now durable


async def test_a_write_is_torn_between_sectors(machine: Machine) -> None:
    await machine.run("os.pwrite(create('a', b'o' * 20_480), b'n' * 20_480, 0)")
    content = machine.cut(survival=0.5)["a"]
    sectors = [content[at : at + SECTOR_BYTES] for at in range(0, len(content), SECTOR_BYTES)]
    assert set(sectors) == {b"o" * SECTOR_BYTES, b"n" * SECTOR_BYTES}
    assert machine.loss.sectors == sectors.count(b"o" * SECTOR_BYTES)


async def test_neither_an_exit_nor_a_failed_sync_makes_data_durable(machine: Machine) -> None:
    await machine.run("os.write(create('a', OLD), NEW)")
    await machine.run("try: os.fsync(os.open('a', os.O_RDWR))\nexcept OSError: pass", error=5)
    assert machine.cut() == {"a": OLD}


async def test_files_outside_the_data_directory_are_left_alone(machine: Machine, tmp_path: Path) -> None:
    await machine.run("create('../data2', NEW, sync=False); os.symlink('../data2', 'link')")
    machine.cut()
    assert (tmp_path / "data2").read_bytes() == NEW


@pytest.mark.parametrize(
    "write",
    [
        "os.writev(fd, [NEW[:3], NEW[3:]])",
        "libc().pwritev(fd, array(address(NEW), len(NEW)), 1, 0)",
        "os.pwritev(fd, [NEW[:3], NEW[3:]], 0)",
        "libc().pwritev2(fd, array(address(NEW), len(NEW)), 1, c_long(-1), 0)",
        "os.sendfile(fd, source(), 0, 2**30)",
        "libc().copy_file_range(source(), None, fd, None, 2**30, 0)",
        "os.lseek(fd, 9000, 0); libc().copy_file_range(source(), None, fd, byref(c_long(0)), 99, 0)",
        "out, into = os.pipe(); os.write(into, NEW); os.splice(out, fd, 99)",
        "libc().fallocate(fd, 3, 0, 5)",
    ],
)
async def test_each_kind_of_overwrite_is_rolled_back(write: str, machine: Machine) -> None:
    await machine.run(f"{VECTORS}\nfd = create('a', OLD); os.lseek(fd, 0, 0); {write}")
    assert (machine.root / "a").read_bytes() != OLD
    assert machine.cut() == {"a": OLD}


@pytest.mark.parametrize(
    "sync",
    [
        "libc().syncfs(fd)",
        "import ctypes as c; l = libc(); l.mmap.restype = c.c_void_p;"
        " assert l.msync(c.c_void_p(l.mmap(None, 9, 1, 1, fd, 0)), 9, 4) == 0",
    ],
)
async def test_each_way_to_sync_makes_data_durable(sync: str, machine: Machine) -> None:
    await machine.run(f"fd = create('a', NEW, sync=False); {sync}")
    assert not machine.cache.obstacle
    assert machine.cut() == {"a": NEW}


@pytest.mark.parametrize(
    ("program", "reason"),
    [
        ("os.write(os.open('a', os.O_WRONLY | os.O_DSYNC), b'new')", "O_SYNC"),
        ("os.write(os.open('a', os.O_WRONLY | os.O_SYNC, dir_fd=os.open('.', 0)), b'new')", "O_SYNC"),
        (
            "fd = os.open('../source', os.O_RDWR | os.O_DSYNC); os.rename('../source', 'a');"
            " os.write(fd, NEW)",
            "O_SYNC",
        ),
        ("libc().pwritev2(fd, array(address(NEW), 3), 1, 0, RWF_DSYNC)", "RWF_DSYNC"),
        ("import mmap; mmap.mmap(fd, 0)[:3] = b'new'", "memory map"),
        ("libc().syscall(425, 0, 0); os.pwrite(fd, b'new', 0)", "io_uring"),
    ],
)
async def test_nothing_is_rolled_back_if_a_process_syncs_in_an_unsupported_way(
    program: str, reason: str, machine: Machine
) -> None:
    await machine.run(f"{VECTORS}\nfd = create('a', OLD, sync=False); {program}")
    assert reason in machine.cache.obstacle
    assert machine.cut() == {"a": NEW}


async def test_unsupported_calls_are_harmless_outside_the_data_directory(machine: Machine) -> None:
    await machine.run(
        "import mmap; mmap.mmap(os.open('../source', os.O_RDWR | os.O_SYNC), 0); mmap.mmap(-1, 9);"
        " mmap.mmap(create('a', OLD), 0, access=mmap.ACCESS_READ); create('b', NEW, sync=False)"
    )
    assert machine.cut() == {"a": OLD}


def test_nothing_is_rolled_back_if_the_filter_does_not_see_the_server(machine: Machine) -> None:
    (machine.root / "a").write_bytes(NEW)
    assert "no writes" in machine.cache.obstacle
    assert machine.cut() == {"a": NEW}


def test_a_program_that_cannot_be_executed_is_reported(machine: Machine) -> None:
    interceptor = SyncInterceptor(machine.cache)
    with pytest.raises(FileNotFoundError):
        subprocess.run([machine.root / "missing"], preexec_fn=interceptor.prepare(), check=False)
    interceptor.close()
