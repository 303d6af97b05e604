"""Each fault finds the bug that it is designed for, and the fixed program passes."""

from contextlib import suppress
from functools import partial

import pytest

from rusd.explore import Finding
from tests.explore.programs import (
    EtcdError,
    blind_increment,
    counter,
    create,
    delete,
    get,
    grant,
    increment,
    keep_alive,
    lock,
    post,
    put,
    put_if,
    read,
    retrying_increment,
    watch,
)
from tests.explore.simulated import pause, run_test, spawn

pytestmark = pytest.mark.full


def finding_of(test, **options):
    with pytest.raises(Finding) as caught:
        run_test(test, **options)
    return caught.value


def passes(test):
    coverage = run_test(test)
    return coverage.runs > 1 and coverage.full_depth >= 1


def test_reordering_finds_a_lost_update():
    finding = finding_of(counter(blind_increment))
    assert (finding.kind, finding.headline, finding.faults) == ("check", "Two increments gave 1", [])
    assert finding.hints == ["a overwrites b's update of n, which it has not read"]


def test_applied_finds_a_repeated_write():
    finding = finding_of(counter(retrying_increment))
    assert (finding.headline, finding.faults) == ("Two increments gave 3", ["applied"])
    assert finding.hints == ["a repeats a write that was applied"]
    assert 'applied at revision 3, but a was told "request timed out"' in str(finding)
    assert passes(counter(increment, depth=1))


def test_lost_finds_an_error_that_is_ignored():
    def save(address):
        with suppress(EtcdError):
            put(address, "k", "saved")

    def test(etcd):
        etcd.explore(save)
        assert etcd.get("k") == b"saved"

    assert finding_of(test).faults == ["lost"]


def test_late_finds_a_write_that_overtakes_the_next_one():
    def report(address):
        with suppress(EtcdError):
            put(address, "state", "running")
        put(address, "state", "done")

    def test(etcd):
        assert etcd.explore(report).gave_up or etcd.get("state") == b"done"

    finding = finding_of(test)
    assert finding.faults == ["late"]
    assert finding.hints == ["a was told that this write failed, but it overwrites a later one"]


@pytest.mark.parametrize("fault", ["applied", "late"])
def test_a_write_that_only_follows_another_one_gets_no_hint(fault):
    def report(address):
        put(address, "state", "new")
        try:
            put(address, "state", "starting")
        except EtcdError:
            if fault == "applied":
                put(address, "state", "failed")

    def test(etcd):
        run = etcd.explore(report, faults=[fault])
        assert run.gave_up or not run.faults

    assert finding_of(test).hints == []


def locked_counter(is_fenced):
    def work(address):
        lease = grant(address)
        held = lock(address, "lock", lease)
        value = int(get(address, "n")) + 1
        if not is_fenced:
            put(address, "n", value)
        elif not put_if(address, held, "n", value):
            raise EtcdError("the lock is lost")
        with suppress(EtcdError):
            post(address, "lease/revoke", ID=lease)

    return work


def test_expire_finds_a_lock_without_fencing():
    def test(is_fenced):
        def run(etcd):
            etcd.put("n", "0")
            run = etcd.explore(*[locked_counter(is_fenced)] * 2, faults=["expire"], depth=1)
            assert int(etcd.get("n")) >= 2 - len(run.gave_up)

        return run

    finding = finding_of(test(is_fenced=False))
    assert finding.faults == ["expire"]
    assert "which deletes lock/L1" in str(finding)
    assert finding.hints[0].startswith("a writes after its lease has expired")
    assert passes(test(is_fenced=True))


def test_expire_can_be_injected_before_a_renewal():
    def renew(address):
        lease = grant(address)
        put(address, "mine", "", lease)
        response = post(address, "lease/keepalive", ID=lease)
        assert "TTL" in response["result"], "the lease is gone"

    finding = finding_of(lambda etcd: etcd.explore(renew, faults="expire"))
    assert (finding.kind, finding.headline) == ("assertion", "the lease is gone")


