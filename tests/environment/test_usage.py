"""How much memory the process may use."""

import mmap
import resource
import sys

import psutil
import pytest

from rusd.environment.system.usage import resident_memory, usable_memory

V1 = "5:cpu,cpuacct:/other\n4:memory:/pods/a\n0::/\n"
V2 = "0::/pods/a\n"


@pytest.fixture(autouse=True)
def unlimited_address_space(monkeypatch):
    monkeypatch.setattr(resource, "getrlimit", lambda _kind: (resource.RLIM_INFINITY,) * 2)


def usable_with(root, cgroups, files):
    paths = {root / "sys/fs/cgroup" / name: text for name, text in files.items()}
    for path, text in {root / "proc/self/cgroup": cgroups, **paths}.items():
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
    return usable_memory(str(root))


@pytest.mark.parametrize(
    ("cgroups", "files"),
    [
        (V2, {"pods/a/memory.max": "1000\n", "pods/memory.max": "2000\n"}),
        (V2, {"pods/a/memory.max": "max\n", "pods/memory.max": "1000\n"}),
        (V2, {"memory.max": "1000\n", "pods/b/memory.max": "5\n"}),
        (V1, {"memory/pods/a/memory.limit_in_bytes": "1000\n", "memory/other/memory.limit_in_bytes": "5\n"}),
        (V1, {"memory/memory.limit_in_bytes": "1000\n"}),
    ],
    ids=["v2", "v2 parent", "v2 container", "v1", "v1 container"],
)
def test_the_lowest_limit_of_the_cgroup_and_its_ancestors_applies(tmp_path, cgroups, files):
    assert usable_with(tmp_path, cgroups, files) == 1000


def test_the_physical_memory_applies_if_there_is_no_lower_limit(tmp_path):
    physical = psutil.virtual_memory().total
    assert usable_memory(str(tmp_path)) == physical
    assert usable_with(tmp_path, V1, {"memory/memory.limit_in_bytes": "9223372036854771712\n"}) == physical


def test_a_limit_on_the_address_space_applies(tmp_path, monkeypatch):
    monkeypatch.setattr(resource, "getrlimit", {resource.RLIMIT_AS: (1000, 2000)}.get)
    assert usable_memory(str(tmp_path)) == 1000


@pytest.mark.skipif(sys.platform != "linux", reason="needs Linux")
def test_the_resident_memory_grows_with_the_pages_that_are_written() -> None:
    with mmap.mmap(-1, 32 << 20) as pages:
        before = resident_memory()
        pages[::4096] = bytes(len(pages) // 4096)
        assert 24 << 20 < resident_memory() - before < 40 << 20
