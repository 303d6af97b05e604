"""Runs a learner's file deterministically, so that every run is reproducible.

The file gets its own ``random`` module, which depends only on a seed.  Its loops are instrumented to count
iterations, so an infinite loop is detected without a clock, at the same point on every machine.
"""

import ast
import builtins
import random
import sys
import tokenize
import traceback
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Mapping, Sequence
from types import CodeType, FrameType, ModuleType
from typing import Any, NoReturn

from rusd.base.printable import printable
from rusd.teaching.course.importing import SiblingImporter
from rusd.teaching.course.interface import Host
from rusd.teaching.course.wording import without_addresses

MAX_ITERATIONS = 1_000_000
MODULE = "learners_raft"
_COUNTER = "__rusd_count__"
_SHOWN_FRAMES = 6
_FORBIDDEN_IMPORTS = {
    "has no threads: each method must do its work and return": (
        "_thread asyncio concurrent multiprocessing subprocess threading trio"
    ),
    "has no sockets: use host.send()": "select selectors socket",
    "has no clock: count the calls to on_tick()": "datetime sched time",
    "must be deterministic: use the random module": "secrets uuid",
}


class Frame(str):
    """A line of a stack trace, such as ``raft.py:7, in on_tick: self.vote()``, that keeps its parts."""

    __slots__ = ("function", "location")

    function: str
    location: str

    @classmethod
    def of(cls, path: str, line: int, function: str, code: str) -> Frame:
        """Return the frame for a ``line`` of the file ``path``.  ``code`` is its source, or "" if unknown."""
        location, function = printable(f"{path}:{line}"), printable(function)
        frame = cls(f"{location}, in {function}" + (f": {printable(code)}" if code else ""))
        frame.location, frame.function = location, function
        return frame


class CodeError(Exception):
    """Raised when the learner's code fails to load, raises an exception, or doesn't terminate.

    ``stack_trace`` lists the stack frames in the learner's file, innermost last.
    """

    def __init__(self, text: str, stack_trace: Sequence[str] = ()) -> None:
        super().__init__(printable(text))
        self.stack_trace = [printable(line) for line in stack_trace]


class UnreadableError(CodeError):
    """Raised when the learner's source file is missing or can't be opened."""


class ProtocolError(CodeError):
    """Raised when a program in another language exits, hangs, or violates the protocol."""


class Code(ABC):
    """A learner's Raft implementation, in any language.  ``path`` is its name in the output."""

    path: str
    iterations: int
    """The duration of the latest call, in loop iterations."""
    takes_many_ticks = False
    """Whether servers have ``on_ticks(max_ticks)``, which runs up to that many and returns how many ran."""
    is_slow = False
    """Whether a call hit a wall-clock or output limit, in which case runs should not be repeated."""
    can_be_forked = True
    """Whether several processes may run the code at once."""

    @abstractmethod
    def load(self, seed: int | str) -> Callable[[int, list[int], Host], Any]:
        """Begin a run, and return the class ``Raft`` or its equivalent.  Raises :class:`CodeError`."""

    @abstractmethod
    def call[T](self, function: Callable[..., T], *arguments: Any) -> T:
        """Call the learner's code.  Raises :class:`CodeError`."""

    def stack_trace(self, frames: Iterable[tuple[FrameType, int]] | None = None) -> list[str]:
        """Format the ``frames`` that are in the learner's code.  The default is the current stack."""
        return []

    def readable(self, disk: Mapping[str, Any]) -> Mapping[str, Any]:
        """Return a server's saved state, with entries and snapshots decoded into objects."""
        return disk

    def with_lower_limit(self) -> Code:
        """Return this code with a lower limit on loop iterations per call, if iterations are counted."""
        return self

    def forked(self) -> None:  # noqa: B027 - only a program in another language has a process
        """Drop references to the parent process's resources.  Call this in the child after a fork."""

    def start(self) -> None:  # noqa: B027
        """Start the program's process if it isn't running.

        Raises :class:`CodeError`, chained from an ``OSError``, if it can't be started.
        """

    def close(self) -> None:  # noqa: B027
        """Kill the code's process, if it has one."""


