"""Failures that have been seen once but not yet confirmed.  Sans-IO."""

import attrs

from rusd.base.printable import printable
from rusd.explore.rules.failure import Failure
from rusd.explore.schedules.schedule import Plan


@attrs.define(eq=False)
class PendingConfirmation:
    """A failure that is waiting to be confirmed.

    ``since`` is the monotonic time when it was first seen, and ``seconds`` the estimated time to confirm it.
    ``awaited`` describes what the explorer is waiting for.  ``commands`` has the replay command for each
    schedule that has no verdict yet.
    """

    failure: Failure
    since: float
    seconds: float
    awaited: str
    commands: dict[Plan, str] = attrs.Factory(dict)
    is_confirmed: bool = False
    has_had_rerun: bool = False
    """Whether one of its schedules has had the rerun that the user was told to wait for."""

    @property
    def title(self) -> str:
        """A title made up of the rule's name and the failure's headline."""
        return printable(f"{self.failure.kind}: {self.failure.headline}")
