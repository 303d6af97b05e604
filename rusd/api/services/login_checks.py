"""Has the tokens of clients verified before handlers run, because that can take time."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any

from rusd.api.services.recipes import wait_for_answer
from rusd.rpc.grpc import Call, HandlerKind, LongAnswer, Method, PendingAnswer

if TYPE_CHECKING:
    from rusd.api.services.context import Context
    from rusd.rpc.grpc import Requests, Responses
    from rusd.rpc.grpc.registry import InlineHandler, StreamHandler, TaskHandler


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
                return lambda call, request: self._answer(handler, call, request)  # faster than a partial
            case HandlerKind.TASK:
                return partial(self._run_task, method.handler)
            case HandlerKind.STREAM:
                return partial(self._serve, method.handler)
        return method.handler

    def _answer(self, handler: InlineHandler, call: Call, request: Any) -> bytes | PendingAnswer | LongAnswer:
        if self._auth.enabled and not self._access.recognises(call):
            return self._context.answer_later(partial(self._verify_and_answer, handler, call, request))
        return handler(call, request)

    async def _verify_and_answer(self, handler: InlineHandler, call: Call, request: Any) -> bytes:
        await self._access.verify(call)
        return await wait_for_answer(handler(call, request))

    async def _run_task(self, handler: TaskHandler, call: Call, request: Any) -> bytes:
        if self._auth.enabled:
            await self._access.verify(call)
        return await handler(call, request)

    async def _serve(
        self, handler: StreamHandler, call: Call, requests: Requests, responses: Responses
    ) -> None:
        if self._auth.enabled:
            await self._access.verify(call)
        await handler(call, requests, responses)
