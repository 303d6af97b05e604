"""Keeps auth tokens in sync with changes to users, and logs access control changes."""

from typing import cast

lazy from google.protobuf.message import Message

from etcdpb import rpc_pb2, rusd_pb2
from rusd.store.auth.tokens import Login
from rusd.store.state import RequestKind
lazy from rusd.base.logs import Logger
lazy from rusd.member.replica import Replica
lazy from rusd.store.auth.tokens import Tokens
lazy from rusd.store.state import StateMachine


class Logins:
    """Adds and invalidates auth tokens as access control entries are applied.

    ``last_replayed`` is the index of the last log entry at startup.  Replayed entries are ignored: tokens
    don't survive a restart, because they may have expired since.  However, a later leader can overwrite the
    end of that log, and its entries count as new even if they have a lower index.
    """

    def __init__(
        self, tokens: Tokens, replica: Replica, machine: StateMachine, log: Logger, *, last_replayed: int
    ) -> None:
        self.tokens = tokens
        self._replica = replica
        self._machine = machine
        self._log = log
        self._entries = replica.core.node.log
        self._last_replayed = last_replayed
        self._last_replayed_term = self._entries.term(last_replayed) or 0

    def access_changed(self, kind: RequestKind, request: Message) -> None:
        """Update the tokens for an access control entry that is being applied, and log the change."""
        index = self._replica.applied_index + 1
        # The term is unknown if a snapshot has just replaced the log.
        if index <= self._last_replayed and (self._entries.term(index) or 0) <= self._last_replayed_term:
            return
        match kind:
            case RequestKind.TOKEN_GRANT:
                grant = cast("rusd_pb2.TokenGrant", request)
                self.tokens.add(Login(grant.user, self._machine.auth.revision, grant.prefix, index))
                return
            case RequestKind.AUTH_DISABLE:
                self.tokens.drop_all()
            case RequestKind.USER_DELETE | RequestKind.USER_CHANGE_PASSWORD:
                self.tokens.drop_user(cast("rpc_pb2.AuthUserDeleteRequest", request).name)
        self._log_change(request)

    def password_changed(self, user: str) -> None:
        """Invalidate a user's tokens, for example because a snapshot from the leader changed the password."""
        self.tokens.drop_user(user)

    def state_replaced(self) -> None:
        """Invalidate all tokens if a snapshot from the leader has access control disabled."""
        if not self._machine.auth.enabled:
            self.tokens.drop_all()

    def _log_change(self, request: Message) -> None:
        """Log a change with the same message as etcd."""
        log = self._log
        match request:
            case rpc_pb2.AuthEnableRequest():
                log.info("enabled authentication")
            case rpc_pb2.AuthDisableRequest():
                log.info("disabled authentication")
            case rpc_pb2.AuthUserAddRequest():
                log.info("added a user", user_name=request.name)
            case rpc_pb2.AuthUserDeleteRequest():
                log.info("deleted a user", user_name=request.name)
            case rpc_pb2.AuthUserChangePasswordRequest():
                log.info("changed a password of a user", user_name=request.name)
            case rpc_pb2.AuthUserGrantRoleRequest():
                log.info("granted a role to a user", user_name=request.user, added_role_name=request.role)
            case rpc_pb2.AuthUserRevokeRoleRequest():
                log.info("revoked a role from a user", user_name=request.name, revoked_role_name=request.role)
            case rpc_pb2.AuthRoleAddRequest():
                log.info("created a role", role_name=request.name)
            case rpc_pb2.AuthRoleDeleteRequest():
                log.info("deleted a role", role_name=request.role)
            case rpc_pb2.AuthRoleGrantPermissionRequest():
                log.info(
                    "granted/updated a permission to a user",
                    user_name=request.name,
                    key=_text(request.perm.key),
                    range_end=_text(request.perm.range_end),
                )
            case rpc_pb2.AuthRoleRevokePermissionRequest():
                log.info(
                    "revoked a permission on range",
                    role_name=request.role,
                    key=_text(request.key),
                    range_end=_text(request.range_end),
                )


def _text(key: bytes) -> str:
    return key.decode(errors="backslashreplace")
