"""The page as one file."""

import json
import re
from html.parser import HTMLParser

from rusd.teaching.viewer import page


class Reader(HTMLParser):
    """Collects the attributes that load something, and the text of the scripts."""

    def __init__(self) -> None:
        super().__init__()
        self.loaded: list[str] = []
        self.scripts: dict[str, str] = {}
        self._script = ""

    def handle_starttag(self, tag: str, attributes: list[tuple[str, str | None]]) -> None:
        named = dict(attributes)
        self.loaded += [value for name, value in attributes if name in {"src", "href"} and value]
        self._script = (named.get("id") or named.get("type") or "") if tag == "script" else ""

    def handle_endtag(self, tag: str) -> None:
        self._script = ""

    def handle_data(self, data: str) -> None:
        if self._script:
            self.scripts[self._script] = self.scripts.get(self._script, "") + data


def test_the_page_needs_no_other_file() -> None:
    html = page()
    reader = Reader()
    reader.feed(html)
    assert reader.loaded == ["data:,"]  # an empty icon, so that the browser asks for none
    assert all(url.startswith("data:") for url in re.findall(r"url\([\"']?([^\"')]+)", html))
    modules = json.loads(reader.scripts["importmap"])["imports"]
    imported = set(re.findall(r"from%20%22([^%]+)%22", html))
    assert imported, "no module imports another one"
    assert imported <= set(modules)


def test_a_recording_cannot_end_its_script() -> None:
    recording = {"title": "</script><script>alert(1)</script>", "members": [], "events": []}
    reader = Reader()
    reader.feed(page(recording))
    assert json.loads(reader.scripts["recording"]) == recording
    assert set(reader.scripts) == {"recording", "importmap", "module"}
