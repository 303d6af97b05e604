"""How a scenario says that it can't be played, and the flags that it depends on."""

from __future__ import annotations

from collections.abc import Sequence

PATIENT_FLAGS = ("--election-timeout=20000", "--initial-election-tick-advance=false")
"""The flags of a *patient* member.  It doesn't run for leader, and as a leader it doesn't step down."""


class NotReached(Exception):  # noqa: N818 - an outcome's name
    """The scenario could not bring about its situation.

    This ends the scenario, and the checks still judge its history.  If they find nothing, the result is
    ``?``, unless the scenario has called :meth:`Scene.reached` before.  In the first 100 seconds of a run, a
    scenario with the result ``?`` is played once more, on a new cluster.

    ``?`` does not fail the run.  But if a run has only scenarios and reaches none, it ends with
    ``NOT TESTED`` and status 2.

    A scenario can raise this itself, with a text that completes the sentence "not reached, because".
    """


class LeftOut(Exception):  # noqa: N818 - an outcome's name
    """The scenario can't work with this server, system or command line.  The text says why."""


def require_flags(needed: Sequence[str], given: Sequence[str]) -> None:
    """Raise :class:`LeftOut` if the user has ``given`` one of the flags ``needed`` with another value."""
    values = {name.lstrip("-"): value for name, _, value in (flag.partition("=") for flag in given)}
    for flag in needed:
        name, _, value = flag.partition("=")
        if values.get(name.lstrip("-"), value) != value:
            raise LeftOut(f"it needs {flag}, and --flag gives another value")
