"""The errors returned to clients, with etcd's status codes and messages.

Clients recognise errors by their messages, so the messages are part of the interface.  Call a constant to
create a :class:`~rusd.rpc.grpc.StatusError`: ``raise errors.EMPTY_KEY()``.  :func:`from_state` translates
state machine and replica errors.
"""

from rusd.base.values import frozen
from rusd.member.replica import (
    BadTransfereeError,
    ConnectionLostError,
    HandingOverError,
    LeaderChangedError,
    LeaderFailedError,
    LeaderlessError,
    NoLeaderError,
    NotLeaderError,
    ReplicaError,
    RequestTimeoutError,
    StoppedError,
    SupersededError,
    TooManyRequestsError,
    TransferTimeoutError,
)
from rusd.member.replica.errors import NotUnderstoodError
from rusd.rpc.grpc import Code, StatusError
from rusd.rpc.grpc.server_call import NOT_PROTOBUF
from rusd.store import lease, mvcc
from rusd.store.auth import errors as auth
from rusd.store.state import (
    STATE_ERRORS,
    CorruptError,
    MemberExistsError,
    MemberNotFoundError,
    MemberNotLearnerError,
    MemberRemovedError,
    NoSpaceError,
    PeerUrlExistsError,
    TooManyLearnersError,
)


@frozen
class _Reason:
    code: Code
    text: str

    def __call__(self) -> StatusError:
        return StatusError(self.code, self.text)


