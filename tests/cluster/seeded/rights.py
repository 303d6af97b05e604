"""An administrator who toggles access control and changes permissions, and a user who tests them.

The oracle: a fresh login works at every member.  A permission that was never revoked is never denied, and no
call that starts after a revocation can use it.  A running watch keeps running.
"""

import math
from collections import defaultdict
from collections.abc import Hashable, Sequence
from contextlib import suppress

import attrs
import trio
from google.protobuf.message import Message

from etcdpb import auth_pb2, rpc_pb2
from rusd.rpc.grpc import StatusError
from tests.cluster.seeded.world import NO_LOGIN, PASSWORD, World, log_in, metadata, send
from tests.support.access import READ, READWRITE, WRITE, add_role, add_user
from tests.support.cluster import Machine

KEYS = (b"r/a", b"r/b", b"r/c")
ALL = (b"r/", b"r0")
RANGES = (ALL, (b"r/a", b""), (b"r/a", b"r/c"), (b"r/a", b"r/d"))
KINDS = (None, None, READ, READ, WRITE, READWRITE, READWRITE)
WATCHED = b"r/watched"
ENABLED, HAS_ROLE = "enabled", "has the role"
DENIED = "permission denied"
REFUSALS = (*NO_LOGIN, "rpc not supported for learner")
ALREADY_DONE = ("permission is not granted to the role", "role is not granted to the user")


@attrs.define
class Change:
    """A call that changes a setting to ``value``.

    Without a response, it may take effect at any time later.
    """

    value: object
    began: float
    ended: float = math.inf


class Settings:
    """The values that each setting may have had at any time.  A setting is None until it is changed."""

    def __init__(self) -> None:
        self.changes: defaultdict[Hashable, list[Change]] = defaultdict(lambda: [Change(None, -2, -1)])

    def possible(self, setting: Hashable, began: float, ended: float) -> set[object]:
        changes = self.changes[setting]
        latest_start = max(change.began for change in changes if change.ended < began)
        return {change.value for change in changes if change.began <= ended and change.ended > latest_start}

    def allowed(self, key: bytes, kind: object, began: float, ended: float) -> set[bool]:
        """Return whether the user had this kind of access to ``key`` in the interval: True, False or both."""
        covering = [(start, end) for start, end in RANGES if key == start or start <= key < end]
        gives = [
            {value in (kind, READWRITE) for value in self.possible(one, began, ended)} for one in covering
        ]
        has_role = {bool(value) for value in self.possible(HAS_ROLE, began, ended)}
        if has_role == {True} and {True} in gives:
            return {True}
        return {False} if has_role == {False} or all(one == {False} for one in gives) else {True, False}

    def was_enabled(self, began: float, ended: float) -> bool:
        """Return whether access control was certainly enabled during the whole interval."""
        return self.possible(ENABLED, began, ended) == {True}

    def was_disabled_between(self, began: float, ended: float) -> bool:
        """Return whether access control was certainly switched off within the interval."""
        return any(not one.value and began < one.began and one.ended < ended for one in self.changes[ENABLED])


