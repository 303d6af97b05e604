"""Adapts a program that speaks the course's protocol to the interface of a learner's Python class."""

import random
import sys
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from operator import methodcaller
from typing import Any

import attrs

from rusd.base.words import last_lines
from rusd.teaching.course.foreign.encoding import Encoding, EncodingError, to_json
from rusd.teaching.course.foreign.process import Action, Limits, Process, Response
from rusd.teaching.course.interface import Encoded, Host, Snapshot
from rusd.teaching.course.loading import Code, CodeError, ProtocolError

VERSION = 1
_RESTART_ITERATIONS = 250_000  # starting the process counts as this many loop iterations
_SHOWN_LINES = 8  # from each end of a failing program's output
_LONG_LOG = 400  # with a longer log, the state is only requested on ticks
_LIMITS = Limits()


@attrs.frozen
class Record:
    """The calls sent to a program in one run, as lines of JSON, and its responses."""

    calls: list[bytes] = attrs.Factory(list)
    responses: list[Response] = attrs.Factory(list)

    def is_like(self, other: Record) -> bool:
        """Return whether the program took the same actions in both runs."""
        return [each.actions for each in self.responses] == [each.actions for each in other.responses]


class Foreign(Code):
    """An external program, started by running ``command`` in ``folder``.

    ``path`` is the program's name in error messages.  One process hosts all servers in all runs, and is
    restarted only after a failure.  The caller must call :meth:`close`.
    """

    takes_many_ticks = True

    def __init__(
        self, path: str, command: Sequence[str], folder: str = ".", limits: Limits = _LIMITS
    ) -> None:
        self.path = path
        self.iterations = 0
        self.encoding = Encoding()
        self.shows_state = False
        """Whether to ask the program for its servers' state."""
        self.record: Record | None = Record()
        """The latest run, or None if no runs are recorded."""
        self.starts = 0
        """How many times the process has been started."""
        self._start_process = partial(Process, command, folder, limits)
        self._process: Process | None = None
        self._seeds = random.Random(0)

    def load(self, seed: int | str) -> Callable[[int, list[int], Host], Any]:
        """Begin a run, and return a function that starts a server."""
        self._seeds = random.Random(seed)
        self.record = self.record and Record()
        return self._start_server

    def call[T](self, function: Callable[..., T], *arguments: Any) -> T:
        self.iterations = 0
        return function(*arguments)

    def readable(self, disk: Mapping[str, Any]) -> Mapping[str, Any]:
        return {name: self.encoding.readable(saved.value) for name, saved in disk.items()}

    def start(self) -> None:
        if self._process is None or not self._process.is_running:
            try:
                self._process = self._start_process()
            except OSError as error:
                raise CodeError(f"cannot run {self.path}: {error.strerror}") from error
            self.starts += 1
            self.iterations += _RESTART_ITERATIONS

    def forked(self) -> None:
        self._process = None

    def close(self) -> None:
        if self._process is not None:
            self._process.close()

    def ask(self, call: str, start: int) -> Response:
        """Send the JSON ``call`` and return the response.

        ``start`` is the value of :attr:`starts` when the server was created.  The call fails if that process
        is gone.
        """
        if self._process is None or not self._process.is_running or start != self.starts:
            return Response(problem="was killed because of a call for another server")
        line = f"{call}\n".encode()
        response = self._process.ask(line)
        self.is_slow |= response.hit_limit
        if self.record is not None:
            self.record.calls.append(line)
            self.record.responses.append(response)
        return response

    def _start_server(self, me: int, peers: list[int], host: Host) -> _Server:
        self.start()
        server = _Server(self, getattr(host, "number", me), host)
        disk = {name: saved.value for name, saved in host.load().items()}
        seed = self._seeds.getrandbits(31)
        server.make("start", _fields(version=VERSION, me=me, peers=peers, disk=disk, seed=seed))
        return server


class Playback(Foreign):
    """Replays a program's responses from a recorded run.  The calls must be the same as in that run."""

    def __init__(self, path: str, record: Record) -> None:
        super().__init__(path, ())
        self.record = record
        self._recorded = record
        self._responses = iter(record.responses)

    def load(self, seed: int | str) -> Callable[[int, list[int], Host], Any]:
        self._responses = iter(self._recorded.responses)
        return self._start_server

    def start(self) -> None:
        """Do nothing, because there is no process."""

    def ask(self, call: str, start: int) -> Response:
        return next(self._responses, None) or Response(problem="could not be restarted")


