"""The check for lost updates covers every key that the update may have affected."""

import itertools

import pytest

from tests.explore.programs import create, delete, encode, get, post, put, swap
from tests.explore.simulated import explore, result_of, verdicts

pytestmark = pytest.mark.full

BUG, WARNING = [("lost-update", False)], [("lost-update", True)]


def move(address):
    put(address, "new", get(address, "old"))
    delete(address, "old")


def deposit(address):
    for key in itertools.cycle(["old", "new"]):
        if (value := get(address, key)) and swap(address, key, value, int(value) + 10):
            return


def test_a_deposit_lost_during_a_move_is_found_and_its_token_reproduces_it():
    result = result_of(move, deposit, values=["old"], faults=[])
    assert verdicts(result) == BUG
    assert result.failures[0].details == (
        "In the end, new is 0. It is 10 when the actors run one at a time.",
    )
    assert verdicts(result_of(move, deposit, values=["old"], replay=result.failures[0].replay)) == BUG


def test_two_winners_are_a_bug_although_each_key_alone_looks_right():
    def claim(address):
        if not get(address, "owner"):
            put(address, "owner", address.name)
            put(address, f"won/{address.name}", 1)

    (finding,) = result_of(claim, claim, faults=[]).failures
    assert finding.details[0].endswith("That never happens when the actors run one at a time.")


def test_a_key_that_is_never_written_shows_the_loss():
    def drain(address):
        for item in get(address, "list") or "":
            put(address, f"done/{item}", 1)
        delete(address, "list")

    def append(address):
        while not (
            swap(address, "list", old, old + "x")
            if (old := get(address, "list"))
            else create(address, "list", "x")
        ):
            pass

    assert verdicts(result_of(drain, append, values=["list"], faults=[])) == BUG


NUMBERS = itertools.count()


@pytest.mark.parametrize(
    "also",
    [
        lambda address: put(address, f"at/{address.name}", next(NUMBERS)),
        lambda address: put(address, f"pid/{next(NUMBERS) % 90 + 10}", 1),
        lambda address: put(address, "last-seen", address.name),
    ],
    ids=["a timestamp", "a name that differs", "a key that both only write"],
)
def test_keys_that_differ_for_another_reason_do_not_count_as_harm(also):
    def work(address):
        also(address)
        get(address, "k")
        put(address, "k", address.name)

    assert verdicts(result_of(work, work, faults=[], runs=12)) == WARNING


def test_a_check_that_passes_has_the_last_word():
    def test(etcd):
        etcd.put("old", "0")
        etcd.explore(move, deposit, faults=[], depth=1)
        assert etcd.get("new")

    assert not explore(test).findings


def test_a_second_depositor_does_not_hide_the_loss():
    assert verdicts(result_of(move, deposit, deposit, values=["old"], faults=[])) == BUG


def test_the_order_of_correct_claims_is_not_blamed_on_an_unrelated_race():
    def work(address):
        for job in "12":
            get(address, "last-worker")
            if create(address, f"claims/{job}", address.name):
                put(address, f"done/{job}", address.name)
            put(address, "last-worker", address.name)

    assert verdicts(result_of(work, work, faults=[], depth=2, runs=30)) == WARNING


@pytest.mark.parametrize("claims_by_deleting", [False, True])
def test_the_order_of_claims_made_before_a_race_is_not_blamed_on_it(claims_by_deleting):
    def claim(address, job):
        if claims_by_deleting:
            return post(address, "kv/deleterange", key=encode(job)).get("deleted")
        return create(address, f"claims/{job}", address.name)

    def work(address):
        for job in "12":
            if claim(address, job):
                get(address, "last-worker")
                put(address, "last-worker", address.name)
                put(address, f"done/{job}", address.name)

    assert verdicts(result_of(work, work, values="12", faults=[], depth=2, runs=60)) == WARNING


def test_an_uncontested_claim_does_not_hide_the_loss():
    def after_joining(work):
        return lambda address: create(address, f"members/{address.name}", "up") and work(address)

    assert verdicts(result_of(*map(after_joining, (move, deposit)), values=["old"], faults=[])) == BUG


def test_two_actors_may_both_make_sure_that_a_key_exists():
    def start(address):
        if is_new := not get(address, "schema"):
            put(address, "schema", "v1")
        put(address, f"log/{address.name}", "created" if is_new else "found")

    assert verdicts(result_of(start, start, faults=[])) == WARNING
