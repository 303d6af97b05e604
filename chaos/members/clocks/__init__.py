"""Clock skew for a member that is written in Python.  The machine's clock is never changed.

This folder is put on the member's ``PYTHONPATH``, so that Python runs ``sitecustomize`` before rusd.  That
module replaces the process's clocks with ones controlled by a file, which :class:`Clocks` writes.
"""

import os
import time
from collections.abc import Mapping
from pathlib import Path


class Clocks:
    """Controls the clocks of the member whose files are in ``folder``."""

    def __init__(self, folder: Path) -> None:
        self._orders = folder.absolute() / "clock"
        self._receipt = folder.absolute() / "clock.obeyed"
        self._latest = ""

    def variables(self, others: Mapping[str, str]) -> dict[str, str]:
        """Return the environment variables that the member needs in addition to ``others``."""
        paths = [str(Path(__file__).resolve().parent), others.get("PYTHONPATH", os.environ.get("PYTHONPATH"))]
        return {"PYTHONPATH": os.pathsep.join(filter(None, paths)), "CHAOS_CLOCK": str(self._orders)}

    def skew(self, seconds: float, *, rate: float = 1.0, jump: float = 0.0, wall_jump: float = 0.0) -> None:
        """Skew the clocks for the next ``seconds``, replacing any earlier skew.

        All clocks run ``rate`` times as fast, and jump forward by ``jump`` seconds.  The wall clock is
        additionally off by ``wall_jump`` seconds, and jumps back at the end.
        """
        self._latest = f"{time.monotonic() + seconds} {rate} {jump} {wall_jump}"
        unfinished = self._orders.with_suffix(".new")
        unfinished.write_text(self._latest)
        unfinished.replace(self._orders)

    @property
    def has_obeyed(self) -> bool:
        """Whether the member has applied the latest skew."""
        return self._receipt.exists() and self._receipt.read_text() == self._latest
