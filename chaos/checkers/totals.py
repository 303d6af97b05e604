"""Check counters, lists and accounts, using only their values.

These are promises that an application would make to its users.  Revisions are not used.
"""

from bisect import bisect_left, bisect_right
from collections import Counter, defaultdict
from collections.abc import Sequence

import attrs

from rusd.base.words import counted

from ..history import FAILED, OK, History, Operation
from ..model import KeyRequest, KeyValue, Put, Range, puts
from ..workloads.keys import ACCOUNT_PREFIX, ACCOUNTS, COUNTERS, FIRST_BALANCE, LISTS, balance
from .verdict import Violation, settled

ADD = "add"
"""The ``Operation.note`` that marks a counter increment."""


def check(history: History) -> list[Violation]:
    """Check the counters, lists and accounts."""
    operations = [one for one in history.operations if isinstance(one.request, KeyRequest)]
    earlier = history.edges.increments
    violations = [*_check_counter(key, operations, earlier.get(key, 0)) for key in COUNTERS]
    violations += [*_check_list(key, operations) for key in LISTS]
    return violations + _check_accounts(operations)


def increments(history: History) -> Counter[str]:
    """Return the number of acknowledged increments of each counter."""
    return Counter(_target(one) for one in history.operations if one.note == ADD and _succeeded(one))


def _check_counter(key: str, operations: Sequence[Operation], earlier: int) -> list[Violation]:
    """Check every read of a counter.

    The value must be at least the number of increments that were answered before the read was sent, and at
    most the number of increments that were sent before the read was answered.  ``earlier`` is the number of
    increments that preceded ``operations``.
    """
    adds = [one for one in operations if one.note == ADD and _target(one) == key]
    answered = sorted(one.returned for one in adds if _succeeded(one) and one.returned is not None)
    sent = sorted(one.invoked for one in adds if one.outcome != FAILED and not _refused(one))
    violations = []
    for one, found in _reads(key, operations):
        assert one.returned is not None
        try:
            value = 0 if found is None else int(found.value)
        except ValueError:
            violations.append(_violation(one, f"{key} was not a number"))
            continue
        minimum, maximum = (
            earlier + bisect_left(answered, one.invoked),
            earlier + bisect_right(sent, one.returned),
        )
        if not minimum <= value <= maximum:
            right = str(minimum) if minimum == maximum else f"between {minimum} and {maximum}"
            # Until an increment has been refused, it can explain a value that is too high.
            at = settled(adds, one.returned) if value > maximum else one.returned
            violations.append(attrs.evolve(_violation(one, f"{key} was {value}, but must be {right}"), at=at))
    return violations


def _check_list(key: str, operations: Sequence[Operation]) -> list[Violation]:
    """Check every read of a list.

    Lists with the same first element are versions of the same list.  The shorter one must be a prefix of the
    longer one, and a read must contain every element whose append had already been acknowledged.
    """
    violations: list[Violation] = []
    longest: dict[str, list[str]] = {}
    answered: defaultdict[str, list[tuple[float, int]]] = defaultdict(list)
    for one in operations:
        if one.note == "append" and _target(one) == key and _succeeded(one):
            items = _items(next(iter(puts(one.key_request))).value)
            assert one.returned is not None
            answered[items[0]].append((one.returned, len(items)))
    lengths = {first: _running_maximum(entries) for first, entries in answered.items()}
    for one, found in _reads(key, operations):
        if found is None:
            continue
        items = _items(found.value)
        if len(set(items)) < len(items):
            violations.append(_violation(one, f"{key} contains an element twice: {found.value}"))
        known = longest.setdefault(items[0], items)
        shorter, longer = sorted((known, items), key=len)
        if longer[: len(shorter)] != shorter:
            violations.append(
                _violation(one, f"{key} was {items}, which contradicts an earlier read: {known}")
            )
        longest[items[0]] = longer
        minimum = _at(lengths.get(items[0], []), one.invoked)
        if len(items) < minimum:
            violations.append(
                _violation(
                    one, f"{key} had {counted(len(items), 'element')}, but {minimum} had been appended"
                )
            )
    return violations


def _check_accounts(operations: Sequence[Operation]) -> list[Violation]:
    """Check that the sum of all accounts never changes."""
    violations = []
    for one in operations:
        if not isinstance(one.request, Range) or one.request.key != ACCOUNT_PREFIX or one.outcome != OK:
            continue
        assert one.answer is not None
        (found,) = one.answer.results
        if not isinstance(found, tuple) or not found:
            continue
        try:
            total, right = sum(balance(kv) for kv in found), FIRST_BALANCE * len(ACCOUNTS)
        except ValueError:
            violations.append(_violation(one, "an account's balance was not a number"))
            continue
        if total != right or len(found) != len(ACCOUNTS):
            violations.append(
                _violation(one, f"{len(found)} accounts contain {total}, but must contain {right}")
            )
    return violations


def _reads(key: str, operations: Sequence[Operation]) -> list[tuple[Operation, KeyValue | None]]:
    """Return the successful linearizable reads of ``key``, each with its result."""
    found: list[tuple[Operation, KeyValue | None]] = []
    for one in operations:
        if one.request == Range(key) and one.outcome == OK and one.answer is not None:
            (result,) = one.answer.results
            found.append((one, result[0] if isinstance(result, tuple) and result else None))
    return found


def _violation(one: Operation, text: str) -> Violation:
    return Violation("totals", f"operation {one.id}: {text}", one.returned, (one.id,))


def _target(one: Operation) -> str:
    return next((put.key for put in puts(one.key_request) if isinstance(put, Put)), "")


def _succeeded(one: Operation) -> bool:
    return one.outcome == OK and one.answer is not None and one.answer.succeeded


def _refused(one: Operation) -> bool:
    return one.outcome == OK and one.answer is not None and not one.answer.succeeded


def _items(value: str) -> list[str]:
    return value.split(",")


def _running_maximum(entries: list[tuple[float, int]]) -> list[tuple[float, int]]:
    """Return the running maximum of the lengths in (time, length) pairs, in time order."""
    best, result = 0, []
    for at, length in sorted(entries):
        best = max(best, length)
        result.append((at, best))
    return result


def _at(entries: list[tuple[float, int]], time: float) -> int:
    """Return the list's greatest length before ``time``, given the result of :func:`_running_maximum`."""
    index = bisect_left(entries, (time, 0))
    return entries[index - 1][1] if index else 0
