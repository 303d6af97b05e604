"""The languages that have a skeleton and a solution, and how a learner's Raft in each is built."""

import os
import shlex
import shutil
import subprocess
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from importlib.resources import files

import attrs

from rusd.teaching.course.foreign.adapter import Foreign
from rusd.teaching.course.loading import Code, CodeError, Program, UnreadableError
from rusd.teaching.course.mistakes import patched

_SHOWN_LINES = 60  # of a compiler's output


@attrs.frozen
class Language:
    """A supported language: its skeleton files and how to build them.

    The ``build`` command runs in the learner's folder and produces ``binary``.  In both, ``{}`` is replaced
    by a temporary folder.
    """

    name: str
    suffix: str
    manifest: str
    support: Sequence[str]  # the files that speak the protocol
    build: Sequence[str]
    binary: str
    home_page: str

    @property
    def file(self) -> str:
        """The name of the file that the learner fills in."""
        return f"raft{self.suffix}"

    def skeleton(self) -> dict[str, str]:
        """Return the contents of the skeleton's files, by file name."""
        texts = {name: self._read(name) for name in (self.file, *self.support)}
        return texts | {self.manifest: self._read(f"{self.manifest}.txt")}

    def solution(self, *, with_members: bool = False) -> str:
        """Return source code for :attr:`file` that passes seven stages, or all eight if ``with_members``."""
        text = self._read(f"solution{self.suffix}")
        return patched(text, self._read("members.diff")) if with_members else text

    def _read(self, name: str) -> str:
        return (files(__package__) / self.name / name).read_text(encoding="utf-8")


LANGUAGES: Mapping[str, Language] = {
    "go": Language(
        "go",
        ".go",
        "go.mod",
        ["course.go"],
        ["go", "build", "-buildvcs=false", "-o", "{}/raft", "."],
        "{}/raft",
        "https://go.dev/dl",
    ),
    "rust": Language(
        "rust",
        ".rs",
        "Cargo.toml",
        ["course.rs", "json.rs"],
        ["cargo", "build", "--quiet", "--color=never", "--target-dir=target"],
        "target/debug/raft",
        "https://rust-lang.org/tools/install",
    ),
}


def raft_file(path: str) -> str:
    """Return the Raft source file in the folder ``path``, or ``path`` itself if it is not a folder.

    Raises :class:`CodeError`, chained from an ``OSError``, if the folder contains more than one.
    """
    if not os.path.isdir(path):
        return path
    names = ["raft.py", *(language.file for language in LANGUAGES.values())]
    paths = [os.path.normpath(os.path.join(path, name)) for name in names]
    found = [each for each in paths if os.path.exists(each)] or paths[:1]
    if len(found) > 1:
        raise CodeError(
            f"the folder contains more than one Raft: specify {' or '.join(found)}"
        ) from IsADirectoryError()
    return found[0]


@contextmanager
def opened(path: str, command: str | None = None) -> Iterator[Code]:
    """Load the learner's Raft from a file or folder, building and starting it if necessary.

    If ``command`` is given, it is run in the folder ``path`` instead.  The process is killed when the block
    exits.

    Raises :class:`CodeError`.  Its cause is an ``OSError`` if the problem is not in the learner's code.
    """
    if command is not None:
        with closing(Foreign(command, _words(command, path), path)) as program:
            program.can_be_forked = False  # the protocol guarantees that it is started once
            program.start()
            yield program
        return
    path = raft_file(path)
    language = next((each for each in LANGUAGES.values() if path.endswith(each.suffix)), None)
    if language is None:
        yield Program.read(path)
        return
    with tempfile.TemporaryDirectory(prefix="rusd-course-") as temporary:
        folder = _project(language, path, temporary)
        with closing(Foreign(path, [_built(language, folder, temporary)], folder)) as program:
            program.start()
            yield program


def arguments_for(path: str, command: str | None) -> list[str]:
    """Return the ``rusd course check`` arguments that select the same Raft as :func:`opened`."""
    if command is None:
        return [raft_file(path)]
    return [*([] if path == "." else [path]), "--command", command]


def _words(command: str, folder: str) -> list[str]:
    if not os.path.isdir(folder):
        raise CodeError(
            f"{folder} is not a folder: with --command, specify the folder to run it in"
        ) from OSError()
    try:
        words = shlex.split(command)
    except ValueError:
        words = []
    if not words:
        raise CodeError(f"{command!r} is not a valid command: specify one such as './my-raft'") from OSError()
    return words


def _project(language: Language, path: str, temporary: str) -> str:
    """Return the folder to build.

    If ``path`` is not part of a project, it is copied into a temporary project made from the skeleton.
    """
    try:
        with open(path, "rb") as file:
            source = file.read()
    except OSError as error:
        raise UnreadableError(f"cannot read {path}: {error.strerror}") from error
    folder, name = os.path.split(path)
    if name == language.file and os.path.exists(os.path.join(folder, language.manifest)):
        return folder or "."
    texts = {name: text.encode() for name, text in language.skeleton().items()}
    for name, text in (texts | {language.file: source}).items():
        with open(os.path.join(temporary, name), "wb") as written:
            written.write(text)
    return temporary


def _built(language: Language, folder: str, temporary: str) -> str:
    """Build a project, and return the path to the executable."""
    tool = language.build[0]
    if shutil.which(tool) is None:
        text = f"the command {tool} is not on the PATH: install it from {language.home_page}"
        raise CodeError(text) from FileNotFoundError(tool)
    done = subprocess.run(  # noqa: S603 - a fixed command
        [word.format(temporary) for word in language.build],
        cwd=folder,
        env=os.environ | {"GOWORK": "off"},  # a workspace above the folder does not list it
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        check=False,
    )
    if done.returncode != 0:
        lines = done.stdout.decode(errors="replace").expandtabs(4).splitlines()
        more = [f"… and {len(lines) - _SHOWN_LINES} more lines"] * (len(lines) > _SHOWN_LINES)
        raise CodeError(f"`{tool} build` failed:", lines[:_SHOWN_LINES] + more)
    return os.path.abspath(os.path.join(folder, language.binary.format(temporary)))
