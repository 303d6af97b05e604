"""Where etcd breaks a promise, rusd keeps it, and logs one warning."""

import re
from pathlib import Path

import pytest
import trio

from etcdpb import rpc_pb2
from etcdpb.rpc_pb2 import CompactionRequest, Compare, DowngradeRequest, HashKVRequest, TxnRequest
from etcdpb.v3election_pb2 import CampaignRequest
from etcdpb.v3lock_pb2 import LockRequest
from rusd.api.services.etcd_bugs import WARNING, EtcdBug
from rusd.rpc.grpc import StatusError
from rusd.server.background.corruption_check import CorruptionChecker
from tests.support.access import READ, READWRITE, WRITE, add_role, add_user, enable, log_in
from tests.support.cluster import running_cluster
from tests.support.inprocess import running
from tests.support.operations import delete, get, nested, put
from tests.support.scale import Scaled

WIPE = delete(b"b", b"\0")
KEEP = put(b"m", ignore_value=True)


def warnings(server) -> list[EtcdBug]:
    return [EtcdBug[line["bug"]] for line in server.sink.events(WARNING)]


def test_the_documentation_lists_each_bug():
    page = (Path(__file__).parents[3] / "docs/reference/compatibility.md").read_text()
    assert re.findall(r"^\| `([A-Z]+_[A-Z_]+)` \|", page, re.MULTILINE) == [bug.name for bug in EtcdBug]


# -- transactions


@pytest.mark.parametrize(
    "branch",
    [
        [WIPE, KEEP],
        [WIPE, put(b"m", ignore_lease=True)],
        [nested(WIPE), nested(nested(KEEP))],
        [delete(b"m", b"\0"), delete(b"x", b"\0"), KEEP, put(b"z")],
        [WIPE, *[nested(*[get(b"m")] * 100)] * 6, KEEP],
    ],
)
async def test_a_put_cannot_keep_what_its_transaction_deleted(branch):
    async with running(log_level="warn", bcrypt_cost=4) as etcd:
        revision = await etcd.put(b"m", b"precious")
        await add_role(etcd, "role", (READWRITE, b"b", b"\0"))
        await add_user(etcd, "user", roles=("role",))
        await enable(etcd)
        user = await log_in(etcd, "user")
        exists = [Compare(key=b"m", version=1)]
        _, text = await etcd.refused("KV/Txn", TxnRequest(compare=exists, success=branch), **user)
        assert text == "etcdserver: key not found"
        not_taken = await etcd.call("KV/Txn", TxnRequest(compare=exists, failure=branch), **user)
        assert not_taken.header.revision == revision
        assert warnings(etcd) == [EtcdBug.KEPT_AFTER_DELETE]


@pytest.mark.parametrize(
    ("branch", "value", "bugs"),
    [
        ([WIPE, put(b"m", value=b"new")], b"new", [EtcdBug.PUT_AFTER_DELETE]),
        ([delete(b"n", b"\0"), KEEP], b"old", []),
        ([nested(KEEP, failure=(WIPE,))], b"old", []),
        ([KEEP, WIPE], None, []),
    ],
)
async def test_other_puts_alongside_an_open_delete_work(branch, value, bugs):
    async with running(log_level="warn") as etcd:
        await etcd.put(b"m", b"old")
        await etcd.call("KV/Txn", TxnRequest(success=branch))
        assert (await etcd.value(b"m"), warnings(etcd)) == (value, bugs)


async def test_compactions_may_overlap_the_check_of_an_open_delete():
    async def compact_until_cancelled():
        while True:
            await etcd.call("KV/Compact", CompactionRequest(revision=await etcd.put(b"a")))

    async with running(hooks=Scaled(turn_records=1, page=1)) as etcd, trio.open_nursery() as nursery:
        await etcd.put(b"m", b"old")
        nursery.start_soon(compact_until_cancelled)
        maybe = TxnRequest(compare=[Compare(key=b"missing")], failure=[WIPE])
        branch = [*[nested(get(b"m"))] * 100, rpc_pb2.RequestOp(request_txn=maybe), KEEP]
        response = await etcd.call("KV/Txn", TxnRequest(success=branch))
        assert response.header.revision > 5  # so several rounds of a put and a compaction came first
        assert await etcd.value(b"m") == b"old"
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize("keep", [KEEP, nested(KEEP)])
@pytest.mark.parametrize("more", [[], [nested(*[get(b"m")] * 100)] * 6])
async def test_a_nested_delete_counts_only_if_it_is_reached(keep, more):
    def request(**branch):
        maybe = TxnRequest(compare=[Compare(key=b"missing")], **branch)
        return TxnRequest(success=[rpc_pb2.RequestOp(request_txn=maybe), *more, keep])

    async with running() as etcd:
        await etcd.put(b"m", b"precious")
        assert (await etcd.refused("KV/Txn", request(success=[WIPE])))[1] == "etcdserver: key not found"
        responses = (await etcd.call("KV/Txn", request(failure=[WIPE]))).responses
        assert len(responses) == 2 + len(more)
        assert len(responses[-1].response_txn.responses) == len(keep.request_txn.success)
        assert await etcd.value(b"m") == b"precious"


