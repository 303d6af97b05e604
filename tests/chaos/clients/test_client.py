"""What an error leaves open: refused, never sent, or nobody knows."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from unittest.mock import AsyncMock, Mock

import attrs
import pytest
import trio

from chaos.clients.client import (
    Address,
    AtLearner,
    CallError,
    Client,
    Failed,
    NotSent,
    Unclear,
    classify,
    opened,
)
from chaos.clients.session import Session
from chaos.history import FAILED, OK, UNKNOWN, Recorder
from chaos.model import (
    Answer,
    Compact,
    Compare,
    Delete,
    Grant,
    KeepAlive,
    KeyValue,
    Lock,
    Put,
    Range,
    Revoke,
    Txn,
    Unlock,
)
from etcdpb import rpc_pb2
from rusd.environment import Environment
from rusd.rpc.grpc import Code, StatusError
from tests.chaos.served import PATIENCE, served, simulated
from tests.support.cluster import running_cluster


@pytest.mark.parametrize(
    ("code", "text", "expected"),
    [
        (Code.INVALID_ARGUMENT, "etcdserver: key is not provided", Failed),
        (Code.NOT_FOUND, "etcdserver: requested lease not found", Failed),
        (Code.OUT_OF_RANGE, "etcdserver: mvcc: required revision has been compacted", Failed),
        (Code.FAILED_PRECONDITION, "etcdserver: not leader", Failed),
        (Code.RESOURCE_EXHAUSTED, "etcdserver: too many requests", Failed),
        (Code.FAILED_PRECONDITION, "etcdserver: rpc not supported for learner", AtLearner),
        (Code.UNAVAILABLE, "etcdserver: rpc not supported for learner", AtLearner),  # etcd 3.4 and 3.5
        # Lock says this, possibly after it has written its key
        (Code.UNKNOWN, "etcdserver: invalid auth token", Unclear),
        # etcd applies a Put that overruns the quota, and then says this
        (Code.RESOURCE_EXHAUSTED, "etcdserver: mvcc: database space exceeded", Unclear),
        (Code.UNAVAILABLE, "etcdserver: request timed out", Unclear),
        (Code.UNAVAILABLE, "etcdserver: leader changed", Unclear),
        (Code.UNAVAILABLE, "etcdserver: server stopped", Unclear),
        (Code.UNAVAILABLE, "the connection is closed", Unclear),
        (Code.DEADLINE_EXCEEDED, "context deadline exceeded", Unclear),
        (Code.CANCELLED, "context canceled", Unclear),
        (Code.UNKNOWN, "anything", Unclear),
        (Code.INTERNAL, "server closed the stream without sending trailers", Unclear),
        # made up on the way, not by etcd
        (
            Code.RESOURCE_EXHAUSTED,
            "stream terminated by RST_STREAM: FLOW_CONTROL_ERROR",
            Unclear,
        ),
        (Code.PERMISSION_DENIED, "stream terminated by RST_STREAM", Unclear),
    ],
)
def test_only_what_etcd_says_instead_of_acting_is_a_refusal(
    code: Code, text: str, expected: type[CallError]
) -> None:
    assert type(classify(StatusError(code, text))) is expected


@asynccontextmanager
async def connected() -> AsyncIterator[tuple[Environment, Client]]:
    """A server and a client of it."""
    async with served() as (environment, address), opened([address], 0, environment) as client:
        yield environment, client


async def test_every_request_is_answered_in_the_models_terms(autojump_clock) -> None:
    async with connected() as (_, client):
        assert await client.send(Put("k", "v")) == Answer(2, results=(None,))
        found = KeyValue("k", "v", 2, 2, 1)
        assert await client.send(Range("k")) == Answer(2, results=((found,),))
        compares = tuple(
            Compare("k", target, relation, operand)
            for target, relation, operand in (
                ("value", "=", "v"),
                ("version", "<", 2),
                ("create", "!=", 1),
                ("mod", ">", 1),
                ("lease", "=", 0),
            )
        )
        txn = Txn(compares, (Put("l", "w"), Delete("k"), Range("a", "z")))
        answer = await client.send(txn)
        assert answer == Answer(3, True, (None, 1, (KeyValue("l", "w", 3, 3, 1),)))
        assert (await client.send(txn)).succeeded is False
        assert (await client.send(Grant(7, 60))).ttl == 60
        assert (await client.send(KeepAlive(7))).ttl == 60
        assert (await client.send(Lock("lock", 7))).key == "lock/7"
        assert (await client.send(Unlock("lock/7"))).revision == 5
        await client.send(Revoke(7))
        assert (await client.send(KeepAlive(7))).ttl == 0
        await client.send(Compact(4))
        with pytest.raises(Failed, match="compacted"):
            await client.send(Compact(4))


async def test_a_refusal_is_certain_and_the_connection_stays(autojump_clock) -> None:
    async with connected() as (_, client):
        with pytest.raises(Failed, match="lease not found"):
            await client.send(Put("k", "v", lease=9))
        assert (await client.send(Put("k", "v"))).revision == 2


async def test_what_was_never_sent_is_certain(autojump_clock) -> None:
    async with opened([Address("127.0.0.1", 1)], 0, simulated()) as client:
        with pytest.raises(NotSent, match="not sent"):
            await client.send(Put("k", "v"))


@pytest.mark.parametrize("hangs_up", [False, True], ids=["deaf", "rude"])
async def test_what_was_sent_and_not_answered_is_unclear(hangs_up: bool, autojump_clock) -> None:
    environment = simulated()
    listener = await environment.transport.listen("127.0.0.1", 0)

    async def peer() -> None:
        while True:
            channel = await listener.accept()
            if hangs_up:
                await trio.sleep(0.1)
                channel.close()

    with trio.fail_after(PATIENCE):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(peer)
            async with opened([Address(*listener.address)], 0, environment) as client:
                for _ in range(2):  # the second time on a new connection
                    with pytest.raises(Unclear):
                        await client.send(Put("k", "v"), timeout=0.2)
            nursery.cancel_scope.cancel()


async def test_a_session_records_how_each_request_ended_and_moves_on(autojump_clock) -> None:
    async with connected() as (environment, client):
        recorder = Recorder(trio.current_time)
        session = Session(3, "test", client, recorder, lambda: 0.0)
        assert await session.do(Put("k", session.unique())) is not None
        assert await session.do(Put("k", session.unique(), lease=9)) is None
        assert session.has_sent
        assert "lease not found" in session.error
        with trio.move_on_after(0) as scope:
            await session.do(Put("k", session.unique()))
        assert scope.cancelled_caught
        async with opened([Address("127.0.0.1", 1), Address("127.0.0.1", 2)], 0, environment) as nowhere:
            lost = Session(4, "test", nowhere, recorder, lambda: 0.0)
            assert await lost.do(Range("k")) is None
            assert nowhere.member == 1
            assert not lost.has_sent
        first, second, third, fourth = recorder.history.operations
        assert [one.outcome for one in (first, second, third, fourth)] == [OK, FAILED, UNKNOWN, FAILED]
        assert first.request == Put("k", "3.1")
        assert first.answer == Answer(2, results=(None,))
        assert first.returned is not None
        assert third.returned is None
        assert "lease not found" in second.error
        assert len({one.id for one in recorder.history.operations}) == 4


@pytest.mark.parametrize("is_balanced", [False, True], ids=["direct", "balanced"])
async def test_a_client_leaves_a_learner(is_balanced: bool, autojump_clock) -> None:
    async with running_cluster("voter") as cluster:
        learner = cluster.add_machine("learner")
        add = rpc_pb2.MemberAddRequest(peerURLs=[learner.peer_url], isLearner=True)
        await cluster["voter"].call("Cluster/MemberAdd", add)
        await cluster.join("learner")
        addresses = [Address("127.0.0.1", machine.port) for machine in (learner, cluster["voter"])]
        transport = cluster.network
        if is_balanced:
            channels = [await transport.connect(one.host, one.port) for one in addresses]
            transport, addresses = Mock(transport, connect=AsyncMock(side_effect=channels)), addresses[:1]
        async with opened(addresses, 0, attrs.evolve(simulated(), transport=transport)) as client:
            if is_balanced:
                with pytest.raises(AtLearner):
                    await client.send(Put("k", "v"))
            else:
                session = Session(1, "test", client, Recorder(trio.current_time), lambda: 0.0)
                assert await session.do(Put("k", "v")) is None
            assert (await client.send(Put("k", "v"))).revision == 2
