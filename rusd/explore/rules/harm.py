"""Decides whether ``applied-twice`` or ``lost-update`` did harm, by comparing the final data of several runs.

Comparing with fault-free runs is the test oracle from Sieve (Sun et al., 2022).  Comparing with serial runs,
in which the actors run one after another, is the oracle from Line-Up (Burckhardt et al., 2010).
"""

from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from hashlib import blake2b
from typing import NamedTuple

import attrs

from rusd.base.words import first_few
from rusd.control.calls import KeyRange
from rusd.control.values import show_value
from rusd.explore.history import Call, History
from rusd.explore.rules.failure import RULES, Evidence, Failure
from rusd.explore.rules.mistakes import Mistake
from rusd.explore.schedules.keys import without_ids

_COMPARED_WITH = {
    Evidence.USUAL_DATA: "without a fault",
    Evidence.SERIAL_DATA: "when the actors run one at a time",
}

RULES_OF_DATA = tuple(name for name, rule in RULES.items() if rule.evidence in _COMPARED_WITH)

Data = Mapping[str, tuple[str, ...]]
"""The final values of the keys that a run changed, indexed by key name with ids masked."""

Changes = Counter[tuple[str, str]]
"""The number of changes by actor and key name.  The actor "" stands for all of them."""

_SHOWN_CHARACTERS = 40


class Claimed(NamedTuple):
    """A claim that an actor won, such as taking a job from a queue.

    The actor ``winner`` made a change to ``key`` that only one actor can make, and then wrote ``later_key``.
    """

    key: str
    winner: str
    later_key: str


@attrs.frozen
class Dependents:
    """The keys that actors wrote based on an earlier read.  Keys are named as in :data:`Data`."""

    by_key: Mapping[str, frozenset[str]] = attrs.Factory(dict)
    """Maps each key that an actor read and then wrote to the other keys written along with it."""
    arbitrary: frozenset[str] = frozenset()
    """The keys whose final value can't be used as evidence of a lost update."""
    claims: frozenset[Claimed] = frozenset()

    @classmethod
    def of(cls, history: History) -> Dependents:
        """Compute the key dependencies from a run's history."""
        by_key: defaultdict[str, frozenset[str]] = defaultdict(frozenset)
        for actor in {call.actor for call in history.of(Call)}:
            calls = history.calls_of(actor)
            for index, call in enumerate(calls):
                for change in call.changes:
                    by_key[_name(change.key)] |= _written_along(calls, index, change.key)
        arbitrary = frozenset(map(_name, _arbitrary_keys(history)))
        return cls(dict(by_key), arbitrary, frozenset(_claims(history)))


def _written_along(calls: Sequence[Call], index: int, key: bytes) -> set[str]:
    """Return the keys that an actor writes as part of one read-modify-write of ``key``.

    The sequence begins when the actor reads the key, and ends at its first read after writing the key.  A
    transaction with a comparison also ends it, because what follows depends on that transaction's result.
    Example: a worker stores its name in ``last-worker`` and then claims a job.  Which worker gets the job is
    not a consequence of the first write.
    """
    first = next((at for at in reversed(range(index)) if _reads(calls[at], key)), None)
    if first is None:
        return set()
    written = set()
    for at, call in enumerate(calls[first + 1 :], first + 1):
        if _is_guarded(call) or (at > index and call.call.access.reads):
            break
        written |= {_name(change.key) for change in call.changes}
    return written


def _is_guarded(call: Call) -> bool:
    return bool(getattr(call.call.request, "compare", ()))


def _claims(history: History) -> Iterator[Claimed]:
    """Yield the claims in a run, which are its deletions and its writes that are guarded by a comparison.

    Each claim is yielded once for every change that the same actor makes afterwards.
    """
    won: defaultdict[str, set[str]] = defaultdict(set)
    for call in history.of(Call):
        for change in call.changes:
            yield from (Claimed(key, call.actor, _name(change.key)) for key in won[call.actor])
        won[call.actor] |= {_name(each.key) for each in call.changes if each.is_deletion or _is_guarded(call)}


def _reads(call: Call, key: bytes) -> bool:
    return any(keys.contains(key) for keys in call.call.access.reads)


def _arbitrary_keys(history: History) -> Iterator[bytes]:
    """Yield the keys whose final value depends on timing: services' keys, leased keys, and blind writes.

    Example: two actors write ``last-seen`` without reading it, so the last writer wins.
    """
    read: defaultdict[str, set[KeyRange]] = defaultdict(set)
    blind_writers: defaultdict[bytes, set[str]] = defaultdict(set)
    for call in history.of(Call):
        read[call.actor].update(call.call.access.reads)
        for change in call.changes:
            if not any(keys.contains(change.key) for keys in read[call.actor]):
                blind_writers[change.key].add(call.actor)
            if change.lease or call.actor in history.services or len(blind_writers[change.key]) > 1:
                yield change.key


