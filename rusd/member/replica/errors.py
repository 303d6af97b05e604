"""Errors raised by proposals and reads.  The gRPC services translate them into etcd's errors."""

from collections.abc import Sequence

from rusd.raft import ChangeRefused, ProposalDropped, TooManyUncommitted, TransferInProgress


class ReplicaError(Exception):
    """The base class for errors in this module."""


class TooManyRequestsError(ReplicaError):
    """Too many other proposals are waiting.  This proposal was refused and will never be applied."""


class HandingOverError(ReplicaError):
    """The leader is transferring leadership.  This proposal was refused and will never be applied."""


class NoLeaderError(ReplicaError):
    """The request needs a leader, but there isn't one."""


class RequestTimeoutError(ReplicaError):
    """The request timed out.  If the request is a write, it may still be applied later."""


class LeaderFailedError(RequestTimeoutError):
    """The request timed out, probably because the leader failed."""


class ConnectionLostError(RequestTimeoutError):
    """The request timed out, probably because a connection between members is broken."""


class LeaderlessError(RequestTimeoutError):
    """The request timed out because there was no leader.  The request will never be applied."""


class LeaderChangedError(ReplicaError):
    """The leader changed before the read was confirmed."""


class NotLeaderError(ReplicaError):
    """Only the leader can handle this request, and this member is not the leader."""


class BadTransfereeError(ReplicaError):
    """The chosen member can't become the leader, because it is not a voter."""


class TransferTimeoutError(ReplicaError):
    """The chosen member did not become the leader in time."""


class StoppedError(ReplicaError):
    """The server is stopping.  It is unknown whether the request will be applied."""


class SupersededError(ReplicaError):
    """A leader's decision was ignored because it was appended to the log after that leader's term ended.

    Expiring a lease is one such decision.  See the ``term`` argument of
    :meth:`rusd.member.replica.core.Core.propose`.
    """


class ChangeRefusedError(ReplicaError):
    """The configuration change is invalid, or an earlier change is still in progress."""


class NotUnderstoodError(ReplicaError):
    """The request needs a format that some members may not support.  It will never be applied."""

    def __init__(self, version: int, members: Sequence[int]) -> None:
        listing = ", ".join([f"{member:x}" for member in members])
        super().__init__(
            f"etcdserver: not capable: this request needs format {version} of rusd, and these members are "
            f"older or not connected: {listing}; upgrade, start or remove them"
        )


def refusal_of(error: ProposalDropped) -> ReplicaError:
    """Convert Raft's rejection of a proposal into the error to report to the caller."""
    match error:
        case TooManyUncommitted():
            return TooManyRequestsError()
        case TransferInProgress():
            return HandingOverError("raft proposal dropped")
        case ChangeRefused():
            return ChangeRefusedError(str(error))
    return NoLeaderError()
