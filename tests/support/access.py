"""Users and roles for tests of access control."""

from typing import Any

from etcdpb import auth_pb2, rpc_pb2
from tests.support.calls import Calls

READ, WRITE, READWRITE = auth_pb2.Permission.READ, auth_pb2.Permission.WRITE, auth_pb2.Permission.READWRITE


async def add_user(etcd: Calls, name: str, password: str = "p", roles: tuple[str, ...] = ()) -> None:
    """Add a user with ``roles``, which must exist.  If ``password`` is empty, the user has no password."""
    options = auth_pb2.UserAddOptions(no_password=not password)
    await etcd.call("Auth/UserAdd", rpc_pb2.AuthUserAddRequest(name=name, password=password, options=options))
    for role in roles:
        await etcd.call("Auth/UserGrantRole", rpc_pb2.AuthUserGrantRoleRequest(user=name, role=role))


async def add_role(etcd: Calls, name: str, *permissions: tuple[Any, bytes, bytes]) -> None:
    """Add a role.  Each permission is a tuple of type, key and range end."""
    await etcd.call("Auth/RoleAdd", rpc_pb2.AuthRoleAddRequest(name=name))
    for kind, key, range_end in permissions:
        permission = auth_pb2.Permission(permType=kind, key=key, range_end=range_end)
        request = rpc_pb2.AuthRoleGrantPermissionRequest(name=name, perm=permission)
        await etcd.call("Auth/RoleGrantPermission", request)


async def enable(etcd: Calls) -> None:
    """Add root, whose password is "r", and enable access control."""
    await add_user(etcd, "root", "r", ("root",))
    await etcd.call("Auth/AuthEnable", rpc_pb2.AuthEnableRequest())


async def log_in(etcd: Calls, name: str, password: str = "p") -> dict[str, Any]:
    """Log in, and return the keyword arguments that make a call run as this user."""
    answer = await etcd.call("Auth/Authenticate", rpc_pb2.AuthenticateRequest(name=name, password=password))
    return {"metadata": [("token", answer.token.encode())]}
