"""Guarantees of etcd's API that are easy to break.  etcd 3.7.5 breaks most of them."""

from functools import partial

import trio

from etcdpb import rpc_pb2
from rusd.rpc.grpc import StatusError

from ..checkers import known
from ..clients.client import CallError
from ..members.security import PASSWORD, ROOT
from ..model import Compare, Delete, Lock, Range, Revoke, Txn, Unlock
from .admin import DENIED, Admin
from .base import scenario
from .leases import queued
from .limits import NotReached
from .scene import KEYS, ONCE_SECONDS, Scene
from .stored import access
from .votes import MESSAGE_SECONDS


@scenario("a cut-off member is asked only to compare", readers=False)
async def lone_comparison(scene: Scene) -> None:
    """A transaction without operations must be linearizable too."""
    leader, _, lagging = scene.members
    put = partial(scene.put, key=KEYS[0])
    revision = (await scene.insist(leader, put)).revision
    await scene.read(lagging)
    scene.network.isolate(lagging)
    await scene.insist(leader, put)
    scene.reached(await scene.ask(lagging, [Txn((Compare(KEYS[0], "mod", "=", revision),))]))


@scenario("a waiting client loses its place in the queue", members=1, readers=False)
async def lost_place(scene: Scene) -> None:
    """A candidate without a lease must not win, and a recreated key must go to the back of the queue."""
    (member,) = scene.members
    for name, is_campaign in (("election", True), ("lock", False)):
        holder, loser, heir = [Lock(name, await scene.grant(member, 600), is_campaign) for _ in range(3)]
        await scene.once(member, holder)
        async with trio.open_nursery() as nursery:

            async def wait(request: Lock, position: int) -> None:
                nursery.start_soon(scene.do, member, request, ONCE_SECONDS)
                await queued(scene, member, position, request.name)

            await wait(loser, 2)
            await wait(heir, 3)
            await scene.once(member, Revoke(loser.lease) if is_campaign else Delete(loser.key))
            if not is_campaign:
                await wait(loser, 3)
            await scene.once(member, Unlock(holder.key))
            await trio.sleep(2 * MESSAGE_SECONDS)
            await scene.once(member, Delete(heir.key))
        scene.reached(1, name)


@scenario("one of two calls with the same lease gives up", patient=[2], readers=False)
async def shared_key(scene: Scene) -> None:
    """A call that gives up must not delete a key that another call is using to hold the lock."""
    leader, _, lagging = scene.members
    first, shared = [Lock("lock", await scene.grant(leader, 600)) for _ in range(2)]
    await scene.once(leader, first)
    waiting = scene.soon(scene.do, lagging, shared, 60.0)
    await queued(scene, lagging, 2)
    await trio.sleep(MESSAGE_SECONDS)
    scene.network.hold((leader, lagging))
    await scene.once(leader, Unlock(first.key))
    await scene.once(leader, shared)
    waiting.cancel()
    await trio.sleep(MESSAGE_SECONDS)
    scene.network.heal()
    await scene.write(lagging, 2)
    has_key = bool((await scene.insist(leader, lambda: Range(shared.key))).results[0])
    scene.expect(
        "whether the holder still has its key", has_key, True, rule="lock", etcd_bug=known.SHARED_KEY
    )
    scene.reached()


@scenario("a permission is lowered next to a similar one", members=1, flags=access.FLAGS, readers=False)
async def lowered_permission(scene: Scene) -> None:
    """A grant must replace the permission for its range, even if another range starts at the same key."""
    admin = Admin(scene, scene.members[0])
    scene.cleanups.append(partial(access.disable, Admin(scene, admin.member, judges=False)))
    for name in (ROOT, "app"):
        await admin.change("UserAdd", name=name, password=PASSWORD)
        await admin.change("RoleAdd", name=name)
        await admin.change("UserGrantRole", user=name, role=name)
    for kind, end in (("READ", b""), ("READWRITE", b"c"), ("READ", b"c")):
        await admin.change(
            "RoleGrantPermission", name="app", perm={"permType": kind, "key": b"a", "range_end": end}
        )
    await admin.change("AuthEnable")
    token = (await admin.get("Authenticate", name="app", password=PASSWORD)).token
    await admin.get("Range", token, key=b"b")
    for key, bug in ((b"d", ""), (b"b", known.LOWERED_PERMISSION)):
        outcome = await admin.outcome("DeleteRange", token, key=key)
        scene.expect(
            f"a write to {key.decode()} by a read-only user",
            outcome,
            DENIED,
            rule="access",
            etcd_bug=bug,
        )
    scene.reached()


@scenario("a slow client asks for progress, and adds a watch", members=1, readers=False)
async def late_progress(scene: Scene) -> None:
    """A progress notification must not have a lower revision than an event that was sent before it.

    Otherwise a watch that resumes from the notification would receive that event again.
    """
    (member,) = scene.members
    try:
        with scene.client(member) as client, scene.within("no progress notification arrived"):
            async with await client.stream("/etcdserverpb.Watch/Watch") as stream:

                async def watch(key: str) -> int:
                    start = (await scene.insist(member, lambda: scene.put(key=key))).revision
                    create = rpc_pb2.WatchCreateRequest(key=key.encode(), start_revision=start)
                    await stream.send(rpc_pb2.WatchRequest(create_request=create).SerializeToString())
                    return start

                progress = rpc_pb2.WatchRequest(
                    progress_request=rpc_pb2.WatchProgressRequest()
                ).SerializeToString()
                await watch("large")
                for _ in range(60):
                    await scene.insist(member, lambda: scene.put(100_000, key="large"))
                await stream.send(progress)
                await trio.sleep(MESSAGE_SECONDS)
                last = await watch("small")
                await trio.sleep(MESSAGE_SECONDS)
                newest = notified = 0
                while notified < last:
                    payload: bytes | None = None
                    with trio.move_on_after(MESSAGE_SECONDS) as silence:
                        payload = await stream.receive()
                    if silence.cancelled_caught:
                        await stream.send(progress)  # etcd ignores the request while a watch lags
                        continue
                    response = rpc_pb2.WatchResponse.FromString(payload or b"")
                    scene.require(payload and not response.canceled, "the server ended the watch")
                    newest = max([newest, *(event.kv.mod_revision for event in response.events)])
                    if (
                        not response.events
                        and not response.created
                        and (notified := response.header.revision) < newest
                    ):
                        subject = (
                            f"the revision of a progress notification after an event at revision {newest}"
                        )
                        scene.expect(subject, notified, f"at least {newest}", rule="watch")
    except (CallError, StatusError) as error:
        raise NotReached(f"the watch failed with {error}") from error
    scene.reached()


SCENARIOS = (lone_comparison, shared_key, lost_place, lowered_permission, late_progress)
