"""The result says when a command's leases never expired, and claims nothing if one may have."""

import pytest

from chaos.checkers.limits import notes
from chaos.history import FAILED, OK, Call, Delivery, End, History, Load, Record, Run, Skew, Traffic
from chaos.model import DELETE, PUT, Event, KeyValue

TLS = Traffic(0, 0, 20, 1, 1, hidden="TLS")
COMMAND = [Run(1, 3, 600, (), (), "rusd", application=True), Load(0, 20, "./app"), End(40, 9)]


def grant(lease: int = 7, ttl: int = 5) -> Call:
    return Call(1, 0, "Lease/LeaseGrant", "", 1, 1, OK, lease=lease, ttl=ttl)


def revoke(lease: int = 7, outcome: str = OK) -> Call:
    return Call(2, 0, "Lease/LeaseRevoke", "", 19, 19, outcome, lease=lease)


def put(at: float = 2) -> Delivery:
    return Delivery("all@n0", 1, at, 2, (Event(PUT, KeyValue("leader", mod=2, lease=7)),))


def delete(at: float) -> Delivery:
    return Delivery("all@n0", 1, at, 3, (Event(DELETE, KeyValue("leader", mod=3)),))


def advice(records: list[Record], *gaps: range) -> str:
    return "".join(note for note in notes(History(records), gaps) if "rusd explore --faults isolate" in note)


KEPT: dict[str, list[Record]] = {
    "revoked": [grant(), put(), revoke(), delete(19)],
    "has a key": [grant(), put()],
    "has time left": [grant(ttl=60)],
    "expired after the command": [grant(), put(), delete(25)],
}

NOT_KNOWN_TO_BE_KEPT: dict[str, list[Record]] = {
    "no lease": [],
    "expired": [grant(), put(), delete(9)],
    "expired as the command ended": [grant(), put(), delete(20.4)],
    "expired, and a watcher lags": [grant(), put(), delete(9), put(at=10)],
    "revoked too late": [grant(), put(), delete(9), revoke(outcome=FAILED)],
    "one of two": [grant(), put(), grant(8)],
    "granted again": [grant(), grant(), revoke()],
    "fast clock": [grant(ttl=60), Skew(0, 3, 4, jump=100)],
    "revoked or expired behind TLS": [TLS, put(), delete(19)],
    "recorded without ids by 0.13": [grant(0, 0), revoke(0)],
}


@pytest.mark.parametrize("case", KEPT)
def test_leases_that_never_expired_are_pointed_out(case: str) -> None:
    assert "held leases and none expired" in advice([*COMMAND, *KEPT[case]])


@pytest.mark.parametrize("case", NOT_KNOWN_TO_BE_KEPT)
def test_nothing_is_claimed_if_a_lease_may_have_expired(case: str) -> None:
    assert not advice([*COMMAND, *NOT_KNOWN_TO_BE_KEPT[case]])


def test_behind_tls_only_leases_with_keys_are_known() -> None:
    assert "none that had a key expired" in advice([*COMMAND, TLS, put()])


def test_nothing_is_claimed_if_events_may_be_missing() -> None:
    assert not advice([*COMMAND, grant(), put()], range(3, 5))
    assert not advice([*COMMAND[:-1], grant(), put()])
