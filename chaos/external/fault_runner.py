"""Inject the user's faults one at a time.

For each fault and each target, such as ``--break 'kill ...'`` for MEMBER=2, the runner

1. waits for proof that it is safe to break a member, by the rules in :mod:`~chaos.external.preconditions`,
2. runs ``--break``, waits for ``--hold``, and runs ``--heal``,
3. waits for proof that the cluster has recovered, and
4. records the visible effect: an outage, an election or a slow member.

If a proof or the effect is missing, no further faults are injected.  A ``position`` is the index of a fault's
target, so MEMBER=2 has position 1.
"""

from __future__ import annotations

import itertools
from collections.abc import Callable, Iterator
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


async def until(condition: Callable[[], object], seconds: float) -> bool:
    """Wait up to ``seconds`` for ``condition`` to become true, and return whether it did."""
    with trio.move_on_after(seconds):
        while not condition():
            await trio.sleep(_POLL_SECONDS)
    return bool(condition())


@attrs.define
class _Injection:
    """One fault for one target.  ``before`` is the observation that allowed it to start at ``begun``."""

    name: str
    position: int
    before: Observation
    begun: float
    slowdown: Slowdown | None = None
    """The member that was slow during the fault, if there was no outage and no election."""

    @property
    def hits_leader(self) -> bool:
        return self.position == self.before.leader_position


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
        """True from the start of a fault until the tool has finished waiting for the members to recover.

        It stays true if a script fails or the run is interrupted, because that wait then doesn't finish.
        """
        self.latencies = Latencies(remote.size if health.members.is_direct and settings.faults else 0)
        self._settings = settings
        self._remote = remote
        self._health = health
        self._members = health.members
        self._marks = marks
        self._progress = progress
        self._on_problem = on_problem
        self._recorder = remote.recorder
        self._now = remote.recorder.now
        self._transcript = Transcript(remote.recorder)
        self._healed = 0.0  # when the latest --heal ended, or 0 before the first
        self._has_script_failed = False
        self._warnings: set[str] = set()
        # Both hold the name of a fault and the position of its target.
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
        members = self._members
        has_one_member = len(self._health.answered(0.0)) == 1
        expects_no_others = members.is_direct or not members.voters_at_start or has_one_member
        if not self._settings.faults and expects_no_others:
            return True
        observation = await self._poll_until_healthy(REACH_SECONDS)
        if reason := why_not_healthy(observation):
            advice = self._advice(observation)
            self._on_problem(f"the cluster must be healthy at the start, but {reason}{advice}")
        return not reason

    async def play(self) -> bool:
        """Inject the faults one at a time.  Return whether the run can finish normally."""
        await trio.sleep(QUIET_SECONDS)
        for number, (target, fault) in enumerate(self._order(), 1):
            if not (observation := await self._wait_until_safe(fault)):
                return False
            # The cluster is ready, but a fault could make a violation worse, such as a lost write.
            observation = attrs.evolve(observation, has_failed=has_failed(self._recorder.history))
            if reason := why_not_break(observation, fault.needs):
                self._note(f"left out: further faults, because {reason}")
                break
            position = observation.leader_position if target is None else target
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
                text = "left out: further faults, because this one had no visible effect"
                hint = "with an address for each member, the tool could see more"
                self._note(text if self._members.is_direct else f"{text}; {hint}")
                break
        self._check_ambiguous_effects()
        return await self._wait_until_recovered()

    def _check_ambiguous_effects(self) -> None:
        """Deny a verdict unless each script with an ambiguous effect had a clear one on another member.

        For example, all writes are slow while a script throttles the leader, but a busy disk looks the same.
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
        """Yield each target with its fault.  A target is a position, or None for the leader at that time.

        A round has every fault for every target.  With ``--duration``, rounds repeat until the time is up.
        """
        settings, begun = self._settings, self._now()
        targets: list[int | None] = list(range(self._members.voters_at_start))
        if self._members.is_direct and self._remote.size > 1:
            targets.append(None)
        one_round = list(itertools.product(targets, settings.faults))
        for done, upcoming in enumerate(itertools.cycle(one_round) if settings.duration else one_round):
            if done > 0 and self._members.hides_members:
                reason = "the address does not show whether all members have caught up"
                self._note(f"left out: a second fault, because {reason}")
                return
            if done > 0 and settings.duration and self._now() - begun + settings.hold > settings.duration:
                if never_run := [f"{fault.name} for {_target(one)}" for one, fault in one_round[done:]]:
                    self._note(f"left out: {listed(never_run)}, because --duration ran out")
                return
            yield upcoming

    # -- one fault ------------------------------------------------------------------------------

    async def _play_fault(
        self, number: int, fault: ExternalFault, position: int, before: Observation
    ) -> Fault:
        """Run one fault's scripts, wait for the cluster to recover, and record the observed effect."""
        begun, has_returned = self._now(), False
        injection = _Injection(fault.name, position, before, begun)
        target = f"{_target(position)} (the leader)" if injection.hits_leader else _target(position)
        self.latencies.forget_before(begun - QUIET_SECONDS)
        invocation = Invocation(
            before.variables(position),
            hold=partial(self._hold, injection),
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
                    has_returned = await self._wait_after_heal(injection)
                    self.is_broken = False
        finally:  # an interrupted fault is recorded too
            effect = self._note_effect(injection)
            detail = f"{target}: {self.describe(begun, injection.slowdown)}"
            played = Fault(
                fault.name, begun, self._now(), detail, number, effect=effect, has_returned=has_returned
            )
            self._recorder.add(played)
            self._progress.say(f"  {fault.name} for {detail}")
        return played

    async def _hold(self, injection: _Injection) -> None:
        """Wait between ``--break`` and ``--heal``, and then check whether the fault has slowed a member."""
        begun, broken = injection.begun, self._now()  # --break ran between these times
        await trio.sleep(self._settings.hold)
        if self._health.outages.prove_effect(begun):
            return
        delays_all_writes = injection.hits_leader or self._remote.size < SMALLEST_TOLERANT_CLUSTER
        bottleneck = injection.position if delays_all_writes else None
        before = Period(begun - QUIET_SECONDS, begun)
        # A script such as `timeout 5 cpulimit ...` has its effect while it runs.
        for during in (Period(broken, self._now()), Period(begun, broken)):
            if slowdown := self.latencies.find_slowdown(before, during, bottleneck):
                injection.slowdown = slowdown
                return

    async def _wait_after_heal(self, injection: _Injection) -> bool:
        """Wait briefly for a delayed effect, and then for its end.  Return whether the cluster recovered."""
        await until(lambda: self._health.outages.prove_effect(injection.begun), QUIET_SECONDS)
        if not await self._wait_until_recovered():
            return False
        return injection.slowdown is None or await self._wait_until_fast(injection.slowdown)

    def _note_effect(self, injection: _Injection) -> Effect:
        """Return whether the fault had a visible effect, and remember whether that effect was clear."""
        slowdown, has_disrupted = injection.slowdown, self._health.outages.prove_effect(injection.begun)
        if not (has_disrupted or slowdown):
            return Effect.MISSED
        is_ambiguous = slowdown and slowdown.is_ambiguous and not has_disrupted
        effects = self._ambiguous_effects if is_ambiguous else self._clear_effects
        effects.add((injection.name, injection.position))
        return Effect.HAPPENED

    def _warn(self, text: str) -> None:
        """Print a warning now, and repeat it with the result."""
        if text and text not in self._warnings:
            self._warnings.add(text)
            self._progress.say(f"  warning: {text}")
            self._note(f"warning: {text}")

    def _check_quorum(self, before: Observation, begun: float) -> None:
        """Deny a verdict if the fault at the time ``begun`` may have cost the cluster its quorum."""
        outages = self._health.outages
        down, has_elected = outages.down_after(begun), outages.has_elected_after(begun)
        if reason := why_quorum_is_in_doubt(before, down, has_elected=has_elected):
            self._on_problem(reason)

    def _script_has_failed(self, name: str, problem: str, output: str) -> None:
        self._has_script_failed = True
        self._on_problem(f"{problem} ({name})" if len(self._settings.faults) > 1 else problem)
        if output:
            self._note(f"the script printed:\n{without_password(output, self._settings.credentials)}")

    # -- waiting for proof ----------------------------------------------------------------------

    async def _wait_until_safe(self, fault: ExternalFault) -> Observation | None:
        """Return an observation that proves that it is safe to start ``fault``.  On a timeout, give up.

        The proof has three steps: a good poll, a good :meth:`_probe`, and another good poll, because the
        probe may have been slow.  If a member comes back from an outage after the probe began, the probe is
        repeated, because that member may have been restored from a backup.
        """
        begun, deadline = self._now(), self._deadline(self._settings.recovery)
        probed_at: float | None = None  # when the latest good probe began
        while True:
            observation = await self._health.poll(begun, self._healed)
            reason = why_not_break(observation, fault.needs)
            if not reason and probed_at is not None:
                if not self._health.outages.has_one_ended(probed_at):
                    self.recoveries += 1
                    return observation
                if self._now() >= deadline:
                    reason = "the members did not stop going down and coming back up"
            if not reason:
                probe_begun = self._now()
                observation = await self._probe(observation)
                if not (reason := why_not_break(observation, fault.needs)):
                    probed_at = probe_begun
                    continue
            if self._now() >= deadline:
                self._give_up(reason, observation, begun)
                return None
            await trio.sleep(PAUSE_SECONDS)

    async def _probe(self, observation: Observation) -> Observation:
        """Write a key, read all keys and check the peer connections.  Add the results to ``observation``."""
        seconds, position = self._settings.recovery, self._health.best_position
        if not await self._marks.write(seconds, position):
            return attrs.evolve(observation, write_error=self._marks.error)
        if not await self._marks.read_all(seconds, position):
            return attrs.evolve(observation, read_error=self._marks.error)
        return attrs.evolve(observation, cuts=await self._health.status.find_cuts())

    async def _wait_until_recovered(self) -> bool:
        """Wait until the cluster is healthy, and return whether it is.  On a timeout, give up."""
        begun = self._now()
        observation = await self._poll_until_healthy(self._settings.recovery)
        if reason := why_not_healthy(observation):
            self._give_up(reason, observation, begun)
            return False
        self.recoveries += 1
        return True

    async def _poll_until_healthy(self, seconds: float) -> Observation:
        """Poll until the cluster is healthy and accepts a write, or time runs out.  Return the last poll."""
        begun, deadline, has_written = self._now(), self._deadline(seconds), False
        while True:
            observation = await self._health.poll(begun, self._healed)
            if not has_written and not why_not_healthy(observation):
                if await self._marks.write(seconds, self._health.best_position):
                    has_written = True
                    continue  # the write may have been slow, so poll again
                observation = attrs.evolve(observation, write_error=self._marks.error)
            if not why_not_healthy(observation) or self._now() >= deadline:
                return observation
            await trio.sleep(PAUSE_SECONDS)

    async def _wait_until_fast(self, slowdown: Slowdown) -> bool:
        """Wait until a slow member is fast again, and return whether it is.

        A timeout ends the run, but is not a violation, because the script may not have been the cause.
        """
        with trio.move_on_after(self._settings.recovery):
            while not self.latencies.has_ended(slowdown, Period(self._now() - QUIET_SECONDS, self._now())):
                await trio.sleep(PAUSE_SECONDS)
            return True
        self._on_problem(
            f"{self._remote.name(slowdown.position)} was still slow {self._settings.recovery:g} s after"
            " --heal, so no further faults were injected; check that --heal undoes --break"
        )
        return False

    def _deadline(self, seconds: float) -> float:
        """Return the deadline for a wait of ``seconds``.

        The wait is extended if a proxy hides some members, because checking on those takes longer.
        """
        extra = proof_seconds(self._members.voters_at_start - 1) if self._members.hides_members else 0.0
        return self._now() + seconds + extra

    def _give_up(self, reason: str, observation: Observation, begun: float) -> None:
        """Record that the wait since ``begun`` has timed out.  After a fault, that can be a violation."""
        seconds = self._settings.recovery
        text = f"{reason} within {seconds:g} s, so no further faults were injected{self._advice(observation)}"
        if self._recorder.history.was_starved(begun, self._now()):
            text = f"the tool itself got too little CPU time, and {text}"
        elif self._healed and _is_to_blame(observation):
            self._recorder.add(Trouble(self._now(), text, fatal=True))
        self._on_problem(text)

    def _advice(self, observation: Observation) -> str:
        """Return advice for the user about members that were not seen at any of the addresses."""
        if not observation.unproven or observation.silent or observation.refusal:
            return ""
        voters = self._members.voters
        unseen = [voters[member] for member in observation.unproven if member in voters]
        urls = [voter.clientURLs[0] for voter in unseen if voter.clientURLs]
        advice = "; start any members that are down, or pass each voting member's address to --endpoints"
        return f"{advice}, such as {listed(urls)}" if urls else advice

    def _note(self, text: str) -> None:
        self._recorder.add(Note(text))


def _is_to_blame(observation: Observation) -> bool:
    """Return whether the cluster itself failed to recover, with no proxy or script as a possible cause."""
    if not observation.addresses:  # a load balancer may be the cause
        return False
    if observation.refusal:  # the member is there, but the tool's login or rights have changed
        return False
    if observation.voters and len(observation.voters) != observation.voters_at_start:
        return False  # a script changed the membership
    if "space exceeded" in observation.write_error:  # another client has filled the database
        return False
    return bool(observation.silent or observation.write_error)


def _target(position: int | None) -> str:
    return "the leader" if position is None else f"MEMBER={position + 1}"
