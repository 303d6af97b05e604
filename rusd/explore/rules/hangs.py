"""The rules for actors that wait forever: ``hang`` and ``waits-for-peer``."""

from collections.abc import Collection, Iterable, Iterator

from rusd.base.words import listed
from rusd.control.calls import KeyRange, show
from rusd.explore.history import Call, End, History, Wait
from rusd.explore.rules.failure import Failure
from rusd.explore.schedules.keys import pattern


def judge_hang(history: History, patience: float, temporary: Collection[bytes] = ()) -> Failure:
    """Return the verdict for a history that ends with the ``Wait`` records of stuck actors.

    An actor is allowed to give up, so waiting for one that did is only a warning.  It is a failure if that
    peer left a blocking key behind: either a key that the waiting actor is trying to write, or one that
    matches the ``temporary`` patterns, which a fault-free run deletes.
    """
    waits = list(history.of(Wait))
    who = f"{names(wait.actor for wait in waits)} {'waits' if len(waits) == 1 else 'wait'}"
    # Users' baselines contain ``frozen`` and ``entry``, so never reword them.
    frozen = f"{who} for ever"  # frozen text
    ends = {end.actor: end for end in history.of(End)}
    peers = [name for name, end in ends.items() if end.how in ("failed", "killed") and not end.is_restarted]
    obstacles = dict.fromkeys(_left_behind(history, peers, temporary))
    nothing = f"Nothing happened for {patience:g} s, the limit set by the patience option."
    if peers and not obstacles:
        gave_up = "have given up" if peers[1:] else "has given up"  # frozen text
        awaited = f"{names(peers)}, which {gave_up}"
        entry = f"{frozen} for {names(peers)}, which {gave_up}"
        if (key := _own_key(history, waits[0])) is not None and not waits[1:]:
            awaited = f"a change to its own key {show(key)}, and {names(peers)} {gave_up}"
            entry = f"{frozen} for a change of its own key {show(key)}, and {names(peers)} {gave_up}"
        headline, actor = f"{who} forever for {awaited}", waits[0].actor
        return Failure(
            "waits-for-peer", headline, (nothing,), actor=actor, is_warning=True, baseline_text=entry
        )
    details = [f"{name} gave up earlier." for name in peers]
    return Failure("hang", f"{who} forever", (*details, *obstacles, nothing), baseline_text=frozen)


def _own_key(history: History, wait: Wait) -> bytes | None:
    """Return the single key that an actor is waiting for, if the actor wrote that key itself.

    In that case its peer may not be to blame.  Example: the actor acquired a lock with a call that timed out,
    and is now waiting for its own lock.  However, a request that the peer was supposed to delete looks the
    same.
    """
    ranges = {*wait.awaited, *wait.polled}
    if len(wait.found) != 1 or ranges != {KeyRange(wait.found[0])}:
        return None
    return wait.found[0] if _last_writers(history).get(wait.found[0]) == wait.actor else None


def _last_writers(history: History) -> dict[bytes, str]:
    return {change.key: change.actor for call in history.of(Call) for change in call.changes}


def _left_behind(history: History, peers: Collection[str], temporary: Collection[bytes]) -> Iterator[str]:
    """Yield a sentence for each key left by ``peers`` that blocks an actor, like a lock without a lease."""
    writers = _last_writers(history)
    for wait in history.of(Wait):
        for key in wait.found:
            is_in_the_way = pattern(key) in temporary or any(keys.contains(key) for keys in wait.wanted)
            if is_in_the_way and writers.get(key) in peers:
                yield f"{writers[key]} left {show(key)} behind."


def names(actors: Iterable[str]) -> str:
    """Join actor names into a phrase such as "a, b and c"."""
    return listed(sorted(actors)) or "the actors"
