"""Users, roles, permissions and logins."""

from etcdpb import auth_pb2

from ...checkers.known import OLD_TOKEN
from ...members.security import PASSWORD, ROOT
from ...model import WHOLE, prefix_end
from ..admin import BAD_LOGIN, BAD_TOKEN, CORRUPT, DENIED, NO_PASSWORD, NO_USER, NOT_ENABLED, SERVED, Admin
from .contents import Contents, StoredUser

FLAGS = ["--auth-token=simple", "--auth-token-ttl=300", "--bcrypt-cost=4"]
_TRIED_KEYS = {"a/": b"a/key", "b": b"b", "c+": b"d"}
"""A test key for each permission range.  None of them exists, so deleting one changes nothing."""


async def log_in(admin: Admin) -> bool:
    """Log in as root for all further calls to this member.  Return whether access control is enabled.

    On return, the member has applied all changes, because a login is linearizable.
    """
    response = await admin.ask("Authenticate", "", name=ROOT, password=PASSWORD)
    if isinstance(response, str) and response != NOT_ENABLED:
        admin.expect("a login as root", response, SERVED)
    admin.scene.use_token(admin.member, "" if isinstance(response, str) else response.token)
    return not isinstance(response, str)


async def disable(admin: Admin) -> None:
    """Disable access control, if it is enabled."""
    while await log_in(admin):
        await admin.change("AuthDisable")


class Access:
    """Changes and verifies a cluster's access control.

    ``has_snapshots`` says whether members receive the changes through snapshots.
    """

    def __init__(self, *, has_snapshots: bool) -> None:
        self._token_bug = OLD_TOKEN if has_snapshots else ""
        self._revision = 0
        self._tokens: dict[tuple[int, str], str] = {}
        self._ended_tokens: dict[tuple[int, str], str] = {}
        """The latest issued token and the latest invalidated token, each by member and user."""
        self._former_passwords: list[tuple[str, str]] = []

    async def change(self, admin: Admin, old: Contents, new: Contents) -> None:
        """Change the users, roles and auth status from ``old`` to ``new``."""
        if old.is_enabled and not new.is_enabled:
            await admin.change("AuthDisable")
        await _change_roles(admin, old, new)
        await _change_users(admin, old, new)
        if new.is_enabled and not old.is_enabled:
            await admin.change("AuthEnable")
            await log_in(admin)
        if new.is_enabled:
            await _intrude(admin, new)
        self._revision = (await admin.get("AuthStatus")).authRevision
        for name, user in old.users.items():
            is_changed = new.users.get(name, StoredUser()).password != user.password
            if is_changed:
                self._former_passwords.append((name, user.password))
            if is_changed or not new.is_enabled:
                self._ended_tokens |= {key: token for key, token in self._tokens.items() if key[1] == name}

    async def enter(self, admin: Admin, contents: Contents) -> None:
        """Log in to the member, and check its auth status and auth revision.

        Logging in also waits until the member has applied all changes.
        """
        admin.expect("whether access control is enabled", await log_in(admin), contents.is_enabled)
        admin.expect("the auth revision", (await admin.get("AuthStatus")).authRevision, self._revision)

    async def examine(self, admin: Admin, contents: Contents) -> None:
        """Check that the member reports and enforces the access control in ``contents``."""
        admin.expect("the users", sorted((await admin.get("UserList")).users), sorted(contents.users))
        admin.expect("the roles", sorted((await admin.get("RoleList")).roles), sorted(contents.roles))
        for name, user in contents.users.items():
            roles = (await admin.get("UserGet", name=name)).roles
            admin.expect(f"the roles of {name}", sorted(roles), sorted(user.roles))
        for role in sorted(contents.roles.keys() - {ROOT}):
            found = sorted(map(_shown, (await admin.get("RoleGet", role=role)).perm))
            right = sorted(_shown(_permission(*one)) for one in contents.roles[role].items())
            admin.expect(f"the permissions of the role {role}", found, right)
        if not admin.scene.has_tls:  # a client certificate counts as a login
            outcome = await admin.outcome("Range", "", key=b"b")
            admin.expect("a read without a login", outcome, NO_USER if contents.is_enabled else SERVED)
        if contents.is_enabled:
            await self._try_former_logins(admin)
            for name in sorted(contents.users.keys() - {ROOT}):
                await self._try_user(admin, contents, name)

    async def _try_former_logins(self, admin: Admin) -> None:
        for name, password in self._former_passwords:
            outcome = await admin.outcome("Authenticate", "", name=name, password=password)
            admin.expect(f"a login with {name}'s old password", outcome, BAD_LOGIN)
        for (member, name), token in self._ended_tokens.items():
            if member == admin.member:
                outcome = await admin.outcome("Range", token, key=b"b")
                admin.expect(f"a read with {name}'s revoked token", outcome, BAD_TOKEN, self._token_bug)

    async def _try_user(self, admin: Admin, contents: Contents, name: str) -> None:
        user = contents.users[name]
        response = await admin.ask("Authenticate", "", name=name, password=user.password)
        outcome = response if isinstance(response, str) else SERVED
        admin.expect(f"a login as {name}", outcome, SERVED if user.password else NO_PASSWORD)
        if not user.password:
            return
        token = self._tokens[admin.member, name] = response.token
        is_root = ROOT in user.roles
        admin.expect(
            f"UserList by {name}", await admin.outcome("UserList", token), SERVED if is_root else DENIED
        )
        for key_range, key in _TRIED_KEYS.items():
            granted = {contents.roles[role].get(key_range) for role in user.roles}
            for method, needed in (("Range", "READ"), ("DeleteRange", "WRITE")):
                right = SERVED if is_root or granted & {needed, "READWRITE"} else DENIED
                if needed == "WRITE" and contents.is_corrupt:
                    right = CORRUPT
                outcome = await admin.outcome(method, token, key=key)
                admin.expect(f"{method} of {key.decode()} by {name}", outcome, right)


