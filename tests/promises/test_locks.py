"""At most one lease holds a lock, or leads an election."""

import pytest
import trio

from etcdpb import rpc_pb2, v3election_pb2, v3lock_pb2
from tests.promises.world import running_world


@pytest.mark.parametrize(
    ("method", "kind"),
    [("Lock/Lock", v3lock_pb2.LockRequest), ("Election/Campaign", v3election_pb2.CampaignRequest)],
)
async def test_a_call_succeeds_only_with_the_oldest_key_which_stays_until_it_is_released(
    seed, autojump_clock, method, kind
):
    grants = []  # the key, and the revisions before and after the call
    releases = set()  # the revisions at which a client has deleted a key

    def now():
        return world.steady.state.store.current_revision

    async def contend():
        lease, began = world.random.choice(leases), now()
        with trio.move_on_after(world.random.choice([0.05, 0.3, 3])):
            await world.member().call(method, kind(name=b"job", lease=lease))
            grants.append((b"job/%x" % lease, began, now()))

    async def release():
        await world.pause(0.4)
        with trio.CancelScope(shield=True):
            if world.random.random() < 0.2:
                lease = world.random.choice(leases)
                response = await world.steady.call("Lease/LeaseRevoke", rpc_pb2.LeaseRevokeRequest(ID=lease))
                await world.steady.grant(600, lease)
            else:
                response = await world.steady.call(
                    "Lock/Unlock", v3lock_pb2.UnlockRequest(key=await oldest(0))
                )
            releases.add(response.header.revision)

    async def oldest(revision):
        kvs = (await world.steady.get(b"job/", b"job0", revision=revision)).kvs
        return min(kvs, key=lambda kv: kv.create_revision).key if kvs else b""

    async with running_world(seed) as world:
        leases = [await world.steady.grant(600) for _ in range(3)]
        await world.play(6, release, *[contend] * 7)
        last = now()
        first = {revision: await oldest(revision) for revision in range(1, last + 1)}

    def lasts(key, since):
        end = next((revision for revision in range(since, last + 1) if first[revision] != key), None)
        return end is None or end in releases

    assert grants
    for key, began, ended in grants:
        held = [revision for revision in range(began, ended + 1) if first[revision] == key]
        assert held, f"{key} was granted between the revisions {began} and {ended}, but was never the oldest"
        assert any(lasts(key, since) for since in held), f"{key} was taken from its holder after {held}"
