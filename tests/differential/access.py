"""Compare two servers with random users, roles and permissions, and random requests from these users.

Most requests come from :class:`~tests.differential.generator.Generator`.  Each is sent with a user's token,
which may no longer be valid, with a token that was never issued, or without a token.
"""

import contextlib
import random
import re
from collections import Counter, defaultdict, deque
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

import attrs
import grpc
from google.protobuf.message import Message

from etcdpb import auth_pb2, rpc_pb2, v3election_pb2, v3lock_pb2
from tests.differential.generator import Generator
from tests.differential.lockstep import stream_range
from tests.differential.pair import DifferenceError, ServerPair, Side, start_servers
from tests.differential.steps import Call, View
from tests.support.client import Answer, Client, Duplex, Metadata, WatchStream, server_stream
from tests.support.methods import METHODS
from tests.support.waiting import eventually

ROOT = "root"
USERS = (ROOT, "alice", "bob", "carol", "dave")
ROLES = (ROOT, "reader", "writer", "editor", "guest")
PASSWORDS = ("one", "two", "")
PASSWORD_OF_HASH = "one"
GIVEN_HASH = "JDJhJDA0JDJrRk0xei4uQng5ZVRUdms5akNBSC54MWFXN2htNlAzczlsQmlRS3JVdlRlLncwakx1Qnd5"
INVALID_TOKENS = ("", "x", "abcdefghijklmnop.1", "abcdefghijklmnop.", "a.b.c", "Bearer x")
REFUSED_TOKEN = ("etcdserver: invalid auth token", "etcdserver: revision of auth store is old")
MANY_CHANGES = 100  # a run starts with this many changes of users and roles
# Per role.  Go uses insertion sort for up to 12 elements, which keeps permissions with the same key in order.
MAX_PERMISSIONS = 12
MAX_WATCHERS = 10
SHOWN_STEPS = 12
_TOKEN = re.compile(r"[a-zA-Z]{16}\.\d+|[\w-]+\.[\w-]+\.[\w-]+")


@attrs.frozen(eq=False)
class Login:
    """The tokens that the two servers issued for one login of ``user``."""

    user: str
    tokens: dict[Side, str]


@attrs.frozen
class Sender:
    """Who sends a request: a name for error messages, and the metadata for each server."""

    name: str
    metadata: Callable[[Side], Metadata]
    login: Login | None = None


ANONYMOUS = Sender("without a token", lambda _side: ())


@contextlib.contextmanager
def start_access(folder: Path, seed: int) -> Iterator[AccessRun]:
    """Start a fresh reference and a fresh server under test.  Odd seeds use JSON Web Tokens."""
    secret = folder / "secret"
    secret.write_text("known to both servers")
    token = f"jwt,sign-method=HS256,priv-key={secret},ttl=1h" if seed % 2 else "simple"
    flags = ("--bcrypt-cost=4", "--auth-token-ttl=3600", f"--auth-token={token}")
    with (
        start_servers(folder, *flags) as (reference, actual),
        contextlib.closing(ServerPair(reference.target, actual.target, View())) as pair,
    ):
        yield AccessRun(pair, seed)


