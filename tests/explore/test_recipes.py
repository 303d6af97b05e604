"""The recipes in examples/recipes keep their guarantees in every order of calls, and with every fault."""

import gc
from importlib import import_module
from pathlib import Path

import pytest
import trio

from etcdpb import rpc_grpc, rpc_pb2
from rusd.explore import FAULTS, run_test

purerpc = pytest.importorskip("purerpc")
pytestmark = pytest.mark.filterwarnings("ignore::ResourceWarning")  # purerpc leaves its streams open


@pytest.fixture
def recipe(monkeypatch):
    monkeypatch.syspath_prepend(Path(__file__).parents[2] / "examples" / "recipes")
    yield import_module
    gc.collect()  # while the warnings are ignored


@pytest.fixture(params=[12, pytest.param(300, marks=pytest.mark.long)])
def options(request):
    return {"runs": request.param, "async_library": "trio"}


@pytest.mark.full
def test_a_fenced_lock_loses_no_increment(recipe, options):
    fenced_lock, session = recipe("fenced_lock"), recipe("session")

    async def increment(address):
        async with (
            purerpc.insecure_channel(address.host, address.port) as channel,
            session.open_session(channel) as lease,
        ):
            key = await fenced_lock.lock(channel, b"lock", lease)
            found = await rpc_grpc.KVStub(channel).Range(rpc_pb2.RangeRequest(key=b"n"))
            return await fenced_lock.write(channel, key, b"n", b"%d" % (int(found.kvs[0].value) + 1))

    def test(etcd):
        etcd.put("n", "0")
        run = etcd.explore(increment, increment, **options)
        written = list(run.results.values()).count(True)
        assert written <= int(etcd.get("n")) <= written + len(run.gave_up)

    run_test(test, remember=False)


@pytest.mark.full
def test_every_candidate_in_an_election_gets_its_turn(recipe, options):
    leader_election = recipe("leader_election")

    async def candidate(address):
        await leader_election.work(address.host, address.port, "worker")

    def test(etcd):
        etcd.explore(candidate, candidate, **options)
        etcd.advance(60)
        assert not etcd.items("elections/")

    run_test(test, remember=False)


@pytest.mark.full
def test_the_rate_limit_allows_no_more_than_its_slots(recipe, options):
    rate_limit = recipe("rate_limit")

    async def send_twice(address):
        async with purerpc.insecure_channel(address.host, address.port) as channel:
            return [await rate_limit.allow(channel, "ann") for _ in range(2)].count(True)

    def test(etcd):
        run = etcd.explore(send_twice, send_twice, faults="lost,applied,late", **options)
        assert sum(run.results.values()) <= rate_limit.REQUESTS

    run_test(test, remember=False)


@pytest.mark.long
@pytest.mark.parametrize("faults", ["lost", None])
def test_a_job_is_done_as_long_as_one_worker_survives(recipe, faults):
    work_queue = recipe("work_queue")

    async def worker(address):
        await work_queue.work(address.host, address.port, "worker")

    def test(etcd):
        etcd.put("queue/jobs/1", "job")
        run = etcd.explore(worker, worker, faults=faults, async_library="trio")
        assert "".join(run.output.values()).count("finished:") <= 1
        assert len(run.gave_up) == 2 or not etcd.items("queue/jobs/"), "A worker exited, and a job is left"

    run_test(test, remember=False)


@pytest.mark.full
def test_a_follower_ends_up_with_the_servers_keys(recipe, options):
    follow = recipe("follow")
    # After an outage, it takes ten seconds to give up its connection.
    faults = [fault for fault in FAULTS if fault != "outage" or options["runs"] > 12]

    async def write(address):
        async with purerpc.insecure_channel(address.host, address.port) as channel:
            kv = rpc_grpc.KVStub(channel)
            with trio.fail_after(10):  # purerpc doesn't report a broken connection
                await kv.Put(rpc_pb2.PutRequest(key=b"config/new", value=b"1"))
                await kv.DeleteRange(rpc_pb2.DeleteRangeRequest(key=b"config/old"))

    def test(etcd):
        copies = []

        async def follower(address):
            await follow.follow(
                address.host, address.port, b"config/", lambda keys: copies.append(dict(keys))
            )

        etcd.put("config/old", "1")
        etcd.explore(write, services=[follower], faults=faults, **options)
        assert copies[-1] == dict(etcd.items("config/"))

    run_test(test, remember=False)
