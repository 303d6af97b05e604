"""A wrapper that adds crash points to the state machine.  A plain server doesn't use it."""

from collections.abc import Callable
from contextlib import closing

from rusd.base.steps import Steps, TimeBudget, is_steps, start
from rusd.store.state import RequestKind
lazy from rusd.member.replica import Machine
lazy from rusd.store.auth.tokens import Identity
lazy from rusd.store.state.proposal import AnyRequest


class MachineWithCrashPoints:
    """Wraps a :class:`~rusd.member.replica.Machine` with crash points before and after each entry is applied.

    ``reach`` is called with the name of each crash point.  After that, as long as ``is_asleep()`` returns
    true, the entry stays incomplete, like a large entry that is applied in many steps.
    """

    def __init__(
        self, machine: Machine, reach: Callable[[str], None], is_asleep: Callable[[], bool] = lambda: False
    ) -> None:
        self._machine = machine
        self._reach = reach
        self._is_asleep = is_asleep

    def apply(
        self, kind: RequestKind, request: AnyRequest, budget: TimeBudget, identity: Identity | None = None
    ) -> object:
        return start(self._request_steps(kind, request, budget, identity))

    def check_configuration(self, data: bytes) -> None:
        self._machine.check_configuration(data)

    def apply_configuration(self, data: bytes) -> object:
        return start(self._configuration_steps(data))

    def _request_steps(
        self, kind: RequestKind, request: AnyRequest, budget: TimeBudget, identity: Identity | None
    ) -> Steps[object]:
        yield from self._pass("beforeApplyOneEntryNormal")
        if kind == RequestKind.COMPACT:
            yield from self._pass("compactBeforeCommitScheduledCompact")
        result = self._machine.apply(kind, request, budget, identity)
        if is_steps(result):
            with closing(result) as steps:
                yield  # the first step used up the time budget
                result = yield from steps
        if kind == RequestKind.COMPACT:
            yield from self._pass("compactAfterCommitScheduledCompact")
        yield from self._pass("afterApplyOneEntryNormal")
        return result

    def _configuration_steps(self, data: bytes) -> Steps[object]:
        yield from self._pass("beforeApplyOneConfChange")
        result = self._machine.apply_configuration(data)
        yield from self._pass("afterApplyOneConfChange")
        return result

    def _pass(self, point: str) -> Steps[None]:
        self._reach(point)
        while self._is_asleep():
            yield
