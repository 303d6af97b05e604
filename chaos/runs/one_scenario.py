"""The middle of a run with a scenario: prepare the cluster, call the scenario, and record how it ended.

A scenario returns, raises :class:`NotReached`, or is cancelled because a member exited.  In all three cases
its history is checked, and an :class:`Aim` record says whether it reached its situation.  After any other
exception, there is nothing to check.
"""

import math
import random
from functools import partial

import trio

from rusd.base.groups import leaves

from ..faults import Stage
from ..history import Aim, Load
from ..scenarios.base import Scenario
from ..scenarios.files import as_scenario_error
from ..scenarios.limits import LeftOut, NotReached
from ..scenarios.scene import PREFIX, Scene
from .probes import ask_every_member
from .recovery import Recovery
from .settings import RunSettings

SCENARIO_SECONDS = 90.0
READERS_RATE = 24.0
"""The probe rate during a scenario.  It is low because several scenarios share the CPUs."""


async def play_scenario(
    settings: RunSettings, stage: Stage, recovery: Recovery, observers: trio.Nursery, scope: trio.CancelScope
) -> Exception | None:
    """Run ``settings.scenario``, and then ``recovery``.  Return the error if there is nothing to check.

    The scenario's watchers and connections outlive it in ``observers``.  The scenario itself runs in
    ``scope``, which the caller cancels if a member exits.
    """
    scenario, recorder = settings.scenario, stage.recorder
    assert scenario is not None
    rng = random.Random(f"scenario {settings.seed} {scenario.name}")
    begun, not_reached = recorder.now(), None
    try:
        async with trio.open_nursery() as tasks:
            scene = Scene(stage, tasks, observers, members=settings.roles, rng=rng, user_flags=settings.flags)
            with scope, scene.within("the scenario did not finish", SCENARIO_SECONDS):
                await _prepare(scenario, scene)
                if scenario.readers:
                    readers = partial(ask_every_member, stage, READERS_RATE, prefix=PREFIX, writes=False)
                    tasks.start_soon(readers, name="probes")
                await scenario.play(scene)
            tasks.cancel_scope.cancel()
    except ExceptionGroup as group:
        error = leaves(group)[0]
        if isinstance(error, NotReached):
            not_reached = error
        elif isinstance(error, LeftOut):
            return error
        elif scenario.file:  # a mistake in the user's file
            return as_scenario_error(scenario.file, group)
        else:
            raise
    finally:
        if trio.current_effective_deadline() == -math.inf:  # the whole run is cancelled, as by Ctrl-C
            scene.end_faults()  # this records them, and the checks of an interrupted run need that
    recorder.add(_aim(scene, not_reached, has_member_exited=scope.cancelled_caught))
    recorder.add(Load(begun, recorder.now()))
    scene.end_faults()
    await recovery.play(scene)
    return None


async def _prepare(scenario: Scenario, scene: Scene) -> None:
    """Set up what :class:`Scene` promises: the first member leads, and two keys have been written."""
    await scene.elect(scene.members[0])
    if scenario.has_history:
        await scene.write(scene.members[0], 2)
        await scene.read(*scene.members)


def _aim(scene: Scene, not_reached: NotReached | None, *, has_member_exited: bool) -> Aim:
    """Return the record of how often the scenario reached its situation, or why it never did.

    ``not_reached`` is the exception that ended the scenario, if there was one.
    """
    if scene.hits:
        early_end = "" if not_reached is None else f"; then it ended, because {not_reached}"
        return Aim(reached="\n".join([scene.describe_hits() + early_end, *scene.notes]))
    if not_reached is not None:
        return Aim("", missed=str(not_reached))
    return Aim("", missed="a member exited" if has_member_exited else "it finished without calling reached()")
