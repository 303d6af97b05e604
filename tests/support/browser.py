"""Fixtures for a headless Chromium, driven by Playwright.

They have no annotations, because pytest 8 evaluates those, and Playwright may be missing.
"""

import pytest

from tests.support.tools import missing, program

FLAGS = [
    "--disable-gpu",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
    "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE localhost, EXCLUDE 127.0.0.1",
]

DEADLINE_MS = 60_000


@pytest.fixture(scope="module")
def browser():
    """A browser for all tests of a module."""
    chromium = program("chromium")
    try:
        from playwright.sync_api import sync_playwright
    except ImportError:
        missing("Playwright is missing: run `python3 scripts/environment.py browser`")
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=chromium, args=FLAGS)
        yield browser
        browser.close()


@pytest.fixture
def tab(browser):
    """A fresh tab.  An uncaught exception, a rejected promise or a ``console.error`` fails the test."""
    context = browser.new_context(viewport={"width": 1400, "height": 900})
    context.set_default_timeout(DEADLINE_MS)
    errors: list[str] = []

    def on_console(message):
        # Chromium's own messages have no arguments.  It logs one when a test stops its server, for example.
        if message.type == "error" and message.args:
            errors.append(message.text)

    context.on("weberror", lambda event: errors.append(str(event.error)))
    context.on("console", on_console)
    yield context.new_page()
    context.close()
    assert errors == []
