"""Count the work of Python code, for tests that must not depend on the speed of the machine."""

import gc
import sys
from collections.abc import Iterator
from contextlib import contextmanager

import pytest
from google.protobuf.internal import api_implementation


class Work:
    """``calls`` is the number of function calls, including calls of C functions."""

    def __init__(self) -> None:
        self.calls = 0

    def note(self, _frame: object, event: str, _argument: object) -> None:
        self.calls += event in ("call", "c_call")


@contextmanager
def without_collections() -> Iterator[None]:
    """Pause the garbage collector, because it runs callbacks and finalizers that a count would include."""
    was_enabled = gc.isenabled()
    gc.disable()
    try:
        yield
    finally:
        if was_enabled:
            gc.enable()


@contextmanager
def counted() -> Iterator[Work]:
    """Count the calls in the ``with`` block.  Calls inside compiled modules are not counted."""
    if api_implementation.Type() == "python":
        pytest.skip("the expected counts need the compiled protobuf runtime")
    work, before = Work(), sys.getprofile()
    with without_collections():
        sys.setprofile(work.note)
        try:
            yield work
        finally:
            sys.setprofile(before)
