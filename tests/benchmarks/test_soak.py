"""The soak notices each kind of loss."""

import argparse

import pytest

from benchmarks.servers import BenchmarkError, Subject, rusd
from benchmarks.soak.__main__ import ROOT, Round, main, readings, soak
from benchmarks.soak.cluster import Usage
from benchmarks.soak.ledger import Ledger, check_leases, put
from etcdpb.kv_pb2 import Event, KeyValue

LATEST = {"key": b"a", "value": b"second", "mod_revision": 3, "version": 2, "lease": 7}


@pytest.fixture
def ledger() -> Ledger:
    ledger = Ledger(watchers=1)
    ledger.record_event(0, Event(kv=KeyValue(key=b"a", value=b"first", mod_revision=2)))
    ledger.record(3, put(b"a", b"second", lease=7))
    return ledger


@pytest.mark.parametrize("wrong", [{"mod_revision": 2}, {"mod_revision": 4}, {"value": b"other"}])
def test_a_repeated_skipped_or_different_event_is_noticed(ledger: Ledger, wrong: dict) -> None:
    with pytest.raises(BenchmarkError):
        ledger.record_event(0, Event(kv=KeyValue(**LATEST | wrong)))
    ledger.record_event(0, Event(kv=KeyValue(**LATEST)))


@pytest.mark.parametrize("wrong", [None, {"key": b"b"}, {"value": b"first"}, {"version": 1}, {"lease": 0}])
def test_a_member_that_lacks_a_write_is_noticed(ledger: Ledger, wrong: dict | None) -> None:
    ledger.check_keys(3, [KeyValue(**LATEST)])
    with pytest.raises(BenchmarkError, match="at revision 3"):
        ledger.check_keys(3, [KeyValue(**LATEST | wrong)] if wrong else [])


@pytest.mark.parametrize(("listed", "message"), [({3}, "2 was lost"), ({1, 2}, "1 exists")])
def test_a_lost_grant_or_revocation_is_noticed(listed: set[int], message: str) -> None:
    check_leases({2, 3}, held={2}, revoked={1})
    with pytest.raises(BenchmarkError, match=message):
        check_leases(listed, held={2}, revoked={1})


def test_the_figures_are_from_the_second_and_the_last_quarter() -> None:
    rounds = [Round(1, [Usage(0, 0, descriptors=number)]) for number in range(1, 9)]
    assert [one.value for one in readings(rounds) if one.row.startswith("descriptors")] == [3.5, 4, 7.5, 8]


@pytest.mark.full
def test_a_short_soak_passes(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["--pure", "--servers=rusd", "--minutes=0.05"]) == 0
    assert "4 kills" in capsys.readouterr().out


@pytest.mark.full
def test_a_full_database_fails_the_soak() -> None:
    server = rusd(ROOT)
    command = ("sh", "-c", 'exec "$@" --quota-backend-bytes=50000', "sh", *server.command)
    options = argparse.Namespace(directory=None, command="", minutes=1)
    with pytest.raises(BenchmarkError, match=r"space exceeded|NOSPACE"):
        soak(Subject("small", command, server.environment), options)
