"""Range requests: filters, order, limit and ``more``, at once and in slices."""

import pytest

from etcdpb import rpc_pb2
from rusd.store.mvcc import CompactedError, FutureRevisionError, RangeRequest, evaluate, evaluate_steps
from tests.support.slices import Sliced

ASCEND, DESCEND = 1, 2
KEY, VERSION, CREATE, MOD, VALUE = range(5)


@pytest.fixture
def fruit(player):
    """apple (create 2, mod 5, version 2, "b"), banana (3, 3, 1, "a"), cherry (4, 4, 1, "b")."""
    player.put(b"apple", b"x")
    player.put(b"banana", b"a")
    player.put(b"cherry", b"b")
    player.put(b"apple", b"b")
    return player


def fields(result):
    return result.records, result.count, result.more, result.revision, result.keys_only


def job_of(store, request):
    return Sliced(lambda budget: evaluate_steps(store, request, budget))


def ask(player, **options):
    """Return the first letters of the keys.

    The request is evaluated at once and in slices, which must give the same result.
    """
    request = RangeRequest(**{"key": b"\x00", "range_end": b"\x00", **options})
    result = evaluate(player.store, request)
    job = job_of(player.store, request)
    while not job.step():
        assert player.store.pins <= 1
    assert fields(job.result) == fields(result)
    return b"".join(record.key[:1] for record in result.records).decode(), result.count, result.more


def test_keys_are_returned_in_order(fruit) -> None:
    assert ask(fruit) == ("abc", 3, False)


@pytest.mark.parametrize(("limit", "keys", "more"), [(0, "abc", False), (-1, "abc", False), (1, "a", True)])
def test_more_is_set_if_the_limit_leaves_keys_out(fruit, limit, keys, more) -> None:
    assert ask(fruit, limit=limit) == (keys, 3, more)


@pytest.mark.parametrize("limit", [3, 4, 2**63 - 1])
def test_more_is_not_set_if_the_limit_is_high_enough(fruit, limit) -> None:
    assert ask(fruit, limit=limit) == ("abc", 3, False)


@pytest.mark.parametrize(
    ("target", "ascending", "descending"),
    [(KEY, "abc", "cba"), (VERSION, "bca", "abc"), (CREATE, "abc", "cba"), (MOD, "bca", "acb")],
)
def test_keys_are_sorted_before_the_limit_is_applied(fruit, target, ascending, descending) -> None:
    assert ask(fruit, sort_order=ASCEND, sort_target=target) == (ascending, 3, False)
    assert ask(fruit, sort_order=DESCEND, sort_target=target) == (descending, 3, False)
    assert ask(fruit, sort_order=DESCEND, sort_target=target, limit=1) == (descending[0], 3, True)


def test_equal_values_are_in_the_order_of_their_keys(fruit) -> None:
    assert ask(fruit, sort_order=ASCEND, sort_target=VALUE)[0] == "bac"
    assert ask(fruit, sort_order=DESCEND, sort_target=VALUE)[0] == "acb"


def test_a_sort_target_without_an_order_sorts_only_the_limited_result(fruit) -> None:
    assert ask(fruit, sort_target=MOD) == ("bca", 3, False)
    # One key more than the limit is read: apple and banana.
    assert ask(fruit, sort_target=MOD, limit=1) == ("b", 3, True)
    assert ask(fruit, sort_target=CREATE, limit=1) == ("a", 3, True)
    # With a filter, all keys are read.
    assert ask(fruit, sort_target=MOD, limit=1, min_mod_revision=4) == ("c", 3, True)


@pytest.mark.parametrize(
    ("bounds", "keys"),
    [
        ({"min_mod_revision": 4}, "ac"),
        ({"max_mod_revision": 4}, "bc"),
        ({"min_create_revision": 3}, "bc"),
        ({"max_create_revision": 3}, "ab"),
        ({"min_mod_revision": 4, "max_create_revision": 3}, "a"),
        ({"min_mod_revision": 6}, ""),
        ({"max_mod_revision": -1}, ""),
    ],
)
def test_revision_bounds_are_inclusive_and_do_not_change_the_count(fruit, bounds, keys) -> None:
    assert ask(fruit, **bounds) == (keys, 3, False)


def test_revision_bounds_are_applied_before_the_limit(fruit) -> None:
    assert ask(fruit, min_mod_revision=4, limit=1) == ("a", 3, True)
    assert ask(fruit, min_mod_revision=4, limit=2) == ("ac", 3, False)


def test_count_only_ignores_the_other_options(fruit) -> None:
    assert ask(fruit, count_only=True, limit=1, sort_order=DESCEND, min_mod_revision=5) == ("", 3, False)
    assert ask(fruit, count_only=True, revision=3) == ("", 2, False)


def test_keys_only_still_sorts_by_value(fruit) -> None:
    request = RangeRequest(b"\x00", b"\x00", keys_only=True, sort_order=ASCEND, sort_target=VALUE)
    result = evaluate(fruit.store, request)
    assert result.keys_only
    response = rpc_pb2.RangeResponse.FromString(b"".join(r.field_without_value for r in result.records))
    assert [(kv.key, kv.version, kv.value) for kv in response.kvs] == [
        (b"banana", 1, b""),
        (b"apple", 2, b""),
        (b"cherry", 1, b""),
    ]


def test_an_old_revision_is_read_with_the_current_revision_in_the_header(fruit) -> None:
    assert ask(fruit, revision=3) == ("ab", 2, False)
    assert evaluate(fruit.store, RangeRequest(b"apple", revision=2)).revision == 5
    assert ask(fruit, key=b"apple", range_end=b"", revision=2) == ("a", 1, False)
    assert ask(fruit, key=b"banana", range_end=b"", revision=2) == ("", 0, False)


def test_a_range_without_keys_is_not_an_error(fruit) -> None:
    assert ask(fruit, key=b"b", range_end=b"a") == ("", 0, False)


def test_a_protobuf_request_is_accepted(fruit) -> None:
    request = rpc_pb2.RangeRequest(key=b"a", range_end=b"c", sort_order="DESCEND", limit=1)
    result = evaluate(fruit.store, request)
    assert ([record.key for record in result.records], result.more) == ([b"banana"], True)


def test_an_unknown_sort_target_is_accepted(fruit) -> None:
    assert ask(fruit, sort_order=DESCEND, sort_target=9) == ("cba", 3, False)


def test_compacted_and_future_revisions_are_refused(fruit) -> None:
    fruit.compact(4)
    for way in (
        lambda request: evaluate(fruit.store, request),
        lambda request: job_of(fruit.store, request).step(),
    ):
        with pytest.raises(CompactedError):
            way(RangeRequest(b"a", revision=3))
        with pytest.raises(FutureRevisionError):
            way(RangeRequest(b"a", revision=6))


def test_a_job_does_not_see_changes_made_during_it(fruit) -> None:
    job = job_of(fruit.store, RangeRequest(b"\x00", b"\x00"))
    job.step(1)
    fruit.delete(b"a", b"\x00")
    fruit.put(b"blueberry")
    fruit.store.compact(7)
    fruit.store.compactions[-1].step(100)
    while not job.step(1):
        pass
    assert [record.key for record in job.result.records] == [b"apple", b"banana", b"cherry"]
    assert job.result.revision == 5


def test_a_closed_job_does_not_stop_compactions(fruit) -> None:
    job = job_of(fruit.store, RangeRequest(b"\x00", b"\x00"))
    job.step()
    assert fruit.store.pins == 1
    job.close()
    assert fruit.store.pins == 0