async def _intrude(admin: Admin, contents: Contents) -> None:
    """Send forbidden requests, so that they end up in the Raft log.

    A member that applies these entries later must reject them too.
    """
    scene = admin.scene
    login = await admin.get("Authenticate", "", name="ann", password=contents.users["ann"].password)
    scene.use_token(admin.member, login.token)
    await admin.refuses(DENIED, "RoleAdd", name="forbidden")
    response = await scene.do(admin.member, scene.put(key="Forbidden"))
    admin.expect("whether a put without permission succeeds", response is not None, False)
    await log_in(admin)


async def _change_roles(admin: Admin, old: Contents, new: Contents) -> None:
    for role in sorted(old.roles.keys() - new.roles.keys()):
        await admin.change("RoleDelete", role=role)
    for role, rights in new.roles.items():
        if role not in old.roles:
            await admin.change("RoleAdd", name=role)
        former = old.roles.get(role, {})
        for key in sorted(former.keys() - rights.keys()):
            await admin.change("RoleRevokePermission", role=role, **_range(key))
        for key, kind in sorted(rights.items() - former.items()):
            await admin.change("RoleGrantPermission", name=role, perm=_permission(key, kind))


async def _change_users(admin: Admin, old: Contents, new: Contents) -> None:
    for name in sorted(old.users.keys() - new.users.keys()):
        await admin.change("UserDelete", name=name)
    for name, user in new.users.items():
        if name not in old.users:
            options = {"no_password": not user.password}
            await admin.change("UserAdd", name=name, password=user.password, options=options)
        elif user.password != old.users[name].password:
            await admin.change("UserChangePassword", name=name, password=user.password)
        kept = new.roles.keys() & old.users.get(name, StoredUser()).roles
        for role in sorted(kept - set(user.roles)):
            await admin.change("UserRevokeRole", name=name, role=role)
        for role in sorted(set(user.roles) - kept):
            await admin.change("UserGrantRole", user=name, role=role)


def _range(key: str) -> dict[str, bytes]:
    end = {"/": prefix_end(key), "+": WHOLE}.get(key[-1], "")
    return {"key": key.encode(), "range_end": end.encode()}


def _permission(key: str, kind: str) -> auth_pb2.Permission:
    return auth_pb2.Permission(permType=kind, **_range(key))


def _shown(permission: auth_pb2.Permission) -> str:
    keys = b" to ".join(filter(None, (permission.key, permission.range_end))).decode(errors="replace")
    return f"{auth_pb2.Permission.Type.Name(permission.permType)} {keys}"
