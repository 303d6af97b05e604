"""Checks the responses on one watch stream against the model."""

from __future__ import annotations

from collections.abc import Callable

from etcdpb import rpc_pb2
from etcdpb.kv_pb2 import Event
from tests.cluster.seeded.long_jobs.model import Model
from tests.cluster.seeded.long_jobs.oracle import brief


class Watch:
    """A watch that has all its events before the revision ``next``, which is 0 until it is created."""

    def __init__(self, request: rpc_pb2.WatchCreateRequest) -> None:
        self.request = request
        self.next = 0
        self.fragments: list[Event] = []


class Watches:
    """The watches of one stream.

    ``may_lose_events()`` returns whether the server may have dropped the unsent events of a watch that was up
    to date.  Otherwise such a watch must survive every compaction.
    """

    def __init__(self, model: Model, may_lose_events: Callable[[], bool]) -> None:
        self._model = model
        self._may_lose_events = may_lose_events
        self._open: dict[int, Watch] = {}

    def add(self, request: rpc_pb2.WatchCreateRequest) -> None:
        self._open[request.watch_id] = Watch(request)

    def expects_more(self, revision: int) -> bool:
        """Return whether a watch has yet to be created, or to receive an event up to ``revision``."""
        return any(not watch.next or self._is_owed(watch, revision) for watch in self._open.values())

    def _is_owed(self, watch: Watch, revision: int) -> bool:
        return any(self._model.events(watch.request, each) for each in range(watch.next, revision + 1))

    def check(self, response: rpc_pb2.WatchResponse) -> None:
        """Check the stream's next response.  Raises :class:`AssertionError`."""
        if not (response.events or response.created or response.canceled):
            for watch in self._open.values() if response.watch_id == -1 else [self._open[response.watch_id]]:
                is_early = watch.next and self._is_owed(watch, response.header.revision)
                assert not is_early, f"progress to {response.header.revision} overtook an event"
            return
        watch = self._open[response.watch_id]
        if response.created:
            watch.next = watch.request.start_revision or response.header.revision + 1
        elif response.canceled:
            self._check_cancellation(self._open.pop(response.watch_id), response.compact_revision)
        else:
            watch.fragments += response.events
            if not response.fragment:
                self._check_events(watch, watch.fragments)
                watch.fragments = []

    def _check_cancellation(self, watch: Watch, compacted: int) -> None:
        name = f"{brief(watch.request)}, which needs revision {watch.next},"
        assert watch.next < compacted <= self._model.compacted, f"{name} was cancelled at {compacted}"
        assert watch.request.start_revision or self._may_lose_events(), (
            f"{name} was up to date, but was cancelled as compacted at {compacted}"
        )

    def _check_events(self, watch: Watch, events: list[Event]) -> None:
        model, last = self._model, events[-1].kv.mod_revision
        expected = [
            event for each in range(watch.next, last + 1) for event in model.events(watch.request, each)
        ]
        name = f"{brief(watch.request)} from revision {watch.next} to {last}"
        assert len(events) == len(expected), f"{name} got {len(events)} events, not {len(expected)}"
        for got, wanted in zip(events, expected, strict=True):
            # As in etcd, the previous value is looked up when the event is sent.
            if not got.HasField("prev_kv") and got.kv.mod_revision <= model.compacted:
                wanted.ClearField("prev_kv")
            assert got == wanted, f"{name} got {brief(got)}, not {brief(wanted)}"
        watch.next = last + 1