class _Server:
    """A proxy for one server in the program.  ``__dict__`` holds the state that it reported, for diagrams."""

    __slots__ = ("__dict__", "_host", "_number", "_program", "_start")

    def __init__(self, program: Foreign, number: int, host: Host) -> None:
        self._program = program
        self._number = number
        self._host = host
        self._start = program.starts

    def on_tick(self) -> None:
        self.make("tick")

    def on_ticks(self, max_ticks: int) -> int:
        """Run up to ``max_ticks`` ticks in one call, and return how many ran.

        The program stops after the first tick in which the server does something, such as sending a message.
        In most ticks, it does nothing.
        """
        passed = self.make("tick", f',"ticks":{max_ticks}').get("ticks", 1)
        if type(passed) is not int or not 1 <= passed <= max_ticks:
            text = f'{self._program.path} ended the call "tick" with "ticks":{to_json(passed)[:100]}'
            raise ProtocolError(f"{text}, but the value must be 1 to {max_ticks}")
        return passed

    def on_message(self, sender: int, message: Any) -> None:
        self.make("message", f',"sender":{sender},"message":{self._program.encoding.message_text(message)}')

    def on_command(self, command: Any) -> None:
        self.make("command", _fields(command=self._program.encoding.token(command)))

    def on_snapshot(self, snapshot: Snapshot) -> None:
        self.make("snapshot", _fields(snapshot=self._program.encoding.encode_snapshot(snapshot)))

    def on_read(self, read: int) -> None:
        self.make("read", _fields(read=read))

    def on_add(self, server: int) -> None:
        self.make("add", _fields(member=server))

    def on_remove(self, server: int) -> None:
        self.make("remove", _fields(member=server))

    def make(self, kind: str, fields: str = "") -> Action:
        """Call the program, perform its actions, and return its final line.  Raises :class:`CodeError`."""
        program = self._program
        if program.shows_state:
            log = vars(self).get("log")
            fields += _fields(show=kind == "tick" or not isinstance(log, list) or len(log) <= _LONG_LOG)
        response = program.ask(f'{{"call":"{kind}","server":{self._number}{fields}}}', self._start)
        if response.printed and not response.problem:
            sys.stderr.write(response.printed.decode(errors="replace"))
        for action in response.actions:
            try:
                action.decoded = action.decoded or self._decoded(action)
                action.decoded(self._host)
            except (EncodingError, TypeError, ValueError, RecursionError) as error:  # or from the host
                if isinstance(error, EncodingError):
                    program.close()
                text = f'{program.path} responded to the call "{kind}" with an invalid action: {error}'
                raise ProtocolError(text, [to_json(action)[:300]]) from None
        if response.problem or response.end is None:
            raise ProtocolError(f'in the call "{kind}", {program.path} {response.problem}', _output(response))
        if error_text := response.end.get("error"):
            first, *stack_trace = str(error_text)[:4000].split("\n")
            raise CodeError(first, last_lines(stack_trace, _SHOWN_LINES))
        if isinstance(state := response.end.get("state"), dict):
            shown = {
                name[:1].lower() + name[1:]: program.encoding.readable(each) for name, each in state.items()
            }
            self.__dict__ = {name: each for name, each in shown.items() if not hasattr(_Server, name)}
        return response.end

    def _decoded(self, action: dict[str, Any]) -> Callable[[Host], object]:
        """Return a function that performs ``action`` on a host."""
        encoding = self._program.encoding
        match action:
            case {"action": "send", "to": int(to), "message": message}:
                return methodcaller("send", to, encoding.message(message))
            case {"action": "save", "values": dict(values)}:
                return methodcaller("save", **{name: Encoded(value) for name, value in values.items()})
            case {"action": "apply", "entry": entry}:
                return methodcaller("apply", encoding.entry(entry))
            case {"action": "restore", "snapshot": snapshot}:
                return methodcaller("restore", encoding.snapshot(snapshot))
            case {"action": "answer", "read": int(read)}:
                return methodcaller("answer", read)
        raise EncodingError(
            "the valid actions are send (with to and message), save (values), apply (entry),"
            " restore (snapshot), answer (read) and done"
        )


def _fields(**values: Any) -> str:
    """Encode a call's fields as JSON, each preceded by a comma."""
    return f",{to_json(values)[1:-1]}"


def _output(response: Response) -> list[str]:
    """Return the first and last few lines that a program printed during a call."""
    lines = [line[:200].expandtabs(4) for line in response.printed.decode(errors="replace").splitlines()]
    if len(lines) > 2 * _SHOWN_LINES:
        lines[_SHOWN_LINES:-_SHOWN_LINES] = ["…"]
    return [f"| {line}" for line in lines]
