"""Verifies a call's token and catches up with the leader, if necessary, before the handler runs.

:mod:`rusd.api.services.catching_up` explains which calls wait, and why.
"""

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any, Final  # noqa: TID251

from etcdpb import rpc_pb2
from rusd.api.services import errors
from rusd.api.services.catching_up import DENIAL, RULES, When
from rusd.api.services.context import Answer, settled
from rusd.api.services.kv import is_serializable
from rusd.rpc.grpc import Call, HandlerKind, LongAnswer, Method, PendingAnswer, StatusError
from rusd.store.mvcc.requests import RangeRequest, TxnRequest

if TYPE_CHECKING:
    from rusd.api.services.context import Context
    from rusd.rpc.grpc import Requests, Responses
    from rusd.rpc.grpc.registry import InlineHandler, StreamHandler, TaskHandler

_CATCH_UP_FIRST: Final = frozenset(path for path, rule in RULES.items() if rule.when is When.BEFORE_HANDLER)

_ABOUT_THIS_MEMBER: Final = ("/etcdserverpb.Maintenance/Status", "/etcdserverpb.Lease/LeaseLeases")

_FOR_ADMINS: Final = ("/etcdserverpb.Cluster/", "/etcdserverpb.Maintenance/", "/etcdserverpb.KV/Compact")
"""Path prefixes of the methods that require the "root" role, among those with task or stream handlers."""

_DENIALS: Final = frozenset(
    {errors.PERMISSION_DENIED.text, errors.USER_EMPTY.text, errors.USER_NOT_FOUND.text}
)


class LoginChecks:
    """Wraps method handlers so that the client's token is verified first.

    The handler itself reports an invalid token, because some request errors take precedence, as in etcd.
    """

    def __init__(self, context: Context) -> None:
        self._context = context
        self._access = context.access
        self._catching_up = context.access.catching_up
        self._auth = context.machine.auth

    def wrap(self, method: Method) -> Callable[..., Any]:
        """Return a handler that verifies the client's token and then calls ``method``'s own handler."""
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
        if not self._access.recognises(call) and (
            self._auth.enabled or not _asks_for_own_state(call, request)
        ):
            return self._context.answer_later(partial(self._answer_slowly, handler, call, request))
        try:
            return handler(call, request)
        except StatusError as error:
            if error.message not in _DENIALS or not self._catching_up.is_needed(DENIAL):
                raise
        return self._context.answer_later(partial(self._answer_again, handler, call, request))

    def _answer_when_current(
        self, handler: InlineHandler, call: Call, request: Any
    ) -> bytes | PendingAnswer | LongAnswer:
        if self._auth.is_prepared and self._catching_up.is_needed(call.path):
            return self._context.answer_later(partial(self._answer_slowly, handler, call, request))
        return self._answer(handler, call, request)

    async def _answer_slowly(self, handler: InlineHandler, call: Call, request: Any) -> Answer:
        await self._get_ready(call)
        return await settled(handler(call, request))

    async def _answer_again(self, handler: InlineHandler, call: Call, request: Any) -> Answer:
        """Catch up with the leader, and retry a call that was denied and had no side effects.

        The denial may have been caused by stale permissions on this member.
        """
        await self._catching_up.wait(DENIAL)
        return await settled(handler(call, request))

    async def _get_ready(self, call: Call) -> None:
        if call.path in _CATCH_UP_FIRST:
            await self._catching_up.wait(call.path)
        await self._access.verify(call)

    async def _get_ready_for_task(self, call: Call) -> None:
        """Verify the token, and catch up with the leader if the call would be denied.

        This happens in advance, because a handler that runs in its own task is not retried after a denial.
        """
        await self._get_ready(call)
        if call.path.startswith(_FOR_ADMINS) and not self._is_admin(call):
            await self._catching_up.wait(DENIAL)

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


def _asks_for_own_state(call: Call, request: Any) -> bool:
    """Return whether a call reads only this member's local state, so that newer permissions don't matter."""
    if isinstance(request, TxnRequest):
        return bool(request.success or request.failure) and is_serializable(request)
    if isinstance(request, rpc_pb2.MemberListRequest):
        return not request.linearizable
    return call.path in _ABOUT_THIS_MEMBER or (isinstance(request, RangeRequest) and request.serializable)
