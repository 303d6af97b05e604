"""A transaction with thousands of operations is handled in steps, with the same responses as a small one."""

import pytest
import trio

from etcdpb import rpc_pb2
from etcdpb.rpc_pb2 import Compare, TxnRequest
from rusd.rpc.grpc import StatusError
from tests.support.access import READWRITE, add_role, add_user, enable, log_in
from tests.support.cluster import running_cluster
from tests.support.inprocess import running
from tests.support.operations import delete, get, nested, put
from tests.support.requests import nested_txn
from tests.support.work import Work, counted

TXN = "/etcdserverpb.KV/Txn"


def many(make, count=600):
    return [make(b"k%d" % number) for number in range(count)]


class LongestStep(trio.abc.Instrument):
    """Records the largest number of function calls in a single task step."""

    def __init__(self, work: Work) -> None:
        self.calls = 0
        self._work = work

    def after_task_step(self, task) -> None:
        self.calls, self._work.calls = max(self.calls, self._work.calls), 0


@pytest.mark.parametrize(
    "make",
    [
        put,
        *[pytest.param(make, marks=pytest.mark.long) for make in (get, delete, lambda key: nested(put(key)))],
    ],
)
async def test_no_member_handles_all_operations_in_one_time_slice(autojump_clock, make):
    request = TxnRequest(success=many(make, 6000))
    async with running_cluster("a", "b", max_txn_ops=10_000) as cluster:
        with counted() as work:
            trio.lowlevel.add_instrument(longest := LongestStep(work))
            response = await cluster["a"].call("KV/Txn", request)
            await cluster["b"].get(b"k")
        assert len(response.responses) == 6000
        assert longest.calls < 30_000


async def test_the_last_operation_is_checked_like_the_first():
    async with running(max_txn_ops=1000, bcrypt_cost=4) as etcd:
        await add_role(etcd, "role", (READWRITE, b"a", b""), (READWRITE, b"c", b""), (READWRITE, b"k", b"l"))
        await add_user(etcd, "user", roles=("role",))
        await enable(etcd)
        user = await log_in(etcd, "user")
        for request, text in (
            (TxnRequest(success=[*many(put), put(b"k0")]), "duplicate key"),
            (TxnRequest(success=[*many(put), put(b"")]), "key is not provided"),
            (TxnRequest(success=[*many(put), put(b"k", lease=7)]), "lease not found"),
            (TxnRequest(success=many(put, 1001)), "too many operations"),
            (TxnRequest(success=many(put), failure=[nested(put(b"x"))]), "permission denied"),
            (TxnRequest(success=[*many(put), delete(b"k", b"c")]), "permission denied"),
            (TxnRequest(success=[*many(get), get(b"x")]), "permission denied"),
            (TxnRequest(success=many(get), compare=[Compare(key=b"x")]), "permission denied"),
        ):
            assert text in (await etcd.refused("KV/Txn", request, **user))[1]
        assert (await etcd.call("KV/Txn", TxnRequest(success=many(put)), **user)).header.revision == 2
        response = await etcd.call("KV/Txn", TxnRequest(success=many(get)), **user)
        assert [each.response_range.kvs[0].key for each in response.responses] == many(bytes)


async def test_the_quota_and_its_alarm_refuse_only_puts():
    async with running(max_txn_ops=1000, quota_backend_bytes=100_000) as etcd:
        for branch in (many(put), [*many(get), put(b"k")]):
            assert "space exceeded" in (await etcd.refused("KV/Txn", TxnRequest(success=branch)))[1]
        await etcd.call("KV/Txn", TxnRequest(success=many(delete)))


async def test_the_end_of_the_message_is_decoded_like_its_beginning():
    wide = TxnRequest(success=many(put)).SerializeToString()
    async with running(max_txn_ops=1000) as etcd:
        unknown_field = b"\x78\x01"
        assert (
            len(rpc_pb2.TxnResponse.FromString(await etcd.client.unary(TXN, wide + unknown_field)).responses)
            == 600
        )
        for end, text in ((b"\x12\x05", "error unmarshalling"), (nested_txn(201), "nested too deep")):
            with pytest.raises(StatusError, match=text):
                await etcd.client.unary(TXN, wide + end)