def waiting_for_ready(waiter, faults):
    return lambda etcd: etcd.explore(waiter, lambda address: put(address, "ready", 1), faults=faults, depth=1)


def wait_correctly(address):
    while True:
        value, revision = read(address, "ready")
        if value:
            return
        with suppress(EtcdError):
            next(watch(address, "ready", revision + 1))


def test_reordering_puts_a_change_between_a_read_and_a_watch():
    def wait(address):
        if not get(address, "ready"):
            next(watch(address, "ready"))

    finding = finding_of(waiting_for_ready(wait, []))
    assert (finding.kind, finding.headline) == ("hang", "a waits forever")
    assert finding.hints == [
        "a misses the put of ready at revision 2, between what it last saw and this watch"
    ]


def test_break_watch_finds_a_watch_that_restarts_from_now():
    def wait(address):
        value, revision = read(address, "ready")
        if not value:
            try:
                next(watch(address, "ready", revision + 1))
            except EtcdError:
                next(watch(address, "ready"))

    assert finding_of(waiting_for_ready(wait, ["break-watch"])).faults == ["break-watch"]


def test_compact_finds_a_watch_that_resumes_after_the_gap():
    def wait(address):
        value, revision = read(address, "ready")
        while not value:
            response = next(watch(address, "ready", revision + 1))
            value, revision = response.get("events"), int(response.get("compact_revision", 0)) - 1

    assert finding_of(waiting_for_ready(wait, ["compact"])).faults == ["compact"]


def test_a_correct_watcher_survives_broken_watches_and_compactions():
    assert passes(waiting_for_ready(wait_correctly, ["break-watch", "compact"]))


@pytest.mark.parametrize("serializable", [True, False])
def test_stale_hits_only_serializable_reads(serializable):
    def read_own_write(address):
        put(address, "k", "new")
        assert get(address, "k", serializable=serializable) == "new"

    def test(etcd):
        etcd.put("k", "old")
        etcd.explore(read_own_write, faults=["stale"])

    if serializable:
        assert finding_of(test).faults == ["stale"]
    else:
        assert run_test(test).complete


def polling_lock(has_lease):
    def work(address):
        lease = grant(address) if has_lease else 0
        while not create(address, "lock", "", lease):
            pause(0.5)
        delete(address, "lock")

    return lambda etcd: etcd.explore(work, work, faults=["crash"], processes=True, depth=1)


def test_crash_finds_a_lock_without_a_lease():
    finding = finding_of(polling_lock(has_lease=False))
    assert (finding.headline, finding.faults) == ("b waits forever", ["crash"])
    assert "a  is killed before delete lock" in str(finding)
    assert "more times" in str(finding)


def test_a_crashed_actors_leases_expire_before_anything_counts_as_a_hang():
    assert passes(polling_lock(has_lease=True))


def test_the_lease_that_the_server_grants_for_a_lock_expires_too():
    def work(address):
        post(address, "lock/unlock", key=lock(address, "lock", 0)["key"])

    assert passes(lambda etcd: etcd.explore(work, work, faults=["applied"], depth=1))


@pytest.mark.parametrize("is_own", [False, True])
def test_an_unrenewed_lease_expires_before_a_wait_counts_as_a_hang(is_own):
    def test(etcd):
        def work(address):
            lock(address if is_own else etcd, "lock", grant(address if is_own else etcd))
            lock(address, "lock", grant(address, ttl=10))  # or both leases would expire in the same check

        etcd.explore(work, depth=0)

    assert run_test(test).complete


def test_a_lease_that_is_renewed_does_not_end_a_deadlock():
    def work(address):
        for _ in range(2):
            post(address, "lease/keepalive", ID=(lease := grant(address)))
            spawn(partial(keep_alive, address, lease))
            lock(address, "lock", lease)

    assert finding_of(lambda etcd: etcd.explore(work, depth=0)).kind == "hang"


def test_threads_are_not_crashed():
    assert run_test(lambda etcd: etcd.explore(lambda a: put(a, "k", 1), faults="crash")).runs == 1
