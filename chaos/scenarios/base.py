"""The definition of a scenario."""

from __future__ import annotations

import inspect
from collections.abc import Awaitable, Callable, Sequence

import attrs

from ..faults import FAULTS
from .limits import PATIENT_FLAGS, LeftOut, NotReached, require_flags
from .scene import Scene

__all__ = ["PATIENT_FLAGS", "LeftOut", "NotReached", "Scenario", "ScenarioError", "require_flags", "scenario"]

Play = Callable[[Scene], Awaitable[None]]


class ScenarioError(Exception):
    """A user's file of scenarios has a mistake.  The text begins with the file and the line."""


@attrs.frozen
class Scenario:
    """A scenario.  Create it with :func:`scenario`, which explains the fields.

    ``file`` is the path of the user's file that has it, or empty.
    """

    name: str
    title: str
    play: Play
    members: int = 3
    patient: tuple[int, ...] = ()
    needs: tuple[str, ...] = ()
    flags: tuple[str, ...] = ()
    readers: bool = True
    file: str = ""

    @property
    def selector(self) -> str:
        """The value of ``--scenarios`` that chooses this scenario alone."""
        return f"{self.file}:{self.name}" if self.file else self.name


def scenario(
    title: str,
    *,
    members: int = 3,
    patient: Sequence[int] = (),
    needs: Sequence[str] = (),
    flags: Sequence[str] = (),
    readers: bool = True,
) -> Callable[[Play], Scenario]:
    """Make a scenario of an async function that takes a :class:`Scene`.  It gets the function's name.

    ``title``
        The situation, as a short sentence.
    ``members``
        The size of its cluster.
    ``patient``
        The places in ``scene.members`` of the members that start with an election timeout of 20 s.  With
        ``patient=[0]``, the first leader goes on leading when it is cut off.
    ``needs``
        The faults that it needs, such as ``power-loss``.  It is left out where one of them is impossible.
    ``flags``
        Flags for every member.  It is left out if the user gives one of them another value.
    ``readers``
        Whether clients keep reading from every member.

    Raises :class:`TypeError` and :class:`ValueError`.
    """
    if not isinstance(title, str):
        raise TypeError('a scenario needs a title, as in @scenario("the leader is killed")')
    if isinstance(needs, str) or isinstance(flags, str):
        raise TypeError('needs and flags are lists, as in needs=["power-loss"]')
    if unknown := [name for name in needs if name not in FAULTS]:
        raise ValueError(f"there is no fault {unknown[0]!r}; choose from {', '.join(FAULTS)}")
    if not set(patient) < set(range(members)):
        raise ValueError(f"patient takes places from 0 to {members - 1}, and must leave one out")

    def make(play: Play) -> Scenario:
        if not inspect.iscoroutinefunction(play) or len(inspect.signature(play).parameters) != 1:
            raise TypeError("a scenario is an async function of one argument: async def name(scene)")
        name = play.__name__.replace("_", "-")
        return Scenario(name, title, play, members, tuple(patient), tuple(needs), tuple(flags), readers)

    return make
