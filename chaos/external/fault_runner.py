"""Inject the user's faults one at a time.

A fault starts only when that is safe.  It must then have a visible effect, and the cluster must recover from
it.
"""

from __future__ import annotations

import itertools
from collections.abc import Awaitable, Callable, Iterator
from functools import partial

import attrs
import trio

from ..checkers.durability import longest_pause
from ..checkers.judge import has_failed
from ..history import Effect, Fault, Note, Trouble
from ..programs.application import Transcript
from ..runs.progress import Progress
from ..words import listed
from .health import PAUSE_SECONDS, Health
from .latency import Latencies, Period, Slowdown
from .metrics import proof_seconds
from .preconditions import (
    SMALLEST_TOLERANT_CLUSTER,
    Observation,
    risk,
    why_not_break,
    why_not_healthy,
    why_quorum_is_in_doubt,
)
from .remote import REACH_SECONDS, Marks, Remote
from .scripts import ExternalFault, Invocation
from .settings import Settings, without_password

QUIET_SECONDS = 2.0
"""The quiet period before each fault and after the last one."""
_POLL_SECONDS = 0.05
_WhyNot = Callable[[Observation], str]
_Wait = Callable[[_WhyNot, float], Awaitable[tuple[Observation, str]]]


async def until(condition: Callable[[], object], seconds: float) -> bool:
    """Wait up to ``seconds`` for ``condition`` to become true, and return whether it did."""
    with trio.move_on_after(seconds):
        while not condition():
            await trio.sleep(_POLL_SECONDS)
    return bool(condition())


