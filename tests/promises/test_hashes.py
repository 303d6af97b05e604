"""Equal data gives equal hashes, so a healthy cluster raises no alarm."""

from etcdpb import rpc_pb2
from tests.promises.world import running_world


async def test_a_hash_depends_only_on_its_two_revisions(seed, autojump_clock):
    hashes: dict[tuple[int, int], int] = {}

    async def ask():
        revision = world.random.choice([0, await world.recent_revision()])
        response = await world.member().call("Maintenance/HashKV", rpc_pb2.HashKVRequest(revision=revision))
        assert response.hash_revision == (revision or response.header.revision)
        revisions = response.compact_revision, response.hash_revision
        assert hashes.setdefault(revisions, response.hash) == response.hash, f"two hashes for {revisions}"

    checks = {
        "corrupt_check_time": 0.2,
        "compact_hash_check_time": 0.2,
        "feature_gates": {"CompactHashCheck": True},
    }
    async with running_world(seed, **checks) as world:
        await world.play(6, world.write, world.compact, ask, ask, ask)
        assert len(hashes) > 10
        assert world.steady.sink.events("finished compaction hash check")
        assert not (await world.steady.status()).errors
