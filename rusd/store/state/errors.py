"""Errors raised when the state machine refuses a request from the log."""

from rusd.store.auth.errors import AuthError
from rusd.store.lease import LeaseError
from rusd.store.mvcc import MvccError


class AlarmError(Exception):
    """The request is refused because of an active alarm."""


class NoSpaceError(AlarmError):
    """A member is out of space, so no data can be added."""


class CorruptError(AlarmError):
    """A member's data is corrupt, so no changes are allowed."""


class MemberError(Exception):
    """A membership change is impossible given the current members."""


class MemberExistsError(MemberError):
    """The cluster already has a member with that id."""


class MemberRemovedError(MemberError):
    """A member with that id was removed.  Its id can't be used again."""


class MemberNotFoundError(MemberError):
    """The cluster has no member with that id."""


class MemberNotLearnerError(MemberError):
    """Only a learner can be promoted."""


class PeerUrlExistsError(MemberError):
    """Another member has that peer URL."""


class TooManyLearnersError(MemberError):
    """The cluster already has the maximum number of learners."""


STATE_ERRORS = (MvccError, LeaseError, AlarmError, MemberError, AuthError)
"""The errors that :meth:`rusd.store.state.StateMachine.apply` may raise, for use in ``except`` clauses."""
