"""The kinds of work of a replica that can sleep at crash points.  A plain server has none of this."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial
from typing import TYPE_CHECKING

import trio

from rusd.base.tasks.lane import Lane, Reach
from rusd.member.replica.errors import ReplicaError
from rusd.member.replica.future import Callback

if TYPE_CHECKING:
    from rusd.environment import Clock


class Lanes:
    """As in etcd, ``raft`` both sends messages and starts the writes of the log, in one order."""

    def __init__(self, reach: Reach, clock: Clock) -> None:
        self.raft = Lane(reach, clock)
        self.applying = Lane(reach, clock)
        self._answering = Lane(reach, clock)
        self._receiving = Lane(reach, clock)
        self._has_answers = False  # whether a proposal got its result since answers_sent()

    async def run(self, wake: Callable[[], None]) -> None:
        """End the sleeps, and call ``wake`` when the replica can go on.  Runs until cancelled."""
        async with trio.open_nursery() as nursery:
            for lane in (self.raft, self.applying, self._answering, self._receiving):
                nursery.start_soon(lane.run, wake, name="end sleeps at crash points")

    def drops_messages(self) -> bool:
        """Return whether messages that arrive now are lost.  Keeping them would need unbounded memory."""
        if not self._receiving.is_asleep:
            try:
                self._receiving.reach("raftDropHeartbeat")
            except OSError:  # gofail's ``return``
                return True
        return self._receiving.is_asleep

    def before_answer(self, callback: Callback) -> Callback:
        """Return a callback for a proposal that passes the crash point before it calls ``callback``."""
        return partial(self._answer, callback)

    def answers_sent(self) -> None:
        """Pass the crash point after the answers, if there were any."""
        if self._has_answers:
            self._has_answers = False
            self._answering.do(iter(["afterAnswer"]))

    def _answer(self, callback: Callback, result: object, error: Exception | None) -> None:
        if isinstance(error, ReplicaError):  # nothing was applied
            callback(result, error)
        else:
            self._has_answers = True
            self._answering.do(_answer_steps(callback, result, error))


def _answer_steps(callback: Callback, result: object, error: Exception | None) -> Iterator[str]:
    yield "beforeAnswer"
    callback(result, error)