EMPTY_KEY = _Reason(Code.INVALID_ARGUMENT, "etcdserver: key is not provided")
KEY_NOT_FOUND = _Reason(Code.INVALID_ARGUMENT, "etcdserver: key not found")
VALUE_PROVIDED = _Reason(Code.INVALID_ARGUMENT, "etcdserver: value is provided")
LEASE_PROVIDED = _Reason(Code.INVALID_ARGUMENT, "etcdserver: lease is provided")
TOO_MANY_OPS = _Reason(Code.INVALID_ARGUMENT, "etcdserver: too many operations in txn request")
DUPLICATE_KEY = _Reason(Code.INVALID_ARGUMENT, "etcdserver: duplicate key given in txn request")
INVALID_SORT_OPTION = _Reason(Code.INVALID_ARGUMENT, "etcdserver: invalid sort option")
COMPACTED = _Reason(Code.OUT_OF_RANGE, "etcdserver: mvcc: required revision has been compacted")
FUTURE_REVISION = _Reason(Code.OUT_OF_RANGE, "etcdserver: mvcc: required revision is a future revision")
NO_SPACE = _Reason(Code.RESOURCE_EXHAUSTED, "etcdserver: mvcc: database space exceeded")
LEASE_NOT_FOUND = _Reason(Code.NOT_FOUND, "etcdserver: requested lease not found")
LEASE_EXISTS = _Reason(Code.FAILED_PRECONDITION, "etcdserver: lease already exists")
LEASE_TTL_TOO_LARGE = _Reason(Code.OUT_OF_RANGE, "etcdserver: too large lease TTL")
REQUEST_TOO_LARGE = _Reason(Code.INVALID_ARGUMENT, "etcdserver: request is too large")
TOO_MANY_REQUESTS = _Reason(Code.UNKNOWN, "etcdserver: too many requests")
PROPOSAL_DROPPED = _Reason(Code.UNKNOWN, "raft proposal dropped")
# Because of an import cycle, mypyc needs type annotations on the errors used by the table in catching_up.
NO_LEADER: _Reason = _Reason(Code.UNAVAILABLE, "etcdserver: no leader")
STOPPED = _Reason(Code.UNAVAILABLE, "etcdserver: server stopped")
LEADER_CHANGED = _Reason(Code.UNAVAILABLE, "etcdserver: leader changed")
NOT_LEADER = _Reason(Code.FAILED_PRECONDITION, "etcdserver: not leader")
BAD_TRANSFEREE = _Reason(Code.FAILED_PRECONDITION, "etcdserver: bad leader transferee")
TRANSFER_TIMEOUT = _Reason(Code.UNKNOWN, "etcdserver: request timed out, leader transfer took too long")
TIMEOUT: _Reason = _Reason(Code.UNAVAILABLE, "etcdserver: request timed out")
TIMEOUT_LEADERLESS: _Reason = _Reason(Code.DEADLINE_EXCEEDED, "context deadline exceeded")
TIMEOUT_LEADER_FAILED = _Reason(
    Code.UNAVAILABLE, "etcdserver: request timed out, possibly due to previous leader failure"
)
TIMEOUT_CONNECTION_LOST = _Reason(
    Code.UNAVAILABLE, "etcdserver: request timed out, possibly due to connection lost"
)
CORRUPT = _Reason(Code.DATA_LOSS, "etcdserver: corrupt cluster")
APPLY_TIMEOUT = _Reason(
    Code.UNAVAILABLE, "etcdserver: request timed out, waiting for the applied index took too long"
)
NOT_PRIMARY = _Reason(Code.UNKNOWN, "not a primary lessor")
MEMBER_EXISTS = _Reason(Code.FAILED_PRECONDITION, "etcdserver: member ID already exist")
MEMBER_NOT_FOUND = _Reason(Code.NOT_FOUND, "etcdserver: member not found")
MEMBER_NOT_LEARNER = _Reason(Code.FAILED_PRECONDITION, "etcdserver: can only promote a learner member")
LEARNER_NOT_READY = _Reason(
    Code.FAILED_PRECONDITION, "etcdserver: can only promote a learner member which is in sync with leader"
)
TOO_MANY_LEARNERS = _Reason(Code.FAILED_PRECONDITION, "etcdserver: too many learner members in cluster")
PEER_URL_EXISTS = _Reason(Code.FAILED_PRECONDITION, "etcdserver: Peer URLs already exists")
BAD_MEMBER_URLS = _Reason(Code.INVALID_ARGUMENT, "etcdserver: given member URLs are invalid")
NOT_ENOUGH_STARTED = _Reason(
    Code.UNKNOWN, "etcdserver: re-configuration failed due to not enough started members"
)
UNHEALTHY = _Reason(Code.UNAVAILABLE, "etcdserver: unhealthy cluster")
UNDECODABLE = _Reason(Code.INTERNAL, f"grpc: error unmarshalling request: {NOT_PROTOBUF}")
WRONG_DOWNGRADE_FORMAT = _Reason(Code.INVALID_ARGUMENT, "etcdserver: wrong downgrade target version format")
INVALID_DOWNGRADE_TARGET = _Reason(Code.INVALID_ARGUMENT, "etcdserver: invalid downgrade target version")
NO_CLUSTER_VERSION = _Reason(
    Code.FAILED_PRECONDITION, "etcdserver: cluster version not found during downgrade"
)
DOWNGRADE_IN_PROGRESS = _Reason(
    Code.FAILED_PRECONDITION, "etcdserver: cluster has a downgrade job in progress"
)
UNKNOWN_METHOD = _Reason(Code.UNKNOWN, "etcdserver: unknown method")
AUTH_NOT_ENABLED = _Reason(Code.FAILED_PRECONDITION, "etcdserver: authentication is not enabled")
ROOT_USER_MISSING = _Reason(Code.FAILED_PRECONDITION, "etcdserver: root user does not exist")
ROOT_ROLE_MISSING = _Reason(Code.FAILED_PRECONDITION, "etcdserver: root user does not have root role")
USER_EXISTS = _Reason(Code.FAILED_PRECONDITION, "etcdserver: user name already exists")
USER_EMPTY = _Reason(Code.INVALID_ARGUMENT, "etcdserver: user name is empty")
USER_NOT_FOUND = _Reason(Code.FAILED_PRECONDITION, "etcdserver: user name not found")
ROLE_EXISTS = _Reason(Code.FAILED_PRECONDITION, "etcdserver: role name already exists")
ROLE_NOT_FOUND = _Reason(Code.FAILED_PRECONDITION, "etcdserver: role name not found")
ROLE_EMPTY = _Reason(Code.INVALID_ARGUMENT, "etcdserver: role name is empty")
LOGIN_FAILED = _Reason(
    Code.INVALID_ARGUMENT, "etcdserver: authentication failed, invalid user ID or password"
)
NO_PASSWORD_USER = _Reason(
    Code.UNKNOWN, "auth: authentication failed, password was given for no password user"
)
PERMISSION_NOT_GIVEN = _Reason(Code.INVALID_ARGUMENT, "etcdserver: permission not given")
PERMISSION_DENIED = _Reason(Code.PERMISSION_DENIED, "etcdserver: permission denied")
ROLE_NOT_GRANTED = _Reason(Code.FAILED_PRECONDITION, "etcdserver: role is not granted to the user")
PERMISSION_NOT_GRANTED = _Reason(
    Code.FAILED_PRECONDITION, "etcdserver: permission is not granted to the role"
)
INVALID_TOKEN = _Reason(Code.UNAUTHENTICATED, "etcdserver: invalid auth token")
INVALID_AUTH_CHANGE = _Reason(Code.INVALID_ARGUMENT, "etcdserver: invalid auth management")
OLD_AUTH_REVISION = _Reason(Code.INVALID_ARGUMENT, "etcdserver: revision of auth store is old")
LEARNER = _Reason(Code.FAILED_PRECONDITION, "etcdserver: rpc not supported for learner")

