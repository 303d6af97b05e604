"""Exceptions for a scenario that can't run as intended, and the server flags that scenarios depend on."""

from collections.abc import Sequence

PATIENT_FLAGS = ("--election-timeout=20000", "--initial-election-tick-advance=false")
"""The flags of a *patient* member, whose long election timeout stops it campaigning or stepping down."""


class NotReached(Exception):  # noqa: N818 - an outcome's name
    """The scenario could not set up the situation that it is meant to test.

    This ends the scenario, but its history is still checked.  If the checks find nothing, the result is
    ``?``, unless the scenario already called :meth:`Scene.reached`.  In the first 100 seconds of a run, a
    scenario with the result ``?`` is retried once, on a new cluster.

    ``?`` does not fail the run.  But if a run has only scenarios and none reaches its situation, it ends with
    ``NOT TESTED`` and status 2.

    A scenario can raise this itself, with a message that completes the sentence "not reached, because".
    """


class LeftOut(Exception):  # noqa: N818 - an outcome's name
    """The scenario can't work with this server, system or command line.  The message says why."""


def require_flags(needed: Sequence[str], given: Sequence[str]) -> None:
    """Raise :class:`LeftOut` if the user's flags, ``given``, set a flag in ``needed`` to another value."""
    values = {name.lstrip("-"): value for name, _, value in (flag.partition("=") for flag in given)}
    for flag in needed:
        name, _, value = flag.partition("=")
        if values.get(name.lstrip("-"), value) != value:
            raise LeftOut(f"it needs {flag}, but --flag sets a different value")