@pytest.mark.parametrize(
    "branch", [[WIPE, put(b"m")], [put(b"m"), WIPE], [nested(put(b"m")), nested(delete(b"m"))]]
)
async def test_a_revision_that_has_lost_an_event_counts_as_compacted(branch):
    async with running(log_level="warn") as etcd:
        await etcd.put(b"m")
        await etcd.call("KV/Txn", TxnRequest(success=branch))
        await etcd.call("KV/Compact", CompactionRequest(revision=3, physical=True))
        async with etcd.open("Watch/Watch") as stream:
            create = rpc_pb2.WatchCreateRequest(key=b"m", start_revision=3)
            await stream.send(rpc_pb2.WatchRequest(create_request=create))
            assert (await stream.receive()).created
            assert (await stream.receive()).compact_revision == 4
            create.key = b"another"
            await stream.send(rpc_pb2.WatchRequest(create_request=create))
            assert (await stream.receive()).created
            await etcd.put(b"another")
            assert (await stream.receive()).events
        assert EtcdBug.PARTIAL_REVISION in warnings(etcd)


async def test_a_member_without_a_quorum_confirms_nothing(autojump_clock):
    async with running_cluster("a", "b") as cluster:
        await cluster.stop("b")
        alone, compare = cluster["a"], [Compare(key=b"k")]
        await alone.call("KV/Txn", TxnRequest(compare=compare, success=[get(b"k", serializable=True)]))
        await alone.refused("KV/Txn", TxnRequest(compare=compare))
        await alone.refused("Maintenance/Downgrade", DowngradeRequest(action=DowngradeRequest.CANCEL))
        assert warnings(alone) == [EtcdBug.STALE_COMPARISON, EtcdBug.FAILED_CANCEL]


async def test_ranges_warn_only_if_etcd_would_answer_them_wrongly():
    async with running(log_level="warn") as etcd:
        await etcd.call("KV/Txn", TxnRequest(success=[put(b"k%d" % number) for number in range(11)]))
        await etcd.get(b"k", b"l", keys_only=True)
        assert not warnings(etcd)
        await etcd.put(b"k", lease=await etcd.grant(60))
        await etcd.get(b"k", b"l", keys_only=True)
        by_value = rpc_pb2.RangeRequest(key=b"k", range_end=b"l", sort_target=rpc_pb2.RangeRequest.VALUE)
        async with etcd.open("KV/RangeStream", by_value) as stream:
            await stream.receive()
        assert warnings(etcd) == [EtcdBug.KEYS_ONLY_LEASE, EtcdBug.SORTED_STREAM]


# -- permissions


@pytest.mark.parametrize(
    ("granted", "listed"),
    [
        ([READWRITE, READ], [READ]),
        ([READ, READ, WRITE], [WRITE]),
        ([READ, READWRITE], [READ, READWRITE]),  # as in etcd, because it does no harm
    ],
)
async def test_a_permission_is_replaced_even_if_an_earlier_one_has_the_same_key(granted, listed):
    async with running(log_level="warn") as etcd:
        await add_role(etcd, "role", (READ, b"a", b""), *[(kind, b"a", b"c") for kind in granted])
        role = await etcd.call("Auth/RoleGet", rpc_pb2.AuthRoleGetRequest(role="role"))
        assert [each.permType for each in role.perm] == [READ, *listed]
        assert warnings(etcd) == ([] if listed == granted else [EtcdBug.LOWERED_PERMISSION])


async def test_a_lagging_follower_does_not_obey_a_former_administrator(autojump_clock):
    async def is_denied(method, request):
        assert (await behind.refused(method, request, **user))[0] == "PERMISSION_DENIED"

    async with running_cluster("a", "b", "c", bcrypt_cost=4, strict_reconfig_check=False) as cluster:
        leader, (behind, other) = await cluster.leader(), await cluster.followers()
        await add_user(leader, "user", roles=("root",))
        await enable(leader)
        user, revoke = (
            await log_in(behind, "user"),
            rpc_pb2.AuthUserRevokeRoleRequest(name="user", role="root"),
        )
        cluster.isolate(behind)
        await leader.call("Auth/UserRevokeRole", revoke, **user)
        async with trio.open_nursery() as nursery:
            for method, request in {
                "KV/Compact": CompactionRequest(revision=1),
                "Cluster/MemberAdd": rpc_pb2.MemberAddRequest(peerURLs=["http://127.0.0.1:1"]),
                "Cluster/MemberRemove": rpc_pb2.MemberRemoveRequest(ID=other.id),
                "Cluster/MemberUpdate": rpc_pb2.MemberUpdateRequest(ID=other.id),
                "Cluster/MemberPromote": rpc_pb2.MemberPromoteRequest(ID=other.id),
                "Maintenance/Alarm": rpc_pb2.AlarmRequest(action=rpc_pb2.AlarmRequest.DEACTIVATE),
                "Maintenance/Downgrade": DowngradeRequest(action=DowngradeRequest.CANCEL),
            }.items():
                nursery.start_soon(is_denied, method, request)
            await trio.sleep(0.1)
            cluster.heal()
        assert warnings(behind) == [EtcdBug.FORMER_ADMIN]


