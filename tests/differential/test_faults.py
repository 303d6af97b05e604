"""Each of the test kit's faults looks to a client like a real etcd in that state."""

import os
import queue
import signal
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import grpc
import pytest
import trio

from chaos.disks import syscalls
from etcdpb import rpc_pb2
from rusd.control.methods import path_of, request_type, response_type
from rusd.explore import run_test
from rusd.testing import Etcd
from tests.support.members import member_processes
from tests.support.waiting import eventually
from tests.testing.clients import SECONDS

LEASE = 7
NEEDS_LEADER = [("hasleader", "true")]
GET, SERIALIZABLE = {"key": b"k"}, {"key": b"k", "serializable": True}
LEADER_KEY = {"leader": {"name": b"e", "key": b"e/7", "rev": 2, "lease": LEASE}}
CALLS = [
    ("KV/Range", GET),
    ("KV/Range", SERIALIZABLE),
    ("KV/RangeStream", GET),
    ("KV/RangeStream", SERIALIZABLE),
    ("KV/Put", {"key": b"p"}),
    ("KV/DeleteRange", {"key": b"p"}),
    ("KV/Txn", {}),
    ("KV/Txn", {"compare": [GET], "success": [{"request_range": SERIALIZABLE}]}),
    ("KV/Txn", {"success": [{"request_range": SERIALIZABLE}], "failure": [{"request_range": GET}]}),
    ("KV/Txn", {"success": [{"request_txn": {"success": [{"request_range": SERIALIZABLE}]}}]}),
    ("KV/Txn", {"success": [{"request_put": {"key": b"p"}}]}),
    ("KV/Compact", {"revision": 1}),
    ("Watch/Watch", {"create_request": GET}),
    ("Lease/LeaseGrant", {"TTL": 60}),
    ("Lease/LeaseRevoke", {"ID": 8}),
    ("Lease/LeaseKeepAlive", {"ID": LEASE}),
    ("Lease/LeaseTimeToLive", {"ID": LEASE}),
    ("Lease/LeaseLeases", {}),
    ("Lock/Lock", {"name": b"l", "lease": LEASE}),
    ("Lock/Unlock", {"key": b"l/7"}),
    ("Election/Campaign", {"name": b"e", "lease": LEASE}),
    ("Election/Proclaim", LEADER_KEY),
    ("Election/Resign", LEADER_KEY),
    ("Election/Leader", {"name": b"e"}),
    ("Election/Observe", {"name": b"e"}),
    ("Cluster/MemberList", {}),
    ("Cluster/MemberList", {"linearizable": True}),
    ("Maintenance/Status", {}),
    ("Maintenance/HashKV", {}),
    ("Maintenance/Hash", {}),
    ("Maintenance/Alarm", {}),
    ("Auth/AuthStatus", {}),
    ("Auth/Authenticate", {"name": "u", "password": "p"}),
    ("Auth/UserList", {}),
    ("Health/Check", {}),
]


class Caller:
    """Makes any call.  Its streams stay open until it is closed."""

    def __init__(self, endpoint, stack):
        self._stack = stack
        self._channel = stack.enter_context(grpc.insecure_channel(endpoint, [("grpc.enable_http_proxy", 0)]))

    def open(self, method, fields, metadata=(), timeout=SECONDS):
        requests = queue.Queue()
        requests.put(request_type(method)(**fields))
        self._stack.callback(requests.put, None)
        if method not in ("Watch/Watch", "Lease/LeaseKeepAlive"):
            requests.put(None)
        call = self._channel.stream_stream(
            path_of(method), request_type(method).SerializeToString, response_type(method).FromString
        )
        return call(iter(requests.get, None), timeout=timeout, metadata=metadata)

    def sees(self, method, fields, metadata=(), timeout=SECONDS):
        return outcome(self.open(method, fields, metadata, timeout))


def outcome(responses):
    """Return a call's next response or error, without ids and revisions."""
    try:
        response = next(responses)
    except StopIteration:
        return "ends"
    except grpc.RpcError as error:
        return error.code().name, error.details()
    if isinstance(response, rpc_pb2.StatusResponse):
        return "OK", bool(response.leader), list(response.errors)
    if isinstance(response, rpc_pb2.WatchResponse):
        return "OK", [event.kv.value for event in response.events]
    return "OK", [kv.value for kv in getattr(response, "kvs", ())]


