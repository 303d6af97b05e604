"""The garbage collector that runs between event loop iterations."""

import ctypes
import gc
import platform
from collections.abc import Iterator

import pytest

from rusd.base.collector import HAS_GENERATIONS, Collector, release_memory
from rusd.environment.system.usage import process_usage
from tests.support.systems import needs_psutil


@pytest.fixture
def collector() -> Iterator[Collector]:
    """Python's garbage collector works as usual again after the test."""
    if not HAS_GENERATIONS:
        pytest.skip("this Python has no generations")
    collector = Collector()
    yield collector
    gc.enable()


def test_new_garbage_is_freed_and_survivors_are_never_checked_again(collector: Collector) -> None:
    gc.collect()
    kept = [[] for _ in range(5000)]
    for _ in range(2000):
        cycle: list[object] = []
        cycle.append(cycle)
    del cycle
    frozen = gc.get_freeze_count()
    collector.before_io_wait(0.0)
    assert gc.get_freeze_count() >= frozen + len(kept)
    assert gc.get_count()[0] < 1000
    assert gc.collect() < 2000  # the cycles are gone


def test_slices_are_collected_only_once_the_state_is_loaded(collector: Collector) -> None:
    before = gc.get_stats()[0]["collections"]
    collector.after_slice()
    collector.after_load()
    assert gc.get_stats()[0]["collections"] == before
    collector.after_slice()
    assert gc.get_stats()[0]["collections"] == before + 1


def test_nothing_is_collected_if_there_are_few_new_objects(collector: Collector) -> None:
    collector.collect()
    new = []
    collector.before_io_wait(0.0)
    # Not the count of frozen objects, which falls when another thread frees one.
    assert any(young is new for young in gc.get_objects(generation=0))


def test_few_new_objects_pile_up_while_as_many_old_ones_are_freed(collector: Collector) -> None:
    """Python's own count of new objects stays at 0 then."""
    old: list[list[int]] = [[] for _ in range(50_000)]
    collector.collect()
    new: list[list[int]] = []
    peak = 0

    while old:
        for _ in range(100):
            old.pop()
            new.append([])
        collector.before_io_wait(0)
        peak = max(peak, len(gc.get_objects(generation=0)))

    assert peak < 5000


def test_without_generations_python_decides_when_to_visit_the_heap(monkeypatch: pytest.MonkeyPatch) -> None:
    visits: list[str] = []
    for name in ("collect", "freeze", "get_objects"):
        monkeypatch.setattr(gc, name, lambda *_, name=name, **_named: visits.append(name))
    monkeypatch.setattr(gc, "get_count", lambda: (5000, 0, 0))
    gc.disable()  # as the command does while it starts

    collector = Collector(has_generations=False)
    for _ in range(100):
        collector.before_io_wait(0)
        collector.collect()

    assert gc.isenabled()
    assert visits == ["freeze"]


@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="other C libraries return memory by themselves")
@pytest.mark.skipif(not HAS_GENERATIONS, reason="the free-threaded build has an allocator of its own")
@needs_psutil
def test_memory_between_live_blocks_is_returned() -> None:
    def resident_bytes() -> int:
        return int(process_usage()["resident_memory_bytes"])

    blocks = [b"x" * size for size in [40_000] * 1000]
    kept = blocks[::10]
    blocks.clear()
    before = resident_bytes()
    release_memory()
    assert before - resident_bytes() > 200 * len(kept[0])


def test_releasing_memory_needs_no_glibc(monkeypatch: pytest.MonkeyPatch) -> None:
    opened: list[None] = []
    monkeypatch.setattr(ctypes, "CDLL", opened.append)  # its result has no malloc_trim
    release_memory()
    assert opened == [None]
