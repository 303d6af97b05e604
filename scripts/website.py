"""Build the documentation as a website that works offline, straight from the disk.

usage: python -m scripts.website [--quick] [FOLDER]

FOLDER is build/site by default, and its content is replaced.  --quick shows source files without syntax
highlighting, which saves a quarter to a half of the time.

Zensical generates the pages, with the settings in docs/site.  It sees only the docs folder, but the pages
also link to the README and to the code, so that they can be read in the repository.  So this script gives
Zensical a copy of all these files, with adjusted links:

- The README is the first page.  The other pages in its folder, the recipes and the course are pages, too.
- A lesson on Raft is a page that shows what ``rusd learn`` prints, with a link to its animation.
- Other files are shown with their source.  If the text of a link is a name in the code, the link leads to its
  definition.

The build fails if a link or an anchor is wrong.
"""

import ast
import html
import posixpath
import re
import shutil
import subprocess
import sys
import tempfile
import tomllib
from collections.abc import Iterator, Mapping
from functools import cache
from itertools import takewhile
from pathlib import Path
from typing import Any

from rusd.teaching.learn.lesson import NO_RULE, Lesson, lessons
from rusd.teaching.learn.player import Piece, play
from rusd.teaching.learn.recording import record
from rusd.teaching.learn.terminal import Painter
from rusd.teaching.viewer import page as animation_page

CHECKOUT = Path(__file__).resolve().parent.parent
SETTINGS = "docs/site"
COURSE = "rusd/teaching/course/pages"
PAGES = {
    "README.md": "index.md",
    "docs/README.md": "contents.md",
    "CONTRIBUTING.md": "contributing.md",
    "SECURITY.md": "security.md",
    "CHANGELOG.md": "changelog.md",
    "examples/recipes/README.md": "recipes.md",
    "rusdtest/README.md": "rusdtest.md",
    **{f"{COURSE}/{page.name}": f"course/{page.name}" for page in (CHECKOUT / COURSE).glob("*.md")},
    f"{COURSE}/README.md": "course/interface.md",
}
HIDE_SIDEBARS = "---\nhide: [navigation, toc]\n---\n\n"
LANGUAGES = {
    ".cfg": "ini",
    ".go": "go",
    ".java": "java",
    ".js": "javascript",
    ".json": "json",
    ".proto": "protobuf",
    ".py": "python",
    ".rs": "rust",
    ".toml": "toml",
    ".yaml": "yaml",
}

_FENCE = re.compile(r"(^```.*?^```)", re.MULTILINE | re.DOTALL)
_LINK = re.compile(r"\[(?P<text>[^\]]*)\]\((?P<target>[^)\s]+)\)")
_PART = re.compile(r"^<!-- (?P<name>\w+) -->$(?P<text>.*?)^<!-- end -->$", re.MULTILINE | re.DOTALL)
_LESSON = re.compile(r"rusd/teaching/learn/lessons/\d+-(?P<name>[\w-]+)\.txt")
_COLOUR = re.compile("\x1b\\[([0-9;]+)m")
_INLINE_CODE = re.compile(r"<code>[^<]+</code>")
_FLAG = re.compile(r"(?<![\w-])--?[a-z][\w-]*")
_NAME = re.compile(r"`([\w.]+)`")


def main(arguments: list[str]) -> None:
    """Run the command."""
    is_quick = "--quick" in arguments
    arguments = [argument for argument in arguments if argument != "--quick"]
    if len(arguments) > 1 or arguments[:1] in (["-h"], ["--help"]):
        sys.exit(__doc__)
    folder = Path(arguments[0]) if arguments else CHECKOUT / "build" / "site"
    build(folder, is_quick=is_quick)
    print(f"Open {folder / 'index.html'} in a browser.")