class AccessRun:
    """One run.  Raises :class:`DifferenceError` at the first unknown difference."""

    def __init__(self, pair: ServerPair, seed: int) -> None:
        self._pair = pair
        self._seed = seed
        self._random = random.Random(f"access {seed}")
        self._requests = Generator(f"access {seed}")
        self._logins: dict[str, Login] = {}
        self._refused_logins: deque[Login] = deque(maxlen=8)
        self._passwords: dict[str, str] = {}
        self._granted: Counter[str] = Counter()
        self._ends: defaultdict[tuple[str, bytes], set[bytes]] = defaultdict(set)  # by role and key
        self._enabled = False
        self._changes = 0
        self._watchers: list[dict[Side, WatchStream]] = []
        self._history: deque[str] = deque(maxlen=SHOWN_STEPS)
        requests = self._requests
        self._kinds: Sequence[tuple[float, Callable[[View], Call]]] = [
            (20, lambda _view: Call("KV/Put", requests.put())),
            (20, lambda view: Call("KV/Range", requests.range(view))),
            (2, lambda view: Call("KV/RangeStream", requests.stream_range(view))),
            (6, lambda _view: Call("KV/DeleteRange", requests.delete_range())),
            (12, lambda view: Call("KV/Txn", requests.txn(view))),
            (0.5, lambda view: Call("KV/Compact", self._compact(view))),
            (4, lambda _view: Call("Lease/LeaseGrant", requests.lease_grant())),
            (3, lambda _view: Call("Lease/LeaseRevoke", rpc_pb2.LeaseRevokeRequest(ID=requests.lease()))),
            (3, lambda _view: Call("Lease/LeaseTimeToLive", requests.time_to_live())),
            (2, lambda _view: Call("Lease/LeaseLeases", rpc_pb2.LeaseLeasesRequest())),
            (
                3,
                lambda _view: Call(
                    "Lease/LeaseKeepAlive", rpc_pb2.LeaseKeepAliveRequest(ID=requests.lease())
                ),
            ),
            (1, lambda view: Call("Maintenance/HashKV", requests.hash_kv(view))),
            (1, lambda _view: Call("Maintenance/Alarm", requests.alarm())),
            (1, lambda _view: Call("Maintenance/Status", rpc_pb2.StatusRequest())),
            (0.5, lambda _view: Call("Maintenance/Hash", rpc_pb2.HashRequest())),
            (0.3, lambda _view: Call("Maintenance/Defragment", rpc_pb2.DefragmentRequest())),
            (0.5, lambda _view: Call("Maintenance/Snapshot", rpc_pb2.SnapshotRequest())),
            (1, lambda _view: Call("Cluster/MemberList", requests.member_list())),
            (2, lambda _view: requests.membership_call()),
            (5, self._watch),
            (2, self._lock_or_election),
        ]
        self._weights = [weight for weight, _ in self._kinds]

    def play(self, steps: int) -> Counter[str]:
        """Run ``steps`` steps, and return how often each known difference occurred."""
        try:
            for _ in range(steps):
                self._step()
            self._check_watchers()
        except (DifferenceError, TimeoutError) as difference:
            before = "\n".join(self._history)
            again = f"python -m tests.differential --access --seeds {self._seed} --steps {steps}"
            raise DifferenceError(f"the last steps:\n{before}\n{difference}\nto reproduce: {again}") from None
        return self._pair.known_differences

    def _step(self) -> None:
        if not self._enabled and self._random.random() < 0.1:
            self._secure()
        elif self._random.random() < (0.5 if self._changes < MANY_CHANGES else 0.1):
            sender = self._sender(administrator=0.85)
            self._manage(sender)
            self._changes += 1
        elif self._random.random() < 0.05:
            self._log_in(self._random.choice(USERS), self._random.choice(PASSWORDS))
        else:
            ((_, make),) = self._random.choices(self._kinds, self._weights)
            self._send(self._sender(administrator=0.2), make(self._pair.view))

    # -- who sends a request --------------------------------------------------

    def _sender(self, administrator: float) -> Sender:
        """Choose a sender.  ``administrator`` is the fraction of requests that root sends."""
        chance = self._random.random()
        if chance < 0.06:
            return ANONYMOUS
        if chance < 0.09:
            token = self._random.choice(INVALID_TOKENS)
            return Sender(f"token {token!r}", lambda _side: [("token", token)])
        if chance < 0.12 and self._refused_logins:
            return self._sender_with(self._random.choice(self._refused_logins))
        user = ROOT if self._random.random() < administrator else self._random.choice(USERS[1:])
        if user not in self._logins and user in self._passwords:
            self._log_in(user, self._passwords[user])
        if not self._logins:
            return ANONYMOUS
        return self._sender_with(self._logins.get(user) or self._random.choice([*self._logins.values()]))

    def _sender_with(self, login: Login) -> Sender:
        name, prefix = self._random.choice(
            [("token", ""), ("token", ""), ("authorization", ""), ("authorization", "Bearer ")]
        )
        return Sender(login.user, lambda side: [(name, prefix + login.tokens[side])], login)

    def _log_in(self, user: str, password: str) -> None:
        tokens: dict[Side, str] = {}

        def ask(side: Side) -> Answer:
            answer = side.client.call("Auth/Authenticate", request)
            if answer.ok:
                tokens[side] = answer.message.token
                answer.message.token = "valid" if _TOKEN.fullmatch(answer.message.token) else "malformed"
            return answer

        request = rpc_pb2.AuthenticateRequest(name=user, password=password)
        if self._both(ANONYMOUS, "Auth/Authenticate", request, ask).ok:
            self._logins[user] = Login(user, tokens)

    # -- requests -------------------------------------------------------------

    def _both(self, sender: Sender, name: str, request: Message, ask: Callable[[Side], Answer]) -> Answer:
        self._history.append(f"  {sender.name}: {name} {{{' '.join(str(request).split())[:300]}}}")
        answer = self._pair.both(name, request, ask)
        self._history[-1] += f" → {str(answer)[:200]}"
        login = sender.login
        if login is not None and answer.details in REFUSED_TOKEN and self._logins.get(login.user) is login:
            self._refused_logins.append(self._logins.pop(login.user))
        return answer

    def _send(self, sender: Sender, call: Call) -> Answer:
        def ask(side: Side) -> Answer:
            return _ask(side, call, sender.metadata(side))

        if isinstance(call.request, rpc_pb2.WatchCreateRequest):
            return self._create_watch(sender, call.request)
        answer = self._both(sender, call.name, call.request, ask)
        if answer.ok and isinstance(call.request, rpc_pb2.CompactionRequest):
            self._pair.view.compacted = call.request.revision
        return answer

    def _compact(self, view: View) -> rpc_pb2.CompactionRequest:
        request = self._requests.compact(view)
        request.physical = True  # so that HashKV doesn't depend on the time that the removal takes
        return request

    def _lock_or_election(self, view: View) -> Call:
        """Return a Lock or Election call, which uses KV and Lease for its client.  Each name is new."""
        name, lease = b"b/%d" % self._random.getrandbits(40), self._requests.lease()
        leader = v3election_pb2.LeaderKey(name=name, key=b"b/1", rev=view.revision, lease=lease)
        requests: list[tuple[str, Message]] = [
            ("Lock/Lock", v3lock_pb2.LockRequest(name=name, lease=lease)),
            ("Lock/Unlock", v3lock_pb2.UnlockRequest(key=b"b/1")),
            ("Election/Campaign", v3election_pb2.CampaignRequest(name=name, lease=lease, value=b"v")),
            ("Election/Leader", v3election_pb2.LeaderRequest(name=b"b")),
            ("Election/Proclaim", v3election_pb2.ProclaimRequest(leader=leader, value=b"v")),
            ("Election/Resign", v3election_pb2.ResignRequest(leader=leader)),
        ]
        return Call(*self._random.choice(requests))

    # -- watches --------------------------------------------------------------

    def _watch(self, _view: View) -> Call:
        key, end = self._requests.key_range()
        return Call("Watch/Watch", rpc_pb2.WatchCreateRequest(key=key, range_end=end, prev_kv=True))

    def _create_watch(self, sender: Sender, request: rpc_pb2.WatchCreateRequest) -> Answer:
        streams: dict[Side, WatchStream] = {}

        def ask(side: Side) -> Answer:
            streams[side] = WatchStream(side.client, sender.metadata(side))
            try:
                return Answer("OK", "", streams[side].create_raw(request))
            except TimeoutError:
                ended = streams[side].ended_with
                if ended is None:
                    raise
                return ended

        answer = self._both(sender, "Watch/Watch", request, ask)
        self._watchers.append(streams)
        if len(self._watchers) > MAX_WATCHERS:
            for stream in self._watchers.pop(self._random.randrange(MAX_WATCHERS)).values():
                stream.close()
        return answer

    def _check_watchers(self) -> None:
        """Compare all events of the open watchers.  Revoking a permission doesn't cancel a watcher."""
        revision = self._pair.view.revision
        for streams in self._watchers:
            for stream in streams.values():
                if any(response.canceled for response in stream.responses) or stream.ended_with:
                    continue

                def is_complete(stream: WatchStream = stream) -> bool:
                    stream.progress()
                    return any(response.header.revision >= revision for response in stream.responses[1:])

                eventually(is_complete, f"a watcher to reach revision {revision}")
            reference, actual = (stream.events() for stream in streams.values())
            if reference != actual:
                raise DifferenceError(f"events of a watcher\netcd sent {reference}\nthe other {actual}")
            for stream in streams.values():
                stream.close()

    # -- users, roles and permissions -----------------------------------------

    def _secure(self) -> None:
        """Make root an administrator and enable access control."""
        self._change(ANONYMOUS, "UserAdd", rpc_pb2.AuthUserAddRequest(name=ROOT, password="one"))
        self._change(ANONYMOUS, "UserGrantRole", rpc_pb2.AuthUserGrantRoleRequest(user=ROOT, role=ROOT))
        if self._change(ANONYMOUS, "AuthEnable", rpc_pb2.AuthEnableRequest()).ok:
            self._enabled = True

    def _manage(self, sender: Sender) -> None:
        """Make a random call of the Auth service."""
        pick, requests = self._random.choice, self._requests
        user = "" if self._random.random() < 0.02 else pick(USERS)
        role = "" if self._random.random() < 0.02 else pick(ROLES)
        # Without a password, root could no longer log in, and the rest of the run would be refused.
        password = pick(PASSWORDS[:2] if user == ROOT else PASSWORDS)
        key, end = requests.key_range()
        calls: list[tuple[float, str, Message]] = [
            (6, "UserAdd", rpc_pb2.AuthUserAddRequest(name=user, password=password)),
            (
                1,
                "UserAdd",
                rpc_pb2.AuthUserAddRequest(
                    name=user, options=auth_pb2.UserAddOptions(no_password=user != ROOT)
                ),
            ),
            (
                1,
                "UserAdd",
                rpc_pb2.AuthUserAddRequest(name=user, hashedPassword=pick([GIVEN_HASH, "no base64"])),
            ),
            (2, "UserDelete", rpc_pb2.AuthUserDeleteRequest(name=user)),
            (2, "UserChangePassword", rpc_pb2.AuthUserChangePasswordRequest(name=user, password=password)),
            (
                1,
                "UserChangePassword",
                rpc_pb2.AuthUserChangePasswordRequest(name=user, hashedPassword=pick([GIVEN_HASH, "%"])),
            ),
            (9, "UserGrantRole", rpc_pb2.AuthUserGrantRoleRequest(user=user, role=role)),
            (3, "UserRevokeRole", rpc_pb2.AuthUserRevokeRoleRequest(name=user, role=role)),
            (4, "UserGet", rpc_pb2.AuthUserGetRequest(name=user)),
            (1, "UserList", rpc_pb2.AuthUserListRequest()),
            (5, "RoleAdd", rpc_pb2.AuthRoleAddRequest(name=role)),
            (1, "RoleDelete", rpc_pb2.AuthRoleDeleteRequest(role=role)),
            (4, "RoleGet", rpc_pb2.AuthRoleGetRequest(role=role)),
            (1, "RoleList", rpc_pb2.AuthRoleListRequest()),
            (
                18,
                "RoleGrantPermission",
                rpc_pb2.AuthRoleGrantPermissionRequest(
                    name=role,
                    perm=auth_pb2.Permission(key=key, range_end=end, permType=pick([0, 1, 2, 2])),
                ),
            ),
            (0.5, "RoleGrantPermission", rpc_pb2.AuthRoleGrantPermissionRequest(name=role)),
            (
                4,
                "RoleRevokePermission",
                rpc_pb2.AuthRoleRevokePermissionRequest(role=role, key=key, range_end=end),
            ),
            (2, "AuthStatus", rpc_pb2.AuthStatusRequest()),
            (0.5, "AuthEnable", rpc_pb2.AuthEnableRequest()),
            (0.5, "AuthDisable", rpc_pb2.AuthDisableRequest()),
        ]
        ((_, name, request),) = self._random.choices(calls, [weight for weight, _, _ in calls])
        if name == "RoleGrantPermission" and self._granted[role] >= MAX_PERMISSIONS:
            name, request = "RoleDelete", rpc_pb2.AuthRoleDeleteRequest(role=role)
        if isinstance(request, rpc_pb2.AuthRoleGrantPermissionRequest) and request.HasField("perm"):
            ends = self._ends[role, key]
            if ends > {end}:  # another type could trigger the bug LOWERED_PERMISSION in compatibility.md
                request.perm.permType = auth_pb2.Permission.READWRITE
            ends.add(end)
        if self._change(sender, name, request).ok and name in ("AuthEnable", "AuthDisable"):
            self._enabled = name == "AuthEnable"

    def _change(self, sender: Sender, name: str, request: Message) -> Answer:
        answer = self._send(sender, Call(f"Auth/{name}", request))
        if not answer.ok:
            return answer
        match request:
            case rpc_pb2.AuthUserAddRequest():
                self._passwords[request.name] = request.password
            case rpc_pb2.AuthUserChangePasswordRequest() if request.password or request.hashedPassword:
                self._passwords[request.name] = request.password or PASSWORD_OF_HASH
            case rpc_pb2.AuthUserChangePasswordRequest() | rpc_pb2.AuthUserDeleteRequest():
                self._passwords.pop(request.name, None)
            case rpc_pb2.AuthRoleGrantPermissionRequest():
                self._granted[request.name] += 1
            case rpc_pb2.AuthRoleDeleteRequest():
                self._granted[request.role] = 0
        return answer


