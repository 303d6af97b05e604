"""Search for an order of one key's calls that explains all their responses.

The search places one call after another, and visits each combination of placed calls and value only once
(Lowe, "Testing for linearizability", 2017).  A *pending* call is one without a response.  It may be placed
anywhere after it was sent, or omitted, so each one would double the work.  These shortcuts avoid that:

* All values that no response or comparison mentions count as one value.  Their puts are not simply dropped,
  because a delete's count or a comparison can reveal that the key exists.
* Of several identical calls, only one is tried next: the first to return, or the first pending one.
* An order is dropped if another one got to the same point with only some of its pending calls.
* A pending call is not followed by another one that just overwrites it.
* A read is placed as soon as it fits, because that can't keep another call from fitting.

No shortcut changes the result, and none needs the values to be unique.
"""

import heapq
import itertools
import math
import operator
from collections import defaultdict
from collections.abc import Iterator, Sequence
from typing import NamedTuple

import attrs

from ..model import Action, Compare, Delete, Put, Range

Value = str | None

_RELATIONS = {"=": operator.eq, "!=": operator.ne, "<": operator.lt, ">": operator.gt}


class StepLimitError(Exception):
    """The search has used all its steps, so its result is unknown."""


@attrs.frozen
class KeyOperation:
    """The part of a request that concerns a single key.

    ``claims`` is the response as (succeeded, results), or None if there was no response.
    """

    operation: int
    invoked: float
    returned: float | None
    compares: tuple[Compare, ...]
    success: tuple[Put | Delete | Range, ...]
    failure: tuple[Put | Delete | Range, ...]
    claims: tuple[bool, tuple[object, ...]] | None

    def step(self, state: Value) -> tuple[bool, Value]:
        """Return whether the response is possible in ``state``, and the state after the request."""
        succeeded = all(_holds(compare, state) for compare in self.compares)
        results: list[object] = []
        for action in self.success if succeeded else self.failure:
            match action:
                case Put():
                    state = action.value
                    results.append(None)
                case Delete():
                    results.append(0 if state is None else 1)
                    state = None
                case Range():
                    results.append(() if state is None else (state,))
        return self.claims is None or self.claims == (succeeded, tuple(results)), state


def first_unexplained(
    calls: Sequence[KeyOperation], steps: int, *, starts_empty: bool = True
) -> KeyOperation | None:
    """Return the first call whose response no order can explain, or None if there is an order.

    Unless ``starts_empty``, the key may have any value at first.  Raises :class:`StepLimitError`.
    """
    answered = sorted((call for call in calls if call.returned is not None), key=_deadline)
    pending = [call for call in calls if call.returned is None and not _only_reads(call)]
    values = _Values([*answered, *pending])
    search = _OrderSearch(
        [*map(values.simplify, answered)], _PendingCalls([*map(values.simplify, pending)]), steps
    )
    explained = search.run([None] if starts_empty else values.distinct())
    return answered[explained] if explained < len(answered) else None


class _Values:
    """The values that some calls can tell apart."""

    def __init__(self, calls: Sequence[KeyOperation]) -> None:
        compares = [compare for call in calls for compare in call.compares if compare.target == "value"]
        results = [*call.claims[1] for call in calls if call.claims]
        self._mentioned = {str(compare.operand) for compare in compares}
        self._mentioned.update(*(result for result in results if isinstance(result, tuple)))
        self._are_ordered = any(compare.relation in ("<", ">") for compare in compares)
        self._unmentioned = max(self._mentioned, default="") + "?"

    def distinct(self) -> list[Value]:
        """Return one example of each state that the calls can tell apart."""
        mentioned = sorted(self._mentioned)
        between = ["", *(value + "\0" for value in mentioned)] if self._are_ordered else []
        return [None, self._unmentioned, *mentioned, *between]

    def simplify(self, call: KeyOperation) -> KeyOperation:
        """Return ``call`` with the same value in place of each one that is never mentioned."""
        if self._are_ordered or _only_reads(call):
            return call
        return attrs.evolve(
            call,
            success=tuple(map(self._simplify_action, call.success)),
            failure=tuple(map(self._simplify_action, call.failure)),
        )

    def _simplify_action(self, action: Action) -> Action:
        if isinstance(action, Put) and action.value not in self._mentioned:
            return Put(action.key, self._unmentioned)
        return action


class _Point(NamedTuple):
    """The end of a partial order.  The answered calls are numbered in the order in which they returned."""

    first: int
    """The number of the first answered call that is not placed yet."""
    placed: int
    """A bit for each answered call that is placed, counted from ``first``."""
    value: Value
    used: int = 0
    """A bit for each pending call that is placed."""
    follows_pending: bool = False

    def after(self, offset: int, value: Value) -> _Point:
        """Return the point after placing the answered call ``first + offset``."""
        placed = self.placed | 1 << offset
        shift = _lowest_bit(~placed)
        return _Point(self.first + shift, placed >> shift, value, self.used)


