"""Errors that only a fault can cause have the codes and messages that etcd's clients expect."""

import pytest

from rusd.api.services.errors import from_state
from rusd.member.replica import errors as replica
from rusd.store import state

TIMED_OUT = "etcdserver: request timed out"


@pytest.mark.parametrize(
    ("error", "code", "message"),
    [
        (replica.NoLeaderError, "UNAVAILABLE", "etcdserver: no leader"),
        (replica.LeaderChangedError, "UNAVAILABLE", "etcdserver: leader changed"),
        (replica.SupersededError, "UNAVAILABLE", "etcdserver: leader changed"),
        (replica.NotLeaderError, "FAILED_PRECONDITION", "etcdserver: not leader"),
        (replica.BadTransfereeError, "FAILED_PRECONDITION", "etcdserver: bad leader transferee"),
        (replica.TransferTimeoutError, "UNKNOWN", f"{TIMED_OUT}, leader transfer took too long"),
        (replica.LeaderFailedError, "UNAVAILABLE", f"{TIMED_OUT}, possibly due to previous leader failure"),
        (replica.ConnectionLostError, "UNAVAILABLE", f"{TIMED_OUT}, possibly due to connection lost"),
        (replica.StoppedError, "UNAVAILABLE", "etcdserver: server stopped"),
        (replica.TooManyRequestsError, "UNKNOWN", "etcdserver: too many requests"),
        (replica.NotUnderstoodError, "FAILED_PRECONDITION", "its own text"),
        (replica.ReplicaError, "UNKNOWN", "its own text"),
        (state.MemberExistsError, "FAILED_PRECONDITION", "etcdserver: member ID already exist"),
        (state.MemberRemovedError, "NOT_FOUND", "etcdserver: member not found"),
    ],
)
def test_an_error_is_translated(error, code, message):
    status = from_state(error.__new__(error, "its own text"))  # skips __init__, whose parameters vary
    assert (status.code.name, status.message) == (code, message)
