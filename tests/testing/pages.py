"""Stand-ins for the timeline page and for a browser."""

import os
import shlex
import signal
from contextlib import contextmanager, suppress
from pathlib import Path
from urllib.parse import unquote

from tests.control.test_api import Api
from tests.support.waiting import eventually


def api_of(url):
    address, token = url.split("/page#token=")
    return Api(address, unquote(token))


def poll(url):
    status, response = api_of(url)("/page/entries", {"after": 0})
    assert status == 200, response
    return response["result"]


def states(url):
    return [member["state"] for member in poll(url)["summary"]["members"]]


class Browser:
    """A program that prints, records its arguments, and keeps running."""

    def __init__(self, folder):
        self._record = folder / "opened"
        self._record.touch()
        script = 'echo noise; echo noise >&2; echo $$ "$@" >"$0"; exec sleep 120'
        self.command = shlex.join(["sh", "-c", script, str(self._record)])

    @property
    def pid(self):
        return int(self._record.read_text().split()[0])

    def check_opened(self, url):
        """Check that the only argument is a private file that leads to ``url``, and return the file."""
        eventually(self._record.read_text, "the browser starts")
        _, argument = self._record.read_text().split()
        file = Path(unquote(argument.removeprefix("file://")))
        assert file.stat().st_mode & 0o777 == 0o600
        assert url in file.read_text()
        return file


@contextmanager
def fake_browser(folder):
    browser = Browser(folder)
    try:
        yield browser
    finally:
        with suppress(IndexError, ProcessLookupError):
            os.kill(browser.pid, signal.SIGKILL)
