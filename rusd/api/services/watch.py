"""The Watch service: one bidirectional stream carries many watches.

Each stream has a task, but most requests are handled directly in the connection's read callback.  A stream
with output waits in a queue, and :meth:`WatchService.pump` gives each queued stream a time slice right after
entries are applied.  So events are sent together with the responses to the writes that caused them.  If there
is more to send than fits in one event loop iteration (thousands of watchers, or old history), the remaining
streams are served in order in later iterations.  A slow client's stream is requeued when it becomes writable.

A failure in a stream ends only that stream.  The exception must not propagate out of a time slice, because
slices run in the apply loop and in other streams' handlers.

See :mod:`rusd.store.watch` for the full path of an event.
"""

from collections import deque
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import TYPE_CHECKING, Final  # noqa: TID251

import trio

from etcdpb import rpc_pb2
from rusd.api.services.etcd_bugs import EtcdBug
from rusd.api.services.progress_ticks import ProgressTicks
from rusd.api.services.watch_checks import WatchChecks
from rusd.base.tasks.serial_queue import SerialQueue
from rusd.base.tasks.signal import Signal
from rusd.base.tasks.together import with_background
from rusd.rpc.grpc import Call, Code, EndOfRequests, Registry, Requests, Responses, StatusError
from rusd.store.watch.budget import Share, WatchBudget, watcher_bytes
from rusd.store.watch.encoding import message_size
from rusd.store.watch.responder import EventOrderError

if TYPE_CHECKING:
    from rusd.api.services.context import Context
    from rusd.rpc.grpc.framing import Payload

RESPONSE_OVERHEAD_BYTES: Final = 512 * 1024
"""Added to ``--max-request-bytes`` to get the size at which responses are split into fragments."""

HISTORY_MICROSECONDS: Final = 2_000
"""The estimated time for a stream to read a full slice of the history."""

SENT_BYTES_PER_MICROSECOND: Final = 1000
"""The estimated speed of sending events."""

REQUEST_MICROSECONDS: Final = 50
"""The estimated time to handle one request."""

READ_CALLBACK_MICROSECONDS: Final = 2_000
"""The time budget for handling requests in read callbacks.

Once it is used up, requests are left to their streams' tasks, so that the event loop can run other work.
"""

CLOSED_PER_SLICE: Final = 200
"""How many of a closed stream's watchers are removed per time slice, which takes up to 2 ms."""

FREED_PER_SLICE_BYTES: Final = 4 << 20
"""How much memory is returned to the system per time slice, which takes up to 2 ms."""

MAX_BYTES_WITHOUT_EVENTS: Final = 1024
"""A response longer than this must contain events, so there is no need to decode it to find out."""

OVER_BUDGET: Final = (
    "watchers use more memory than --max-watch-bytes allows, and this client uses the most: cancel unneeded "
    "watches, or raise the limit"
)

TICKED_PER_SLICE: Final = 250
"""How many streams are asked for a progress report per time slice, which takes about a millisecond."""


def _has_events(response: Payload) -> bool:
    if isinstance(response, bytes) and len(response) <= MAX_BYTES_WITHOUT_EVENTS:
        return bool(rpc_pb2.WatchResponse.FromString(response).events)
    return True