class _PendingCalls:
    """The writes without a response, in groups of identical ones.  A group has a bit for each call."""

    def __init__(self, calls: Sequence[KeyOperation]) -> None:
        self._calls = sorted(calls, key=lambda call: call.invoked)
        groups: defaultdict[object, int] = defaultdict(int)
        for number, call in enumerate(self._calls):
            groups[_behaviour(call)] |= 1 << number
        self._unconditional: list[int] = []
        self._conditional: list[int] = []
        self._by_required_value: defaultdict[Value, list[int]] = defaultdict(list)
        for group in groups.values():
            call = self._calls[_lowest_bit(group)]
            if (value := _required_value(call)) is not None:  # a long run has thousands of these
                self._by_required_value[value].append(group)
            elif call.compares or call.claims:
                self._conditional.append(group)
            else:
                self._unconditional.append(group)

    def candidates(self, point: _Point, deadline: float) -> Iterator[tuple[int, KeyOperation]]:
        """Yield the calls that are worth placing at ``point``, each with its number."""
        groups = self._conditional + self._by_required_value.get(point.value, [])
        if not point.follows_pending:
            groups += self._unconditional
        for group in groups:
            if unused := group & ~point.used:
                number = _lowest_bit(unused)
                if self._calls[number].invoked <= deadline:
                    yield number, self._calls[number]


class _OrderSearch:
    """A best-first search.  ``answered`` is in the order in which the calls returned."""

    def __init__(self, answered: Sequence[KeyOperation], pending: _PendingCalls, steps: int) -> None:
        self._answered = answered
        self._overlaps = list(_overlaps(answered))
        self._pending = pending
        self._steps = steps
        self._queue: list[tuple[int, int, _Point]] = []
        self._sequence = itertools.count()
        self._used_at: defaultdict[tuple[int, int, Value], list[int]] = defaultdict(list)

    def run(self, initial_values: Sequence[Value]) -> int:
        """Return how many responses, counted from the first, some order can explain."""
        explained = 0
        for value in initial_values:
            self._add(_Point(0, 0, value))
        while self._queue:
            point = heapq.heappop(self._queue)[-1]
            explained = max(explained, point.first)
            if explained == len(self._answered):
                break
            for successor in self._successors(point):
                self._add(successor)
        return explained

    def _add(self, point: _Point) -> None:
        rivals = self._used_at[point.first, point.placed, point.value]
        for used in reversed(rivals):
            self._spend_step()
            if used & point.used == used:
                return
        rivals.append(point.used)
        # Prefer orders that explain many responses with few pending calls.
        cost = point.used.bit_count() - point.first - point.placed.bit_count()
        heapq.heappush(self._queue, (cost, next(self._sequence), point))

    def _successors(self, point: _Point) -> list[_Point]:
        by_behaviour: dict[object, _Point] = {}
        for offset in _bits(self._overlaps[point.first] & ~point.placed):
            self._spend_step()
            call = self._answered[point.first + offset]
            fits, value = call.step(point.value)
            if fits and _only_reads(call):
                return [point.after(offset, value)]
            if fits:
                by_behaviour.setdefault(_behaviour(call), point.after(offset, value))
        successors = list(by_behaviour.values())
        for number, call in self._pending.candidates(point, _deadline(self._answered[point.first])):
            self._spend_step()
            fits, value = call.step(point.value)
            if fits and value != point.value:
                used = point.used | 1 << number
                successors.append(point._replace(value=value, used=used, follows_pending=True))
        return successors

    def _spend_step(self) -> None:
        self._steps -= 1
        if self._steps < 0:
            raise StepLimitError


def _overlaps(answered: Sequence[KeyOperation]) -> Iterator[int]:
    """Yield the calls that are in flight when each call returns, as bits that are counted from that call.

    If one call is sent at the time when another returns, the two overlap.
    """
    unsent = sorted(range(len(answered)), key=lambda number: -answered[number].invoked)
    in_flight = 0
    for first, call in enumerate(answered):
        while unsent and answered[unsent[-1]].invoked <= _deadline(call):
            in_flight |= 1 << (unsent.pop() - first)
        yield in_flight
        in_flight >>= 1


def _lowest_bit(bits: int) -> int:
    return (bits & -bits).bit_length() - 1


def _bits(bits: int) -> Iterator[int]:
    while bits:
        yield _lowest_bit(bits)
        bits &= bits - 1


def _deadline(call: KeyOperation) -> float:
    return math.inf if call.returned is None else call.returned


def _behaviour(call: KeyOperation) -> object:
    """Return a value that is equal for calls that differ only in their times."""
    return call.compares, call.success, call.failure, call.claims


def _only_reads(call: KeyOperation) -> bool:
    if call.claims is None:
        return are_reads(call.success + call.failure)
    return are_reads(call.success if call.claims[0] else call.failure)


def are_reads(actions: Sequence[Action]) -> bool:
    return all(isinstance(action, Range) for action in actions)


def _required_value(call: KeyOperation) -> str | None:
    """Return the only value that ``call`` can change, if it is a compare-and-set."""
    for compare in call.compares:
        if (compare.target, compare.relation) == ("value", "=") and are_reads(call.failure):
            return str(compare.operand)
    return None


def _holds(compare: Compare, state: Value) -> bool:
    relation = _RELATIONS[compare.relation]
    if compare.target == "create":  # the operand is 0, so any revision will do for a key that exists
        return bool(relation(0 if state is None else 1, 0))
    return state is not None and bool(relation(state, compare.operand))
