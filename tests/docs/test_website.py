"""Build the documentation's website.  The build itself checks all links between its pages."""

import re
import subprocess
import sys
import tomllib
from html.parser import HTMLParser
from pathlib import Path

import pytest
lazy from playwright.sync_api import Page as Tab

from scripts.website import PAGES, titles, with_marked_flags

ROOT = Path(__file__).resolve().parents[2]

pytest.importorskip("zensical", reason="the extra `docs` is not installed")


class Page(HTMLParser):
    """A parsed page: the addresses of what it loads, and where its links lead."""

    def __init__(self, path: Path) -> None:
        super().__init__()
        self.loads: set[str] = set()
        self.links: dict[str, str] = {}
        self._link = ""
        self.feed(path.read_text())

    def handle_starttag(self, tag: str, attributes: list[tuple[str, str | None]]) -> None:
        found = {name: value or "" for name, value in attributes}
        if tag == "a":
            self._link = found.get("href", "")
        elif tag == "link" and found.get("rel") not in ("prev", "next", "canonical"):
            self.loads.add(found["href"])
        elif "src" in found:
            self.loads.add(found["src"])

    def handle_data(self, text: str) -> None:
        if self._link:
            self.links.setdefault(text, self._link)


@pytest.fixture(scope="module")
def website(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("website") / "site"
    command = [sys.executable, "-m", "scripts.website", "--quick", str(folder)]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False, timeout=100)
    assert done.returncode == 0, done.stderr
    return folder


@pytest.mark.full
def test_pages_load_nothing_from_other_hosts(website: Path) -> None:
    pages = list(website.rglob("*.html"))
    assert len(pages) > 40
    for path in pages:
        page = Page(path)
        assert page.loads or path.parent.name == "films"
        for address in set(page.loads) - {"data:,"}:  # an empty icon
            assert not re.match(r"\w+:|//", address), f"{path.relative_to(website)} loads {address}"
            assert (path.parent / address).exists() or path.name == "404.html", address
    for sheet in website.rglob("*.css"):
        assert not re.search(r"url\([\"']?(https?:)?//|@import", sheet.read_text()), sheet


def test_the_menu_has_every_page() -> None:
    settings = tomllib.loads((ROOT / "docs" / "site" / "zensical.toml").read_text())
    in_menu = {path for path, _ in titles(settings["project"]["nav"])}
    pages = {path.relative_to(ROOT / "docs").as_posix() for path in ROOT.glob("docs/**/*.md")}
    assert pages - {"README.md"} <= in_menu
    assert set(PAGES.values()) <= in_menu


def test_flags_in_code_are_marked_so_that_no_line_breaks_inside_them() -> None:
    page = with_marked_flags("<p>a --b <code>rusd fault-proxy --data-dir=x-y -v</code></p>")
    assert re.findall('<span class="flag">(.*?)</span>', page) == ["--data-dir", "-v"]


@pytest.mark.full
@pytest.mark.parametrize("page", ["raft-questions.html", "raft-walks.html"])  # by its name, and by its line
def test_names_in_the_code_link_to_their_definition(website: Path, page: str) -> None:
    target = Page(website / page).links["Replication.may_commit"]
    path, _, anchor = target.partition("#")
    line = re.search(rf'<a id="{anchor}".*', (website / path).read_text())
    assert line
    assert "def may_commit" in re.sub("<[^>]*>", "", line[0])


@pytest.mark.full
def test_a_lesson_links_to_its_animation(website: Path) -> None:
    lesson = website / "lessons" / "figure-8.html"
    animation = lesson.parent / Page(lesson).links["Watch this lesson as an animation"]
    assert "Why a leader commits only entries of its own term" in animation.read_text()


@pytest.mark.full
def test_a_lesson_shows_what_happens_without_its_rule(website: Path) -> None:
    text = re.sub("<[^>]*>", "", (website / "lessons" / "figure-8.html").read_text())
    _, _, ending = text.partition("--without may_commit")
    assert "✓ a promise is broken" in ending


@pytest.mark.full
def test_the_search_finds_answers_about_raft_and_the_stages_of_the_course(website: Path, tab: Tab) -> None:
    tab.goto((website / "course.html").as_uri())
    tab.locator(".md-search__button").click()
    for words, page in (
        ("split brain", "raft-questions.html"),
        ("Paxos", "raft-questions.html"),
        ("Leader Completeness", "raft-questions.html"),
        ("Stage 5", "course/5-repair.html"),
    ):
        tab.get_by_placeholder("Search").fill(words)
        best = tab.locator(f'a[href*="?h={words.replace(" ", "+")}"]').first
        assert f"/{page}?" in (best.get_attribute("href") or "")
    best.click()
    tab.locator("article").get_by_role("heading", name="Hints").wait_for()
