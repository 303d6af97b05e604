"""The calls that a finding prints give a test that fails before the fix, and passes after it."""

from contextlib import suppress
from functools import partial
from types import SimpleNamespace

import pytest

from rusd.explore.findings.kit_calls import START
from rusd.explore.programs.functions import Function
from tests.explore.programs import (
    ERRORS,
    blind_increment,
    counter,
    encode,
    get,
    grant,
    keep_alive,
    put,
    read,
    retrying_increment,
    watch,
)
from tests.explore.simulated import SimulatedHost, connect, explore, pause, result_of


def reporter(address, *, is_fixed):
    """Write a key periodically.  The bug: the loop ends at its first error."""
    put(address, "out", "starting")
    with suppress(*ERRORS):
        while True:
            pause(0.5)
            with suppress(*ERRORS if is_fixed else ()):
                put(address, "out", "alive")
    pause(1000)


def impatient_reporter(address, *, is_fixed):
    """Like :func:`reporter`, but only its own deadline ends the loop."""
    with suppress(TimeoutError):
        while True:
            connection = connect(address.host, address.port, 1)
            with suppress(*ERRORS if is_fixed else ()):
                connection.request("POST", "/v3/kv/put", f'{{"key": "{encode("out")}"}}')
                connection.getresponse().read()
            connection.close()
            pause(0.5)
    connection.close()
    pause(1000)


def member(address, *, is_fixed, attempts=1):
    """Keep a key with a lease.  The bug: it gives up after some ``attempts``."""
    for _ in range(1000 if is_fixed else attempts):
        with suppress(*ERRORS):
            put(address, "out", "alive", lease := grant(address, 2))
            keep_alive(address, lease, 0.5)
        pause(0.5)
    pause(1000)


def rejoining_member(address, *, is_fixed):
    """Reserve a key, and then keep it with a lease.  The bug: an error while rejoining ends the loop."""
    put(address, "out", "reserved")
    pause(0.1)
    with suppress(*ERRORS):
        while True:
            with suppress(*ERRORS if is_fixed else ()):
                put(address, "out", "alive", lease := grant(address, 2))
                keep_alive(address, lease, 0.5)
    pause(1000)


def copier(address, *, is_fixed):
    """Copy each change of a key.  The bug: it watches only once."""
    for _ in range(1000 if is_fixed else 1):
        with suppress(*ERRORS):
            for response in watch(address, "in", read(address, "in")[1] + 1):
                if response.get("canceled"):
                    break
                put(address, "out", get(address, "in"))
        pause(0.5)
    pause(1000)


def works_after(lines, program):
    """Run the printed ``lines`` as a test, and return whether the program works.  There must be no hint."""
    host = SimulatedHost()
    with host.server({}, None) as etcd:
        etcd.put("in", "0")
        actor = host.thread("a", Function(program, "trio"))
        start = partial(host.loop.call, partial(actor.start, etcd.address_for("a")))
        code = "\n".join(lines).replace(f"# {START}", "start()")
        exec(code, {"etcd": etcd, "start": start, "time": SimpleNamespace(sleep=host.sleep)})
        host.sleep(3)
        if not etcd.leases():
            etcd.delete("out")
        etcd.put("in", "1")
        host.sleep(1)
        actor.stop()
        assert etcd.take_hints() == {}
        return etcd.get("out") is not None


def finding_of(program, **options):
    service = partial(program, is_fixed=False)
    return result_of(services=[service], values=["in"], patience=2, first=True, **options).findings[0]


@pytest.mark.full
@pytest.mark.parametrize(
    ("program", "options", "call"),
    [
        (reporter, {"faults": "lost"}, 'etcd.fail("KV/Put", "request timed out", key="out", skip=1)'),
        (impatient_reporter, {"faults": "lost"}, 'etcd.delay("KV/Put", '),
        (member, {"faults": "expire"}, "etcd.expire_leases()"),
        (member, {"faults": "break-renewals"}, 'etcd.fail("Lease/LeaseKeepAlive", '),
        (partial(member, attempts=20), {"replay": "a.idle.1=outage.prolonged"}, "time.sleep(15)"),
        (rejoining_member, {"replay": "a.idle.1=expire,a.after1.leasegrant.1=lost"}, 'count=2, key="out"'),
        (copier, {"faults": "break-watch"}, 'etcd.break_watches("server stopped")'),
        (copier, {"replay": "a.idle.1=compact"}, 'etcd.ignore_hint("missed-nothing")'),
        (copier, {"replay": "a.idle.1=compact.missed"}, "etcd.hold_events()"),
        (copier, {"replay": "a.idle.1=outage.refused"}, 'etcd.outage("refused")'),
    ],
)
def test_the_printed_calls_tell_the_bug_from_its_fix(program, options, call):
    finding = finding_of(program, **options)
    assert call in str(finding)
    lines = finding.kit_calls["Python"]
    assert works_after([f"# {START}"], partial(program, is_fixed=False))
    assert not works_after(lines, partial(program, is_fixed=False))
    assert works_after(lines, partial(program, is_fixed=True))


def test_several_programs_get_an_address_each():
    (finding,) = explore(counter(retrying_increment, faults="applied", depth=1)).failures
    first, second, fault, _ = finding.kit_calls["Python"]
    assert (first, second) == ('etcd.address_for("a")', 'etcd.address_for("b")')
    assert fault == 'etcd.fail("KV/Txn", "request timed out", applied=True, key="n", client="a")'


def kit_calls_for(program, fault, **options):
    def test(etcd):
        assert not etcd.explore(program, faults=fault, processes=True, depth=1, **options).gave_up

    return explore(test).failures[0].kit_calls


def test_a_fault_between_two_calls_holds_the_second_and_ignores_its_random_id():
    def register(address):
        put(address, f"nodes/{(lease := grant(address))}", "", lease)

    assert kit_calls_for(register, "expire")["Python"] == [
        'hold = etcd.hold("KV/Put", prefix="nodes/")',
        f"# {START}",
        "hold.wait()",
        "etcd.expire_leases()",
        "hold.release()",
    ]


def test_calls_that_the_search_ignores_are_skipped_too():
    def write(address):
        put(address, "jobs/111", "")
        put(address, "jobs/222", "")

    assert kit_calls_for(write, "lost", prefix="jobs/2")["Python"][0].endswith('prefix="jobs/", skip=1)')


@pytest.mark.parametrize("fault", ["crash", "late"])
def test_nothing_is_printed_for_a_fault_that_the_kit_lacks(fault):
    assert kit_calls_for(lambda address: put(address, "k", 1), fault) == {}


def test_nothing_is_printed_for_a_race():
    assert "in a test" not in str(explore(counter(blind_increment, faults="none")).failures[0])
