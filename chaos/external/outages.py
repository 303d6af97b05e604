"""Track the outages and elections that the tool observes, and which of them are confirmed."""

import math
from collections.abc import Callable, Iterable

import attrs

from ..history import RUNNING, STOPPED, Life, Recorder

ASK_SECONDS = 1.0
"""How long the tool waits for a member's response."""


@attrs.define
class Outage:
    """A period in which a member did not respond.

    It starts with an error from the address at index ``position``.  A single error is not proof, because a
    proxy can close the connection to a healthy member.  A second symptom must confirm the outage.
    """

    member: int
    position: int
    begun: float
    ended: float = math.inf
    misses: int = 0
    """The number of new connections that reached other members instead."""
    is_confirmed: bool = False
    by_timeouts: bool = True
    """Whether the only evidence is timeouts, which mean nothing if the tool itself was stalled."""

    @property
    def is_one_error(self) -> bool:
        """Whether the member responded to the next attempt, as a follower does after an election."""
        return not self.is_confirmed and self.ended - self.begun < 2 * ASK_SECONDS


class Outages:
    """All outages in a run.

    If ``draws_members`` is true, the report shows each outage in the row for the member's address.
    """

    def __init__(self, recorder: Recorder, name: Callable[[int], str], *, draws_members: bool) -> None:
        self.current: dict[int, Outage] = {}
        self._all: list[Outage] = []
        self._elections: list[float] = []
        self._term = 0
        self._recorder = recorder
        self._now = recorder.now
        self._name = name
        self._draws_members = draws_members

    def begin(self, member: int, position: int, begun: float) -> Outage:
        """Return ``member``'s current outage, starting a new one if there is none."""
        if member not in self.current:
            self.current[member] = Outage(member, position, begun)
            self._all.append(self.current[member])
        return self.current[member]

    def confirm(self, outage: Outage, *, by_timeout: bool = False) -> None:
        """Mark ``outage`` as confirmed, unless the member has responded in the meantime."""
        if outage.ended < math.inf:
            return
        if not outage.is_confirmed:
            self._draw(Life(outage.position, outage.begun, STOPPED))
        outage.is_confirmed = True
        outage.by_timeouts = outage.by_timeouts and by_timeout

    def note_restart(self, member: int) -> None:
        """Confirm the latest outage of a member that has restarted.

        A member can restart so quickly that no second error confirms the outage.
        """
        if latest := next((one for one in reversed(self._all) if one.member == member), None):
            latest.is_confirmed, latest.by_timeouts = True, False

    def end(self, member: int) -> None:
        """End ``member``'s current outage, if it has one."""
        if outage := self.current.pop(member, None):
            outage.ended = self._now()
            if outage.is_confirmed:
                self._draw(Life(outage.position, outage.ended, RUNNING))

    def note_term(self, term: int) -> None:
        """Record the Raft term of a response.  A higher term counts as an election."""
        if term > self._term > 0:
            self._elections.append(self._now())
        self._term = max(self._term, term)

    def since(self, time: float) -> list[Outage]:
        """Return the outages that had not ended at ``time``."""
        return [one for one in self._all if one.ended > time]

    def has_one_ended(self, time: float) -> bool:
        """Return whether a member has come back from a confirmed outage after ``time``."""
        return any(one.is_confirmed and one.ended < math.inf for one in self.since(time))

    def prove_effect(self, begun: float) -> bool:
        """Return whether the fault that started at the time ``begun`` had a visible effect.

        An election counts as an effect, and so does a new, confirmed outage.
        """
        return bool(self.down_after(begun)) or self.has_elected_after(begun)

    def down_after(self, begun: float) -> set[int]:
        """Return the members with a new, confirmed outage after a fault at the time ``begun``."""
        earliest = begun - ASK_SECONDS  # an outage counts from when its first unanswered read was sent
        return {one.member for one in self.since(begun) if one.begun >= earliest and self._is_proven(one)}

    def has_elected_after(self, begun: float) -> bool:
        """Return whether the Raft term increased after the time ``begun``."""
        return any(at >= begun for at in self._elections)

    def describe(self, since: float) -> str:
        """Describe the outages and elections after the time ``since``."""
        proven = [one for one in self.since(since) if self._is_proven(one)]
        doubted = [one for one in self.since(since) if not (self._is_proven(one) or one.is_one_error)]
        texts = [f"{who} did not answer for {length:.1f} s" for who, length in self._lengths(proven, since)]
        if changes := sum(at >= since for at in self._elections):
            texts.append("a leader was elected" if changes == 1 else f"a leader was elected {changes} times")
        texts += [
            f"{who} may have been down for {length:.1f} s, but the tool could not confirm it"
            for who, length in self._lengths(doubted, since)
        ]
        return ", ".join(texts) or "no outage and no leader change"

    def _is_proven(self, outage: Outage) -> bool:
        period = outage.begun, min(outage.ended, self._now())
        is_blurred = outage.by_timeouts and self._recorder.history.was_starved(*period)
        return outage.is_confirmed and not is_blurred

    def _lengths(self, outages: Iterable[Outage], since: float) -> Iterable[tuple[str, float]]:
        seconds: dict[str, float] = {}
        for one in outages:
            who = self._name(one.member)
            seconds[who] = seconds.get(who, 0.0) + min(one.ended, self._now()) - max(one.begun, since)
        return seconds.items()

    def _draw(self, life: Life) -> None:
        if self._draws_members:
            self._recorder.add(life)
