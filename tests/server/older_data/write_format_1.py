"""Write ``format-1.zip``: the data directories of three members of rusd 0.1.0, and what these answered.

    python -m tests.server.older_data.write_format_1

The members are killed, so each has snapshot files and entries after them in its log.  History, a compaction,
leases and users occur both in the snapshots and in those entries.
"""

import json
import tempfile
import zipfile
from pathlib import Path
from typing import Any

from google.protobuf.json_format import MessageToDict
from google.protobuf.message import Message

from etcdpb import auth_pb2, rpc_pb2
from tests.support.client import Client
from tests.support.members import Members, member_processes
from tests.support.release import RELEASES, released_program
from tests.support.waiting import eventually

ARCHIVE = Path(__file__).parent / "format-1.zip"
LOGIN = rpc_pb2.AuthenticateRequest(name="root", password="root")
SNAPSHOT_COUNT = 40

QUESTIONS: list[tuple[str, Message]] = [
    ("KV/Range", rpc_pb2.RangeRequest(key=b"\0", range_end=b"\0")),
    ("KV/Range", rpc_pb2.RangeRequest(key=b"\0", range_end=b"\0", revision=9)),
    ("Maintenance/HashKV", rpc_pb2.HashKVRequest()),
    ("Auth/AuthStatus", rpc_pb2.AuthStatusRequest()),
    ("Auth/UserGet", rpc_pb2.AuthUserGetRequest(name="early")),
    ("Auth/UserGet", rpc_pb2.AuthUserGetRequest(name="late")),
    ("Auth/RoleGet", rpc_pb2.AuthRoleGetRequest(role="early")),
    ("Auth/RoleGet", rpc_pb2.AuthRoleGetRequest(role="late")),
]


def content(answer: Message) -> dict[str, Any]:
    """Return a response without the header fields that differ between members and restarts."""
    fields = MessageToDict(answer)
    return fields | {"header": fields["header"].get("revision")}


def changes(name: str, lease: int, compaction: int) -> list[tuple[str, Message]]:
    """Return requests of most kinds, for keys, a lease, a user and a role that are called ``name``."""
    key, plain = name.encode(), rpc_pb2.PutRequest
    permission = auth_pb2.Permission(permType=auth_pb2.Permission.READ, key=key, range_end=key + b"\xff")
    both = [rpc_pb2.RequestOp(request_put=plain(key=key + end, value=b"txn")) for end in (b"/1", b"/2")]
    return [
        *[("KV/Put", plain(key=key, value=b"%d\xff" % number)) for number in range(4)],
        ("KV/Txn", rpc_pb2.TxnRequest(success=both)),
        ("KV/DeleteRange", rpc_pb2.DeleteRangeRequest(key=key + b"/1")),
        ("Lease/LeaseGrant", rpc_pb2.LeaseGrantRequest(ID=lease, TTL=3600)),
        ("Lease/LeaseGrant", rpc_pb2.LeaseGrantRequest(ID=lease + 10, TTL=3600)),
        ("KV/Put", plain(key=key + b"/leased", lease=lease)),
        ("KV/Put", plain(key=key + b"/revoked", lease=lease + 10)),
        ("Lease/LeaseRevoke", rpc_pb2.LeaseRevokeRequest(ID=lease + 10)),
        ("KV/Compact", rpc_pb2.CompactionRequest(revision=compaction, physical=True)),
        ("Auth/RoleAdd", rpc_pb2.AuthRoleAddRequest(name=name)),
        ("Auth/RoleGrantPermission", rpc_pb2.AuthRoleGrantPermissionRequest(name=name, perm=permission)),
        ("Auth/UserAdd", rpc_pb2.AuthUserAddRequest(name=name, password=name)),
        ("Auth/UserGrantRole", rpc_pb2.AuthUserGrantRoleRequest(user=name, role=name)),
    ]


def fill(members: Members, client: Client) -> list[dict[str, Any]]:
    """Create the history, and return the responses to :data:`QUESTIONS`."""
    client.ok("Auth/UserAdd", rpc_pb2.AuthUserAddRequest(name="root", password="root"))
    client.ok("Auth/UserGrantRole", rpc_pb2.AuthUserGrantRoleRequest(user="root", role="root"))
    client.ok("Auth/AuthEnable", rpc_pb2.AuthEnableRequest())
    token = client.ok("Auth/Authenticate", LOGIN).token

    def ask(method: str, request: Message) -> Any:
        response = client.call(method, request, metadata=[("token", token)])
        assert response.ok, response
        return response.message

    for method, request in changes("early", lease=1, compaction=3):
        ask(method, request)
    while ask("Maintenance/Status", rpc_pb2.StatusRequest()).raftIndex < SNAPSHOT_COUNT:
        ask("KV/Put", rpc_pb2.PutRequest(key=b"filler"))
    logs = [server.log_path for server in members.servers.values()]
    eventually(lambda: all("saved snapshot" in log.read_text() for log in logs), "all have a snapshot")
    for method, request in changes("late", lease=2, compaction=5):
        ask(method, request)
    return [content(ask(method, request)) for method, request in QUESTIONS]


def main() -> None:
    flags = (f"--snapshot-count={SNAPSHOT_COUNT}", "--bcrypt-cost=4")
    with tempfile.TemporaryDirectory() as folder, member_processes(Path(folder), "abc", *flags) as members:
        members.start(**dict.fromkeys("abc", released_program(RELEASES[0], Path(folder))))
        with Client(members["a"].target) as client:
            responses = fill(members, client)
        for server in members.servers.values():
            server.kill()
        with zipfile.ZipFile(ARCHIVE, "w", zipfile.ZIP_DEFLATED, compresslevel=9) as archive:
            archive.writestr(
                "written.json", json.dumps({"peer_urls": members.peer_urls, "answers": responses})
            )
            for name, server in members.servers.items():
                for path in sorted(server.data_dir.rglob("*")):
                    if path.is_file():
                        archive.write(path, name / path.relative_to(server.data_dir))


if __name__ == "__main__":
    main()