# -- hashes


async def test_a_compaction_neither_freezes_nor_changes_a_hash():
    async with running(log_level="warn") as etcd:
        await etcd.call("KV/Compact", CompactionRequest(revision=0, physical=True))
        await etcd.call("KV/Compact", CompactionRequest(revision=await etcd.put(b"a"), physical=True))
        await etcd.delete(b"a")
        before = await etcd.call("Maintenance/HashKV", HashKVRequest())
        await etcd.call("KV/Compact", CompactionRequest(revision=3, physical=True))
        assert await etcd.call("Maintenance/HashKV", HashKVRequest(revision=3)) == before
        assert warnings(etcd) == [EtcdBug.FROZEN_HASH, EtcdBug.CHANGING_HASH]


async def test_members_still_compare_a_revision_without_keys(autojump_clock):
    async with running_cluster("a", "b") as cluster:
        leader = await cluster.leader()
        await leader.call("KV/Compact", CompactionRequest(revision=await leader.put(b"a"), physical=True))
        await leader.delete(b"a")
        await leader.call("KV/Compact", CompactionRequest(revision=3, physical=True))
        await CorruptionChecker(leader.components.context).check_compactions()
        assert leader.sink.events("successfully checked hash on whole cluster")[0]["revision"] == 3


# -- locks and elections


class Contender:
    """A Lock or Campaign call.  ``outcome`` is "waits", "granted", or the text of its error."""

    def __init__(self, machine, method, lease):
        self._machine, self._method, self._lease = machine, method, lease
        self._scope = trio.CancelScope()
        self.outcome = "waits"

    async def start(self, nursery):
        nursery.start_soon(self._call)
        await trio.sleep(0.1)
        return self

    async def give_up(self):
        self._scope.cancel()
        await trio.sleep(0.1)

    async def _call(self):
        kind = LockRequest if self._method == "Lock/Lock" else CampaignRequest
        with self._scope:
            try:
                await self._machine.call(self._method, kind(name=b"job", lease=self._lease))
                self.outcome = "granted"
            except StatusError as error:
                self.outcome = error.message


both_queues = pytest.mark.parametrize("method", ["Lock/Lock", "Election/Campaign"])


@both_queues
@pytest.mark.parametrize("comes_again", [False, True])
async def test_a_call_whose_key_was_deleted_loses_its_place(autojump_clock, method, comes_again):
    async with running_cluster("a") as cluster, trio.open_nursery() as nursery:
        etcd = cluster["a"]
        _, lost, third = [
            await Contender(etcd, method, await etcd.grant(60, lease)).start(nursery) for lease in (1, 2, 3)
        ]
        await etcd.delete(b"job/2")
        if comes_again:
            await Contender(etcd, method, 2).start(nursery)
        await etcd.delete(b"job/1")
        await trio.sleep(0.1)
        assert third.outcome == "granted"
        assert lost.outcome.endswith("waits" if comes_again else "session is expired")
        assert warnings(etcd) == ([EtcdBug.LOST_PLACE] if comes_again or method != "Lock/Lock" else [])
        await etcd.delete(b"job/3")


@both_queues
@pytest.mark.parametrize("creator_leaves", [False, True])
async def test_a_call_that_gives_up_leaves_the_key_to_its_holder(autojump_clock, method, creator_leaves):
    async with running_cluster("a", "b", "c") as cluster, trio.open_nursery() as nursery:
        leader, (behind, _) = await cluster.leader(), await cluster.followers()
        await Contender(leader, method, await leader.grant(60, 1)).start(nursery)
        await leader.grant(60, 2)
        order = (behind, leader) if creator_leaves else (leader, behind)
        calls = {machine: await Contender(machine, method, 2).start(nursery) for machine in order}
        cluster.isolate(behind)
        await leader.delete(b"job/1")
        await cluster.until(lambda: calls[leader].outcome == "granted")
        await calls[behind].give_up()
        cluster.heal()
        await trio.sleep(1)
        assert await leader.value(b"job/2") is not None
        assert warnings(behind) == [EtcdBug.SHARED_KEY]


@both_queues
async def test_a_delete_that_waits_for_a_stalled_disk_spares_the_next_holder(autojump_clock, method):
    async with running_cluster("a") as cluster, trio.open_nursery() as nursery:
        etcd = cluster["a"]
        await cluster.stop("a")
        etcd.syncs_in_thread = True
        await cluster.start("a")
        for lease in (1, 2, 3):
            await etcd.grant(600, lease)
        _, first, retry, other = [
            await Contender(etcd, method, lease).start(nursery) for lease in (1, 2, 2, 3)
        ]
        stalls = [5.5]
        etcd.thread_seconds = lambda: stalls.pop() if stalls else 0.05
        nursery.start_soon(etcd.delete, b"job/1")
        await trio.sleep(0.1)
        await first.give_up()
        await trio.sleep(10)
        assert [retry.outcome, other.outcome].count("granted") == 1
        nursery.cancel_scope.cancel()
