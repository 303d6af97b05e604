"""The replicated state machine.  All members apply the same log to it, and so have the same state.

* :mod:`~rusd.state.machine`: applies requests from the log to the store, the leases and the other parts
* :mod:`~rusd.state.proposal`: how a request is encoded as a log entry
* :mod:`~rusd.state.authorization`: who may make which request
* :mod:`~rusd.state.members`, :mod:`~rusd.state.alarms`: the small parts of the state
* :mod:`~rusd.state.snapshot`, :mod:`~rusd.state.loading`: write the state to a snapshot, and load it
"""

from rusd.state.alarms import CORRUPT, NOSPACE, Alarms, alarm_name
from rusd.state.errors import (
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
from rusd.state.machine import AlarmResult, GrantResult, Observer, StateMachine, may_put
from rusd.state.members import Member, Members, cluster_id, member_id
from rusd.state.proposal import Proposal, RequestKind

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
    "Proposal",
    "RequestKind",
    "StateMachine",
    "TooManyLearnersError",
    "alarm_name",
    "cluster_id",
    "may_put",
    "member_id",
]