def build(folder: Path, *, is_quick: bool = False) -> None:
    """Replace the content of ``folder`` with the website.  Exits if a link is broken."""
    with tempfile.TemporaryDirectory(prefix="rusd-docs-") as temporary:
        work = Path(temporary)
        pages = ", ".join(f'"lessons/{name}.md"' for name in lessons())
        settings = (CHECKOUT / SETTINGS / "zensical.toml").read_text()
        (work / "zensical.toml").write_text(settings.replace('"lessons"', pages))
        Source(work / "docs", {} if is_quick else LANGUAGES).write()
        zensical = [sys.executable, "-m", "zensical", "build", "--strict"]
        if subprocess.run(zensical, cwd=work, stdout=sys.stderr, check=False).returncode:
            sys.exit("The documentation has errors: see the messages above.")
        for page in (work / "site").rglob("*.html"):
            page.write_text(with_marked_flags(page.read_text()))
        shutil.rmtree(folder, ignore_errors=True)
        shutil.copytree(work / "site", folder)


def with_marked_flags(page: str) -> str:
    """Return HTML whose flags have the class ``flag``, because a browser breaks lines after any hyphen."""
    return _INLINE_CODE.sub(lambda code: _FLAG.sub(r'<span class="flag">\g<0></span>', code[0]), page)


class Source:
    """The files from which Zensical builds the website."""

    def __init__(self, folder: Path, languages: Mapping[str, str] = LANGUAGES) -> None:
        self._folder = folder
        self._languages = languages  # a source file's suffix → the language to highlight
        self._titles = dict(
            titles(tomllib.loads((CHECKOUT / SETTINGS / "zensical.toml").read_text())["project"]["nav"])
        )
        self._shown: dict[str, str] = {}  # a file's path → the path of the page with its source

    def write(self) -> None:
        """Write all files."""
        files = [str(path.relative_to(CHECKOUT)) for path in (CHECKOUT / "docs").rglob("*") if path.is_file()]
        for path in [*files, *PAGES]:
            if path.endswith(".md"):
                heading = HIDE_SIDEBARS if path == "README.md" else ""
                text = self._with_links((CHECKOUT / path).read_text(), path)
                self._write(self._place(path), heading + text)
            else:
                self._write(self._place(path), (CHECKOUT / path).read_bytes())
        for lesson in lessons().values():
            self._write(f"lessons/{lesson.name}.md", lesson_page(lesson))
            self._write(f"films/{lesson.name}.html", animation_page(record(lesson)))
            if lesson.rule is not NO_RULE:
                without = record(lesson, lesson.rule.broken)
                self._write(f"films/{lesson.name}-without.html", animation_page(without))
        while missing := [path for path in self._shown if not (self._folder / self._shown[path]).exists()]:
            for path in missing:
                self._write(self._shown[path], self._source_page(path))

    def _write(self, place: str, content: str | bytes) -> None:
        path = self._folder / place
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(content.encode() if isinstance(content, str) else content)

    def _place(self, path: str) -> str:
        """Return the website's path for a file in the repository."""
        if path in PAGES:
            return PAGES[path]
        if lesson := _LESSON.fullmatch(path):
            return f"lessons/{lesson['name']}.md"
        if path.startswith("docs/"):
            return path.removeprefix("docs/")
        return self._shown.setdefault(path, f"source/{path}.md")

    def _with_links(self, text: str, page: str) -> str:
        """Return a page from the repository, with its links adjusted for the website."""
        here = posixpath.dirname(self._place(page))

        def link(match: re.Match[str]) -> str:
            target, _, anchor = match["target"].partition("#")
            if not target or re.match(r"\w+:", target):
                return match[0]
            path = posixpath.normpath(posixpath.join(posixpath.dirname(page), target))
            place = posixpath.relpath(self._place(path), here)
            text = match["text"]
            if text.endswith(".md"):
                text = self._titles.get(self._place(path), text)
            name = _NAME.fullmatch(match["text"])
            if path.endswith(".py") and re.fullmatch(r"L\d+", anchor):
                anchor = f"__codelineno-0-{anchor[1:]}"
            elif name and path.endswith(".py") and (line := definitions(CHECKOUT / path).get(name[1])):
                anchor = f"__codelineno-0-{line}"
            return f"[{text}]({place}{'#' if anchor else ''}{anchor})"

        text = _PART.sub(r'<div class="\g<name>" markdown>\g<text></div>', text)
        pieces = _FENCE.split(text)
        return "".join(piece if number % 2 else _LINK.sub(link, piece) for number, piece in enumerate(pieces))

    def _source_page(self, path: str) -> str:
        """Return a page that shows a file of the repository, or what is in a folder."""
        heading = HIDE_SIDEBARS.replace("---\n\n", "search:\n  exclude: true\n---\n\n") + f"# {path}\n\n"
        if not (CHECKOUT / path).is_dir():
            language = self._languages.get(Path(path).suffix, "text")
            text = (CHECKOUT / path).read_text()
            return f'{heading}~~~~~~~~ {{.{language} linenums="1"}}\n{text}\n~~~~~~~~\n'
        rows = ["| file | content |", "|---|---|"]
        for file in sorted((CHECKOUT / path).glob("*.*")):
            if file.name == "package-lock.json":
                continue
            place = posixpath.relpath(self._place(f"{path}/{file.name}"), posixpath.dirname(f"source/{path}"))
            rows.append(f"| [`{file.name}`]({place}) | {summary(file)} |")
        return heading + "\n".join(rows) + "\n"