RETRIED_BY_FOLLOWERS: frozenset[str] = frozenset(
    reason.text for reason in (LEADER_CHANGED, NOT_PRIMARY, PROPOSAL_DROPPED, STOPPED, APPLY_TIMEOUT)
)
"""The errors that are about the leader, and not about the request.  etcd's followers ask again after them."""

REFUSALS = (*STATE_ERRORS, ReplicaError)
"""All errors that :func:`from_state` translates, for use in an ``except`` clause."""

_BY_EXCEPTION: dict[type[Exception], _Reason] = {
    mvcc.CompactedError: COMPACTED,
    mvcc.FutureRevisionError: FUTURE_REVISION,
    mvcc.KeyNotFoundError: KEY_NOT_FOUND,
    lease.LeaseNotFoundError: LEASE_NOT_FOUND,
    lease.LeaseExistsError: LEASE_EXISTS,
    lease.LeaseTTLTooLargeError: LEASE_TTL_TOO_LARGE,
    NoSpaceError: NO_SPACE,
    CorruptError: CORRUPT,
    MemberExistsError: MEMBER_EXISTS,
    MemberNotFoundError: MEMBER_NOT_FOUND,
    MemberRemovedError: MEMBER_NOT_FOUND,
    MemberNotLearnerError: MEMBER_NOT_LEARNER,
    PeerUrlExistsError: PEER_URL_EXISTS,
    TooManyLearnersError: TOO_MANY_LEARNERS,
    NoLeaderError: NO_LEADER,
    LeaderChangedError: LEADER_CHANGED,
    SupersededError: LEADER_CHANGED,
    NotLeaderError: NOT_LEADER,
    BadTransfereeError: BAD_TRANSFEREE,
    TransferTimeoutError: TRANSFER_TIMEOUT,
    RequestTimeoutError: TIMEOUT,
    LeaderlessError: TIMEOUT_LEADERLESS,
    LeaderFailedError: TIMEOUT_LEADER_FAILED,
    ConnectionLostError: TIMEOUT_CONNECTION_LOST,
    StoppedError: STOPPED,
    HandingOverError: PROPOSAL_DROPPED,
    TooManyRequestsError: TOO_MANY_REQUESTS,
    auth.NotEnabledError: AUTH_NOT_ENABLED,
    auth.RootUserMissingError: ROOT_USER_MISSING,
    auth.RootRoleMissingError: ROOT_ROLE_MISSING,
    auth.UserExistsError: USER_EXISTS,
    auth.UserNameMissingError: USER_EMPTY,
    auth.UserNotFoundError: USER_NOT_FOUND,
    auth.RoleExistsError: ROLE_EXISTS,
    auth.RoleNotFoundError: ROLE_NOT_FOUND,
    auth.RoleNameMissingError: ROLE_EMPTY,
    auth.LoginFailedError: LOGIN_FAILED,
    auth.NoPasswordError: NO_PASSWORD_USER,
    auth.PermissionMissingError: PERMISSION_NOT_GIVEN,
    auth.PermissionDeniedError: PERMISSION_DENIED,
    auth.RoleNotGrantedError: ROLE_NOT_GRANTED,
    auth.PermissionNotGrantedError: PERMISSION_NOT_GRANTED,
    auth.InvalidChangeError: INVALID_AUTH_CHANGE,
    auth.OldRevisionError: OLD_AUTH_REVISION,
}


def from_state(error: Exception) -> StatusError:
    """Translate a state machine or replica error into the error that clients see."""
    if isinstance(error, NotUnderstoodError):
        return StatusError(Code.FAILED_PRECONDITION, str(error))
    reason = _BY_EXCEPTION.get(type(error))
    return reason() if reason is not None else StatusError(Code.UNKNOWN, str(error))