class OpenStream:
    """Connects one Watch call to its :class:`~rusd.store.watch.WatchStream`."""

    def __init__(self, service: WatchService, context: Context, call: Call, responses: Responses) -> None:
        self._service = service
        self._responses = responses
        self._call = call
        self._auth = context.machine.auth
        self._pull_bytes = context.work.sizes.pull_bytes
        self._watchers_at_once = context.work.sizes.leaving_at_once
        self._slice_steps: int = context.work.sizes.catch_up_steps
        self._slice_microseconds = 80 if call.is_local else 5  # includes the task that the slice wakes
        self._uncongested = Signal()
        self._reading = trio.CancelScope()
        self._failure: StatusError | None = None
        self._log = context.log.of_module(__name__)
        self._share: Share | None = Share(call.peer, self._evict)  # None when the stream has ended
        self._queued = False  # a stream is queued at most once, so that each gets a fair share
        self._backlog_bytes = 0  # this stream's share of the service's backlog memory
        self._pieces: list[bytes] = []  # pieces of the large responses being sent
        self._serial_queue = (
            None if context.crash_point is None else SerialQueue(context.crash_point, context.clock)
        )
        fragment_bytes = context.limits.max_request_bytes + RESPONSE_OVERHEAD_BYTES
        self.stream = context.hub.open_stream(
            self._queue_up,
            header_prefix=context.header.at,
            max_response_bytes=context.work.sizes.fragment_bytes or fragment_bytes,
        )
        self._checks = WatchChecks(context.access, call, self.stream)
        responses.on_writable(self._writable_again)

    async def run(self, requests: Requests) -> None:
        """Serve the stream until the client cancels it, even after the client stops sending requests.

        Raises :class:`StatusError` if the stream fails, whether in this task or in a time slice that another
        task ran.
        """
        if self._serial_queue is None:
            await self._serve(requests)
        else:
            await with_background(
                partial(self._serial_queue.run, self._writable_again), partial(self._serve, requests)
            )

    async def _serve(self, requests: Requests) -> None:
        with self._reading:
            await self._read_requests(requests)
            await trio.sleep_forever()
        if self._failure is not None:
            raise self._failure

    async def _read_requests(self, requests: Requests) -> None:
        while True:
            try:
                request = await requests.receive_rest(self._try_in_read_callback)
            except EndOfRequests:
                return
            has_caught_up = self._checks.must_catch_up(request) and await self._checks.catch_up()
            if self._failure is not None:  # for example, the stream was evicted while this task waited
                return
            self._service.spent_in_callbacks = 0
            self._handle_request(request, has_caught_up)
            self._service.pump()
            while self.stream.congested:  # the client sends requests faster than it reads the responses
                await self._uncongested.wait()

    def _try_in_read_callback(self, request: rpc_pb2.WatchRequest) -> bool:
        """Handle a request in the connection's read callback, or return False to leave it to the task.

        Go clients wait for each "created" response before they send the next request.  Avoiding the task
        switch saves a fifth of the CPU time for such a watch, measured with 2,000 that begin in the past.
        """
        service = self._service
        if service.spent_in_callbacks >= READ_CALLBACK_MICROSECONDS:
            return False
        if self._failure is not None or self.stream.congested:
            return False
        if request.HasField("progress_request") and len(self.stream.watchers) > self._watchers_at_once:
            return False  # request_progress() may have to check each watcher
        if self._auth.is_prepared and self._checks.must_catch_up(request):
            return False
        self._handle_request(request)
        service.spent_in_callbacks += REQUEST_MICROSECONDS + service.pump()
        return True

    def take_turn(self) -> int:
        """Send as much as fits in one time slice, and requeue the stream if there is more.

        Returns the estimated time taken, in microseconds.  Never raises, because the caller also serves other
        streams.
        """
        self._queued = False
        stream = self.stream
        if self._pieces and (self._share is None or self._responses.writable):
            return self._free_some()
        if self._share is None:
            had_watchers = bool(stream.watchers)
            self._close_some()
            return HISTORY_MICROSECONDS if had_watchers else 1
        if self._failure is not None or not (self._responses.writable or self._flush_for_room()):
            stream.has_stalled = True
            return 1  # the stream is queued again when it becomes writable
        serial_queue = self._serial_queue
        if serial_queue is not None and serial_queue.is_asleep:
            return 1  # or when it wakes
        try:
            if self._checks.is_behind:
                self._checks.check_again()
            room = self._service.backlog_room + self._backlog_bytes
            messages = stream.pull(self._pull_bytes, room, self._responses.may_batch)
            if serial_queue is not None:
                serial_queue.do(self._send_steps(messages))
            elif messages:
                self._responses.send_many_nowait(messages)
            if stream.history_steps or self._backlog_bytes:
                unsent = 0 if self._responses.writable else sum(map(message_size, messages))
                self._hold_backlog(stream.unfinished_bytes + unsent)
                if unsent and self._service.backlog_room >= 0:  # nothing else limits the kept pieces
                    self._keep_pieces(messages)
        except Exception as error:
            self._fail(error)
            return HISTORY_MICROSECONDS
        if stream.woken:
            self._queue_up()
        if not stream.congested:
            self._uncongested.set()
        history = HISTORY_MICROSECONDS * stream.history_steps // self._slice_steps
        sending = stream.live_bytes // SENT_BYTES_PER_MICROSECOND
        # Take the larger cost, because the history's steps already include their bytes.
        return self._slice_microseconds + 2 * len(messages) + (history if history > sending else sending)

    def _flush_for_room(self) -> bool:
        """Send the buffered output now, and return whether the stream has become writable.

        A connection buffers only a few large events between flushes.  If the stream waited for the next
        flush, it would fall behind the writers although its client keeps up.
        """
        self._service.flush()
        return self._responses.writable

    def _keep_pieces(self, messages: Sequence[Payload]) -> None:
        for message in messages:
            if isinstance(message, list):
                self._pieces += message
        self._pieces.sort(key=id)

    def _free_some(self) -> int:
        """Free some pieces of the responses that were sent.  Return the estimated time in microseconds.

        The highest addresses are freed first, because glibc returns memory to the system only from the top of
        the heap.  If pieces were freed in sending order, the last one would release them all together, which
        takes 12 ms for 100 MB.
        """
        freed = 0
        while self._pieces and freed < FREED_PER_SLICE_BYTES:
            freed += len(self._pieces.pop())
        self._queue_up()
        return HISTORY_MICROSECONDS * freed // FREED_PER_SLICE_BYTES

    def _hold_backlog(self, size: int) -> None:
        self._service.backlog_room += self._backlog_bytes - size
        self._backlog_bytes = size

    def _send_steps(self, messages: Sequence[Payload]) -> Iterator[str]:
        """Send ``messages``, with a crash point before each one that contains events."""
        for message in messages:
            if _has_events(message):
                yield "beforeSendWatchResponse"
            self._responses.send_many_nowait([message])

    def close(self) -> None:
        """Cancel all watches when the call ends.  If there are many, this takes several time slices."""
        if self._share is not None:
            self._service.budget.report(self._share, 0)
            self._hold_backlog(0)
            self._share = None
            self._close_some()

    def _close_some(self) -> None:
        if not self.stream.close_some(CLOSED_PER_SLICE) or self._pieces:
            self._queue_up()
            self._service.any_queued.set()

    def _evict(self) -> None:
        self._log.warn("closed a watch stream that was using too much memory", remote=self._call.peer)
        self._failure = StatusError(Code.RESOURCE_EXHAUSTED, OVER_BUDGET)
        self._reading.cancel()

    def _writable_again(self) -> None:
        if self._backlog_bytes:
            self._hold_backlog(self.stream.unfinished_bytes)
        if self.stream.woken or self._pieces:
            self._queue_up()
            self._service.any_queued.set()

    def _queue_up(self) -> None:
        if not self._queued:
            self._queued = True
            self._service.queue.append(self)

    def tick_progress(self) -> None:
        """Queue progress notifications.  Never raises, because the caller also serves other streams."""
        try:
            self.stream.tick_progress()
        except Exception as error:
            self._fail(error)

    def _fail(self, error: Exception) -> None:
        # The stream must end, because it would miss events from now on.
        self._log.error("watch stream failed", error=error)
        # After UNAVAILABLE, clients resume behind the last event that they have received.
        code = Code.UNAVAILABLE if isinstance(error, EventOrderError) else Code.UNKNOWN
        self._failure = StatusError(code, f"unexpected error in watch stream: {type(error).__name__}")
        self._reading.cancel()

    def _handle_request(self, request: rpc_pb2.WatchRequest, has_caught_up: bool = False) -> None:
        share = self._share
        assert share is not None
        match request.WhichOneof("request_union"):
            case "create_request":
                create = request.create_request
                if self._auth.enabled and create.start_revision >= 0:
                    refusal = self._checks.denial(create.key, create.range_end)
                    if refusal is not None:
                        self._checks.note_denial()
                        self.stream.reject(refusal)
                        return
                key, range_end = create.key, create.range_end
                self._service.budget.report(share, self.stream.held_bytes)  # compactions end watches too
                if not self._service.budget.make_room(share, watcher_bytes(key, range_end)):
                    self.stream.reject(OVER_BUDGET)
                    return
                self._note_partial_revision(create)
                watch_id = self.stream.create(
                    key,
                    range_end,
                    create.start_revision,
                    progress_notify=create.progress_notify,
                    filters=create.filters,
                    prev_kv=create.prev_kv,
                    watch_id=create.watch_id,
                    fragment=create.fragment,
                )
                if self._auth.is_prepared and not has_caught_up:
                    self._checks.note(watch_id)
            case "cancel_request":
                self.stream.cancel(request.cancel_request.watch_id)
            case "progress_request":
                self.stream.request_progress()
        self._service.budget.report(share, self.stream.held_bytes)

    def _note_partial_revision(self, create: rpc_pb2.WatchCreateRequest) -> None:
        """Warn if the stream will cancel a watch because its first revision has lost one of its events."""
        context, start = self._service.context, create.start_revision
        store = context.machine.store
        first = store.first_whole_revision_of(create.key or b"\0", create.range_end)
        if start == store.compact_revision and start < first:
            context.etcd_bugs.avoided(EtcdBug.PARTIAL_REVISION)