class FaultRunner:
    """Injects a run's faults.

    ``on_problem`` is called with each reason that the runner finds to end the run without a verdict.
    """

    def __init__(
        self,
        settings: Settings,
        remote: Remote,
        health: Health,
        marks: Marks,
        progress: Progress,
        *,
        on_problem: Callable[[str], None],
    ) -> None:
        self.recoveries = 0
        """The number of times that the cluster was seen to recover."""
        self.is_broken = False
        """True from the start of a fault until the tool has finished waiting for the members to recover."""
        self.latencies = Latencies(remote.size if health.members.is_direct and settings.faults else 0)
        self._settings = settings
        self._remote = remote
        self._health = health
        self._marks = marks
        self._progress = progress
        self._on_problem = on_problem
        self._recorder = remote.recorder
        self._now = remote.recorder.now
        self._transcript = Transcript(remote.recorder)
        self._healed = 0.0  # when the latest --heal ended
        self._has_script_failed = False
        self._warnings: set[str] = set()
        # Both hold the name of a fault and the index of its target.
        self._clear_effects: set[tuple[str, int]] = set()
        self._ambiguous_effects: set[tuple[str, int]] = set()

    def close(self) -> None:
        """Record the scripts' remaining output."""
        self._transcript.close()

    def describe(self, since: float, slowdown: Slowdown | None = None) -> str:
        """Describe the outages and the longest pause in writes after the time ``since``."""
        pause = longest_pause(self._recorder.history, since, self._now())
        slow = f"{slowdown.describe(self._remote.name(slowdown.position))}; " if slowdown else ""
        return f"{slow}{self._health.outages.describe(since)}; no write succeeded for {pause:.1f} s"

    async def may_begin(self) -> bool:
        """Return whether the cluster is healthy enough to start.

        In a run without faults, only the members at the given addresses count.
        """
        health = self._health
        expects_no_others = (
            health.members.is_direct or not health.members.voters_at_start or len(health.answered(0.0)) == 1
        )
        if not self._settings.faults and expects_no_others:
            return True
        observation, reason = await self._wait(why_not_healthy, REACH_SECONDS)
        if reason:
            self._on_problem(
                f"the cluster must be healthy at the start, but {reason}{self._advice(observation)}"
            )
        return not reason

    async def play(self) -> bool:
        """Inject the faults one at a time.  Return whether the run can finish normally."""
        await trio.sleep(QUIET_SECONDS)
        for number, (wanted, fault) in enumerate(self._order(), 1):
            why_not = partial(why_not_break, needs=fault.needs)
            if not (observation := await self._require(self._wait_before_fault, why_not)):
                return False
            if reason := why_not(observation):
                self._note(f"left out: further faults, because {reason}")
                break
            position = observation.leader_position if wanted is None else wanted
            if position is None:
                self._note(f"left out: {fault.name} for the leader, because no member reported a leader")
                continue
            self._warn(risk(observation))
            played = await self._play_fault(number, fault, position, observation)
            if not played.has_returned:
                return False
            await trio.sleep(QUIET_SECONDS)
            self._check_quorum(observation, played.begun)
            if not played.happened:  # its effect may be delayed and overlap the next fault
                hint = (
                    ""
                    if self._health.members.is_direct
                    else "; with an address for each member, the tool could see more"
                )
                self._note(f"left out: further faults, because this one had no visible effect{hint}")
                break
        self._check_ambiguous_effects()
        return bool(await self._require(self._wait, why_not_healthy))

    def _check_ambiguous_effects(self) -> None:
        """Deny a verdict unless each script with an ambiguous effect had a clear one on another member.

        This runs after the last fault, because the leader may be the first target.
        """
        for name, position in sorted(self._ambiguous_effects):
            if not any(one == name and other != position for one, other in self._clear_effects):
                self._on_problem(
                    f"a script had no clear effect: writes were slow during {name} for {_target(position)},"
                    " but a busy disk could explain that; the script must also affect a follower in a"
                    " cluster of three or more"
                )
                return

    def _order(self) -> Iterator[tuple[int | None, ExternalFault]]:
        """Yield each fault with the index of its member, or with None for the leader."""
        settings, health, begun = self._settings, self._health, self._now()
        positions: list[int | None] = list(range(health.members.voters_at_start))
        if health.members.is_direct and self._remote.size > 1:
            positions.append(None)
        one_round = list(itertools.product(positions, settings.faults))
        for number, invocation in enumerate(itertools.cycle(one_round) if settings.duration else one_round):
            if number and health.members.hides_members:
                self._note(
                    "left out: a second fault, because the address does not show whether all members have"
                    " caught up"
                )
                return
            if number and settings.duration and self._now() - begun + settings.hold > settings.duration:
                if rest := [
                    f"{fault.name} for {_target(position)}" for position, fault in one_round[number:]
                ]:
                    self._note(f"left out: {listed(rest)}, because --duration ran out")
                return
            yield invocation

    async def _play_fault(
        self, number: int, fault: ExternalFault, position: int, observation: Observation
    ) -> Fault:
        """Run one fault's scripts, wait for the cluster to recover, and record the observed effect."""
        health, begun, has_returned = self._health, self._now(), False
        target = _target(position) + " (the leader)" * (position == observation.leader_position)
        slowdown: Slowdown | None = None

        async def hold() -> None:
            nonlocal slowdown
            broken = self._now()
            await trio.sleep(self._settings.hold)
            slowdown = self._find_slowdown(position, observation, begun, broken)

        self.latencies.forget_before(begun - QUIET_SECONDS)
        invocation = Invocation(
            observation.variables(position),
            hold=hold,
            on_line=lambda line: self._transcript.add(without_password(line, self._settings.credentials)),
            on_problem=partial(self._script_has_failed, fault.name),
        )
        try:
            with self._progress.fault(f"{fault.name} for {target}"):
                self.is_broken = True
                await fault.play(invocation)
                self._healed = self._now()
                self._remote.fault_ended.unpark_all()
                if not self._has_script_failed:
                    await until(lambda: health.outages.prove_effect(begun), QUIET_SECONDS)
                    is_healthy = bool(await self._require(self._wait, why_not_healthy))
                    has_returned = is_healthy and (slowdown is None or await self._require_speed(slowdown))
                    self.is_broken = False
        finally:
            effect = Effect.HAPPENED if slowdown or health.outages.prove_effect(begun) else Effect.MISSED
            detail = f"{target}: {self.describe(begun, slowdown)}"
            played = Fault(
                fault.name, begun, self._now(), detail, number, effect=effect, has_returned=has_returned
            )
            self._recorder.add(played)
            self._progress.say(f"  {fault.name} for {detail}")
        if slowdown and slowdown.is_ambiguous and not health.outages.prove_effect(begun):
            self._ambiguous_effects.add((fault.name, position))
        elif played.happened:
            self._clear_effects.add((fault.name, position))
        return played

    def _find_slowdown(
        self, position: int, observation: Observation, begun: float, broken: float
    ) -> Slowdown | None:
        """Return the member that a fault has only slowed.  ``--break`` ran from ``begun`` to ``broken``."""
        if self._health.outages.prove_effect(begun):
            return None
        is_needed = position == observation.leader_position or self._remote.size < SMALLEST_TOLERANT_CLUSTER
        before, bottleneck = Period(begun - QUIET_SECONDS, begun), position if is_needed else None
        # A script such as `timeout 5 cpulimit ...` has its effect while it runs.
        for during in (Period(broken, self._now()), Period(begun, broken)):
            if slowdown := self.latencies.find_slowdown(before, during, bottleneck):
                return slowdown
        return None

    async def _require_speed(self, slowdown: Slowdown) -> bool:
        """Wait until a slow member is fast again.  Otherwise record why the run has to end.

        That is not a violation, because the script may not have been the cause.
        """

        def has_ended() -> bool:
            return self.latencies.has_ended(slowdown, Period(self._now() - QUIET_SECONDS, self._now()))

        with trio.move_on_after(self._settings.recovery):
            while not has_ended():
                await trio.sleep(PAUSE_SECONDS)
            return True
        self._on_problem(
            f"{self._remote.name(slowdown.position)} was still slow {self._settings.recovery:g} s after"
            " --heal, so no further faults were injected; check that --heal undoes --break"
        )
        return False

    def _warn(self, text: str) -> None:
        """Print a warning now, and repeat it with the result."""
        if text and text not in self._warnings:
            self._warnings.add(text)
            self._progress.say(f"  warning: {text}")
            self._note(f"warning: {text}")

    def _check_quorum(self, before: Observation, begun: float) -> None:
        outages = self._health.outages
        down, has_elected = outages.down_after(begun), outages.has_elected_after(begun)
        if reason := why_quorum_is_in_doubt(before, down, has_elected=has_elected):
            self._on_problem(reason)

    def _script_has_failed(self, name: str, problem: str, output: str) -> None:
        self._has_script_failed = True
        self._on_problem(f"{problem} ({name})" if self._settings.faults[1:] else problem)
        if output:
            self._note(f"the script printed:\n{without_password(output, self._settings.credentials)}")

    # -- waiting for proof ----------------------------------------------------------------------

    async def _wait(self, why_not: _WhyNot, seconds: float) -> tuple[Observation, str]:
        """Poll the cluster until it is ready and a write succeeds, or until time runs out.

        ``why_not`` takes an observation, and returns the reason why the cluster is not ready, or an empty
        string.  This method returns the last observation and the last reason.
        """
        begun, deadline, has_written = self._now(), self._deadline(seconds), False
        while True:
            observation = await self._health.poll(begun, self._healed)
            if not has_written and not why_not(observation):
                if has_written := bool(await self._marks.write(seconds, self._health.best_position)):
                    continue  # the write may have been slow, so poll again
                observation = attrs.evolve(observation, write_error=self._marks.error)
            if not (reason := why_not(observation)) or self._now() >= deadline:
                return observation, reason
            await trio.sleep(PAUSE_SECONDS)

    async def _wait_before_fault(self, why_not: _WhyNot, seconds: float) -> tuple[Observation, str]:
        """Like :meth:`_wait`, but probe the cluster again after each outage, and check for violations."""
        begun, deadline, tried = self._now(), self._deadline(seconds), None
        while True:
            observation = await self._health.poll(begun, self._healed)
            # A member that has come back meanwhile may have been restored from a backup.
            if not why_not(observation) and (tried is None or self._health.outages.has_one_ended(tried)):
                now = self._now()
                if tried is not None and now >= deadline:
                    return observation, "the members did not stop going down and coming back up"
                observation = await self._probe(observation, seconds)
                if not why_not(observation):
                    tried = now
                    continue  # the probe may have been slow, so poll again
            if not why_not(observation):
                observation = attrs.evolve(observation, has_failed=has_failed(self._recorder.history))
            if not (reason := why_not(observation)) or observation.has_failed or self._now() >= deadline:
                return observation, reason
            await trio.sleep(PAUSE_SECONDS)

    def _deadline(self, seconds: float) -> float:
        """Return the deadline for a wait of ``seconds``.

        The wait is extended if a proxy hides some members, because checking on those takes longer.
        """
        extra = (
            proof_seconds(self._health.members.voters_at_start - 1)
            if self._health.members.hides_members
            else 0.0
        )
        return self._now() + seconds + extra

    async def _probe(self, observation: Observation, seconds: float) -> Observation:
        """Write a key, read all keys and check the peer connections.  Add the results to ``observation``."""
        position = self._health.best_position
        if not await self._marks.write(seconds, position):
            return attrs.evolve(observation, write_error=self._marks.error)
        if not await self._marks.read_all(seconds, position):
            return attrs.evolve(observation, read_error=self._marks.error)
        return attrs.evolve(observation, cuts=await self._health.status.find_cuts())

    async def _require(self, wait: _Wait, why_not: _WhyNot) -> Observation | None:
        """Wait until ``why_not`` reports no problem or a violation is found, and return that observation.

        On a timeout, record why the run has to end, and return None.
        """
        seconds, begun = self._settings.recovery, self._now()
        observation, reason = await wait(why_not, seconds)
        if not reason or observation.has_failed:
            self.recoveries += 1
            return observation
        text = f"{reason} within {seconds:g} s, so no further faults were injected{self._advice(observation)}"
        if self._recorder.history.was_starved(begun, self._now()):
            text = f"the tool itself got too little CPU time, and {text}"
        elif self._healed and _is_to_blame(observation):
            self._recorder.add(Trouble(self._now(), text, fatal=True))
        self._on_problem(text)
        return None

    def _advice(self, observation: Observation) -> str:
        """Return advice for the user about members that were not seen at any of the addresses."""
        if not observation.unproven or observation.silent or observation.refusal:
            return ""
        voters = self._health.members.voters
        urls = [
            url
            for member in observation.unproven
            if member in voters
            for url in voters[member].clientURLs[:1]
        ]
        such_as = f", such as {listed(urls)}" if urls else ""
        return (
            f"; start any members that are down, or pass each voting member's address to --endpoints{such_as}"
        )

    def _note(self, text: str) -> None:
        self._recorder.add(Note(text))


def _is_to_blame(observation: Observation) -> bool:
    """Return whether the cluster itself failed to recover, with no proxy or script as a possible cause."""
    if not observation.addresses:
        return False
    if observation.refusal:  # the member is there, but the tool's login or rights have changed
        return False
    if (
        observation.voters and len(observation.voters) != observation.voters_at_start
    ):  # a script changed the membership
        return False
    if "space exceeded" in observation.write_error:  # another client has filled the database
        return False
    return bool(observation.silent or observation.write_error)


def _target(position: int | None) -> str:
    return "the leader" if position is None else f"MEMBER={position + 1}"
