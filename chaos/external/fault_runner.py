"""Inject the user's faults one at a time.

For each fault and each target, such as ``--break 'kill ...'`` for MEMBER=2, the runner

1. waits for proof that it is safe to break a member, by the rules in :mod:`~chaos.external.preconditions`,
2. runs ``--break``, waits for ``--hold``, and runs ``--heal``,
3. waits for proof that the cluster has recovered, and
4. records the visible effect: an outage, an election or a slow member.

If a proof or the effect is missing, no further faults are injected.

* A ``target`` counts from 0, so MEMBER=2 is target 1.  If each member has its own address (``is_direct``), it
  is also the index of that address, which is called a ``position``.
* A *poll* returns an :class:`Observation` of which members answer.  A *probe* also writes and reads keys.
* A fault has *disrupted* the cluster if an outage or an election was seen (``outages.prove_effect``).
"""

import itertools
from collections.abc import Callable, Iterator
from functools import partial

import attrs
import trio

from rusd.base.words import listed

from ..checkers.durability import longest_pause
from ..checkers.judge import has_failed
from ..history import Effect, Fault, Note, Trouble
from ..programs.application import Transcript
from ..runs.progress import Progress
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
    """One fault for one target, from the time ``begun``."""

    name: str
    target: int
    hits_leader: bool
    begun: float
    slowdown: Slowdown | None = None
    """The member that was slow during the fault, if there was no outage and no election."""