def titles(pages: list[Any]) -> Iterator[tuple[str, str]]:
    """Return the paths and titles of all pages in the menu."""
    for page in pages:
        if isinstance(page, dict):
            for title, place in page.items():
                yield from titles(place) if isinstance(place, list) else [(place, title)]


@cache
def definitions(module: Path) -> dict[str, int]:
    """Return the lines in which a module defines functions, classes, constants and ``Class.method``."""
    found: dict[str, int] = {}

    def visit(nodes: list[ast.stmt], prefix: str) -> None:
        for node in nodes:
            match node:
                case ast.FunctionDef(name=name) | ast.AsyncFunctionDef(name=name) | ast.ClassDef(name=name):
                    found[prefix + name] = node.lineno
                case ast.Assign(targets=[ast.Name(id=name)]) | ast.AnnAssign(target=ast.Name(id=name)):
                    found[prefix + name] = node.lineno
            if isinstance(node, ast.ClassDef):
                visit(node.body, f"{prefix}{node.name}.")

    visit(ast.parse(module.read_text()).body, "")
    return found


def summary(file: Path) -> str:
    """Return the first sentence of a module, or the first line of a text."""
    if file.suffix == ".py":
        text = ast.get_docstring(ast.parse(file.read_text())) or ""
    else:
        text = file.read_text().partition("\n")[0] if file.suffix == ".txt" else ""
    return html.escape(text.partition("\n\n")[0].replace("\n", " ").replace("``", "`"))


# -- lessons ------------------------------------------------------------------


def lesson_page(lesson: Lesson) -> str:
    """Return a page that shows what ``rusd learn`` prints, with the lesson's rule and without it."""
    rule = lesson.rule
    painter = Painter(colours=True)
    _, *usual = play(lesson, painter)
    body = (
        f"[Watch this lesson as an animation](../films/{lesson.name}.html)\n",
        f"```sh\nrusd learn {lesson.name}\n```\n",
        *map(as_html, usual),
    )
    if rule is NO_RULE:
        return "\n".join((f"# {lesson.title}\n", *body))
    _, *broken = play(lesson, painter, rule.broken)
    same = sum(1 for _ in takewhile(lambda pair: pair[0] == pair[1], zip(usual, broken, strict=False)))
    line = definitions(CHECKOUT / rule.module)[rule.method]
    return "\n".join(
        (
            f"# {lesson.title}\n",
            f"**The rule:** {rule.text}\n",
            f"**Source:** {rule.source}\n",
            f"**Code:** [`{rule.method}`](../source/{rule.module}.md#__codelineno-0-{line})\n",
            *body,
            "## Without the rule\n",
            f"[Watch the animation without the rule](../films/{lesson.name}-without.html)\n",
            f"```sh\nrusd learn {lesson.name} --without {rule.short_name}\n```\n",
            *map(as_html, broken[same:]),
        )
    )


def as_html(piece: Piece) -> str:
    """Return a piece of a lesson for a page: text as a paragraph, and a step as it looks in a terminal."""
    if not piece.is_step and "\x1b" not in piece.text:
        return piece.text
    text = _COLOUR.sub(
        lambda match: f'<span class="{" ".join(f"sgr-{code}" for code in match[1].split(";"))}">',
        html.escape(piece.text.rstrip(), quote=False).replace("\x1b[0m", "</span>"),
    )
    return f'<pre class="terminal">{text}</pre>\n'


if __name__ == "__main__":
    main(sys.argv[1:])