class WatchService:
    """etcdserverpb.Watch.

    ``progress_interval`` is in seconds.  ``flush`` writes the connections' buffered output to their sockets.
    """

    def __init__(
        self, context: Context, *, progress_interval: float, flush: Callable[[], None] = lambda: None
    ) -> None:
        self.context = context
        self.flush = flush
        self.budget = WatchBudget(context.limits.max_watch_bytes)
        self.backlog_room: int = context.work.sizes.backlog_bytes  # minus what the streams are using
        self._ticks: ProgressTicks[OpenStream] = ProgressTicks(progress_interval, context.random.random)
        self._pump_microseconds = context.work.sizes.pump_microseconds
        self.queue: deque[OpenStream] = deque()  # the streams waiting for a time slice
        self.any_queued = Signal()
        self._rest_is_due = False  # the queue will be served in the next event loop iteration
        self.spent_in_callbacks = 0  # microseconds spent on requests since one was last left to a task

    def register(self, registry: Registry) -> None:
        """Add the service's methods to ``registry``."""
        registry.stream("/etcdserverpb.Watch/Watch", rpc_pb2.WatchRequest, self.watch, open_ended=True)

    async def watch(self, call: Call, requests: Requests, responses: Responses) -> None:
        """Serve one stream until the client cancels it."""
        client = OpenStream(self, self.context, call, responses)
        self._ticks.schedule(client, self.context.clock.monotonic())
        try:
            await client.run(requests)
        finally:
            self._ticks.remove(client)
            client.close()

    def pump(self) -> int:
        """Serve the queued streams, unless their time budget for this event loop iteration is used up.

        Returns the estimated time taken, in microseconds.
        """
        return 0 if self._rest_is_due else self.give_turns()

    async def pump_rest(self) -> None:
        """Serve the streams that :meth:`pump` had no time for.  Runs until cancelled."""
        while True:
            await self.any_queued.wait()
            self.give_turns()

    def give_turns(self) -> int:
        """Serve queued streams for about ``Sizes.pump_microseconds``.  Return the estimated time used."""
        queue = self.queue
        left = self._pump_microseconds
        took = 0
        while queue and left > took:  # assume that the next slice takes as long as the last
            took = queue.popleft().take_turn()
            left -= took
        self._rest_is_due = bool(queue)
        if queue:
            self.any_queued.set()
        return self._pump_microseconds - left

    # -- periodic progress --------------------------------------------------------------

    async def report_progress(self) -> None:
        """Send progress notifications to idle watchers that asked for them.  Runs until cancelled."""
        clock = self.context.clock
        while True:
            await clock.sleep_until(self._ticks.next_time(clock.monotonic()))
            for client in self._ticks.take_due(clock.monotonic(), TICKED_PER_SLICE):
                client.tick_progress()
            self.pump()