def _ask(side: Side, call: Call, metadata: Metadata) -> Answer:
    match call.request:
        case rpc_pb2.RangeRequest() if call.name == "KV/RangeStream":
            return stream_range(side, call.request, metadata)
        case rpc_pb2.SnapshotRequest():
            return _begin_snapshot(side, metadata)
        case rpc_pb2.LeaseKeepAliveRequest():
            return _keep_alive(side, call.request, metadata)
    answer = side.client.call(call.name, call.request, metadata=metadata)
    if answer.ok and isinstance(call.request, rpc_pb2.HashRequest):
        answer.message.hash = 0  # of the whole file, which differs even between two etcd servers
    return answer


def _begin_snapshot(side: Side, metadata: Metadata) -> Answer:
    """Return whether the server sends a snapshot, but not its bytes, which differ."""
    stream = server_stream(side.client, "Maintenance/Snapshot", rpc_pb2.SnapshotRequest(), metadata)
    try:
        next(stream)
    except grpc.RpcError as error:
        return Answer(error.code().name, error.details() or "")
    finally:
        stream.close()
    return Answer("OK", "", rpc_pb2.SnapshotResponse())


def _keep_alive(side: Side, request: rpc_pb2.LeaseKeepAliveRequest, metadata: Metadata) -> Answer:
    """Send one request on a new stream, and return the response or the stream's final status."""
    answers: list[rpc_pb2.LeaseKeepAliveResponse] = []
    stream: Duplex[rpc_pb2.LeaseKeepAliveResponse] = Duplex(
        side.client, "Lease/LeaseKeepAlive", answers.append, metadata
    )
    stream.send(request)
    stream.wait(lambda: bool(answers) or stream.ended_with is not None, "an answer")
    ended = stream.ended_with
    stream.close()
    return Answer("OK", "", answers[0]) if answers else ended or Answer("OK", "")


def outcome(client: Client, name: str, request: Message, metadata: Metadata = ()) -> tuple[str, str]:
    """Return the status code and text of any call's first response, or why a watch was refused."""
    method = METHODS[name]
    answers = client.channel.stream_stream(method.path)(
        iter([request.SerializeToString()]), metadata=metadata, timeout=120, wait_for_ready=True
    )
    try:
        return "OK", getattr(method.response.FromString(next(answers)), "cancel_reason", "")
    except StopIteration:
        return "OK", "no answer"
    except grpc.RpcError as error:
        return error.code().name, error.details()
    finally:
        answers.cancel()


def add_root(client: Client) -> None:
    client.ok("Auth/UserAdd", rpc_pb2.AuthUserAddRequest(name="root", password="p"))
    client.ok("Auth/UserGrantRole", rpc_pb2.AuthUserGrantRoleRequest(user="root", role="root"))
