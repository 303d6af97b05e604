"""Call orders, inconclusive runs and replay tokens for actors, on simulated time."""

import itertools
import os
from contextlib import suppress

import pytest

from rusd.explore import ExploreError, Finding
from tests.explore.programs import (
    EtcdError,
    blind_increment,
    counter,
    get,
    increment,
    put,
    retrying_increment,
    watch,
)
from tests.explore.simulated import run_test, sleep


def finding_of(test, **options):
    with pytest.raises(Finding) as caught:
        run_test(test, **options)
    return caught.value


def write(address):
    put(address, "k", 1)


def test_a_failed_assertion_after_a_fault_is_a_finding():
    def insist(address):
        try:
            write(address)
        except EtcdError:
            assert get(address, "k") is None, "the put failed, so the key must not exist"

    finding = finding_of(lambda etcd: etcd.explore(insist))
    assert (finding.kind, finding.faults) == ("assertion", ["applied"])


@pytest.mark.full
def test_an_actor_that_polls_and_sleeps_forever_is_a_hang():
    def poll(address):
        while not get(address, "k"):
            sleep(1)

    assert finding_of(lambda etcd: etcd.explore(poll)).kind == "hang"


@pytest.mark.full
def test_an_actor_may_poll_for_as_long_as_a_service_sleeps():
    def poll(address):
        while not get(address, "k"):
            sleep(1)

    def service(address):
        sleep(30)  # longer than the others wait for a sleeper
        put(address, "k", "1")
        list(watch(address, "nothing"))

    run_test(lambda etcd: etcd.explore(poll, services=[service], depth=0))


def test_an_actor_can_run_out_of_tries():
    def try_five_times(address):
        assert any(get(address, "k") for _ in range(5))

    finding = finding_of(lambda etcd: etcd.explore(try_five_times, write, faults=[], depth=1))
    assert finding.replay.endswith(".on")


@pytest.mark.full
def test_a_slow_start_does_not_hide_a_race_and_a_long_sleep_limits_the_coverage():
    def test(seconds, etcd):
        etcd.put("n", "0")
        etcd.explore(blind_increment, lambda a: sleep(seconds) or blind_increment(a), faults=[])
        assert etcd.get("n") == b"2"

    assert finding_of(lambda etcd: test(2, etcd)).kind == "check"
    assert "the others continued while b slept" in str(run_test(lambda etcd: test(15, etcd)))


def test_a_one_off_assertion_failure_is_inconclusive_even_with_a_service():
    runs = itertools.count()

    def once(address):
        write(address)
        assert next(runs), "only once"

    coverage = run_test(lambda etcd: etcd.explore(once, services=[lambda a: list(watch(a, "z"))], faults=[]))
    assert (coverage.inconclusive, coverage.doubt.partition("\n")[0]) == (1, "only once")


def test_a_failure_that_does_not_recur_is_not_a_finding_but_limits_the_coverage():
    runs = itertools.count()

    def test(etcd):
        etcd.explore(write, faults=["lost"])
        assert next(runs) != 1

    assert str(run_test(test)).startswith(
        "4 schedules with up to 2 faults or changes of order; 1 run gave no verdict (not conf"
    )


@pytest.mark.full
def test_runs_in_which_the_program_does_not_repeat_itself_are_shown():
    keys = ("x" + "/x" * number for number in itertools.count())
    coverage = run_test(lambda etcd: etcd.explore(lambda a: put(a, next(keys), 1), faults=["lost"], depth=1))
    assert str(coverage).endswith('a did not reach "put x", so in 3 runs the program did not repeat itself')
    assert [token.partition("=")[2] for token, _ in coverage.undecided] == [
        "lost",
        "lost.overloaded",
        "lost.deadline",
    ]
    assert coverage.untested == ("lost",)


def test_keys_with_random_ids_are_the_same_calls_in_each_run():
    def register(address):
        put(address, f"workers/{os.urandom(8).hex()}", 1)

    assert run_test(lambda etcd: etcd.explore(register, register, faults=["lost"])).complete


def test_calls_outside_the_prefix_are_not_explored():
    def work(address):
        put(address, "other", 1)
        put(address, "mine/k", 1)

    assert run_test(lambda etcd: etcd.explore(work, prefix="mine/", faults=["lost"], depth=1)).runs == 4


def test_a_service_that_polls_sees_the_last_change_before_the_check():
    def serve(address):
        while True:
            put(address, "heartbeat", 1)
            put(address, "copy", get(address, "k"))

    def test(etcd):
        etcd.explore(write, services=[serve], depth=0)
        assert etcd.get("copy") == b"1"

    assert run_test(test).complete


@pytest.mark.full
def test_a_finding_from_a_sample_is_shrunk():
    faults = []

    def work(address):
        for key in "abcdefghijkl":
            with suppress(EtcdError):
                put(address, key, 1)

    def test(etcd):
        faults.append(etcd.explore(work, faults=["applied", "lost"], runs=6).faults)
        # The check passes until the search has sampled a schedule with two faults.
        assert len(etcd.items()) == 12 or max(map(len, faults)) < 2

    assert finding_of(test).faults == ["lost"]


@pytest.mark.full
def test_a_token_replays_a_finding_and_passes_after_the_fix():
    finding = finding_of(counter(retrying_increment))
    again = finding_of(counter(retrying_increment), replay=finding.replay)
    assert (again.lines, again.run) == (finding.lines, 0)
    assert str(run_test(counter(increment), replay=finding.replay)) == "1 run with the replayed schedule"
    with pytest.raises(ExploreError, match=r"does not match.* a\.txn\.3d2\.1 \(txn by a\).* A fix"):
        run_test(lambda etcd: etcd.explore(write), replay=finding.replay)


@pytest.mark.parametrize(
    ("actor", "token", "total"),
    [(blind_increment, "a.put.3d2.1=b.range.3d2.1", 1), (retrying_increment, "a.txn.3d2.1=applied", 3)],
)
def test_tokens_from_an_earlier_release_still_replay(actor, token, total):
    assert finding_of(counter(actor), replay=token).headline == f"Two increments gave {total}"
