"""Verify the member list."""

from collections.abc import Iterable

from etcdpb import rpc_pb2

from ..admin import Admin
from ..scene import Scene


def entry_of(scene: Scene, member: int, *, is_learner: bool = False) -> rpc_pb2.Member:
    """Return the expected member list entry for a member that has started."""
    one = scene.process(member)
    return rpc_pb2.Member(
        ID=one.id, name=one.name, peerURLs=[one.peer_url], clientURLs=[one.url], isLearner=is_learner
    )


async def examine_members(admin: Admin, added: Iterable[rpc_pb2.Member]) -> None:
    """Check that a voter lists exactly the initial members and those in ``added``."""
    scene = admin.scene
    listed = await admin.get("MemberList", linearizable=True)
    found = {one.ID: _shown(one) for one in listed.members}
    right = {one.ID: _shown(one) for one in (*(entry_of(scene, each) for each in scene.members), *added)}
    for number in sorted(found | right):
        admin.expect(f"the member {number:x}", found.get(number, "none"), right.get(number, "none"))
    admin.expect("the member's own id", listed.header.member_id, scene.id_of(admin.member))


def _shown(member: rpc_pb2.Member) -> str:
    words = (
        "learner" if member.isLearner else "voter",
        member.name,
        *sorted(member.peerURLs),
        *member.clientURLs,
    )
    return " ".join(filter(None, words))
