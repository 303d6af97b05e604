"""The search for an order finishes, and its shortcuts change no result."""

import random
from functools import cache

import pytest

from chaos.checkers.orders import KeyOperation, StepLimitError, first_unexplained
from chaos.model import Compare, Delete, KeyValue, Put, Range, Store, Txn, as_txn

VALUES = "bdfhjl"
ANY_VALUE = (None, *"abcdefghijklm")
READ, DELETE = Range("k"), Delete("k")


@cache
def execute(txn, value):
    """Return the response to ``txn`` and the key's next value, according to the model of the store."""
    store = Store([] if value is None else [KeyValue("k", value, 2, 2, 1)])
    step = store.run(txn, 3)
    results = tuple(tuple(kv.value for kv in one) if isinstance(one, tuple) else one for one in step.results)
    return (step.succeeded, results), store.keys["k"].value if store.keys else None


def call(request, invoked, returned=None, *, finds=None):
    txn = as_txn(request)
    claims = None if returned is None else execute(txn, finds)[0]
    return KeyOperation(1, invoked, returned, txn.compares, txn.success, txn.failure, claims)


def plain_search(calls, initial_values):
    """Try every order.  Return the time of the first response that none explains, or infinity."""

    @cache
    def furthest(left, value):
        times = [calls[number].returned for number in left if calls[number].returned is not None]
        best = deadline = min(times, default=float("inf"))
        for number in left:
            one = calls[number]
            response, after = execute(Txn(one.compares, one.success, one.failure), value)
            if one.invoked <= deadline and one.claims in (None, response):
                best = max(best, furthest(left - {number}, after))
        return best

    return max(furthest(frozenset(range(len(calls))), value) for value in initial_values)


def random_calls(chance):
    """Return overlapping calls with repeated values and equal times.  A few responses may be wrong."""
    values = VALUES[: chance.randint(1, len(VALUES))]
    relations = chance.choice((["="], ["=", "!="], ["=", "!=", "<", ">"]))
    spread, timeouts = chance.choice((0, 1, 2, 5)), chance.choice((0.1, 0.3, 0.6))

    def action():
        return chance.choice((Put("k", chance.choice(values)), Put("k", chance.choice(values)), READ, DELETE))

    def compare():
        target, operand = chance.choice((("value", chance.choice(values)), ("create", 0)))
        return Compare("k", target, chance.choice(relations), operand)

    def some(make):
        return tuple(make() for _ in range(chance.choice((0, 1, 1, 2))))

    calls, value = [], None
    for now in range(chance.randint(3, 9)):
        request = chance.choice((action(), action(), READ, Txn(some(compare), some(action), some(action))))
        returned = None if chance.random() < timeouts else now + chance.randint(0, spread)
        finds = chance.choice((None, *values)) if chance.random() < 0.3 else value
        calls.append(call(request, now - chance.randint(0, spread), returned, finds=finds))
        if returned is not None or chance.random() < 0.6:
            value = execute(as_txn(request), value)[1]
    chance.shuffle(calls)
    return calls


@pytest.mark.parametrize("starts_empty", [True, False])
@pytest.mark.parametrize("seeds", [1500, pytest.param(50_000, marks=pytest.mark.long)])
def test_the_search_blames_the_same_response_as_the_plain_search(seeds, starts_empty):
    wrong = 0
    for seed in range(seeds):
        calls = random_calls(random.Random(seed))
        stuck = first_unexplained(calls, 100_000, starts_empty=starts_empty)
        expected = plain_search(calls, [None] if starts_empty else ANY_VALUE)
        assert (float("inf") if stuck is None else stuck.returned) == expected, f"seed {seed}"
        wrong += stuck is not None
    assert seeds / 20 < wrong < seeds / 2


@pytest.mark.parametrize("witness", [DELETE, Txn((Compare("k", "create", ">", 0),), (DELETE,))])
def test_each_timed_out_put_can_explain_that_the_key_existed_once(witness):
    puts = [call(Put("k", str(number)), 0) for number in range(30)]
    witnesses = [call(witness, at, at + 0.5, finds="any") for at in range(1, 32)]
    assert first_unexplained([*puts, *witnesses[:30]], 1000) is None
    assert first_unexplained([*puts, *witnesses], 1000) is witnesses[-1]


def swap(old, new):
    return Txn((Compare("k", "value", "=", old),), (Put("k", new),), (READ,))


CROWDS = {
    "timed-out puts": lambda n: [call(Put("k", f"v{n}"), n)],
    "timed-out puts and deletes": lambda n: [call(Put("k", f"v{n}"), n), call(DELETE, n), call(READ, n)],
    "timed-out puts that are read": lambda n: [call(Put("k", f"v{n}"), 0), call(READ, n, n, finds=f"v{n}")],
    "timed-out swaps": lambda n: [call(Put("k", f"v{n}"), n, n), call(swap(f"v{n}", f"w{n}"), n)],
    "simultaneous puts": lambda n: [call(Put("k", f"v{n}"), 0, 100 + n)],
    "simultaneous reads": lambda n: [call(Put("k", f"v{n}"), n, n), call(READ, 0, 100, finds=f"v{n}")],
}


@pytest.mark.parametrize("name", CROWDS)
def test_an_invented_value_is_found_after_a_hundred_calls_that_overlap(name):
    calls = [one for number in range(100) for one in CROWDS[name](number)]
    invented = call(READ, 500, 501, finds="invented")
    assert first_unexplained(calls, 50_000) is None
    assert first_unexplained([*calls, invented], 50_000) is invented


def test_the_search_raises_an_error_at_its_limit():
    calls = [call(READ, at, at) for at in range(10)]
    assert first_unexplained(calls, 10) is None
    with pytest.raises(StepLimitError):
        first_unexplained(calls, 9)
