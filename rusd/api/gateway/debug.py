"""``/debug/vars``: this member's Raft state and command line, as JSON."""

import json
from collections.abc import Sequence

from rusd.api.responses import method_not_allowed
from rusd.environment.system.usage import process_usage
from rusd.raft import Flow, Role
from rusd.rpc.net import HttpRequest, HttpResponse
lazy from rusd.member.replica import Replica

ROLES = {
    Role.FOLLOWER: "StateFollower",
    Role.PRE_CANDIDATE: "StatePreCandidate",
    Role.CANDIDATE: "StateCandidate",
    Role.LEADER: "StateLeader",
}
FLOWS = {Flow.PROBE: "StateProbe", Flow.REPLICATE: "StateReplicate", Flow.SNAPSHOT: "StateSnapshot"}


def debug_vars(request: HttpRequest, replica: Replica, command_line: Sequence[str]) -> HttpResponse:
    """Handle a request for ``/debug/vars``.

    The variable names match etcd's.  ``memstats`` is omitted, because it describes the Go runtime.
    """
    if request.method != "GET":
        return method_not_allowed("GET")
    variables = {
        "cmdline": list(command_line),
        "file_descriptor_limit": int(process_usage()["max_fds"]),
        "raft.status": _raft_status(replica),
    }
    lines = [f"{json.dumps(name)}: {json.dumps(value)}" for name, value in variables.items()]
    body = "{\n" + ",\n".join(lines) + "\n}\n"
    return HttpResponse(200, [(b"Content-Type", b"application/json; charset=utf-8")], body.encode())


def _raft_status(replica: Replica) -> dict[str, object]:
    node = replica.core.node
    progress = {
        f"{peer:x}": {"match": known.match, "next": known.next, "state": FLOWS[known.flow]}
        for peer, known in replica.progress.items()
    }
    if node.role is Role.LEADER:  # a leader in etcd also lists itself
        own = {"match": node.own_match(), "next": node.log.last_index + 1, "state": FLOWS[Flow.REPLICATE]}
        progress[f"{node.id:x}"] = own
    return {
        "id": f"{node.id:x}",
        "term": node.term,
        "vote": f"{node.vote:x}",
        "commit": node.commit_index,
        "lead": f"{node.leader_id:x}",
        "raftState": ROLES[node.role],
        "applied": replica.applied_index,
        "progress": progress,
        "leadtransferee": f"{node.transfer_target:x}",
    }
