"""The definition of a scenario."""

import inspect
from collections.abc import Awaitable, Callable, Sequence

import attrs

from ..faults import FAULTS
from .scene import Scene

Play = Callable[[Scene], Awaitable[None]]


class ScenarioError(Exception):
    """An error in the user's scenario file.  The message starts with the file name and line number."""


@attrs.frozen
class Scenario:
    """A scenario, as :func:`scenario` returns it.

    Attributes:
        name: Its name for ``--scenarios``.
        title: The situation, as a short sentence.
        play: The async function.
        members: The size of its cluster.
        patient: The indexes in ``scene.members`` of the members that start with an election timeout of 20 s.
        needs: The faults that it needs.
        flags: Flags for every member.
        readers: Whether clients keep reading from every member.
        file: The path of the user's file that defines it, or "" for a built-in scenario.
        has_history: Whether the run records all changes of keys, and checks them afterwards.  This is false
            for a scenario that makes too many changes, and checks them itself.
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
    has_history: bool = True

    @property
    def selector(self) -> str:
        """The ``--scenarios`` value that selects only this scenario."""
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
    """Return a decorator that turns an async function taking a :class:`Scene` into a :class:`Scenario`.

    The scenario gets the function's name, with dashes for underscores.

    Args:
        title: The situation, as a short sentence.
        members: The size of its cluster.  The scenario is skipped if this is more than ``--members``.
        patient: The indexes in ``scene.members`` of the *patient* members, which start with an election
            timeout of 20 s.  Until it expires, such a member does not start an election on its own.  With
            ``patient=[0]``, the first leader remains the leader for about that long when it is cut off.
        needs: The faults that it needs: "power-loss" for :meth:`Scene.lose_power`, "slow-disk" for
            :meth:`Scene.hang_disk`, and "bad-disk" for :meth:`Scene.break_disk`.  The scenario is skipped if
            one of them is impossible.
        flags: Flags for every member, such as "--snapshot-count=10".  The scenario is skipped if ``--flag``
            sets one of them to a different value, or if the server is an etcd that does not support one.
        readers: Whether clients keep reading the prefix ``key/`` from every member in the background.

    Raises:
        TypeError: The title is missing, ``needs`` or ``flags`` is one string, or the function is not an async
            function of one argument.
        ValueError: A fault is unknown, or ``patient`` lists every member or an invalid index.

    Example:
        @scenario("a leader that was replaced is asked to read", patient=[0])
        async def old_leader(scene):
            old, *others = scene.members
            scene.network.isolate(old)
            new = await scene.leader(*others)
            await scene.once(new, scene.put(key="news"))
            scene.require(await scene.leads(old), "the old leader stepped down")
            scene.reached(await scene.ask(old, [Range("news")]), "read")
    """
    if not isinstance(title, str):
        raise TypeError('a scenario needs a title, as in @scenario("the leader is killed")')
    if isinstance(needs, str) or isinstance(flags, str):
        raise TypeError('needs and flags must be lists, as in needs=["power-loss"]')
    if unknown := [name for name in needs if name not in FAULTS]:
        raise ValueError(f"there is no fault {unknown[0]!r}; choose from {', '.join(FAULTS)}")
    if not set(patient) < set(range(members)):
        raise ValueError(f"patient takes indexes from 0 to {members - 1}, and must omit at least one")

    def make(play: Play) -> Scenario:
        if not inspect.iscoroutinefunction(play) or len(inspect.signature(play).parameters) != 1:
            raise TypeError("a scenario must be an async function with one argument: async def name(scene)")
        name = play.__name__.replace("_", "-")
        return Scenario(name, title, play, members, tuple(patient), tuple(needs), tuple(flags), readers)

    return make
