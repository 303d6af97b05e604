"""Checks the responses on one watch stream against the model."""

from collections.abc import Callable
from itertools import zip_longest

from etcdpb import rpc_pb2
from etcdpb.kv_pb2 import Event
from tests.cluster.seeded.long_jobs.model import Model
from tests.cluster.seeded.long_jobs.oracle import brief, first_difference


class Watch:
    """A watch that has all its events before the revision ``next``, which is 0 until it is created."""

    def __init__(self, request: rpc_pb2.WatchCreateRequest) -> None:
        self.request = request
        self.next = 0
        self.fragments: list[Event] = []
        self.is_cancelled = False  # by the client


class Watches:
    """The watches of one stream.

    ``may_lose_events()`` returns whether the server may have dropped the unsent events of a watch that was up
    to date.  Otherwise such a watch must survive every compaction.
    """

    def __init__(self, model: Model, may_lose_events: Callable[[], bool], fragment_bytes: float) -> None:
        self._fragment_bytes = fragment_bytes
        self._model = model
        self._may_lose_events = may_lose_events
        self._open: dict[int, Watch] = {}
        self._compacted: dict[
            int, bool
        ] = {}  # the ids are still in use; whether the client has cancelled each

    def add(self, request: rpc_pb2.WatchCreateRequest) -> None:
        self._open[request.watch_id] = Watch(request)

    def cancel(self, watch_id: int) -> None:
        """Note that the client has asked to cancel a watch, which a compaction may have ended already."""
        if watch_id in self._open:
            self._open[watch_id].is_cancelled = True
        elif watch_id in self._compacted:
            self._compacted[watch_id] = True

    def expects_more(self, revision: int) -> bool:
        """Return whether a watch awaits its creation, its cancellation, or an event up to ``revision``."""
        watches = self._open.values()
        return any(
            not watch.next or watch.is_cancelled or self._is_owed(watch, revision) for watch in watches
        )

    def _is_owed(self, watch: Watch, revision: int) -> bool:
        return any(self._model.events(watch.request, each) for each in range(watch.next, revision + 1))

    def check(self, response: rpc_pb2.WatchResponse) -> None:
        """Check the stream's next response.  Raises :class:`AssertionError`."""
        if not (response.events or response.created or response.canceled):
            for watch in self._open.values() if response.watch_id == -1 else [self._open[response.watch_id]]:
                is_early = watch.next and self._is_owed(watch, response.header.revision)
                assert not is_early, f"progress to {response.header.revision} overtook an event"
            return
        if response.canceled and self._compacted.pop(response.watch_id, False):
            return
        assert response.watch_id in self._open, f"{brief(response)} is for a watch that has ended"
        watch = self._open[response.watch_id]
        if response.created:
            watch.next = watch.request.start_revision or response.header.revision + 1
        elif response.canceled and not response.compact_revision:
            assert watch.is_cancelled, f"{brief(watch.request)} was cancelled for no reason"
            del self._open[response.watch_id]
        elif response.canceled:
            self._compacted[response.watch_id] = watch.is_cancelled
            self._check_cancellation(self._open.pop(response.watch_id), response.compact_revision)
        else:
            self._check_size(watch, response)
            watch.fragments += response.events
            if not response.fragment:
                self._check_events(watch, watch.fragments)
                watch.fragments = []

    def _check_size(self, watch: Watch, response: rpc_pb2.WatchResponse) -> None:
        size, name = response.ByteSize(), brief(watch.request)
        assert watch.request.fragment or not response.fragment, f"{name} got a fragment"
        # The header may have grown by a byte since the response was begun.
        is_too_long = watch.request.fragment and len(response.events) > 1 and size > self._fragment_bytes
        assert not is_too_long, f"{name} got {size} bytes, more than {self._fragment_bytes}"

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
        for got, wanted in zip_longest(events, expected):
            assert wanted, f"{name} got the extra event {brief(got)}"
            is_next = got and (got.kv.mod_revision, got.kv.key) == (wanted.kv.mod_revision, wanted.kv.key)
            assert is_next, f"{name} misses {brief(wanted)}, and has {brief(got) if got else 'nothing'} there"
            # As in etcd, the previous value is looked up when the event is sent.
            if not got.HasField("prev_kv") and got.kv.mod_revision <= model.compacted:
                wanted.ClearField("prev_kv")
            assert got == wanted, f"{name} got {brief(got)}, whose {first_difference(got, wanted)}"
        watch.next = last + 1
