"""Makes a resource's caches lag, by holding back its watch events and delivering them late.

:mod:`.injection` decides which write starts a lag.  Later events for that resource queue up behind it.
"""

from collections.abc import Callable, Collection

import attrs
import trio

from rusd.control import Faults
from rusd.control.holds import EventHold
from rusd.control.kubernetes import ROOT
from rusd.control.methods import WATCH
from rusd.control.selection import select
from rusd.explore.envtest.history import KubeStep, Writer
from rusd.explore.envtest.plan import KubeFault
from rusd.explore.envtest.signature import Verb

_PASS_SECONDS = 0.1
"""How long a controller has to start reconciling the events delivered so far."""
_MAX_PARTS = 2
"""The maximum number of times that one lag shows the controller its half-done work.

A controller that writes an object in three steps has two such states.
"""
_READER_SECONDS = 2.5
"""The maximum time that an event waits for the test to continue, after the lag is due to end."""
_RELIST_SECONDS = 15.0
"""The maximum time to wait for the informers to watch again.

An informer waits about 1 s before it relists, and doubles that each time.
"""


@attrs.frozen
class _LateEvent:
    """The delayed watch event for one write.

    ``position`` is the number of watch responses ahead of it.  If the ``has_read_cache`` event is given,
    delivery also waits for it, so that the test has time to read its cache first.
    """

    write: KubeStep
    position: int
    has_read_cache: trio.Event | None


@attrs.define
class _Lag:
    events: EventHold
    writes: list[_LateEvent] = attrs.Factory(list)
    delivered: int = 0  # responses


class Lags:
    """Simulates lagging caches by holding back watch events and delivering them later.

    ``fault`` is the kind of lag to inject.  ``note`` is called for each delivery with the verb, the resource
    and the number of writes.  ``revision`` returns the revision of the latest write.
    """

    def __init__(
        self,
        faults: Faults,
        fault: KubeFault,
        note: Callable[[Verb, str, int], None],
        revision: Callable[[], int],
    ) -> None:
        self._faults, self._fault, self._note, self._revision = faults, fault, note, revision
        self._lags: dict[str, _Lag] = {}

    @property
    def resources(self) -> Collection[str]:
        """The resources whose caches are behind."""
        return self._lags.keys()

    def begin(self, resource: str, seconds: float, nursery: trio.Nursery) -> None:
        """Start holding back a resource's events, and schedule their delivery after ``seconds``."""
        self._lags[resource] = _Lag(self._faults.hold_events(prefix=f"{ROOT}{resource}/"))
        nursery.start_soon(self._deliver, resource, seconds)

    def add(self, write: KubeStep, has_read_cache: trio.Event | None = None) -> None:
        """Record a write to a lagging resource.  Call this before the write is applied."""
        lag = self._lags[write.resource]
        lag.writes.append(_LateEvent(write, lag.delivered + lag.events.pending, has_read_cache))

    async def _deliver(self, resource: str, seconds: float) -> None:
        lag = self._lags[resource]
        await trio.sleep(seconds)
        if self._fault is KubeFault.RELIST:
            await self._relist(lag.events, resource)
        else:
            await self._show_half_done_work(lag)
            await self._let_test_read_cache(lag)
        lag.events.release()
        del self._lags[resource]
        self._note(Verb.DELIVER, resource, len(lag.writes))

    async def _show_half_done_work(self, lag: _Lag) -> None:
        """Let the controller see its own work half done, by delivering only some of the held events.

        The event for one write is delivered, while the event for the next write to the same object stays
        held.  Example: a controller adds a label and then an id.  The label triggers a reconcile pass that
        doesn't see the id.
        """
        for _ in range(_MAX_PARTS):
            writes = [late.write for late in lag.writes]
            for number, write in enumerate(writes, 1):
                if any(_is_continued(write, later) for later in writes[number:]):
                    self._advance(lag, number)
                    await trio.sleep(_PASS_SECONDS)
                    break

    async def _let_test_read_cache(self, lag: _Lag) -> None:
        """Hold back the event for the test's latest write until the test has had time to read the cache."""
        for number, late in enumerate(lag.writes):
            if late.has_read_cache is not None and not late.has_read_cache.is_set():
                self._advance(lag, number)
                with trio.move_on_after(_READER_SECONDS):
                    await late.has_read_cache.wait()
                return

    def _advance(self, lag: _Lag, writes: int) -> None:
        """Deliver the oldest held events.  ``writes`` says how many, and must leave at least one held."""
        if writes:
            del lag.writes[:writes]
            lag.delivered += lag.events.deliver(lag.writes[0].position - lag.delivered)
            self._note(Verb.ADVANCE, lag.writes[0].write.resource, writes)

    async def _relist(self, events: EventHold, resource: str) -> None:
        """Cancel the watches, discarding their held events, and wait until the informers watch again."""
        selection = select(WATCH, prefix=f"{ROOT}{resource}/")
        cancelled = self._faults.cancel_watches(self._revision(), selection)
        events.release()
        await self._faults.timeline.wait_until(
            lambda: sum(selection.covers("", keys) for keys in self._faults.watches()) >= cancelled,
            _RELIST_SECONDS,
        )


def _is_continued(write: KubeStep, later: KubeStep) -> bool:
    """Return whether ``later`` continues the same piece of work on an object as ``write``.

    Iterations of a loop don't count.  Neither do two writes to the same field, because a reconcile pass
    between them could restore a lost change.
    """
    is_progress = write.writer is not Writer.TEST and not write.is_idle
    first, second = ({path.partition("[")[0] for path in each.fields} for each in (write, later))
    return is_progress and write.key == later.key and first.isdisjoint(second)
