"""Opens the timeline page in a browser, for ``--open``.

The browser gets a private file that redirects to the page, because other users can read its command line.
Python's :mod:`webbrowser` is not used, because it can block, print, and take over the terminal.
"""

import contextlib
import os
import resource
import shlex
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

from rusd.environment.system import processes
from rusd.isolation import caller_environment

OPEN_HELP = "open the timeline page in a browser, and print its URL on standard error"

_TEXT_BROWSERS = ("browsh", "elinks", "links", "links2", "lynx", "w3m", "www-browser")

_LAUNCHER = 'if read -r _; then "$@" & fi; read -r _; command -p rm -f "$0"'
"""Starts the browser after a line of input, and removes the file when this process exits, even by SIGKILL."""


@contextlib.contextmanager
def opened_page(url: str, *, has_ready_file: bool = False) -> Iterator[bool]:
    """Print ``url``, and yield whether a browser was started for it.  The browser outlives the block.

    If a ready file has the URL, only a terminal gets its token, because anything else is a log.
    """
    is_hidden = has_ready_file and not sys.stderr.isatty()
    shown = f"{url.partition('#')[0]} (the ready file has the URL with its token)" if is_hidden else url
    with contextlib.suppress(OSError):  # always printed, because a sandboxed browser can't read the file
        sys.stderr.write(f"timeline page: {shown}\n")
    with contextlib.ExitStack() as stack:
        has_started = False
        with contextlib.suppress(OSError, ValueError):
            if browser := _find_browser():
                stack.enter_context(_launch(browser, url))
                has_started = True
        yield has_started


def _find_browser() -> list[str]:
    """Return the command of a graphical browser, in which "%s" stands for the URL, or an empty list."""
    has_display = os.environ.get("DISPLAY") or os.environ.get("WAYLAND_DISPLAY")
    defaults = ["xdg-open", "wslview"] if has_display else ["wslview"]
    if sys.platform == "darwin":
        defaults = ["open"]
    elif os.environ.get("WSL_DISTRO_NAME"):  # it has a display, but the user's browser runs on Windows
        defaults.reverse()
    for line in (os.environ.get("BROWSER") or os.pathsep.join(defaults)).split(os.pathsep):
        words = [line] if shutil.which(line) else shlex.split(line)
        if words and shutil.which(words[0]) and os.path.basename(words[0]) not in _TEXT_BROWSERS:
            return words if "%s" in line else [*words, "%s"]
    return []


def _launch(browser: list[str], url: str) -> subprocess.Popen[bytes]:
    with tempfile.NamedTemporaryFile("w", prefix="rusd-", suffix=".html", delete=False) as file:
        file.write(f'<!doctype html><meta http-equiv="refresh" content="0;url={url}">')
    command = [word.replace("%s", Path(file.name).as_uri()) for word in browser]
    launcher = subprocess.Popen(  # noqa: S603 - the user's own browser
        ["/bin/sh", "-c", _LAUNCHER, file.name, *command],
        stdin=subprocess.PIPE,
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
        env=caller_environment() | {processes.MARK_VARIABLE: ""},
        start_new_session=True,
    )
    processes.set_mark(launcher.pid, resource.RLIM_INFINITY)  # or an outer `rusd run` would kill the browser
    assert launcher.stdin is not None
    os.write(launcher.stdin.fileno(), b"\n")
    return launcher
