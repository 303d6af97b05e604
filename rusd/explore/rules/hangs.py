"""The rules for actors that wait for ever: ``hang`` and ``waits-for-peer``."""

from __future__ import annotations

from collections.abc import Collection, Iterable

from rusd.control.calls import show
from rusd.explore.history import Call, End, History, Wait
from rusd.explore.rules.failure import Failure
from rusd.explore.schedules.keys import pattern


def judge_hang(history: History, patience: float, temporary: Collection[bytes] = ()) -> Failure:
    """Return the verdict for a history that ends with the actors that wait.

    An actor may give up, so waiting for it is only a warning.  It is a failure if the peer has left an
    obstacle behind: a key that the waiting actor tries to write itself, or one of the ``temporary`` patterns
    of keys, which an undisturbed run deletes.
    """
    waits = list(history.of(Wait))
    who = names(wait.actor for wait in waits)
    verb = f"wait{'s' * (len(waits) == 1)}"
    ends = {end.actor: end for end in history.of(End)}
    peers = [name for name, end in ends.items() if end.how in ("failed", "killed") and not end.is_restarted]
    details = [f"{name} has given up before." for name in peers]
    nothing = f"Nothing has happened for {patience:g} s, which is the option patience."
    writers = {change.key: change.actor for call in history.of(Call) for change in call.changes}
    obstacles = [
        f"{writers[key]} has left {show(key)} behind."
        for wait in waits
        for key in wait.found
        if writers.get(key) in peers
        and (pattern(key) in temporary or any(keys.contains(key) for keys in wait.wanted))
    ]
    if peers and not obstacles:
        headline = (
            f"{who} {verb} for ever for {names(peers)}, which {'have' if peers[1:] else 'has'} given up"
        )
        return Failure("waits-for-peer", headline, (nothing,), actor=waits[0].actor, is_warning=True)
    return Failure("hang", f"{who} {verb} for ever", (*details, *dict.fromkeys(obstacles), nothing))


def names(actors: Iterable[str]) -> str:
    """Return for example "a, b and c"."""
    *others, last = sorted(actors) or ["the actors"]
    return f"{', '.join(others)} and {last}" if others else last
