"""Run Python's garbage collector in short steps, between event loop iterations.

Python's collector checks all objects in a generation in one go.  For a large store, a full collection takes
seconds.  Even a collection of the youngest generation is slow if a request has just created a list of a
million records.

So automatic collection is switched off.  Instead, the new objects are checked after every event loop
iteration that created enough of them.  Nearly all that survive belong to the store, so they are never checked
again.

The price is a small leak: a reference cycle that survives its first check is never freed.  The store and the
gRPC engine create no cycles.  Exceptions with tracebacks do, but those are short-lived.

The free-threaded build of Python has no generations.  There, each collection and each count of the new
objects visits the whole heap, so Python's own rule is kept: collect when the heap has grown by a fraction.
"""

import contextlib
import gc
import resource
import sys
lazy import ctypes

import trio

YOUNG_OBJECTS = 1000
"""The number of new objects that triggers a collection, which takes a quarter of a millisecond."""

ROUNDS_BETWEEN_COUNTS = 16
"""The number of event loop iterations between exact counts of new objects.  A count takes up to 10 µs."""

TOO_MANY_YOUNG_OBJECTS = 100_000
"""The number of new objects at which they are frozen (``gc.freeze``) instead of being collected.

This many new objects come from replaying the log at startup.
"""

HAS_GENERATIONS = "t" not in getattr(sys, "abiflags", "")
"""False in the free-threaded build, even if the GIL has been enabled."""

_M_ARENA_MAX = -8


def release_memory() -> None:
    """Ask the C library to return freed memory to the system.  Only glibc needs and supports this."""
    with contextlib.suppress(ImportError, OSError, AttributeError):
        ctypes.CDLL(None).malloc_trim(0)


def save_address_space() -> None:
    """Make all threads share one heap if ``ulimit -v`` is set.  Call this before a thread is started.

    glibc reserves 64 MiB of addresses for the heap of each thread, which count against that limit.
    """
    if resource.getrlimit(resource.RLIMIT_AS)[0] != resource.RLIM_INFINITY:
        with contextlib.suppress(ImportError, OSError, AttributeError):
            ctypes.CDLL(None).mallopt(_M_ARENA_MAX, 1)


class Collector(trio.abc.Instrument):
    """A Trio instrument that collects garbage between event loop iterations."""

    def __init__(self, *, has_generations: bool = HAS_GENERATIONS) -> None:
        self._has_generations = has_generations
        self._is_loaded = False
        self._rounds = 0  # since the last exact count
        if has_generations:
            gc.disable()
        else:
            gc.enable()
        gc.freeze()  # the modules and classes loaded so far are never garbage

    def before_io_wait(self, timeout: float) -> None:
        """Collect the young generation if it is large enough.  Called after all ready tasks have run."""
        if not self._has_generations:
            return
        young = gc.get_count()[0]
        self._rounds += 1
        if self._rounds >= ROUNDS_BETWEEN_COUNTS:
            # Python subtracts freed old objects from its count.  So when clients connect as fast as others
            # leave, it reports few new objects, even if there are enough to make a collection take 10 ms.
            self._rounds = 0
            if young < YOUNG_OBJECTS:
                young = len(gc.get_objects(generation=0))
        if young >= TOO_MANY_YOUNG_OBJECTS:
            gc.freeze()
        elif young >= YOUNG_OBJECTS:
            self.collect()

    def after_slice(self) -> None:
        """Collect after a slice of a long job.  Loading a snapshot at startup creates no garbage."""
        if self._is_loaded:
            self.collect()
        elif self._has_generations:
            gc.freeze()

    def after_load(self) -> None:
        """Exempt the state that was loaded at startup from all collections."""
        self._is_loaded = True
        gc.freeze()

    def collect(self) -> None:
        """Collect the young generation now, so that new objects never pile up."""
        if self._has_generations:
            gc.collect(0)
            gc.freeze()
