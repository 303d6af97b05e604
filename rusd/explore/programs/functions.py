"""Calls an actor's function (synchronous, asyncio or Trio), and reports which line it is executing."""

import asyncio
import contextlib
import dis
import functools
import inspect
import linecache
import os
import re
import sys
import sysconfig
import threading
import traceback
from collections.abc import Callable, Coroutine, Iterable, Iterator
from types import CodeType, FrameType, ModuleType
from typing import Any, Literal

import attrs
import trio

from rusd.base.groups import leaves
from rusd.environment.system.sleep import sample_threads
from rusd.explore.rules.endings import PROGRAMMING_ERRORS
from rusd.explore.rules.suites import FailedTest

ASYNC_LIBRARIES = ("asyncio", "trio")

_SLEEP = re.compile(r"\bsleep\(")

_RUNNERS = ("rusd", "_pytest", "pytest_trio", "unittest", "asyncio", "trio")
"""The packages that invoke test functions."""

_PROJECT = os.path.abspath(os.path.join(__file__, *[os.pardir] * 4))
_LIBRARY_FOLDERS = tuple(
    os.path.join(folder, "")
    for folder in (sysconfig.get_path("stdlib"), f"{_PROJECT}/rusd", f"{_PROJECT}/etcdpb")
)

_MAX_INSPECTED_OBJECTS = 200
"""The number of objects after which :func:`guess_library` stops following references."""


@attrs.frozen
class Ending:
    """An actor's outcome, which is either a ``result`` or an ``error``.

    ``summary`` describes the error in one line, and ``details`` contains additional lines.
    """

    result: Any = None
    error: BaseException | None = None
    is_assertion: bool = False
    summary: str = ""
    details: tuple[str, ...] = ()
    location: str = ""
    has_started: bool = True
    """False if the program does not exist, or can't be executed."""
    bug: str = ""
    """The programming error that crashed the actor, if any."""
    last_lines: tuple[str, ...] = ()
    """The last lines of a command's output."""
    failed_tests: tuple[FailedTest, ...] = ()
    """The tests that failed, if the command is a test suite."""

    @property
    def how(self) -> Literal["returned", "failed", "asserted"]:
        """How the actor ended, as recorded in the run's history."""
        if self.is_assertion:
            return "asserted"
        return "returned" if self.error is None else "failed"

    @classmethod
    def of_error(cls, error: BaseException) -> Ending:
        """Build an ending from an exception.  For a group, use its failed assertion or its first error."""
        errors = leaves(error)
        leaf = next(filter(_is_assertion, errors), errors[0])
        first, *rest = str(leaf).strip().splitlines() or [""]
        frames = [each for each in traceback.extract_tb(leaf.__traceback__) if _is_user_code(each.filename)]
        if not _is_assertion(leaf):
            first = f"{type(leaf).__name__}: {first}".removesuffix(": ")
        elif not first and frames:  # an assert without a message
            first = frames[-1].line or ""
        locations = [f"{_short(frame.filename)}:{frame.lineno}: {frame.line}" for frame in frames[-3:]]
        location = " ".join([type(leaf).__name__, *locations[-1:]])
        summary = first or "an assertion failed"  # frozen text
        bug = summary if isinstance(leaf, PROGRAMMING_ERRORS) else ""
        rest[20:] = ["…"] * bool(rest[20:])
        return cls(None, error, _is_assertion(leaf), summary, (*rest, *locations), location, bug=bug)


class Function:
    """One call of an actor's function.

    If the function returns a coroutine, that runs in a new event loop.  ``library`` is "asyncio" or "trio".
    """

    def __init__(self, function: Callable[[Any], Any], library: str) -> None:
        self.name = getattr(getattr(function, "func", function), "__name__", "")
        self._function = function
        self._library = library
        self._thread = 0
        self._coroutine: Coroutine[Any, Any, Any] | None = None
        self._cancel: Callable[[], object] | None = None

    def call(self, address: object) -> Ending:
        """Call the function in this thread, and return its result or exception.  Never raises."""
        self._thread = threading.get_ident()
        try:
            result = self._function(address)
            if inspect.iscoroutine(result):
                self._coroutine = result
                if self._library == "trio":
                    result = trio.run(self._await_in_trio, result)
                else:
                    result = asyncio.run(self._await_in_asyncio(result))
        except SystemExit as error:
            if error.code:
                return Ending.of_error(error)
            traceback.clear_frames(error.__traceback__)  # or a cycle keeps its sockets until another test
            return Ending()
        except BaseException as error:
            return Ending.of_error(error)
        return Ending(result)

    def cancel(self) -> bool:
        """Cancel the coroutine from another thread.  Return False if the function is synchronous."""
        if self._cancel is not None:
            with contextlib.suppress(RuntimeError):  # its event loop is closed
                self._cancel()
        return self._cancel is not None

    def line(self) -> str:
        """Return the lines where the function is waiting, outermost first: ``a.py:9 > b.py:31 > 12``."""
        if self._coroutine is not None:
            frames = list(_awaiting(self._coroutine))
        else:
            innermost = innermost_frame(self._thread)
            frames = [frame for frame, _ in traceback.walk_stack(innermost)][::-1] if innermost else []
        own = [frame for frame in frames if _is_user_code(frame.f_code.co_filename)]
        locations, last_file = [], ""
        for frame in own[:1] + own[1:][-2:]:
            file = os.path.basename(frame.f_code.co_filename)
            locations.append(str(frame.f_lineno) if file == last_file else f"{file}:{frame.f_lineno}")
            last_file = file
        return " > ".join(locations)

    def sleep_call(self) -> str:
        """Return a string that identifies the function's current ``time.sleep`` call, or "".

        This inspects the source code, for systems that don't report why a thread is waiting.
        """
        frame = innermost_frame(self._thread)
        if frame is None or not _SLEEP.search(linecache.getline(frame.f_code.co_filename, frame.f_lineno)):
            return ""
        return f"{frame.f_lineno} {sample_threads()}"  # CPU time distinguishes the iterations of a loop

    async def _await_in_trio(self, coroutine: Coroutine[Any, Any, Any]) -> Any:
        with trio.CancelScope() as scope:
            self._cancel = functools.partial(trio.lowlevel.current_trio_token().run_sync_soon, scope.cancel)
            return await coroutine

    async def _await_in_asyncio(self, coroutine: Coroutine[Any, Any, Any]) -> Any:
        task = asyncio.current_task()
        assert task is not None
        self._cancel = functools.partial(task.get_loop().call_soon_threadsafe, task.cancel)
        return await coroutine