@pytest.fixture
def cluster(tmp_path):
    """Two members of a real etcd, so that one has no leader without the other."""
    flags = "--heartbeat-interval=50", "--election-timeout=500", "--bcrypt-cost=4", "--auth-token-ttl=1"
    with member_processes(tmp_path, "ab", *flags, "--log-level=debug") as members:
        members.start(a="etcd", b="etcd")
        yield members


@pytest.fixture
def imitation():
    with Etcd(frozen_time=True, bcrypt_cost=4) as etcd:
        yield etcd


@pytest.fixture
def callers(cluster, imitation):
    """A client of the real member a, and one of the imitation.  Each has a key and a lease."""
    with ExitStack() as stack:
        both = Caller(cluster["a"].target, stack), Caller(imitation.endpoint, stack)
        for caller in both:
            assert caller.sees("Lease/LeaseGrant", {"ID": LEASE, "TTL": 600})[0] == "OK"
            assert caller.sees("KV/Put", {"key": b"k", "value": b"old"})[0] == "OK"
        yield both


def watch(caller, metadata=(), **fields):
    responses = caller.open("Watch/Watch", {"create_request": GET | fields}, metadata)
    assert next(responses).created
    return responses


def test_a_member_that_is_cut_off(cluster, imitation, callers):
    real = callers[0]
    plain, strict = [watch(each) for each in callers], [watch(each, NEEDS_LEADER) for each in callers]
    renewals = [each.open("Lease/LeaseKeepAlive", {"ID": LEASE}, NEEDS_LEADER) for each in callers]
    assert [outcome(each) for each in renewals] == [("OK", [])] * 2
    real.sees("Lease/LeaseGrant", {"ID": 9, "TTL": 5})  # shorter than the calls below will take

    cluster["b"].kill()
    eventually(lambda: not real.sees("Maintenance/Status", {})[1], "the member has no leader")
    with imitation.outage("cut off"), ThreadPoolExecutor(4 * len(CALLS)) as pool:
        calls = [(*call, metadata) for call in CALLS for metadata in ((), NEEDS_LEADER)]
        seen = [{repr(call): pool.submit(each.sees, *call) for call in calls} for each in callers]
        expected, actual = [{call: future.result() for call, future in each.items()} for each in seen]
        assert actual == expected
        assert {outcome(each) for each in (*strict, *renewals)} == {("UNAVAILABLE", "etcdserver: no leader")}

    cluster.start(b="etcd")
    for caller, responses in zip(callers, plain, strict=True):
        eventually(lambda c=caller: c.sees("KV/Put", {"key": b"k", "value": b"new"})[0] == "OK", "a leader")
        assert outcome(responses) == ("OK", [b"new"])
    assert next(real.open("Lease/LeaseTimeToLive", {"ID": 9})).grantedTTL == 5


def test_a_member_that_is_down(cluster, imitation, callers):
    watches = [watch(each) for each in callers]
    cluster["a"].kill()
    with imitation.outage("refused"):
        assert [outcome(each)[0] for each in watches] == ["UNAVAILABLE"] * 2
        for caller in callers:
            eventually(lambda c=caller: "refused" in c.sees("KV/Range", SERIALIZABLE)[1], "a refusal")


def test_a_member_that_is_paused(cluster, imitation, callers):
    watches = [watch(each) for each in callers]
    os.kill(cluster["a"].pid, signal.SIGSTOP)
    os.waitpid(cluster["a"].pid, os.WUNTRACED)
    with imitation.outage("silent"):
        for method, fields in (("KV/Range", SERIALIZABLE), ("Maintenance/Status", {})):
            assert [each.sees(method, fields, timeout=0.1)[0] for each in callers] == [
                "DEADLINE_EXCEEDED"
            ] * 2
    os.kill(cluster["a"].pid, signal.SIGCONT)
    for caller, responses in zip(callers, watches, strict=True):
        eventually(lambda c=caller: c.sees("KV/Put", {"key": b"k", "value": b"new"})[0] == "OK", "a leader")
        assert outcome(responses) == ("OK", [b"new"])