class _InfiniteLoop(BaseException):
    """Aborts an infinite loop.  The learner's ``except Exception`` doesn't catch it."""


class Program(Code):
    """A learner's Python file and its sibling modules.

    Each call is limited to ``max_iterations`` loop iterations.

    If ``for_debugger`` is true, the code is compiled unmodified and under its real path, so breakpoints work.
    Otherwise, breakpoints are ignored, because searching for a failure runs the code thousands of times.

    Raises :class:`CodeError` for a syntax error.
    """

    def __init__(
        self, path: str, source: str, *, max_iterations: int = MAX_ITERATIONS, for_debugger: bool = False
    ) -> None:
        self.path = path
        self.source = source
        self.for_debugger = for_debugger
        self.iterations = 0  # of the latest call
        self._max_iterations = max_iterations
        # The stack depth and trace of each loop that is still running after the limit, by file and line.
        self._loops: dict[tuple[str, int], tuple[int, list[str]]] = {}
        self._files: dict[str, tuple[str, list[str]]] = {}  # path and lines, by the name in the compiled code
        self._code = self._compile(path, source)
        self._siblings = SiblingImporter(path, MODULE, lambda path: self._compile(path, _read(path)))

    @classmethod
    def read(cls, path: str) -> Program:
        """Load a program from a file.  Raises :class:`CodeError`, possibly chained from an ``OSError``."""
        return cls(path, _read(path))

    def with_lower_limit(self) -> Program:
        return Program(self.path, self.source, max_iterations=MAX_ITERATIONS // 50)

    def _compile(self, path: str, source: str) -> CodeType:
        filename = path if self.for_debugger else f"<{path}>"
        self._files[filename] = path, source.split("\n")
        try:
            tree = ast.parse(source, filename)
            if not self.for_debugger:
                _instrument_loops(tree)
            return compile(tree, filename, "exec", dont_inherit=True)
        except (SyntaxError, ValueError) as error:  # the latter for a null byte
            line = getattr(error, "lineno", None) or 1
            text = f"{path}:{line}: {type(error).__name__}: {getattr(error, 'msg', error)}"
            raise CodeError(text, [self._format_frame(filename, line, "<module>")]) from None

    def load(self, seed: int | str) -> type[Any]:
        """Execute the file in a fresh module, and return its ``Raft`` class.  Raises :class:`CodeError`."""
        importer = _importer(_seeded_random(seed), self._siblings)
        own = {_COUNTER: self._count_iteration, "__import__": importer, "input": _no_input}
        if not self.for_debugger:
            own["breakpoint"] = lambda *_, **__: None
        module = self._siblings.begin(vars(builtins) | own)
        self.call(exec, self._code, vars(module))
        found = vars(module).get("Raft")
        if not isinstance(found, type):
            raise CodeError(
                f"{self.path} has no class Raft: run `rusd course start FOLDER` to create a skeleton"
            )
        return found

    def call[T](self, function: Callable[..., T], *arguments: Any) -> T:
        self.iterations = 0
        try:
            result = function(*arguments)
        except KeyboardInterrupt:
            raise
        except BaseException as error:
            raise (self._loop_error() if self._loops else self._raised(error)) from error
        if self._loops:
            raise self._loop_error()
        return result

    def stack_trace(self, frames: Iterable[tuple[FrameType, int]] | None = None) -> list[str]:
        if frames is None:
            frames = reversed(list(traceback.walk_stack(sys._getframe())))
        return [*self._own_frames(frames)]

    def _own_frames(self, frames: Iterable[tuple[FrameType, int]]) -> list[Frame]:
        own = [(line, frame.f_code) for frame, line in frames if frame.f_code.co_filename in self._files]
        return [
            self._format_frame(code.co_filename, line, code.co_name) for line, code in own[-_SHOWN_FRAMES:]
        ]

    def _format_frame(self, filename: str, line: int, function: str) -> Frame:
        path, lines = self._files[filename]
        code = lines[line - 1].strip() if 0 < line <= len(lines) else ""
        return Frame.of(path, line, function, code)

    def _raised(self, error: BaseException) -> CodeError:
        stack_trace = self._own_frames(traceback.walk_tb(error.__traceback__))
        if isinstance(error, CodeError):  # a module that the file imports can't be compiled
            return CodeError(str(error), stack_trace + error.stack_trace)
        location = stack_trace[-1].location if stack_trace else self.path
        said = traceback.TracebackException(type(error), error, None).format_exception_only()
        text = " ".join("".join(said).split()).removeprefix(f"{MODULE}.")
        return CodeError(f"{location}: {without_addresses(text)}", stack_trace)

    def _count_iteration(self) -> bool:
        self.iterations += 1
        if self.iterations > self._max_iterations:
            # The loop that hits the limit may be a short one inside the infinite one, so keep running
            # briefly.
            frame = sys._getframe(1)
            loop = frame.f_code.co_filename, frame.f_lineno
            if loop not in self._loops:
                self._loops[loop] = len(list(traceback.walk_stack(frame))), self.stack_trace()
            if self.iterations > self._max_iterations * 1.1:
                raise _InfiniteLoop
        return True

    def _loop_error(self) -> CodeError:
        loops, self._loops = self._loops, {}
        filename, line = loop = min(loops, key=lambda loop: (loops[loop][0], loop))
        return CodeError(f"{self._files[filename][0]}:{line}: this loop does not end", loops[loop][1])


def _read(path: str) -> str:
    try:
        with tokenize.open(path) as file:
            return file.read()
    except OSError as error:
        raise UnreadableError(f"cannot read {path}: {error.strerror}") from error
    except SyntaxError, UnicodeError:
        raise CodeError(f"{path} is not a UTF-8 Python source file") from None


def _instrument_loops(tree: ast.AST) -> None:
    """Instrument each loop and comprehension to call the counter once per iteration."""
    for node in list(ast.walk(tree)):
        if isinstance(node, ast.While | ast.For):
            node.body.insert(0, ast.copy_location(ast.Expr(_counter_call(node)), node))
        elif isinstance(node, ast.comprehension):
            node.ifs.insert(0, _counter_call(node.iter))


def _counter_call(node: ast.stmt | ast.expr) -> ast.expr:
    call = ast.Call(ast.Name(_COUNTER, ast.Load()), [], [])
    call.lineno = call.end_lineno = node.lineno
    call.col_offset = call.end_col_offset = node.col_offset
    return ast.fix_missing_locations(call)


def _no_input(*_: object) -> NoReturn:
    raise EOFError("your Raft cannot wait for input(): use breakpoint() and `check --debug`")


def _importer(own_random: ModuleType, siblings: SiblingImporter) -> Callable[..., ModuleType]:
    def import_module(name: str, *arguments: Any, **keywords: Any) -> ModuleType:
        if name == "random":
            return own_random
        for reason, names in _FORBIDDEN_IMPORTS.items():
            if name.partition(".")[0] in names.split():
                raise ImportError(f"your Raft cannot import {name}, because it {reason}")
        return siblings.import_module(name, *arguments, **keywords)

    return import_module


def _seeded_random(seed: int | str) -> ModuleType:
    """Return a replacement for the ``random`` module that uses ``seed`` instead of system entropy."""
    source = random.Random(seed)

    class Random(random.Random):
        def seed(self, a: Any = None, version: int = 2) -> None:
            super().seed(source.getrandbits(64) if a is None else a, version)

    shared = Random()
    module = ModuleType("random")
    vars(module).update({name: getattr(shared, name, None) for name in random.__all__})
    vars(module).update(Random=Random, SystemRandom=Random)
    return module
