"""Runs a call's handler in a task, and converts its exceptions to a gRPC status."""

from collections.abc import Awaitable, Callable

import trio

from rusd.rpc.grpc.call import Call
from rusd.rpc.grpc.status import StatusError


async def run_handler(
    call: Call,
    work: Callable[[], Awaitable[None]],
    fail: Callable[[StatusError], None],
    crash: Callable[[Exception], None],
) -> None:
    """Run ``work``, cancelling it if ``call`` is cancelled.

    A :class:`StatusError` is passed to ``fail``, and any other exception to ``crash``.
    """
    try:
        with trio.CancelScope() as scope:
            if call.cancelled:
                return
            call.on_cancelled = scope.cancel
            await work()
    # These clauses are outside the cancel scope on purpose.  A nursery in the handler may raise both its own
    # error and our cancellation, and the scope has absorbed the cancellation by now.
    except Exception as error:
        _report(error, fail, crash)
    except BaseExceptionGroup as group:
        # A nursery in the handler failed while the whole connection was being cancelled.  Handle its errors
        # here, and let the cancellation propagate.
        errors, cancelled = group.split(Exception)
        try:
            if errors is not None:
                _report(errors, fail, crash)
            if cancelled is not None:
                raise cancelled from None
        finally:
            del errors, cancelled  # their tracebacks refer to this frame, which would be a cycle


def _report(
    error: Exception, fail: Callable[[StatusError], None], crash: Callable[[Exception], None]
) -> None:
    """Pass a :class:`StatusError` to ``fail``, and any other exception to ``crash``.

    An exception group that contains nothing but one :class:`StatusError` is unwrapped first.
    """
    inner = error
    while isinstance(inner, ExceptionGroup) and len(inner.exceptions) == 1:
        inner = inner.exceptions[0]
    if isinstance(inner, StatusError):
        fail(inner)
    else:
        crash(error)
