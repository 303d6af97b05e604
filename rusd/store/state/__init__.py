"""The replicated state machine.  All members apply the same log to it, and so have the same state.

* :mod:`~rusd.store.state.machine`: applies requests from the log to the store, the leases and the other parts
* :mod:`~rusd.store.state.proposal`: how a request is encoded as a log entry
* :mod:`~rusd.store.state.authorization`: who may make which request
* :mod:`~rusd.store.state.members`, :mod:`~rusd.store.state.alarms`: the small parts of the state
* :mod:`~rusd.store.state.snapshot`, :mod:`~rusd.store.state.loading`: write the state to a snapshot, and load
  it
"""

from rusd.store.state.alarms import CORRUPT, NOSPACE, Alarms, alarm_name
from rusd.store.state.errors import (
    STATE_ERRORS,
    AlarmError,
    CorruptError,
    MemberError,
    MemberExistsError,
    MemberNotFoundError,
    MemberNotLearnerError,
    MemberRemovedError,
    NoSpaceError,
    PeerUrlExistsError,
    TooManyLearnersError,
)
from rusd.store.state.machine import AlarmResult, GrantResult, Observer, StateMachine, may_put
from rusd.store.state.members import Member, Members, cluster_id, member_id
from rusd.store.state.proposal import RequestKind

__all__ = [
    "CORRUPT",
    "NOSPACE",
    "STATE_ERRORS",
    "AlarmError",
    "AlarmResult",
    "Alarms",
    "CorruptError",
    "GrantResult",
    "Member",
    "MemberError",
    "MemberExistsError",
    "MemberNotFoundError",
    "MemberNotLearnerError",
    "MemberRemovedError",
    "Members",
    "NoSpaceError",
    "Observer",
    "PeerUrlExistsError",
    "RequestKind",
    "StateMachine",
    "TooManyLearnersError",
    "alarm_name",
    "cluster_id",
    "may_put",
    "member_id",
]
