"""The timeline page in a headless Chromium, for measuring a server while a user watches it."""

import base64
import contextlib
import http.client
import json
import secrets
import shutil
from collections.abc import Iterator

import attrs
lazy from playwright.sync_api import Page

from benchmarks.servers import BenchmarkError

_FLAGS = ("--disable-gpu", "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE localhost, EXCLUDE 127.0.0.1")


@attrs.frozen
class Tab:
    """A browser tab that shows the timeline of one server at a time."""

    _page: Page

    @contextlib.contextmanager
    def showing(self, timeline_url: str, client_url: str) -> Iterator[None]:
        """Keep a server's page open, and check before and after the block that it shows new calls."""
        self._page.goto(timeline_url)
        self._check_is_live(client_url)
        yield
        self._check_is_live(client_url)
        self._page.goto("about:blank")

    def wait_for(self, text: str) -> None:
        """Wait until the page shows ``text``."""
        self._page.get_by_text(text).first.wait_for()

    def _check_is_live(self, client_url: str) -> None:
        key = secrets.token_hex(4)  # it doesn't exist, so only the timeline can show it
        connection = http.client.HTTPConnection(client_url.removeprefix("http://"), timeout=30)
        with contextlib.closing(connection):
            body = json.dumps({"key": base64.b64encode(key.encode()).decode()})
            connection.request("POST", "/v3/kv/range", body)
            connection.getresponse().read()
        self.wait_for(key)


@contextlib.contextmanager
def open_tab() -> Iterator[Tab]:
    """Run a browser.  Raises :class:`BenchmarkError` if there is none, or if a page fails a check."""
    try:
        from playwright.sync_api import Error, sync_playwright
    except ImportError:
        raise BenchmarkError("Playwright is missing: run `python3 scripts/environment.py browser`") from None
    if not (chromium := shutil.which("chromium")):
        raise BenchmarkError("the timeline page needs chromium on PATH")
    with sync_playwright() as playwright:
        try:
            browser = playwright.chromium.launch(executable_path=chromium, args=_FLAGS)
            yield Tab(browser.new_page(viewport={"width": 1400, "height": 900}))
        except Error as error:
            raise BenchmarkError(f"the timeline page doesn't show the server's calls: {error}") from None
