"""Move a cluster from one :class:`Contents` to the next, and verify its members against each."""

from collections import defaultdict

import attrs
import trio

from etcdpb import rpc_pb2

from ...model import Grant, Request, Revoke
from ..admin import (
    BAD_TARGET,
    COMPACTED,
    CORRUPT,
    DOWNGRADING,
    NO_LEASE,
    NO_MEMBER,
    NO_SPACE,
    NOT_IN_SYNC,
    SERVED,
    Admin,
)
from ..scene import ASK_SECONDS, Scene
from . import access
from .contents import EMPTY, Contents
from .members import examine_members

FLAGS = [*access.FLAGS, "--max-learners=2", "--strict-reconfig-check=false"]
_UNKNOWN_LEASE = 999


class Acknowledged:
    """The state that a cluster has acknowledged.  Create it with :func:`begin`."""

    def __init__(self, scene: Scene, cluster_id: int, older_version: str, *, has_snapshots: bool) -> None:
        self._scene = scene
        self._cluster_id = cluster_id
        self._older_version = older_version
        self._contents = EMPTY
        self._access = access.Access(has_snapshots=has_snapshots)
        self._learners: dict[str, rpc_pb2.Member] = {}
        self._urls: defaultdict[int, str] = defaultdict(scene.spare_url)
        self._compacted = 0
        self._was_downgrading = False

    async def change(self, member: int, new: Contents) -> None:
        """Change the cluster's state to ``new``, sending the requests to ``member``."""
        admin, old = Admin(self._scene, member), self._contents
        for owner, alarm in sorted({*old.alarms} - {*new.alarms}):
            await admin.change("Alarm", action="DEACTIVATE", memberID=owner, alarm=alarm)
        self._contents = attrs.evolve(old, alarms=tuple(one for one in old.alarms if one in new.alarms))
        await self._examine_alarms(admin)
        await self._change_leases(member, old, new)
        if new.compacts:
            self._compacted = await self._scene.write(member)
            await self._scene.compact(member, self._compacted)
        await self._change_learners(admin, old, new)
        if new.is_downgrading != old.is_downgrading:
            action = "ENABLE" if new.is_downgrading else "CANCEL"
            await admin.change("Downgrade", action=action, version=self._older_version)
            self._was_downgrading = True
        await self._access.change(admin, old, new)
        for owner, alarm in sorted({*new.alarms} - {*old.alarms}):
            await admin.change("Alarm", action="ACTIVATE", memberID=owner, alarm=alarm)
        if new.alarms:  # a member must also refuse this entry when it applies it later
            response = await self._scene.do(member, self._scene.put())
            admin.expect("whether a put succeeds during an alarm", response is not None, False)
        self._contents = new

    async def _change_leases(self, member: int, old: Contents, new: Contents) -> None:
        scene = self._scene
        kept = [
            number
            for number, one in old.leases.items()
            if number in new.leases and new.leases[number].ttl == one.ttl
        ]
        before = {key: number for number in kept for key in old.leases[number].keys}
        after = dict.fromkeys(before, 0) | {
            key: number for number, one in new.leases.items() for key in one.keys
        }
        requests: list[Request] = [Revoke(number) for number in old.leases if number not in kept]
        requests += [Grant(number, one.ttl) for number, one in new.leases.items() if number not in kept]
        requests += [
            scene.put(key=key, lease=number) for key, number in sorted(after.items() - before.items())
        ]
        for request in requests:
            await scene.once(member, request)

    async def _change_learners(self, admin: Admin, old: Contents, new: Contents) -> None:
        for name in sorted(old.learners.keys() - new.learners.keys()):
            await admin.change("MemberRemove", ID=self._learners.pop(name).ID)
        for name, numbers in sorted(new.learners.items() - old.learners.items()):
            urls = [self._urls[number] for number in numbers]
            if name in old.learners:
                number = self._learners[name].ID
                await admin.change("MemberUpdate", ID=number, peerURLs=urls)
            else:
                number = (await admin.change("MemberAdd", peerURLs=urls, isLearner=True)).member.ID
            self._learners[name] = rpc_pb2.Member(ID=number, peerURLs=urls, isLearner=True)

    async def examine(self, member: int, after: str) -> None:
        """Verify ``member`` against this state.  ``after`` is for messages, such as "after a restart"."""
        admin, contents = Admin(self._scene, member, after), self._contents
        await self._access.enter(admin, contents)
        await examine_members(admin, self._learners.values())
        await self._examine_alarms(admin)
        await self._examine_status(admin)
        leases = (await admin.get("LeaseLeases")).leases
        admin.expect("the leases", sorted(one.ID for one in leases), sorted(contents.leases))
        for revision, right in ((self._compacted - 1, COMPACTED), (self._compacted, SERVED)):
            outcome = await admin.outcome("Range", key=b"b", revision=revision)
            admin.expect(f"a read of revision {revision}", outcome, right)
        await self._access.examine(admin, contents)
        for other in self._scene.others(member):  # because an election needs a login at each member
            await self._access.enter(Admin(self._scene, other), self._contents)

    async def examine_as_leader(self, member: int, after: str) -> None:
        """Make ``member`` the leader after :meth:`examine`, and verify what only a leader can report."""
        await self._scene.elect(member)
        admin = Admin(self._scene, member, f"as the leader {after}")
        await self._examine_alarms(admin)
        for learner in self._learners.values():  # this shows whether Raft knows it too
            if await admin.outcome("MemberPromote", ID=learner.ID) == NO_MEMBER:
                admin.expect(f"the promotion of the learner {learner.ID:x}", NO_MEMBER, NOT_IN_SYNC)
        for number, lease in self._contents.leases.items():
            response = await admin.get("LeaseTimeToLive", ID=number, keys=True)
            keys = sorted(key.decode(errors="replace") for key in response.keys)
            admin.expect(f"the TTL of lease {number}", response.grantedTTL, lease.ttl)
            admin.expect(f"the keys of lease {number}", keys, sorted(lease.keys))
            if abs(response.TTL - lease.ttl) > lease.ttl / 2:
                admin.expect(f"the remaining TTL of lease {number}", response.TTL, f"about {lease.ttl}")

    async def _examine_alarms(self, admin: Admin) -> None:
        found = [
            (one.memberID, rpc_pb2.AlarmType.Name(one.alarm)) for one in (await admin.get("Alarm")).alarms
        ]
        admin.expect("the alarms", sorted(found), sorted(self._contents.alarms))
        # A member checks alarms before the lease, so this put reveals them without changing a key.
        outcome = await admin.outcome("Put", key=b"b", lease=_UNKNOWN_LEASE)
        right = CORRUPT if self._contents.is_corrupt else NO_SPACE if self._contents.alarms else NO_LEASE
        admin.expect("a put with an unknown lease", outcome, right)

    async def _examine_status(self, admin: Admin) -> None:
        status, is_downgrading = await admin.get("Status"), self._contents.is_downgrading
        admin.expect("the cluster id", status.header.cluster_id, self._cluster_id)
        target = status.downgradeInfo.targetVersion if status.downgradeInfo.enabled else "none"
        admin.expect("the downgrade", target, self._older_version if is_downgrading else "none")
        # This shows the cluster version, which a downgrade may have lowered.
        outcome = await admin.outcome("Downgrade", action="VALIDATE", version=self._older_version)
        if outcome != BAD_TARGET or not self._was_downgrading:
            admin.expect("the validation of a downgrade", outcome, DOWNGRADING if is_downgrading else SERVED)


async def begin(scene: Scene, *, has_snapshots: bool = False) -> Acknowledged:
    """Wait until a new cluster has agreed on its version, and return an object that tracks its state."""
    admin = Admin(scene, scene.members[0], judges=False)
    status = await admin.get("Status")
    major, minor, *_ = status.version.split(".")
    older = f"{major}.{int(minor) - 1}.0"
    with scene.within("the cluster did not agree on its version"):
        while await admin.outcome("Downgrade", action="VALIDATE", version=older) != SERVED:
            await trio.sleep(ASK_SECONDS)

    async def allow_writes() -> None:
        await access.disable(admin)
        for one in (await admin.get("Alarm")).alarms:
            await admin.change("Alarm", action="DEACTIVATE", memberID=one.memberID, alarm=one.alarm)

    scene.cleanups.append(allow_writes)
    return Acknowledged(scene, status.header.cluster_id, older, has_snapshots=has_snapshots)
