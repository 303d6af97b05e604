"""Stops the threads that are still spinning after a run.

For example, python-etcd3 has a daemon thread that reopens its watch in a tight loop until the client is
closed.  Each run would add one such thread, and the process would never be idle again.
"""

import ctypes
import dis
import sys
import threading
import time
import traceback
import warnings
from collections.abc import Collection
from types import FrameType

from rusd.environment.system import sleep
from rusd.explore.programs.functions import innermost_frame
from rusd.explore.waits import THREAD_END_SECONDS, THREAD_REACTION_SECONDS, THREAD_SAMPLE_SECONDS

_SHARED = frozenset(("anyio", "asyncio", "concurrent", "grpc", "rusd", "trio"))
"""Packages whose threads may be reused by later runs, or exit on their own."""

_INTERVALS = 4
_SAMPLES_PER_INTERVAL = 25
_MAX_INTERRUPTS = 100
_MAX_SAMPLES = 400
"""How many times to check for a safe moment to interrupt.

A time limit would allow too few checks on a busy machine.
"""


def interrupt(thread: threading.Thread) -> None:
    """Raise :class:`SystemExit` in ``thread`` when it next runs Python code.  Until then, it stays alive.

    If the exception lands in a finalizer, where Python discards it, it is raised again.
    """
    # The exception can arrive between opening a socket and entering the block that closes it.  That isn't the
    # program's fault, so it must not fail a test that treats warnings as errors.  pytest removes the filter
    # after the test.
    warnings.filterwarnings("ignore", "unclosed ", ResourceWarning)
    report = sys.unraisablehook
    dropped = threading.Event()

    def note_dropped(unraisable: sys.UnraisableHookArgs) -> None:
        if unraisable.exc_type is SystemExit and threading.current_thread() is thread:
            dropped.set()
        else:
            report(unraisable)

    sys.unraisablehook = note_dropped
    try:
        for _ in range(_MAX_INTERRUPTS):
            dropped.clear()
            _raise_in(thread)
            _wait_for_reaction(thread, dropped)
            if not dropped.is_set():
                return
    finally:
        sys.unraisablehook = report


def _wait_for_reaction(thread: threading.Thread, dropped: threading.Event) -> None:
    """Wait until the thread exits, discards the exception, or goes to sleep."""
    deadline, sample = time.monotonic() + THREAD_REACTION_SECONDS, None
    while thread.is_alive() and not dropped.is_set() and time.monotonic() < deadline:
        thread.join(THREAD_SAMPLE_SECONDS / 5)
        before, sample = sample, sleep.sample_thread(thread.native_id or 0)
        if sample is not None and sample == before:
            return


def _raise_in(thread: threading.Thread) -> None:
    """Raise :class:`SystemExit` in ``thread`` once it is outside grpcio.

    An exception inside grpcio can leave a lock held forever.  grpcio takes that lock in a finalizer, so the
    next garbage collection would block the server's thread.
    """
    target = ctypes.c_ulong(thread.ident or 0)
    for _ in range(_MAX_SAMPLES):
        frame = innermost_frame(target.value) if thread.is_alive() else None
        if frame is None:
            return
        package = frame.f_globals.get("__name__", "").partition(".")[0]
        is_waiting = (package, frame.f_code.co_name) == ("threading", "wait")
        if (package not in ("grpc", "threading") or is_waiting) and frame.f_globals is not globals():
            ctypes.pythonapi.PyThreadState_SetAsyncExc(target, ctypes.py_object(SystemExit))
            return
        time.sleep(THREAD_SAMPLE_SECONDS / 10)


def end_spinning_threads(before: Collection[threading.Thread]) -> None:
    """Stop the daemon threads that keep running after their server is gone, except those in ``before``."""
    new = [
        each for each in threading.enumerate() if each.daemon and each not in before and not _is_shared(each)
    ]
    spinning = _find_spinning(new) if sleep.HAS_EXACT_EVIDENCE else _find_moving(new)
    report = threading.excepthook  # pytest's hook also reports SystemExit
    threading.excepthook = lambda failure: None if failure.thread in spinning else report(failure)
    try:
        for thread in spinning:
            interrupt(thread)
            thread.join(THREAD_END_SECONDS)
    finally:
        threading.excepthook = report


def _find_spinning(threads: Collection[threading.Thread]) -> Collection[threading.Thread]:
    """Return the threads that were active in each of several sampling intervals."""
    samples = {thread: sleep.sample_thread(thread.native_id or 0) for thread in threads}
    for _ in range(_INTERVALS):
        if not samples:
            break
        time.sleep(THREAD_SAMPLE_SECONDS)
        now = {thread: sleep.sample_thread(thread.native_id or 0) for thread in samples if thread.is_alive()}
        samples = {
            thread: sample for thread, sample in now.items() if sample is None or sample != samples[thread]
        }
    return samples


def _find_moving(threads: Collection[threading.Thread]) -> Collection[threading.Thread]:
    """Like :func:`_find_spinning`, but samples Python frames, for systems without per-thread statistics."""
    for _ in range(_INTERVALS):
        if not threads:
            break
        instructions: dict[threading.Thread, set[tuple[FrameType, int]]] = {
            thread: set() for thread in threads
        }
        for _ in range(_SAMPLES_PER_INTERVAL):
            time.sleep(THREAD_SAMPLE_SECONDS / 5)
            for thread, seen in instructions.items():
                if frame := innermost_frame(thread.ident or 0):
                    seen.add((frame, frame.f_lasti))
        threads = [
            thread for thread, seen in instructions.items() if len(seen) > 1 or any(map(_is_loop, seen))
        ]
    return threads


def _is_loop(instruction: tuple[FrameType, int]) -> bool:
    """Return whether an instruction is a jump.  A thread can't be blocked at a jump."""
    frame, offset = instruction
    return "JUMP" in dis.opname[frame.f_code.co_code[offset]]


def _is_shared(thread: threading.Thread) -> bool:
    """Return whether a thread's entry point comes from one of the packages in ``_SHARED``."""
    innermost = innermost_frame(thread.ident or 0)
    frames = [frame for frame, _ in traceback.walk_stack(innermost)] if innermost else []
    packages = [frame.f_globals.get("__name__", "").partition(".")[0] for frame in reversed(frames)]
    return next((package in _SHARED for package in packages if package != "threading"), True)
