"""The interface for reporting an exploration's progress."""

from collections.abc import Sequence
from typing import Protocol

from rusd.explore.findings.result import Result
from rusd.explore.findings.table import Row
from rusd.explore.findings.trace import Finding
from rusd.explore.findings.unconfirmed_failures import PendingConfirmation
from rusd.explore.runs.outcome import Outcome


class Listener(Protocol):
    """Receives progress updates from an exploration."""

    def show(self, text: str) -> None:
        """Show a transient status message."""

    def advise(self, text: str) -> None:
        """Show advice that can't wait for the end of the current run."""

    def estimate(self, first: Outcome, runs: int, budget: float | None) -> None:
        """Called after the first run, with the expected number of runs and the time limit in seconds."""

    def steady_states(self, result: Result) -> None:
        """Called when the services' steady states in ``result`` may have changed."""

    def rows(self, rows: Sequence[Row]) -> None:
        """Called with the rows of the result table that are known so far."""

    def suspected(self, unconfirmed: PendingConfirmation) -> None:
        """Called when a new failure is seen, before it is confirmed."""

    def confirming(self, title: str, seconds: float) -> None:
        """Called when a confirmation run starts, with its estimated duration."""

    def withdrawn(self, unconfirmed: PendingConfirmation, reason: str) -> None:
        """Called when an unconfirmed failure is dismissed."""

    def found(self, finding: Finding, unconfirmed: PendingConfirmation | None) -> None:
        """Called with each new finding, and the previously unconfirmed failure behind it, if any."""