class FaultRunner:
    """Injects a run's faults.

    ``marks`` writes and reads keys for the probes.  ``on_problem`` is called with each reason that the runner
    finds to end the run without a verdict.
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
        """How often the cluster was proven healthy, before or after a fault.

        Clients leave a broken member, and move back to it when this number rises.
        """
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
        self._healed_at = 0.0  # when the latest --heal ended, or 0 before the first
        self._has_script_failed = False
        self._warnings: set[str] = set()
        # Both hold the name of a fault and its target.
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

        In a run without faults, only the members at the given addresses count.  So the check is skipped if
        those have all been found, or if the address is a proxy that doesn't list the voters.
        """
        has_one_member_answered = len(self._health.answered(since=0.0)) == 1
        has_found_all = self._members.is_direct or has_one_member_answered
        if not self._settings.faults and (has_found_all or self._members.voters_at_start == 0):
            return True
        observation = await self._poll_until_healthy(REACH_SECONDS)
        if reason := why_not_healthy(observation):
            advice = self._advice(observation)
            self._on_problem(f"the cluster must be healthy at the start, but {reason}{advice}")
        return not reason

    async def play(self) -> bool:
        """Inject the faults one at a time.  Return whether the run can go on to its final checks.

        It can't if a script fails or a wait times out, and ``on_problem`` has then been told why.  If faults
        are merely left out, a note says so, and the run goes on.
        """
        await trio.sleep(QUIET_SECONDS)
        for number, (planned_target, fault) in enumerate(self._order(), 1):
            if not (observation := await self._wait_until_safe(fault)):
                return False
            # The cluster is ready, but a fault could make a violation worse, such as a lost write.
            observation = attrs.evolve(observation, has_failed=has_failed(self._recorder.history))
            if reason := why_not_break(observation, fault.needs):  # `needs` are the scripts' variables
                self._note(f"left out: further faults, because {reason}")
                break
            target = observation.leader_position if planned_target is None else planned_target
            if target is None:
                self._note(f"left out: {fault.name} for the leader, because no member reported a leader")
                continue
            self._warn(risk(observation))
            played = await self._play_fault(number, fault, target, observation)
            if not played.has_returned:  # a script failed, or the cluster did not recover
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

    def _order(self) -> Iterator[tuple[int | None, ExternalFault]]:
        """Yield each target with its fault.  None stands for the member that is then the leader.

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
                if never_run := [f"{fault.name} for {_target_name(one)}" for one, fault in one_round[done:]]:
                    self._note(f"left out: {listed(never_run)}, because --duration ran out")
                return
            yield upcoming

    # -- one fault ------------------------------------------------------------------------------

    async def _play_fault(self, number: int, fault: ExternalFault, target: int, before: Observation) -> Fault:
        """Run one fault's scripts, wait for the cluster to recover, and record the observed effect."""
        begun, has_returned = self._now(), False
        injection = _Injection(fault.name, target, hits_leader=target == before.leader_position, begun=begun)
        label = f"{_target_name(target)} (the leader)" if injection.hits_leader else _target_name(target)
        self.latencies.forget_before(begun - QUIET_SECONDS)
        invocation = Invocation(
            before.variables(target),
            hold=partial(self._hold, injection),
            on_line=lambda line: self._transcript.add(without_password(line, self._settings.credentials)),
            on_problem=partial(self._script_has_failed, fault.name),
        )
        try:
            with self._progress.fault(f"{fault.name} for {label}"):
                self.is_broken = True
                await fault.play(invocation)
                self._healed_at = self._now()
                self._remote.fault_ended.unpark_all()  # wakes the clients that read right after each fault
                if not self._has_script_failed:
                    has_returned = await self._wait_after_heal(injection)
                    self.is_broken = False
        finally:  # an interrupted fault is recorded too
            effect = self._note_effect(injection)
            detail = f"{label}: {self.describe(begun, injection.slowdown)}"
            played = Fault(
                fault.name, begun, self._now(), detail, number, effect=effect, has_returned=has_returned
            )
            self._recorder.add(played)
            self._progress.say(f"  {fault.name} for {detail}")
        return played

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

    # -- the effect -----------------------------------------------------------------------------
    # A fault that doesn't disrupt the cluster may still slow a member down.  That effect is ambiguous if all
    # writes wait for that member, as they do for a throttled leader, because a busy disk looks the same.

    async def _hold(self, injection: _Injection) -> None:
        """Wait between ``--break`` and ``--heal``, and then check whether the fault has slowed a member."""
        begun, broken = injection.begun, self._now()  # --break ran between these times
        await trio.sleep(self._settings.hold)
        if self._health.outages.prove_effect(begun):
            return
        delays_all_writes = injection.hits_leader or self._remote.size < SMALLEST_TOLERANT_CLUSTER
        bottleneck = injection.target if delays_all_writes else None
        before = Period(begun - QUIET_SECONDS, begun)
        # A script such as `timeout 5 cpulimit ...` has its effect while it runs.
        for during in (Period(broken, self._now()), Period(begun, broken)):
            if slowdown := self.latencies.find_slowdown(before, during, bottleneck):
                injection.slowdown = slowdown
                return

    def _note_effect(self, injection: _Injection) -> Effect:
        """Return whether the fault had a visible effect, and remember whether that effect was clear."""
        slowdown, has_disrupted = injection.slowdown, self._health.outages.prove_effect(injection.begun)
        if not (has_disrupted or slowdown):
            return Effect.MISSED
        is_ambiguous = slowdown and slowdown.is_ambiguous and not has_disrupted
        effects = self._ambiguous_effects if is_ambiguous else self._clear_effects
        effects.add((injection.name, injection.target))
        return Effect.HAPPENED

    def _check_ambiguous_effects(self) -> None:
        """Deny a verdict unless each script with an ambiguous effect had a clear one on another member.

        This runs after the last fault, because the leader may be the first target.
        """
        for name, target in sorted(self._ambiguous_effects):
            if not any(one == name and other != target for one, other in self._clear_effects):
                self._on_problem(
                    f"a script had no clear effect: writes were slow during {name} for"
                    f" {_target_name(target)}, but a busy disk could explain that; the script must also"
                    " affect a follower in a cluster of three or more"
                )
                return

    # -- before a fault -------------------------------------------------------------------------

    async def _wait_until_safe(self, fault: ExternalFault) -> Observation | None:
        """Return an observation that proves that it is safe to start ``fault``.  On a timeout, give up.

        The proof has three steps: a good poll, a good :meth:`_probe`, and another good poll, because the
        probe may have been slow.  If a member comes back from an outage after the probe began, the probe is
        repeated, because that member may have been restored from a backup.
        """
        begun, deadline = self._now(), self._deadline(self._settings.recovery)
        probed_at: float | None = None  # when the latest good probe began
        while True:
            observation = await self._health.poll(begun, self._healed_at)
            if not why_not_break(observation, fault.needs):
                if probed_at is not None and not self._health.outages.has_one_ended(probed_at):
                    self.recoveries += 1
                    return observation
                if probed_at is not None and self._now() >= deadline:  # no time to repeat the probe
                    reason = "the members did not stop going down and coming back up"
                    self._give_up(reason, observation, begun)
                    return None
                probe_begun = self._now()
                observation = await self._probe(observation)
                if not why_not_break(observation, fault.needs):
                    probed_at = probe_begun
                    continue  # poll again at once, even after the deadline
            if self._now() >= deadline:
                self._give_up(why_not_break(observation, fault.needs), observation, begun)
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

    # -- after a fault --------------------------------------------------------------------------

    async def _wait_after_heal(self, injection: _Injection) -> bool:
        """Wait briefly for a delayed effect, and then for its end.  Return whether the cluster recovered.

        If a member stays slow, the run ends without a violation, because the script may not be the cause.
        """
        await until(lambda: self._health.outages.prove_effect(injection.begun), QUIET_SECONDS)
        if not await self._wait_until_recovered():
            return False
        if (slowdown := injection.slowdown) is None:
            return True
        with trio.move_on_after(self._settings.recovery):
            while not self.latencies.has_ended(slowdown, Period(self._now() - QUIET_SECONDS, self._now())):
                await trio.sleep(PAUSE_SECONDS)
            return True
        self._on_problem(
            f"{self._remote.name(slowdown.position)} was still slow {self._settings.recovery:g} s after"
            " --heal, so no further faults were injected; check that --heal undoes --break"
        )
        return False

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
            observation = await self._health.poll(begun, self._healed_at)
            if not has_written and not why_not_healthy(observation):
                if await self._marks.write(seconds, self._health.best_position):
                    has_written = True
                    continue  # the write may have been slow, so poll again
                observation = attrs.evolve(observation, write_error=self._marks.error)
            if not why_not_healthy(observation) or self._now() >= deadline:
                return observation
            await trio.sleep(PAUSE_SECONDS)

    # -- timeouts -------------------------------------------------------------------------------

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
        elif self._healed_at > 0 and _is_to_blame(observation):  # before any fault, it is not a violation
            self._recorder.add(Trouble(self._now(), text, fatal=True))
        self._on_problem(text)

    def _advice(self, observation: Observation) -> str:
        """Return advice for the user about members that were not seen at any of the addresses."""
        is_address_failing = observation.silent or observation.refusal  # then more addresses won't help
        if is_address_failing or not observation.unproven:  # the voters that are not known to be up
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
    is_behind_proxy = not observation.addresses
    has_login_changed = bool(observation.refusal)  # a member is there, but rejects the tool's reads
    has_script_resized = observation.voters and len(observation.voters) != observation.voters_at_start
    is_database_full = "space exceeded" in observation.write_error  # another client has filled it
    if is_behind_proxy or has_login_changed or has_script_resized or is_database_full:
        return False
    return bool(observation.silent or observation.write_error)  # an address doesn't answer, or writes fail


def _target_name(target: int | None) -> str:
    return "the leader" if target is None else f"MEMBER={target + 1}"
