"""Measures how long the state machine takes to apply each request."""

from collections.abc import Callable

from rusd.base.histogram import Histogram, doubling
from rusd.base.logs import Logger
from rusd.base.steps import Steps, TimeBudget, is_steps
from rusd.member.replica import Machine
from rusd.server.slow_requests import is_success, log_applied
from rusd.store.auth.tokens import Identity
from rusd.store.state import STATE_ERRORS, RequestKind
from rusd.store.state.proposal import AnyRequest


class TimedMachine:
    """Wraps ``machine`` and logs requests that take more than ``limit`` seconds to apply.

    ``now`` reads a monotonic clock.
    """

    def __init__(self, machine: Machine, log: Logger, now: Callable[[], float], *, limit: float) -> None:
        self._machine = machine
        self._log = log
        self._now = now
        self._limit = limit
        self.slow = 0
        """The number of requests that took too long to apply."""
        self.seconds: dict[tuple[RequestKind, bool], Histogram] = {}
        """Histograms of apply time, keyed by request kind and whether the request succeeded."""

    def apply(
        self, kind: RequestKind, request: AnyRequest, budget: TimeBudget, identity: Identity | None = None
    ) -> object:
        """Apply one request.  See :meth:`rusd.member.replica.Machine.apply`."""
        began = self._now()
        try:
            result = self._machine.apply(kind, request, budget, identity)
        except STATE_ERRORS as error:
            self._note_applied(kind, request, began, error)
            raise
        if is_steps(result):
            return self._apply_rest(result, kind, request, began)
        self._note_applied(kind, request, began)
        return result

    def check_configuration(self, data: bytes) -> None:
        """See :meth:`rusd.member.replica.Machine.check_configuration`."""
        self._machine.check_configuration(data)

    def apply_configuration(self, data: bytes) -> object:
        """See :meth:`rusd.member.replica.Machine.apply_configuration`."""
        return self._machine.apply_configuration(data)

    def _apply_rest(
        self, steps: Steps[object], kind: RequestKind, request: AnyRequest, began: float
    ) -> Steps[object]:
        try:
            result = yield from steps
        except STATE_ERRORS as error:
            self._note_applied(kind, request, began, error)
            raise
        self._note_applied(kind, request, began)
        return result

    def _note_applied(
        self, kind: RequestKind, request: AnyRequest, began: float, error: Exception | None = None
    ) -> None:
        """Record a request's duration, and log the request if it was slow or failed."""
        took = self._now() - began
        succeeded = error is None or is_success(error)
        histogram = self.seconds.get((kind, succeeded))
        if histogram is None:
            histogram = self.seconds[kind, succeeded] = Histogram(doubling(0.0001, 20))
        histogram.observe(took)
        if took > self._limit:
            self.slow += 1
        if took > self._limit or not succeeded:
            log_applied(self._log, kind, request, error, seconds=took, limit=self._limit)
