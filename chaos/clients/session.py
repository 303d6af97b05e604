"""A workload client that records all its requests in the history."""

import random
from collections.abc import Callable
from typing import Any

import attrs
import trio

from ..history import FAILED, OK, UNKNOWN, Operation, Recorder
from ..model import WHOLE, Action, Answer, Compare, Put, Request, Txn, shortened
from .client import CALL_SECONDS, AtLearner, CallError, Client, Failed, NotSent, Unclear
from .watching import Watcher

PATIENCE_SECONDS = 0.2
"""How long a client waits after an error before its next request."""


class Session:
    """A client that sends one request at a time, and records each one.

    If access control is enabled, ``root`` sends this client's requests as the root user.  If ``stays`` is
    true, the client never switches to another member.
    """

    first_lease = 0
    """The lowest id that a new lease may use."""

    def __init__(
        self,
        process: int,
        workload: str,
        client: Client,
        recorder: Recorder,
        interval: Callable[[], float],
        *,
        root: Session | None = None,
        stays: bool = False,
    ) -> None:
        self.has_sent = False
        """Whether the latest request was actually sent."""
        self.error = ""
        """The latest request's error message, or an empty string if it succeeded."""
        self._stays = stays
        self.root = root or self
        self.process = process
        self._workload = workload
        self._client = client
        self._recorder = recorder
        self._interval = interval
        if client.confinement is not None:
            self.first_lease = client.confinement.first_lease
        self._values = 0
        self._watchers = 0

    def unique(self) -> str:
        """Return a value that no other request writes."""
        self._values += 1
        return f"{self.process}.{self._values}"

    def watcher(self, key: str = WHOLE, end: str = WHOLE, **more: Any) -> Watcher:
        """Return a new watcher for a key range.

        It uses this client's connection, so the client can do nothing else while the watcher runs.
        """
        self._watchers += 1
        name = f"{self._workload} {self.process}.{self._watchers}"
        return Watcher(name, self._recorder, self._client, key, end, **more)

    def move(self) -> None:
        """Use the next member from now on."""
        self._client.move()

    async def pace(self) -> None:
        """Wait until it is time for the next request."""
        await trio.sleep(self._interval())

    async def do(self, request: Request, note: str = "", timeout: float = CALL_SECONDS) -> Answer | None:
        """Send ``request``.  Return the response, or None if the request failed or its outcome is unknown.

        After an unknown outcome, or if the member is unreachable or a learner, the next request goes to the
        next member.  ``note`` is stored with the request in the history.  ``timeout`` is in seconds.
        """
        number, invoked, member = self._recorder.next_id(), self._recorder.now(), self._client.member
        outcome, answer, error = UNKNOWN, None, "the run ended"
        has_sent = True
        self._recorder.history.under_way[number] = request
        try:
            answer = await self._client.send(request, timeout)
            outcome, error = OK, ""
        except CallError as failure:
            outcome, error = (FAILED if isinstance(failure, Failed) else UNKNOWN), str(failure)
            has_sent = not isinstance(failure, NotSent)
            if isinstance(failure, Unclear | NotSent | AtLearner):
                self._client.move(member if self._stays else None)
        finally:
            del self._recorder.history.under_way[number]
            self.has_sent, self.error = has_sent, error
            returned = None if outcome == UNKNOWN else self._recorder.now()
            self._recorder.add(
                Operation(
                    id=number,
                    process=self.process,
                    member=member,
                    workload=self._workload,
                    request=_shortened(request),
                    invoked=invoked,
                    returned=returned,
                    outcome=outcome,
                    answer=answer,
                    error=error,
                    note=note,
                    was_sent=self.has_sent,
                )
            )
        if answer is None:
            await trio.sleep(PATIENCE_SECONDS)
        return answer


def _shortened(request: Request) -> Request:
    """Return ``request`` with its values shortened to match the responses and events in the history."""
    if isinstance(request, Txn):
        return Txn(
            tuple(map(_with_short_operand, request.compares)),
            tuple(map(_with_short_value, request.success)),
            tuple(map(_with_short_value, request.failure)),
        )
    return _with_short_value(request) if isinstance(request, Put) else request


def _with_short_value(action: Action) -> Action:
    return attrs.evolve(action, value=shortened(action.value)) if isinstance(action, Put) else action


def _with_short_operand(compare: Compare) -> Compare:
    operand = compare.operand
    return attrs.evolve(compare, operand=shortened(operand)) if isinstance(operand, str) else compare


def pacing(rng: random.Random, mean: float) -> Callable[[], float]:
    """Return a function that generates random pauses with the given ``mean``, in seconds.

    The pauses are random, so that the clients do not send their requests at the same
    moment.
    """
    return lambda: rng.uniform(0.2, 1.8) * mean
