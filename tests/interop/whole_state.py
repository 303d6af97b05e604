"""Fill a server with everything that a snapshot contains, and read all of it back.

:func:`dump_state` returns what must be equal on two servers with the same data.  Compare two dumps with
``before.items() ^ after.items()``, which has only the differences.
"""

from collections.abc import Iterator
from random import Random
from typing import Any

from google.protobuf.message import Message

from etcdpb import auth_pb2, rpc_pb2
from tests.support.client import Client

ROOT, PASSWORD = "root", "root's password"
OPERATIONS = 100
"""How many operations a transaction has.  etcd allows 128."""

PAGE_KEYS = 10_000
LEASES = {-5: 1_000_000, 7: 3600, 1 << 62: 60_000}
"""Ids, with the granted seconds.  Database keys are unsigned, so a negative id sorts last there."""

StateDump = dict[tuple[object, ...], object]


class Session:
    """A client that is logged in as root if access control is enabled."""

    def __init__(self, client: Client) -> None:
        self._client = client
        self._metadata: list[tuple[str, str]] = []
        request = rpc_pb2.AuthenticateRequest(name=ROOT, password=PASSWORD)
        reply = client.call("Auth/Authenticate", request)
        if reply.ok:
            self._metadata.append(("token", reply.message.token))

    def call(self, name: str, request: Message) -> Any:
        """Call a method that must succeed."""
        reply = self._client.call(name, request, metadata=self._metadata)
        assert reply.ok, f"{name}: {reply}"
        return reply.message


def fill(client: Client, keys: int) -> None:
    """Write more than ``keys`` keys with several versions, deletes, compactions, leases, users and roles."""
    session = Session(client)
    for lease, seconds in LEASES.items():
        session.call("Lease/LeaseGrant", rpc_pb2.LeaseGrantRequest(ID=lease, TTL=seconds))
    random = Random(keys)
    names = [b"key/%07d" % number for number in range(keys + keys // 2)]
    _write(session, (_put(random, name) for name in names))
    for name, size in (b"empty", 0), (b"large", 1_000_000), (b"\0\xff", 5000):
        session.call("KV/Put", rpc_pb2.PutRequest(key=name, value=b"v" * size))
    for _ in range(2):
        _write(session, (_change(random, name) for name in random.choices(names, k=keys // 2)))
        start = random.randrange(keys)
        many = rpc_pb2.DeleteRangeRequest(key=names[start], range_end=names[start + keys // 10])
        revision = session.call("KV/DeleteRange", many).header.revision
        # The tombstones at the revision of a compaction are a special case of the hash.
        session.call("KV/Compact", rpc_pb2.CompactionRequest(revision=revision, physical=True))
    _write(session, (_change(random, name) for name in random.choices(names, k=keys // 2)))
    _add_users(session)


def dump_state(client: Client) -> StateDump:
    """Return all keys at several revisions, the hashes of the history, leases, users, roles and members."""
    session = Session(client)
    header = rpc_pb2.HashKVRequest()
    newest = session.call("Maintenance/HashKV", header)
    compacted, current = newest.compact_revision, newest.hash_revision
    found: StateDump = {("revisions",): (compacted, current, newest.header.revision)}
    for revision in sorted({compacted + 1, (compacted + current) // 2, current}):
        request = rpc_pb2.HashKVRequest(revision=revision)
        found["hash", revision] = session.call("Maintenance/HashKV", request).hash
        for record in _keys(session, revision):
            found["key", revision, record.key] = record.SerializeToString()
    for lease in session.call("Lease/LeaseLeases", rpc_pb2.LeaseLeasesRequest()).leases:
        asked = rpc_pb2.LeaseTimeToLiveRequest(ID=lease.ID, keys=True)
        held = session.call("Lease/LeaseTimeToLive", asked)
        found["lease", lease.ID] = held.grantedTTL, tuple(sorted(held.keys))
    for kind in "user", "role":
        method = kind.capitalize()
        names = session.call(f"Auth/{method}List", getattr(rpc_pb2, f"Auth{method}ListRequest")())
        for name in getattr(names, f"{kind}s"):
            asked = getattr(rpc_pb2, f"Auth{method}GetRequest")(**{"name" if kind == "user" else kind: name})
            reply = session.call(f"Auth/{method}Get", asked)
            reply.ClearField("header")
            found[kind, name] = reply.SerializeToString()
    auth = session.call("Auth/AuthStatus", rpc_pb2.AuthStatusRequest())
    found["auth",] = auth.enabled, auth.authRevision
    return found


def _write(session: Session, operations: Iterator[rpc_pb2.RequestOp]) -> None:
    """Send ``operations`` in transactions.  A key may appear only once in each."""
    pending: dict[bytes, rpc_pb2.RequestOp] = {}
    for operation in operations:
        key = operation.request_put.key or operation.request_delete_range.key
        if key in pending or len(pending) == OPERATIONS:
            session.call("KV/Txn", rpc_pb2.TxnRequest(success=pending.values()))
            pending = {}
        pending[key] = operation
    if pending:
        session.call("KV/Txn", rpc_pb2.TxnRequest(success=pending.values()))


def _put(random: Random, key: bytes) -> rpc_pb2.RequestOp:
    lease = random.choice([0, 0, 0, 0, *LEASES])
    request = rpc_pb2.PutRequest(key=key, value=random.randbytes(random.randrange(100)), lease=lease)
    return rpc_pb2.RequestOp(request_put=request)


def _change(random: Random, key: bytes) -> rpc_pb2.RequestOp:
    if random.random() < 0.2:
        return rpc_pb2.RequestOp(request_delete_range=rpc_pb2.DeleteRangeRequest(key=key))
    return _put(random, key)


def _add_users(session: Session) -> None:
    permissions = (
        (auth_pb2.Permission.READ, b"key/", b"key0"),
        (auth_pb2.Permission.WRITE, b"\xff", b"\0"),  # from this key on
        (auth_pb2.Permission.READWRITE, b"alone", b""),
    )
    for role in ("root", "reader", "empty"):
        session.call("Auth/RoleAdd", rpc_pb2.AuthRoleAddRequest(name=role))
    for kind, key, end in permissions:
        permission = auth_pb2.Permission(permType=kind, key=key, range_end=end)
        request = rpc_pb2.AuthRoleGrantPermissionRequest(name="reader", perm=permission)
        session.call("Auth/RoleGrantPermission", request)
    for name, password, roles in (
        (ROOT, PASSWORD, ("root",)),
        ("ann", "hidden", ("reader", "empty")),
        ("no password", "", ()),
    ):
        options = auth_pb2.UserAddOptions(no_password=not password)
        session.call(
            "Auth/UserAdd", rpc_pb2.AuthUserAddRequest(name=name, password=password, options=options)
        )
        for role in roles:
            session.call("Auth/UserGrantRole", rpc_pb2.AuthUserGrantRoleRequest(user=name, role=role))
    session.call("Auth/AuthEnable", rpc_pb2.AuthEnableRequest())


def _keys(session: Session, revision: int) -> Iterator[Any]:
    start, more = b"\0", True
    while more:
        request = rpc_pb2.RangeRequest(key=start, range_end=b"\0", revision=revision, limit=PAGE_KEYS)
        reply = session.call("KV/Range", request)
        yield from reply.kvs
        more = reply.more
        start = reply.kvs[-1].key + b"\0" if reply.kvs else b""