def sees_all(caller, calls):
    with ThreadPoolExecutor(len(calls)) as pool:
        return dict(zip(map(repr, calls), pool.map(lambda call: caller.sees(*call), calls), strict=True))


def seen_at_a_hanging_disk(folder, calls):
    """Return what a client sees at a follower of a real etcd whose syncs never finish."""
    interceptor, flags = syscalls.SyncInterceptor(), ("--heartbeat-interval=50", "--election-timeout=500")

    def ask():
        members["c"].wait_until_ready()
        other, follower = (Caller(members[name].target, stack) for name in "ac")
        assert follower.sees("Lease/LeaseGrant", {"ID": LEASE, "TTL": 600})[0] == "OK"
        assert follower.sees("KV/Put", {"key": b"k", "value": b"old"})[0] == "OK"
        # A sync of the database would also block local reads, so let that one pass first.
        assert follower.sees("Maintenance/Hash", {})[0] == "OK"
        interceptor.is_stuck = True
        assert other.sees("KV/Put", {"key": b"p"})[0] == "OK"
        eventually(lambda: interceptor.held, "a sync hangs")
        return sees_all(follower, calls)

    async def serve_interceptor():
        async with trio.open_nursery() as nursery:
            nursery.start_soon(interceptor.serve)
            seen = await trio.to_thread.run_sync(ask)
            interceptor.close()
        return seen

    with member_processes(folder, "abc", *flags) as members, ExitStack() as stack:
        members.start(a="etcd", b="etcd")  # one of these leads
        members.launch(interceptor.prepare(), c="etcd")
        return trio.run(serve_interceptor)


def test_a_member_that_is_stuck(tmp_path):
    if not syscalls.available():
        pytest.skip("syncs can't be blocked here")
    calls = [call for call in CALLS if "Hash" not in call[0]]  # a hash syncs the database, and would hang
    seen = {}

    def actor(address):
        with ExitStack() as stack:
            caller = Caller(address.endpoints[0], stack)
            caller.sees("Lease/LeaseGrant", {"ID": LEASE, "TTL": 600})
            caller.sees("KV/Put", {"key": b"k", "value": b"old"})
            caller.sees("KV/Range", GET)  # the fault hits this call
            seen.update({repr(call): caller.sees(*call) for call in calls})

    run_test(
        lambda etcd: etcd.explore(actor, endpoints=3), replay="a.range.75d.1=bad-member.stuck", remember=False
    )
    assert seen == seen_at_a_hanging_disk(tmp_path, calls)


def test_a_watch_whose_history_is_compacted(imitation, callers):
    real, other = callers
    real.sees("KV/Compact", {"revision": 2})
    behind = watch(real, start_revision=1), watch(other)
    imitation.break_watches("required revision has been compacted")
    expected, actual = map(next, behind)
    for response in (expected, actual):
        for field in ("cluster_id", "member_id", "raft_term"):
            response.header.ClearField(field)
    assert actual == expected and actual.compact_revision == 2


def test_a_login_that_has_expired(cluster, imitation, callers):
    tokens = []
    for caller in callers:
        caller.sees("Auth/UserAdd", {"name": "root", "password": "p"})
        caller.sees("Auth/RoleAdd", {"name": "root"})
        caller.sees("Auth/UserGrantRole", {"user": "root", "role": "root"})
        caller.sees("Auth/AuthEnable", {})
        tokens.append(
            [("token", next(caller.open("Auth/Authenticate", {"name": "root", "password": "p"})).token)]
        )
    imitation.expire_logins()
    # Each use renews a token, so only the log can show that it expired.
    eventually(lambda: "deleted a simple token" in cluster["a"].log_path.read_text(), "the token expires")
    for call in (("KV/Range", GET), ("KV/Put", GET), ("Lease/LeaseGrant", {"TTL": 60})):
        expected, actual = [each.sees(*call, token) for each, token in zip(callers, tokens, strict=True)]
        assert actual == expected and actual[0] == "UNAUTHENTICATED"
