"""Names an actor's moves, and detects calls that only repeat earlier ones.  Sans-IO."""

from collections import Counter
from collections.abc import Hashable

from rusd.explore.schedules.names import Label, MoveName
from rusd.explore.schedules.schedule import Kind

_STEADY_FROM = 3
"""How many times an actor must make a call before it counts as usual, like a heartbeat or a poll."""

_SPINS_FROM = 4
"""An actor is spinning once it makes the same call this many times without changing anything.

Its calls then no longer count as progress, because an actor that is stuck also polls.
"""

_YIELDS_EVERY, _SPINS_EVERY = 4, 32
"""Every 4th identical call counts as a poll and every 32nd as a spin, because actors can also poll with
writes, for example by adding a key to a queue and deleting it again.
"""


class MoveNames:
    """Numbers an actor's moves separately for each label, so that a move has the same name in every run."""

    def __init__(self, actor: str) -> None:
        self._window = 0
        self._actor = actor
        self._counts: Counter[Label] = Counter()

    def next(self, label: Label) -> MoveName:
        """Return the name of the next move with this label."""
        return MoveName(self._actor, label, self._counts[label] + 1, self._window)

    def take(self, label: Label) -> MoveName:
        """Return the same name as :meth:`next`, and mark it as used."""
        name = self.next(label)
        self._counts[label] += 1
        return name

    def begin_window(self, number: int) -> None:
        """Restart the numbering for a new fault window, so that names don't depend on earlier windows."""
        self._window = number
        self._counts.clear()


class Repetitions:
    """Counts an actor's identical calls, to distinguish new work from polls and heartbeats."""

    def __init__(self) -> None:
        self._repeats: Counter[Hashable] = Counter()  # since the actor last made or saw a change
        self._made: Counter[Hashable] = Counter()  # in this fault window
        self._usual: set[Hashable] = set()  # the calls that were frequent in an earlier fault window
        self._polled: set[Hashable] = set()  # executed since a key last changed

    def count(self, signature: Hashable) -> Kind:
        """Count an incoming call, and classify it as a ``CALL``, a ``POLL`` or a ``SPIN``."""
        self._repeats[signature] += 1
        self._made[signature] += 1
        if self._repeats[signature] >= _SPINS_FROM or not self._made[signature] % _SPINS_EVERY:
            return Kind.SPIN
        if self._repeats[signature] > 1 or not self._made[signature] % _YIELDS_EVERY:
            return Kind.POLL
        return Kind.CALL

    def is_usual(self, signature: Hashable) -> bool:
        """Return whether the actor has made this call several times."""
        return self._made[signature] >= _STEADY_FROM or signature in self._usual

    def is_new(self, signature: Hashable) -> bool:
        """Return True unless this call has already been executed since a key last changed."""
        return signature not in self._polled

    def note_move(self, signature: Hashable) -> None:
        """Record that a call is being executed."""
        self._polled.add(signature)

    def note_change(self) -> None:
        """Record that a key changed, so any call may now get a different response."""
        self._polled.clear()

    def note_progress(self) -> None:
        """Reset the repeat counts, because the actor has a good reason to make the same calls again."""
        self._repeats.clear()

    def begin_window(self) -> None:
        """Reset the counts for a new fault window, but remember which calls are frequent."""
        self._usual |= {signature for signature, times in self._made.items() if times >= _STEADY_FROM}
        for table in (self._repeats, self._made, self._polled):
            table.clear()
