"""Saves the timeline page of a failed test in the folder that ``RUSD_TIMELINE_DIR`` names."""

import contextlib
import itertools
import os
import re
import traceback
from pathlib import Path

from rusd.base.private_files import private
from rusd.testing.patched_python import real_files
lazy from rusd.control.status import FailureDetails
lazy from rusd.testing.with_block import WithBlock

FOLDER_VARIABLE = "RUSD_TIMELINE_DIR"


class PageFolder:
    """The folder for saved pages.  The variables are read once, because a test may change them."""

    def __init__(self, base: Path = Path(), *, values: bool = False) -> None:
        self._path = base / os.environ[FOLDER_VARIABLE]
        self._values = values or os.environ.get("RUSD_TIMELINE_VALUES") == "1"

    def save(
        self,
        server: WithBlock,
        name: str,
        *,
        title: str = "",
        since: int = 0,
        failure: FailureDetails | None = None,
    ) -> str:
        """Save the page of the test ``name``.  Return a line with the path, or with the problem."""
        try:
            with real_files():
                page = server.saved_page(title or name, self._values, since, failure)
                return f"timeline page: {self._write(name, page.encode(errors='replace'))}"
        except OSError as error:
            return f"timeline page not saved: {error}; set {FOLDER_VARIABLE} to a writable folder"
        except Exception as error:  # it must not hide the test's failure
            return f"timeline page not saved: {error!r}; use the text timeline instead"

    def _write(self, name: str, page: bytes) -> str:
        os.makedirs(self._path, exist_ok=True)
        stem = re.sub(r"[^A-Za-z0-9._-]+", "-", name).lstrip(".-")[:100] or "test"
        for number in itertools.count(1):
            path = self._path / (f"{stem}-{number}.html" if number > 1 else f"{stem}.html")
            with contextlib.suppress(FileExistsError), open(path, "xb", opener=private) as file:
                file.write(page)
                break
        return os.path.abspath(path)


def describe_failure(error: BaseException, file: str, root: Path = Path()) -> FailureDetails:
    """Return the message of ``error``, and the last line that it passed in the test's ``file``."""
    path = os.path.abspath(root / file)
    frames = traceback.walk_tb(error.__traceback__)
    lines = [line for frame, line in frames if os.path.abspath(frame.f_code.co_filename) == path]
    message = "".join(traceback.format_exception_only(error)).rstrip()
    return FailureDetails(message, f"{file}:{lines[-1]}" if lines else file)
