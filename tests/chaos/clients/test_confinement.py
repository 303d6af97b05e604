"""A confined client can neither see nor change other clients' data, whatever it asks for."""

import random
from contextlib import suppress

import pytest
import trio

from chaos.clients.client import Failed, opened
from chaos.clients.confinement import OUTSIDE, Confinement, TrespassError
from chaos.clients.session import Session
from chaos.history import Recorder, to_line
from chaos.model import (
    WHOLE,
    Allow,
    Compact,
    Compare,
    Delete,
    Grant,
    KeepAlive,
    Lock,
    Put,
    Range,
    Revoke,
    Txn,
    Unlock,
)
from chaos.workloads import WORKLOADS
from etcdpb import kv_pb2, rpc_pb2
from tests.chaos.served import served

LEASE = 1_000_001  # the first lease id of an unconfined workload


async def ask_for_everything(session: Session, _rng: random.Random) -> None:
    for key, end in ((WHOLE, WHOLE), ("", WHOLE), ("", "\U0010ffff"), ("register/a", ""), ("../", "z")):
        both = (Range(key, end), Delete(key, end))
        for request in (*both, Txn((), both), Txn((Compare(key, "version", ">", 0),), (), both), Unlock(key)):
            answer = await session.do(request)
            assert answer is not None
            assert not any(answer.results)
    await session.watcher().run()


@pytest.mark.parametrize("play", [ask_for_everything, *(one.play for one in WORKLOADS.values())])
async def test_no_workload_reads_or_changes_other_keys(play, autojump_clock) -> None:
    confinement, recorder = Confinement("app/"), Recorder(trio.current_time)
    stem = confinement.prefix[:-1]
    async with served() as (environment, address), opened([address], 0, environment) as owner:
        await owner.send(Grant(LEASE, 1000))
        for key in ("\0", "register/a", "swap/a", "lock/1", "app/secret", stem, f"{stem}0", "zsecret"):
            await owner.send(Put(key, "secret", LEASE))
        (before,) = (await owner.send(Range(WHOLE, WHOLE))).results
        with trio.move_on_after(8), suppress(*[TrespassError] * (play is WORKLOADS["rights"].play)):
            async with opened([address], 0, environment, confinement=confinement) as client:
                await play(Session(1, "test", client, recorder, lambda: 0.2), random.Random(1))
        await owner.send(Delete(confinement.prefix, f"{stem}0"))
        assert (await owner.send(Range(WHOLE, WHOLE))).results == (before,)
    assert any(one.answer for one in recorder.history.operations)
    recorded = "".join(map(to_line, recorder.history.records))
    assert "secret" not in recorded
    assert OUTSIDE.decode() not in recorded


async def test_other_leases_and_the_whole_cluster_are_out_of_reach(autojump_clock) -> None:
    confinement = Confinement("")
    taken = confinement.first_lease
    async with (
        served() as (environment, address),
        opened([address], 0, environment) as owner,
        opened([address], 0, environment, confinement=confinement) as client,
    ):
        await owner.send(Grant(taken, 100))
        with pytest.raises(Failed, match="already exists"):
            await client.send(Grant(taken, 100))
        leased = (Revoke(taken), KeepAlive(taken), Txn((), (), (Put("a", "", taken),)), Lock("a", taken))
        for request in (*leased, Lock("a", 0), Grant(0, 5), Grant(7, 5), Compact(1), Allow("root", "a")):
            with pytest.raises(TrespassError):
                await client.send(request)
        with pytest.raises(TrespassError):
            await client.stream("/etcdserverpb.Maintenance/Snapshot")
        with pytest.raises(TrespassError, match="ignore_lease"):
            await client.call(
                "/etcdserverpb.KV/Put", rpc_pb2.PutRequest(ignore_lease=True), rpc_pb2.PutResponse
            )


def test_a_key_outside_the_prefix_from_a_faulty_server_is_hidden() -> None:
    response = rpc_pb2.RangeResponse(kvs=[kv_pb2.KeyValue(key=b"secret", value=b"secret")])
    Confinement("").leave(response)
    assert list(response.kvs) == [kv_pb2.KeyValue(key=OUTSIDE)]
