"""An interactive prompt where readers can control a cluster with their own commands."""

from collections.abc import Iterable, Sequence
from pathlib import Path
from shlex import quote

from rusd.raft import Node
from rusd.teaching.learn import commands
from rusd.teaching.learn.cluster import StepError
from rusd.teaching.learn.commands import CommandError
from rusd.teaching.learn.game import as_lesson
from rusd.teaching.learn.lesson import broken_rule
from rusd.teaching.learn.picture import INDENT, WIDTH
from rusd.teaching.learn.player import LEGEND, Player
from rusd.teaching.learn.terminal import Painter, wrap

FIRST_SERVERS = "servers a b c"
FIRST_STEPS = (
    "Three servers are waiting for a leader. `timeout a` starts an election, and `deliver` delivers the"
    " messages."
)
AFTER_LESSON = "The lesson's commands have run, up to the point where its rule matters. Now it is your turn."
HELP = "`help` lists all commands, `undo` undoes the last one, `save FILE` saves the game, and `quit` exits."
OWN_COMMANDS = (
    ("undo", "undo the last command"),
    ("save FILE", "write the game as a lesson"),
    ("help", "list the commands"),
    ("help conditions", "list the conditions for `deliver until`, and for `expect` in lessons"),
    ("quit", "exit"),
)


class Prompt:
    """An interactive game, which handles one line of input at a time.

    ``lesson`` holds commands from a lesson to run first.
    """

    def __init__(self, node_class: type[Node], painter: Painter, lesson: Sequence[str] = ()) -> None:
        self._node_class = node_class
        self._painter = painter
        self._player = Player(node_class, painter)
        self._player.replay([FIRST_SERVERS, *lesson])
        self._introduction = f"{AFTER_LESSON if lesson else FIRST_STEPS} {HELP}"
        self._saved: set[Path] = set()
        self.is_over = False

    @property
    def script(self) -> str:
        """The game so far, as a lesson."""
        cluster = self._player.cluster
        assert cluster is not None
        return as_lesson(self._player.lines, cluster, self._node_class)

    def welcome(self) -> str:
        """Return the text to print before the first command."""
        lines = [*wrap(self._introduction), "", *map(self._painter.faint, wrap(LEGEND)), ""]
        if self._node_class is not Node:
            text = f"The servers break a rule. {broken_rule(self._node_class)}"
            lines = [*map(self._painter.bad, wrap(text)), "", *lines]
        return _text(lines) + self._show([])

    def run(self, line: str) -> str:
        """Execute a line that the reader typed, and return the output."""
        cluster = self._player.cluster
        assert cluster is not None
        command = commands.without_comment(line, cluster.servers)
        match command.split():
            case []:
                return ""
            case ["quit" | "exit" | "q"]:
                self.is_over = True
                return ""
            case ["help", "conditions"]:
                return _table((each.pattern, each.meaning) for each in commands.CONDITIONS)
            case ["help" | "?", *_]:
                known = [(each.pattern, each.meaning) for each in commands.COMMANDS]
                return _table([*known, *commands.PLAYER_COMMANDS, *OWN_COMMANDS])
            case ["undo"]:
                return self._undo()
            case ["save", *_]:
                return _text(wrap(self._save(line.strip().removeprefix("save").strip())))
        before = tuple(self._player.lines)
        try:
            report = self._player.run(command)
        except (CommandError, StepError) as error:
            self._player.replay(
                before
            )  # because `deliver until` may have delivered messages before it failed
            return _text(self._painter.bad(each) for each in wrap(str(error)))
        return self._show(report)

    def _save(self, name: str) -> str:
        """Save the game, and return the message to print.  Only overwrites files that this game wrote."""
        if not name:
            return "Specify a file, for example `save game.txt`."
        try:
            path = Path(name).expanduser()
            with path.open("w" if path in self._saved else "x", encoding="utf-8") as file:
                file.write(self.script)
        except FileExistsError:
            return f"{name} already exists. Choose another name."
        except (OSError, ValueError, RuntimeError) as error:  # the last two for a null byte, and for ~nobody
            return f"The game was not saved: {error}"
        self._saved.add(path)
        without = "" if self._node_class is Node else " --without"
        return f"Saved. You can add your own text to it. `rusd learn {quote(str(path))}{without}` plays it."

    def _undo(self) -> str:
        *before, undone = self._player.lines
        if not before:
            return _text(["There is no command to undo."])
        self._player.replay(before)
        return self._show([f"Undid `{undone}`."])

    def _show(self, report: Sequence[str]) -> str:
        cluster = self._player.cluster
        assert cluster is not None
        lines = [*report, *([""] if report else []), *self._player.picture(), *self._player.messages()]
        if cluster.awaits_start:
            lines.append(
                INDENT + self._painter.faint("(describe more servers with `given`, or type `start`)")
            )
        return _text(lines)


def _text(lines: Iterable[str]) -> str:
    return "".join(f"{line}\n" for line in lines)


def _table(rows: Iterable[tuple[str, str]]) -> str:
    pairs = list(rows)
    width = max(len(pattern) for pattern, _ in pairs) + 2
    lines: list[str] = []
    for pattern, meaning in pairs:
        first, *rest = wrap(meaning, WIDTH - width - len(INDENT))
        lines += [f"{INDENT}{pattern:{width}}{first}", *(f"{INDENT}{'':{width}}{each}" for each in rest)]
    return _text(lines)