def keys_affected_by_race(mistake: Mistake, runs: Sequence[Dependents]) -> set[str]:
    """Return the key affected by a lost update, plus the keys that depend on it in any of ``runs``."""
    own = _name(mistake.keys[0])
    names = {own} if _follows_contest(own, runs) else {own}.union(*(run.by_key.get(own, ()) for run in runs))
    return names.difference(*(run.arbitrary for run in runs))


def _follows_contest(name: str, runs: Sequence[Dependents]) -> bool:
    """Return whether a key is written after a claim that different actors win in different runs.

    Example: a worker claims a job, updates ``last-worker``, and marks the job as done.  Which worker marks it
    depends on the claim, so it is not a consequence of the update.
    """
    wins = {(each.key, each.winner) for run in runs for each in run.claims if each.later_key == name}
    return len({key for key, _ in wins}) < len(wins)


def differing_keys(one: Data, other: Data) -> set[str]:
    """Return the names of the keys whose values differ."""
    return {name for name in {*one, *other} if one.get(name) != other.get(name)}


def harm_to_keys(names: Collection[str], data: Data, serial: Sequence[Data]) -> str:
    """Describe how the named keys differ from every serial run, or return "" if they match one.

    Example: one actor moves an account to a new key while the other adds to the old key.  The old key ends up
    deleted in every order, so only the new key shows the loss.
    """
    differences = [differing_keys(data, each) & set(names) for each in serial]
    if not differences or not all(differences):
        return ""
    if always := set.intersection(*differences):
        name = min(always)
        usual = " or ".join(first_few(sorted({_text([each.get(name, ())]) for each in serial}), 3))
        actual = _text([data.get(name, ())])
        return f"In the end, {name} is {actual}. It is {usual} when the actors run one at a time."
    shown = [f"{name} is {_text([data.get(name, ())])}" for name in sorted(set(map(min, differences)))]
    return f"In the end, {' and '.join(shown)}. That never happens when the actors run one at a time."


def data_of(changed: Mapping[bytes, bytes | None]) -> Data:
    """Convert the final value of each changed key, or None for a deleted key, to :data:`Data`."""
    values = defaultdict(list)
    for key, value in changed.items():
        values[_name(key)].append("deleted" if value is None else _short(value))
    return {name: tuple(sorted(each)) for name, each in values.items()}


def count_changes(history: History) -> Changes:
    """Return how often each actor changed each key.  Services are left out, because they may use timers."""
    calls = (call for call in history.of(Call) if call.actor not in history.services)
    named = [(call.actor, _name(change.key)) for call in calls for change in call.changes]
    return Counter(named) + Counter(("", name) for _, name in named)


def has_usual_changes(mistake: Mistake, changes: Changes, usual: Changes) -> bool:
    """Return whether the keys of ``mistake`` changed no more often than they do without a fault.

    That must hold for the actor, because its second charge may leave too little for another actor.  It must
    also hold for all actors together, because workers that share a queue may divide their jobs differently.
    """
    names = [(actor, _name(key)) for actor in (mistake.actor, "") for key in mistake.keys]
    return all(0 < changes[name] <= usual[name] for name in names)


def view(mistake: Mistake, data: Data) -> tuple[tuple[str, ...], ...]:
    """Return the final values of the keys involved in ``mistake``."""
    return tuple(data.get(_name(key), ()) for key in sorted(mistake.keys))


def judge_data(mistake: Mistake, data: Data, references: Sequence[Data], *, is_complete: bool) -> Failure:
    """Return the verdict on ``mistake`` for a run in which all actors succeeded and left ``data``.

    ``references`` holds the final data of runs without the mistake, and ``is_complete`` says whether it
    covers every possible result of such runs.  If the mistake did no harm, the verdict is a warning with no
    details.
    """
    got, expected = view(mistake, data), {view(mistake, each) for each in references}
    details: tuple[str, ...] = ()
    if got not in expected:
        usual = " or ".join(first_few(sorted(map(_text, expected)), 3))
        when = _COMPARED_WITH[RULES[mistake.rule].evidence]
        details = (f"In the end, {mistake.location} is {_text(got)}. It is {usual} {when}.",)
    brief = mistake.text.removeprefix(f"{mistake.actor} ")
    failure = Failure(mistake.rule, mistake.text, details, mistake.location, mistake.actor, brief)
    return attrs.evolve(failure, is_warning=not details or not is_complete, check=mistake.check)


def _name(key: bytes) -> str:
    return without_ids(key.decode(errors="backslashreplace"))


def _short(value: bytes) -> str:
    text = show_value(value)
    if len(text) <= _SHOWN_CHARACTERS:
        return text
    return f"{text[:_SHOWN_CHARACTERS]}… (hash {blake2b(value, digest_size=4).hexdigest()})"


def _text(values: Iterable[tuple[str, ...]]) -> str:
    return ", ".join(" and ".join(first_few(each, 3)) or "unchanged" for each in values)