class PermissionWorkload:
    def __init__(self, world: World) -> None:
        self._world = world
        self._random = world.random
        self._settings = Settings()
        self._tokens: list[tuple[str, float]] = []  # with the time at which each was received
        self._watches: dict[Machine, int] = {}  # the last revision received at each member

    async def prepare(self) -> None:
        """Create the users, and give "alice" all permissions.  Call this before the first fault."""
        machine = self._world.members[0]
        await add_role(machine, "app")
        await add_user(machine, "root", PASSWORD, ("root",))
        await add_user(machine, "alice", PASSWORD)
        await self._set_role(True)
        for key_range in self._random.sample(RANGES, len(RANGES)):
            await self._set_permission(key_range, READWRITE)
        await self._switch(self._random.random() < 0.7)

    async def use(self) -> None:
        """Change the permissions and test them, until cancelled."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._administer)
            for _ in range(2):
                nursery.start_soon(self._test_permissions)

    async def use_closely(self, changes: int) -> None:
        """Change permissions, and test them continuously while each change is in progress."""

        async def keep_trying() -> None:
            async with trio.open_nursery() as calls:
                while True:
                    calls.start_soon(self._try_a_key, await self._world.any_member(), *self._tokens[-1])
                    await self._world.pause(0.008)

        # With more, another range would usually grant the same access.
        ranges = self._random.sample(RANGES, 2)
        for key_range in RANGES:
            if key_range not in ranges:
                await self._set_permission(key_range, None)
        await self._switch(True)
        await self._try_a_fresh_login(self._world.members[0], [])
        for _ in range(changes):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(keep_trying)
                await self._set_permission(self._random.choice(ranges), self._random.choice(KINDS[1:]))
                nursery.cancel_scope.cancel()

    # -- the administrator ------------------------------------------------------------

    async def _administer(self) -> None:
        chance = self._random
        while True:
            await self._world.pause(chance.choice((0.05, 1.0)))
            draw = chance.random()
            if draw < 0.15:
                await self._switch(False)
            if draw < 0.3:
                await self._world.pause(chance.choice((0.0, 0.5)))
                await self._switch(True)
            elif draw < 0.4:
                await self._set_role(chance.random() < 0.7)
            else:
                kind = chance.choice(KINDS)
                await self._set_permission(chance.choice(RANGES), kind)

    async def _switch(self, on: bool) -> None:
        if on:
            await self._change(ENABLED, True, "AuthEnable", rpc_pb2.AuthEnableRequest())
        else:
            await self._change(ENABLED, False, "AuthDisable", rpc_pb2.AuthDisableRequest())

    async def _set_role(self, has_role: bool) -> None:
        if has_role:
            grant = rpc_pb2.AuthUserGrantRoleRequest(user="alice", role="app")
            await self._change(HAS_ROLE, True, "UserGrantRole", grant)
        else:
            revoke = rpc_pb2.AuthUserRevokeRoleRequest(name="alice", role="app")
            await self._change(HAS_ROLE, False, "UserRevokeRole", revoke)

    async def _set_permission(self, key_range: tuple[bytes, bytes], kind: object) -> None:
        key, end = key_range
        if kind is None:
            revoke = rpc_pb2.AuthRoleRevokePermissionRequest(role="app", key=key, range_end=end)
            await self._change(key_range, None, "RoleRevokePermission", revoke)
        else:
            permission = auth_pb2.Permission(permType=kind, key=key, range_end=end)
            grant = rpc_pb2.AuthRoleGrantPermissionRequest(name="app", perm=permission)
            await self._change(key_range, kind, "RoleGrantPermission", grant)

    async def _change(self, setting: Hashable, value: object, method: str, request: Message) -> None:
        world = self._world
        machine = await world.any_member()
        change = Change(value, world.now())
        self._settings.changes[setting].append(change)
        world.log(f"{setting} = {value}, through {machine.name}")
        try:
            await world.root.call(machine, f"Auth/{method}", request)
        except StatusError as error:
            world.log(f"  {setting}: {error.message}")
            if error.message.endswith(REFUSALS):
                self._settings.changes[setting].pop()
            if not error.message.endswith(ALREADY_DONE):
                return
        change.ended = world.now()

    # -- the user ---------------------------------------------------------------------

    async def _test_permissions(self) -> None:
        chance = self._random
        while True:
            await self._world.pause(chance.choice((0.02, 0.5)))
            machine, draw = await self._world.any_member(), chance.random()
            if draw < 0.1 or not self._tokens:
                with suppress(StatusError):
                    await self._try_a_fresh_login(machine, [machine])
            elif draw < 0.2:
                await self._try_to_remove_a_member(machine)
            else:
                token = self._tokens[-1] if draw < 0.9 else chance.choice([*self._tokens[-4:], ("", 0.0)])
                await self._try_a_key(machine, *token)

    async def _try_a_key(self, machine: Machine, token: str, received: float) -> None:
        world, settings = self._world, self._settings
        key, kind, began = self._random.choice(KEYS), self._random.choice((READ, WRITE)), world.now()
        call = (
            ("KV/Range", rpc_pb2.RangeRequest(key=key))
            if kind == READ
            else ("KV/Put", rpc_pb2.PutRequest(key=key))
        )
        what = f"{call[0]} of {key!r} at {machine.name}, since {began:.3f}"
        try:
            await send(machine, *call, token)
        except StatusError as error:
            if error.message.endswith(DENIED):
                allowed = settings.allowed(key, kind, began, world.now())
                assert False in allowed, f"a permission that was never revoked is denied: {what}"
            elif error.message.endswith(NO_LOGIN) and (token, received) == self._tokens[-1]:
                with suppress(StatusError):
                    await self._try_a_fresh_login(machine, [machine])
            return
        if settings.was_enabled(began, world.now()):
            assert token, f"a call without a login succeeds: {what}"
            assert not settings.was_disabled_between(received, began), f"an invalidated token works: {what}"
            assert True in settings.allowed(key, kind, began, world.now()), (
                f"a revoked permission still works: {what}"
            )

    async def _try_to_remove_a_member(self, machine: Machine) -> None:
        """Try to remove a member that doesn't exist.  Only an administrator may be told that it doesn't."""
        began = self._world.now()
        token = self._random.choice(("", self._tokens[-1][0]))
        try:
            await send(machine, "Cluster/MemberRemove", rpc_pb2.MemberRemoveRequest(ID=1), token)
        except StatusError as error:
            is_obeyed = error.message.endswith("member not found")
            is_guarded = self._settings.was_enabled(began, self._world.now())
            assert not (is_obeyed and is_guarded), f"{machine.name} lets a non-administrator remove members"

    async def _try_a_fresh_login(self, machine: Machine, users: Sequence[Machine]) -> None:
        """Log in at ``machine``, and use the token at ``users`` right away.  Raises :class:`StatusError`."""
        world, server, began = self._world, machine.server, self._world.now()
        token = await log_in(machine, "alice")
        self._tokens.append((token, world.now()))
        for user in users:
            try:
                await send(user, "KV/Range", rpc_pb2.RangeRequest(key=KEYS[0]), token)
            except StatusError as error:
                # After a second, the token may have expired, or the member may have received a snapshot.
                is_fresh = machine.server is server and world.now() - began < 1
                if is_fresh and token and self._settings.was_enabled(began, world.now()):
                    is_refused = error.message.endswith("invalid auth token")
                    assert not is_refused, f"{user.name} rejects a token that {machine.name} just issued"

    # -- watches, and the end of the faults ---------------------------------------------

    async def watch(self) -> None:
        """Keep the user's watches open at random members, until cancelled."""
        async with trio.open_nursery() as nursery:
            while True:
                machine = await self._world.any_member()
                if machine not in self._watches:
                    self._watches[machine] = 0
                    nursery.start_soon(self._watch_at, machine, self._tokens[-1][0] if self._tokens else "")
                await trio.sleep(1)

    async def _watch_at(self, machine: Machine, token: str) -> None:
        create = rpc_pb2.WatchRequest(
            create_request=rpc_pb2.WatchCreateRequest(key=WATCHED, start_revision=1)
        )
        server, confirmed_at = machine.server, math.inf
        with suppress(StatusError):
            if machine.client is not None:
                async with machine.open("Watch/Watch", metadata=metadata(token)) as stream:
                    await stream.send(create)
                    while (response := await stream.receive()) is not None and not response.canceled:
                        if response.created:  # until its member has caught up, a watch can be refused later
                            await self._world.root.call(
                                machine, "KV/Range", rpc_pb2.RangeRequest(key=WATCHED)
                            )
                            confirmed_at = trio.current_time()
                        self._watches[machine] = response.events[-1].kv.mod_revision if response.events else 1
        del self._watches[machine]
        is_running = trio.current_time() > confirmed_at + 0.5  # until then, a refusal may be in flight
        await trio.sleep(0.1)
        is_same_server = machine.client is not None and machine.server is server
        assert not (is_running and is_same_server), f"{machine.name} cancelled a running watch"

    async def check(self, majority: Sequence[Machine]) -> None:
        """Check the logins and the watches at these members, whose faults must be over."""
        world = self._world

        async def logins_work() -> bool:
            for machine in majority:
                await self._try_a_fresh_login(machine, majority)
            return True

        async def write() -> bool:
            nonlocal revision
            revision = (
                await world.root.call(majority[0], "KV/Put", rpc_pb2.PutRequest(key=WATCHED))
            ).header.revision
            return True

        async def watches_have_it() -> bool:
            return all(self._watches.get(machine, revision) >= revision for machine in majority)

        revision = 0
        await world.eventually("each member issues tokens", logins_work)
        await world.eventually("the watched key is written", write)
        await world.eventually("running watches get their events", watches_have_it)
