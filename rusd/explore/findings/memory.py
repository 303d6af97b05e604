"""Saves the last finding for a test or command in a file, so that the next search tries it first."""

import contextlib
import hashlib
from pathlib import Path

from rusd.explore.schedules.schedule import Plan

FOLDER = ".rusd-explore"


class Memory:
    """Stores the last failing schedule for ``search_id`` in ``folder``.  Does nothing if ``folder`` is None.

    I/O errors are ignored, because the search can find the schedule again.
    """

    def __init__(self, folder: Path | None, search_id: str) -> None:
        name = hashlib.sha256(search_id.encode(errors="surrogateescape")).hexdigest()[:16]
        self._path = None if folder is None else folder.absolute() / name

    def recall(self) -> Plan | None:
        """Return the plan saved for the last finding, or None if there isn't one."""
        with contextlib.suppress(OSError, ValueError):
            return None if self._path is None else Plan.from_token(self._path.read_text().strip())
        return None

    def keep(self, plan: Plan) -> None:
        """Save a failing plan for the next search."""
        if self._path is not None:
            with contextlib.suppress(OSError):
                self._path.parent.mkdir(parents=True, exist_ok=True)
                (self._path.parent / ".gitignore").write_text("*\n")
                self._path.write_text(plan.token + "\n")

    def forget(self) -> None:
        """Delete the saved plan, because its bug has been fixed."""
        if self._path is not None:
            with contextlib.suppress(OSError):
                self._path.unlink()
