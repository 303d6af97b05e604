"""Prepares a member to check a call, before its handler runs: verifies the token, and catches up.

Writes of keys are checked when they are applied, and linearizable reads when the member has caught up.  All
other calls are checked with the rights that the member knows, and these can be old:

* A call that needs a quorum anyway lets the member catch up first, here or in
  :meth:`~rusd.api.services.context.Context.confirm_admin`.
* A call that works without a quorum only tries that (:mod:`rusd.api.services.watch_checks`, and
  :meth:`~rusd.api.services.context.Context.require_local_admin`).
* A call that asks for the member's own state, like a serializable read, uses its own rights too.  But before
  it is denied, the member tries to catch up.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from rusd.api.services import errors
from rusd.api.services.recipes import wait_for_answer
from rusd.rpc.grpc import Call, HandlerKind, LongAnswer, Method, PendingAnswer, StatusError

if TYPE_CHECKING:
    from rusd.api.services.context import Context
    from rusd.rpc.grpc import Requests, Responses
    from rusd.rpc.grpc.registry import InlineHandler, StreamHandler, TaskHandler

_CATCH_UP_FIRST: Final = frozenset(
    {
        # When these are applied, the role "root" is checked, but not whether the token is still valid.
        "/etcdserverpb.Auth/AuthDisable",
        "/etcdserverpb.Auth/AuthEnable",
        "/etcdserverpb.Auth/RoleAdd",
        "/etcdserverpb.Auth/RoleDelete",
        "/etcdserverpb.Auth/RoleGrantPermission",
        "/etcdserverpb.Auth/RoleRevokePermission",
        "/etcdserverpb.Auth/UserAdd",
        "/etcdserverpb.Auth/UserChangePassword",
        "/etcdserverpb.Auth/UserDelete",
        "/etcdserverpb.Auth/UserGrantRole",
        "/etcdserverpb.Auth/UserRevokeRole",
        # Only the member that is asked checks the login for these.
        "/etcdserverpb.Lease/LeaseGrant",
        "/etcdserverpb.Lease/LeaseRevoke",
        "/etcdserverpb.Lease/LeaseTimeToLive",
    }
)

_FOR_ADMINS: Final = ("/etcdserverpb.Cluster/", "/etcdserverpb.Maintenance/", "/etcdserverpb.KV/Compact")
"""The tasks and streams whose paths begin like this need the role "root"."""

_DENIALS: Final = frozenset(
    {errors.PERMISSION_DENIED.text, errors.USER_EMPTY.text, errors.USER_NOT_FOUND.text}
)


class LoginChecks:
    """Wraps the handlers of methods.

    The handler reports an invalid token itself, because some errors in the request come first, as in etcd.
    """

    def __init__(self, context: Context) -> None:
        self._context = context
        self._access = context.access
        self._auth = context.machine.auth

    def wrap(self, method: Method) -> Callable[..., Any]:
        """Return a handler that verifies the client's token and then calls the one of ``method``."""
        match method.kind:
            case HandlerKind.INLINE:
                handler = method.handler
                if method.path in _CATCH_UP_FIRST:
                    return partial(self._answer_when_current, handler)
                return lambda call, request: self._answer(handler, call, request)  # faster than a partial
            case HandlerKind.TASK:
                return partial(self._run_task, method.handler)
            case HandlerKind.STREAM:
                return partial(self._serve, method.handler)
        return method.handler

    def _answer(self, handler: InlineHandler, call: Call, request: Any) -> bytes | PendingAnswer | LongAnswer:
        if not self._auth.is_prepared:
            return handler(call, request)
        if not self._access.recognises(call):
            return self._context.answer_later(partial(self._answer_slowly, handler, call, request))
        try:
            return handler(call, request)
        except StatusError as error:
            if error.message not in _DENIALS or self._access.is_current():
                raise
        return self._context.answer_later(partial(self._answer_again, handler, call, request))

    def _answer_when_current(
        self, handler: InlineHandler, call: Call, request: Any
    ) -> bytes | PendingAnswer | LongAnswer:
        if self._auth.is_prepared and not self._access.is_current():
            return self._context.answer_later(partial(self._answer_slowly, handler, call, request))
        return self._answer(handler, call, request)

    async def _answer_slowly(self, handler: InlineHandler, call: Call, request: Any) -> bytes:
        await self._get_ready(call)
        return await wait_for_answer(handler(call, request))

    async def _answer_again(self, handler: InlineHandler, call: Call, request: Any) -> bytes:
        """Answer a call that was denied before it had any effect, perhaps because this member lags."""
        await self._access.try_to_catch_up()
        return await wait_for_answer(handler(call, request))

    async def _get_ready(self, call: Call) -> None:
        if call.path in _CATCH_UP_FIRST:
            await self._access.catch_up(call.path)
        await self._access.verify(call)

    async def _get_ready_for_task(self, call: Call) -> None:
        """Also catch up if the call would be denied, because a task is not repeated after a denial."""
        await self._get_ready(call)
        if call.path.startswith(_FOR_ADMINS) and not self._is_admin(call):
            await self._access.try_to_catch_up()

    def _is_admin(self, call: Call) -> bool:
        try:
            return self._auth.is_admin(self._access.identify(call))
        except StatusError:
            return False

    async def _run_task(self, handler: TaskHandler, call: Call, request: Any) -> bytes:
        if self._auth.is_prepared:
            await self._get_ready_for_task(call)
        return await handler(call, request)

    async def _serve(
        self, handler: StreamHandler, call: Call, requests: Requests, responses: Responses
    ) -> None:
        if self._auth.is_prepared:
            await self._get_ready_for_task(call)
        await handler(call, requests, responses)
