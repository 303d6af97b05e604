"""A Txn is refused exactly when it reaches an open-ended delete, then a put that keeps a deleted key."""

import itertools
import random

import pytest

from etcdpb.rpc_pb2 import Compare, RequestOp, TxnRequest, TxnResponse
from rusd.rpc.grpc import StatusError
from rusd.store.mvcc.nesting import parse
from rusd.store.mvcc.requests import FORMAT_1_DEPTH
from tests.support.access import READ, WRITE, add_role, add_user, enable, log_in
from tests.support.cluster import running_cluster
from tests.support.inprocess import running
from tests.support.operations import delete, get, put

FLAGS = [b"a%d" % number for number in range(4)]
KEYS = [b"k%02d" % number for number in range(60)]
NOT_FOUND = "etcdserver: key not found"
WIPE, KEEP = delete(b"k", b"\0"), put(b"k00", ignore_value=True)


def if_set(flag: bytes, success=(), failure=()) -> RequestOp:
    compare = Compare(key=flag, target=Compare.VALUE, value=b"set")
    return RequestOp(request_txn=TxnRequest(compare=[compare], success=success, failure=failure))


def generated(chance: random.Random, unused: list[bytes], depth: int) -> list[RequestOp]:
    branch = []
    for kind in chance.choices(
        ["txn", "delete", "keep", "put", "get"], [6, 1, 2, 1, 1], k=chance.randrange(5)
    ):
        if kind == "txn" and depth:
            branches = [generated(chance, unused, depth - 1) for _ in range(2)]
            branch.append(if_set(chance.choice(FLAGS), *branches))
        elif kind == "delete":
            branch.append(delete(chance.choice(KEYS), b"\0"))
        elif kind == "keep" and unused:
            branch.append(put(unused.pop(), ignore_value=True))
        elif kind == "put" and unused:
            branch.append(put(unused.pop(), value=b"new"))
        else:
            branch.append(get(b"a"))
    return branch


def model(branch, flags: dict[bytes, bytes], data: dict[bytes, bytes]) -> list:
    """Change ``data``, and return the shape of the response.  Raises KeyError if there is nothing to keep."""
    shape = []
    for op in branch:
        if op.HasField("request_txn"):
            txn = op.request_txn
            succeeded = flags[txn.compare[0].key] == b"set"
            shape.append((succeeded, model(txn.success if succeeded else txn.failure, flags, data)))
            continue
        shape.append(op.WhichOneof("request").removeprefix("request_"))
        if op.HasField("request_put"):
            key = op.request_put.key
            data[key] = data[key] if op.request_put.ignore_value else op.request_put.value
        elif op.HasField("request_delete_range"):
            for key in [key for key in data if key >= op.request_delete_range.key]:
                del data[key]
    return shape


def shape_of(answer: TxnResponse) -> list:
    return [
        (op.response_txn.succeeded, shape_of(op.response_txn))
        if op.HasField("response_txn")
        else op.WhichOneof("response").removeprefix("response_")
        for op in answer.responses
    ]


@pytest.mark.parametrize("count", [100, pytest.param(5000, marks=pytest.mark.long)])
async def test_generated_transactions_match_a_simple_model(count):
    """In half of them, the compared keys change between the member's prediction and the Txn's entry."""
    outcomes = set()
    async with running(seconds=1000) as etcd:
        for seed in range(count):
            chance = random.Random(seed)
            request = TxnRequest(
                success=generated(chance, chance.sample(KEYS, len(KEYS)), chance.randrange(5))
            )
            flags = {flag: chance.choice([b"set", b""]) for flag in FLAGS}
            before = dict.fromkeys(KEYS, b"old")
            set_flags = TxnRequest(success=[put(flag, value=value) for flag, value in flags.items()])
            await etcd.call("KV/Txn", TxnRequest(success=[put(key, value=b"old") for key in KEYS]))
            if seed % 2:
                await etcd.call("KV/Txn", set_flags)
            else:
                propose_before_the_next(etcd, set_flags)
            try:
                actual = shape_of(await etcd.call("KV/Txn", request))
            except StatusError as error:
                actual = error.message
            data = dict(before)
            try:
                expected = model(request.success, flags, data)
            except KeyError:
                expected, data = NOT_FOUND, before
            assert actual == expected, seed
            assert {kv.key: kv.value for kv in (await etcd.get(b"k", b"l")).kvs} == data, seed
            outcomes.add(expected == NOT_FOUND)
    assert outcomes == {False, True}


def propose_before_the_next(etcd, request: TxnRequest) -> None:
    """Put ``request`` into the log just before the server's next proposal."""
    replica = etcd.server.components.replication.replica

    def propose(kind, *arguments, **options):
        del replica.propose
        replica.propose(kind, request, lambda _result, _error: None)
        replica.propose(kind, *arguments, **options)

    replica.propose = propose


async def test_the_guards_do_not_count_towards_the_limits():
    flag = b"a" * 1000
    request = TxnRequest(success=[*[if_set(flag + b"%d" % number, [WIPE]) for number in range(6)], KEEP])
    async with running(max_request_bytes=request.ByteSize() + 20, max_txn_ops=8) as etcd:
        await etcd.put(b"k00", b"old")
        await etcd.call("KV/Txn", request)
        await etcd.put(flag + b"5", b"set")
        assert (await etcd.refused("KV/Txn", request))[1] == NOT_FOUND
        request.success[-1].request_put.key += bytes(20)
        assert (await etcd.refused("KV/Txn", request))[1] == "etcdserver: request is too large"


async def test_the_guards_need_no_newer_format_and_no_other_permission(autojump_clock):
    keep = put(b"k00", ignore_value=True, prev_kv=True)
    request = TxnRequest(success=[if_set(b"a", [WIPE]), if_set(b"a", failure=[keep])])
    for _ in range(FORMAT_1_DEPTH - 1):
        outer = TxnRequest(compare=[Compare(key=b"a0")])
        outer.success.add().request_txn.CopyFrom(request)
        request = outer
    async with running_cluster("a", "b", "c", bcrypt_cost=4, max_txn_ops=200) as cluster:
        await cluster.stop((await cluster.followers())[0].name)  # so the members can't agree on a new format
        (member,) = await cluster.followers()
        await member.put(b"k00", b"old")
        await add_role(member, "role", (READ, b"a", b"a1"), (READ, b"k00", b""), (WRITE, b"k", b"\0"))
        await add_user(member, "user", roles=("role",))
        await enable(member)
        user = await log_in(member, "user")
        response = await member.client.unary("/etcdserverpb.KV/Txn", request.SerializeToString(), **user)
        assert parse(TxnResponse, response).succeeded


async def test_a_valid_transaction_succeeds_while_another_client_toggles_the_compared_key():
    # Each attempt has a guard, because one of the two branches with a delete is never predicted.
    request = TxnRequest(
        success=[
            if_set(b"a", [delete(b"z", b"\0")], [delete(b"y", b"\0")]),
            if_set(b"b", [put(b"z", ignore_value=True)]),
        ]
    )

    values = itertools.islice(itertools.cycle([b"set", b""]), 100)  # one for each attempt

    def toggle_and_propose(kind, *arguments, **options):
        propose(kind, TxnRequest(success=[put(b"a", value=next(values))]), lambda _result, _error: None)
        propose(kind, *arguments, **options)

    async with running() as etcd:
        replica = etcd.server.components.replication.replica
        propose, replica.propose = replica.propose, toggle_and_propose
        await etcd.call("KV/Txn", request)