def innermost_frame(thread: int) -> FrameType | None:
    """Return the current frame of the thread with this id, or None if the thread has exited."""
    return sys._current_frames().get(thread)


def has_code_afterwards(frame: FrameType | None) -> bool:
    """Return whether the test running in ``frame`` might check anything after its current call returns."""
    while frame is not None and frame.f_globals.get("__name__", "").partition(".")[0] not in _RUNNERS:
        if _has_code_after(frame.f_code, frame.f_lasti):
            return True
        frame = frame.f_back
    return False


@functools.lru_cache(maxsize=64)
def _has_code_after(code: CodeType, offset: int) -> bool:
    """Return whether ``code`` has a call, a branch or a loop after the instruction at ``offset``."""
    later = [each.opname for each in dis.get_instructions(code) if each.offset > offset]
    return any(
        name.startswith(("CALL", "POP_JUMP", "RAISE", "JUMP"))
        and "INTRINSIC" not in name
        and "NO_INTERRUPT" not in name
        for name in later
    )


def guess_library(function: Callable[..., Any]) -> str:
    """Guess whether ``function`` needs "asyncio" or "trio", in case it returns a coroutine.

    The guess is the first library used by its code, or by code that it refers to.  The fallback is the
    caller's library, or the one that the function's module imports.
    """
    objects: list[Any] = [function]
    modules: list[dict[str, Any]] = []
    for each in objects:  # grows during the loop
        home = each.__name__ if isinstance(each, ModuleType) else getattr(each, "__module__", None)
        if isinstance(home, str) and home.partition(".")[0] in ASYNC_LIBRARIES:
            return home.partition(".")[0]
        if inspect.isfunction(each) and _is_user_code(each.__code__.co_filename):
            modules.append(each.__globals__)
        if len(objects) < _MAX_INSPECTED_OBJECTS:
            objects += [used for used in _used_by(each) if not any(used is seen for seen in objects)]
    if trio.lowlevel.in_trio_run():
        return "trio"
    imported = [value for names in modules for value in names.values() if value is trio or value is asyncio]
    return "trio" if imported and not any(value is asyncio for value in imported) else "asyncio"


def _used_by(thing: Any) -> Iterator[Any]:
    """Yield the functions, classes and modules referenced by one of the program's functions or classes."""
    if isinstance(thing, functools.partial):
        yield thing.func
    elif inspect.ismethod(thing):
        yield thing.__func__
    elif inspect.isclass(thing):
        yield from filter(inspect.isfunction, vars(thing).values())
    elif inspect.isfunction(thing):
        if wrapped := getattr(thing, "__wrapped__", None):
            yield wrapped
        if not _is_user_code(thing.__code__.co_filename):
            return
        for name in _names(thing.__code__):
            yield thing.__globals__.get(name, sys.modules[name] if name in ASYNC_LIBRARIES else None)
        for cell in thing.__closure__ or ():
            with contextlib.suppress(ValueError):  # it has no value yet
                yield cell.cell_contents


def _names(code: CodeType) -> Iterator[str]:
    yield from code.co_names
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from _names(constant)


def _awaiting(awaitable: Any) -> Iterable[FrameType]:
    """Yield a suspended coroutine's frames, outermost first."""
    while frame := getattr(awaitable, "cr_frame", None) or getattr(awaitable, "gi_frame", None):
        yield frame
        awaitable = getattr(awaitable, "cr_await", None) or getattr(awaitable, "gi_yieldfrom", None)


def _is_assertion(error: BaseException) -> bool:
    pytest = sys.modules.get("pytest")
    return isinstance(error, AssertionError) or (
        pytest is not None and isinstance(error, pytest.fail.Exception)
    )


def _is_user_code(path: str) -> bool:
    is_installed = "/site-packages/" in path or "/dist-packages/" in path
    return not is_installed and not path.startswith((*_LIBRARY_FOLDERS, "<frozen")) and path.endswith(".py")


def _short(path: str) -> str:
    relative = os.path.relpath(path)
    return path if relative.startswith("..") else relative
