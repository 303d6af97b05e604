"""Models how a member responds when it has no leader.  Sans-IO.

``tests/twins`` and ``tests/differential/test_faults.py`` compare this with a real member.
"""

from etcdpb import rpc_pb2
from rusd.api.services import errors
from rusd.control.calls import SeenCall
from rusd.control.methods import LOGIN, RENEWAL, WATCH
from rusd.rpc.grpc import Call, Code, StatusError

TIMEOUT_SECONDS = 7.0
"""How long etcd waits for a leader with its default election timeout."""

WITHOUT_TIMEOUT = frozenset(("Cluster/MemberAdd", "Cluster/MemberRemove", "Cluster/MemberUpdate"))
"""The methods that wait for a leader for as long as their client does."""

_LOCAL = frozenset((
    WATCH, "Lease/LeaseLeases", "Maintenance/Status", "Maintenance/Hash", "Maintenance/HashKV",
    "Maintenance/Snapshot", "Maintenance/Defragment", "Health/Check", "Health/List", "Health/Watch",
))  # fmt: skip

_ASKING_THE_LEADER = frozenset((
    "Lease/LeaseTimeToLive", "Cluster/MemberPromote", "Maintenance/MoveLeader", "Maintenance/Downgrade",
))  # fmt: skip


def requires_leader(call: Call | None) -> bool:
    """Return whether the client asked to fail immediately if the member has no leader."""
    return call is not None and call.header(b"hasleader") == b"true"


def is_local(call: SeenCall) -> bool:
    """Return whether a member answers ``call`` from its own state, without asking a leader."""
    match call:
        case "KV/Range" | "KV/RangeStream":
            return bool(call.request.serializable)
        case "KV/Txn":
            operations = (*call.request.success, *call.request.failure)
            return all(each.request_range.serializable for each in operations)
        case "Cluster/MemberList":
            return not call.request.linearizable
    return call in _LOCAL


def is_read(call: SeenCall) -> bool:
    """Return whether a non-local call only needs the leader's commit index, rather than a proposal."""
    if call == "KV/Txn":  # etcd proposes a nested transaction, even if it only reads
        return all(each.HasField("request_range") for each in (*call.request.success, *call.request.failure))
    return call.is_range or call in ("Election/Leader", "Cluster/MemberList", LOGIN)


def is_proposal(call: SeenCall) -> bool:
    """Return whether a follower sends a unary ``call`` to the leader as a proposal."""
    return not (call in _ASKING_THE_LEADER or is_local(call) or is_read(call))


def timeout_of(call: SeenCall) -> StatusError:
    """Return the error that a non-local call fails with after :data:`TIMEOUT_SECONDS`."""
    if call in (RENEWAL, "Lease/LeaseTimeToLive", "Cluster/MemberPromote"):
        return errors.NO_LEADER()
    if call == "Maintenance/MoveLeader":
        return errors.NOT_LEADER()
    if call == "Maintenance/Downgrade":  # it begins with a read
        return errors.TIMEOUT()
    if call == "Election/Observe":  # its stream ends as if all were well
        return StatusError(Code.OK, "")
    return as_told(call, errors.TIMEOUT() if is_read(call) else errors.TIMEOUT_LEADERLESS())


def as_told(call: SeenCall, error: StatusError) -> StatusError:
    """Return ``error`` as the client receives it.  Locks and elections turn UNAVAILABLE into UNKNOWN."""
    loses_code = call.startswith(("Lock/", "Election/")) and error.code is Code.UNAVAILABLE
    return StatusError(Code.UNKNOWN, error.message) if loses_code else error


def status_without_leader(payload: bytes) -> bytes:
    """Rewrite a ``Maintenance/Status`` response to report that the member has no leader."""
    status = rpc_pb2.StatusResponse.FromString(payload)
    status.leader = 0
    status.errors.insert(0, errors.NO_LEADER.text)
    return status.SerializeToString()
