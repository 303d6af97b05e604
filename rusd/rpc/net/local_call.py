"""In-process gRPC calls, which need no connection.  The JSON gateway uses them.

They reach the same handlers as calls from gRPC clients, with the same checks, metrics and limits as in
:mod:`rusd.rpc.grpc.server`.  Without HTTP/2 in between, a put takes a third of the CPU time (benchmark
"gateway").
"""

from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from typing import Any, Final

import trio
from google.protobuf.message import DecodeError

from rusd.base.logs import Logger
from rusd.base.tasks.gradual import Gradual
from rusd.base.tasks.signal import Signal
from rusd.environment import Clock
from rusd.rpc.grpc.bounds import BOUNDS
from rusd.rpc.grpc.budget import EVICTION_REASON, Budget
from rusd.rpc.grpc.call import Call, EndOfRequests, LongAnswer, PendingAnswer
from rusd.rpc.grpc.deadlines import Deadline
from rusd.rpc.grpc.framing import PREFIX_SIZE, Payload, too_large
from rusd.rpc.grpc.metadata import Header
from rusd.rpc.grpc.registry import HandlerKind, Method, Registry
from rusd.rpc.grpc.request_checks import CallFilter, no_leader, server_stopped, wants_leader
from rusd.rpc.grpc.server_call import NOT_PROTOBUF, SlowCalls
from rusd.rpc.grpc.status import CANCELLED_TEXT, Code, StatusError, deadline_exceeded, unexpected_error
from rusd.rpc.http2.connection import DEFAULT_LOW_WATER_MARK
from rusd.rpc.net.handler_task import run_handler
from rusd.rpc.net.timer import Timer

RequestSource = Callable[[], Awaitable[bytes | None]]
"""Returns the next encoded request of a stream, or None after the last one.

It is a checkpoint, and loses no request if it is cancelled.  A :class:`StatusError` ends the call.
"""

_GRAIN_BYTES: Final = BOUNDS.grain_bytes

_LONG_QUEUE_BYTES: Final = 1 << 20
"""How much a stream may queue while nearly all of the memory budget is free.

The caller empties the queue at most once per event loop iteration, so it must hold one iteration's events.
"""


class LocalCalls:
    """Starts in-process calls to the methods in ``registry``.  :meth:`run` owns the handler tasks."""

    def __init__(
        self,
        registry: Registry,
        *,
        clock: Clock,
        log: Logger,
        budget: Budget,
        max_receive_bytes: int,
        call_filter: CallFilter,
        slow_calls: SlowCalls | None,
    ) -> None:
        self.clock = clock
        self._log = log.of_module(__name__)
        self.budget = budget
        self.max_receive_bytes = max_receive_bytes
        self.slow_calls = slow_calls
        self.timer = Timer(clock, log)
        self.open_calls: dict[LocalCall, None] = {}
        self._registry = registry
        self.call_filter = call_filter
        self._gradual = Gradual()
        self._nursery: trio.Nursery | None = None
        self._has_helpers = False
        self._is_stopping = False

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Accept calls until cancelled."""
        try:
            async with trio.open_nursery() as nursery:
                self._nursery = nursery
                task_status.started()
                await trio.sleep_forever()
        finally:
            self._is_stopping = True
            for call in list(self.open_calls):
                call.fail(server_stopped())

    def require_nursery(self) -> trio.Nursery:
        """Return the nursery for handler tasks.  Raises :class:`StatusError` during startup and shutdown."""
        if self._is_stopping:
            raise server_stopped()
        if self._nursery is None:
            raise StatusError(Code.UNAVAILABLE, "etcdserver: server is starting")
        return self._nursery

    def begin(self, path: str, headers: Sequence[Header], peer: str, timeout: float | None) -> LocalCall:
        """Create a call, without sending a request yet.  The caller must close it.

        Raises :class:`StatusError` if the server can't accept the call right now.
        """
        nursery = self.require_nursery()
        name = path.encode()
        method = self._registry.methods.get(name)
        if method is None:
            raise self._registry.missing(name)
        if error := self.call_filter.error_for(name, bool(headers) and wants_leader(headers)):
            self._registry.count_refusal(name, headers, error.code)
            raise error
        if not self._has_helpers:  # started lazily, because most servers never get such a call
            self._has_helpers = True
            nursery.start_soon(self.timer.run, name="JSON call timeouts")
            nursery.start_soon(self._gradual.run, name="end many JSON calls")
        deadline = None if timeout is None else self.clock.monotonic() + timeout
        return LocalCall(self, method, headers, peer, deadline)

    def start_task(self, call: LocalCall, work: Callable[[], Awaitable[None]]) -> None:
        """Run ``work`` in a task, for as long as ``call`` is open."""
        assert self._nursery is not None
        name = f"{call.path.rpartition('/')[2].lower()} JSON call of {call.peer}"
        self._nursery.start_soon(run_handler, call, work, call.fail, call.crash, name=name)

    def log_crash(self, call: LocalCall, error: Exception) -> None:
        """Log an unexpected exception from a handler."""
        self._log.error("handler failed", path=call.path, remote_addr=call.peer, error=error)

    def log_eviction(self, call: LocalCall) -> None:
        """Log that a call is being ended for using too much memory."""
        limit = self.budget.describe_limit()
        self._log.warn("ending a call", remote_addr=call.peer, reason=EVICTION_REASON, limit=limit)

    def end_leaderless(self) -> None:
        """End the streams that require a leader.  Called when the cluster has had none for a while."""
        streams = [call for call in self.open_calls if call.is_stream_that_wants_leader]
        self._gradual.for_each(streams, _end_without_leader)

    def drain(self) -> None:
        """Refuse new calls, and end those that could last forever.  The others may finish."""
        self._is_stopping = True
        self._gradual.for_each([call for call in self.open_calls if call.method.open_ended], _end_for_stop)


def _end_without_leader(call: LocalCall) -> None:
    call.interrupt(no_leader())


def _end_for_stop(call: LocalCall) -> None:
    call.interrupt(server_stopped())


class LocalCall(Call):
    """An in-process call.  The caller starts it, receives its responses, and closes it.

    It implements ``Responses`` for a streaming handler, and ``Holder`` for the memory budget.
    """

    def __init__(
        self, owner: LocalCalls, method: Method, headers: Sequence[Header], peer: str, deadline: float | None
    ) -> None:
        super().__init__(method.path, None, peer, deadline, headers)
        self.method = method
        self.open = True
        self.request: object = None
        self.failure = ""
        self.may_batch = True
        self.is_stream_that_wants_leader = method.kind is HandlerKind.STREAM and wants_leader(headers)
        self.charge_connection: Callable[[int], None] | None = None
        """If set, :meth:`hold` charges the client's connection, where many small amounts add up."""
        self.is_evicted = False
        self.on_evicted: Callable[[], None] | None = None
        """Called when the memory budget ends the call, so that the caller frees its half-sent response."""
        self._owner = owner
        self._began = 0.0
        self._is_handled = method.kind is HandlerKind.STREAM
        self._error: StatusError | None = None
        self._pending: PendingAnswer | None = None
        self._responses: deque[Payload] = deque()
        self._parts: list[bytes] = []  # the parts of a LongAnswer
        self._queued_bytes = 0  # in the responses and the parts
        self._max_queued_bytes = DEFAULT_LOW_WATER_MARK
        self._held_bytes = 0
        self._taken_bytes = 0  # of a response that the caller is still sending, even if the call has ended
        self._reported_bytes = 0
        self._wake_caller: Callable[[], None] | None = None
        self._on_writable: list[Callable[[], None]] = []
        self._room: Signal | None = None
        self._timeout: Deadline | None = None
        if deadline is not None:
            self._timeout = owner.timer.deadlines.add(deadline, self._expire)
        method.counts.started += 1
        if version := self.header(b"client-api-version"):
            method.counts.count_version(version)
        owner.open_calls[self] = None

    @property
    def is_local(self) -> bool:
        return True

    # -- for the caller ------------------------------------------------------------------

    def start_unary(self, payload: bytes) -> None:
        """Pass the request to the handler.  This never raises; :meth:`next_response` reports errors."""
        try:
            self.request = self.decode(payload, "grpc: error unmarshalling request")
            self.hold(len(payload))
            if not self.open:  # the memory budget ended the call
                return
            self._began = self._owner.clock.monotonic()
            self._is_handled = self.deadline is None or self.deadline > self._began
            if not self._is_handled:
                self._expire()
            elif self.method.kind is HandlerKind.TASK:
                self._owner.start_task(self, self._run_task)
            else:
                self._take_answer(self.method.handler(self, self.request))
        except StatusError as error:
            self.fail(error)
        except Exception as bug:
            self.crash(bug)

    def start_stream(self, source: RequestSource) -> None:
        """Start a stream's handler, which reads its requests from ``source``."""
        self._owner.start_task(self, _StreamHandler(self, source).run)

    async def next_response(self, wait_closed: Callable[[], Awaitable[None]] | None = None) -> Payload | None:
        """Return the next response, or None after the last one.  Raises :class:`StatusError`.

        The call is cancelled if ``wait_closed`` returns first.  This is a checkpoint only if it has to wait.
        """
        return self.take_response() if await self.wait_for_response(wait_closed) else None

    async def wait_for_response(self, wait_closed: Callable[[], Awaitable[None]] | None = None) -> bool:
        """Wait like :meth:`next_response`, but only return whether there is a response."""
        while not self.has_response:
            if wait_closed is None:
                signal = Signal()
                self._wake_caller = signal.set
                await signal.wait()
                continue
            # Using a cancel scope avoids starting two tasks to wait for the two events.
            with trio.CancelScope() as scope:
                self._wake_caller = scope.cancel
                await wait_closed()
                self.interrupt(StatusError(Code.CANCELLED, CANCELLED_TEXT))
        self._wake_caller = None
        if not self._responses and self._error is not None:
            raise self._error.again()
        return bool(self._responses)

    def take_response(self) -> Payload | None:
        """Return the next response, or None if none is queued."""
        if not self._responses:
            return None
        response = self._responses.popleft()
        was_writable = self.writable
        self._queued_bytes -= _size(response)
        if self._reported_bytes:
            self._report()
        if not was_writable and self.writable:
            self._unblock()
        return response

    @property
    def has_response(self) -> bool:
        """Whether :meth:`next_response` would return without waiting."""
        return bool(self._responses) or not self.open

    def close(self) -> None:
        """Cancel the call unless it has ended, and free its memory."""
        if self.open:
            self.interrupt(StatusError(Code.CANCELLED, CANCELLED_TEXT))
        self._forget_responses()

    # -- running the handler -------------------------------------------------------------

    def decode(self, payload: bytes, problem: str) -> Any:
        """Record a request in the metrics, and decode it.  Raises :class:`StatusError`."""
        size, counts = len(payload), self.method.counts
        if size > self._owner.max_receive_bytes:
            raise too_large(size, self._owner.max_receive_bytes)
        counts.received += 1
        counts.received_bytes += size
        try:
            return self.method.decode(payload)
        except DecodeError:
            raise StatusError(Code.INTERNAL, f"{problem}: {NOT_PROTOBUF}") from None

    async def _run_task(self) -> None:
        self._answer(await self.method.handler(self, self.request))

    def _take_answer(self, answer: object) -> None:
        if isinstance(answer, bytes):
            self._answer(answer)
        elif isinstance(answer, LongAnswer):
            if self.open:
                self._owner.start_task(self, _LongAnswerTask(self, answer).run)
        elif not isinstance(answer, PendingAnswer):
            raise TypeError(f"a handler returned {type(answer).__name__} instead of a response")
        elif answer.settled:
            self._settle(answer)
        elif self.open:
            self._pending = answer
            answer.on_settled = self._settle
        else:
            answer.give_up()

    def _settle(self, pending: PendingAnswer) -> None:
        if pending.error is not None:
            self.fail(pending.error)
        else:
            self._take_answer(pending.payload)

    def _answer(self, payload: bytes) -> None:
        if self.open:
            self.method.counts.sent += 1
            self.method.counts.sent_bytes += len(payload)
            self._responses.append(payload)
            self._queued_bytes += len(payload)
            self._note_duration(len(payload), payload)
            self._end(Code.OK)
            self._report()

    def _note_duration(self, size: int, answer: bytes = b"") -> None:
        slow = self._owner.slow_calls
        if slow is not None and self._began:
            seconds, self._began = self._owner.clock.monotonic() - self._began, 0.0
            if (histograms := self.method.counts.seconds) is not None:
                (histograms[1] if size else histograms[0]).observe(seconds)
            if seconds > slow.limit:
                slow.report(self, seconds, size, answer)

    # -- responses -----------------------------------------------------------------------

    @property
    def writable(self) -> bool:
        return self._queued_bytes < self._max_queued_bytes or not self.open

    def on_writable(self, callback: Callable[[], None]) -> None:
        if self.open:
            self._on_writable.append(callback)

    def send_nowait(self, payload: bytes) -> None:
        self.send_many_nowait((payload,))

    def send_many_nowait(self, payloads: Sequence[Payload]) -> None:
        if not self.open:
            return
        if self.writable:  # otherwise the call could become writable without its callbacks
            budget = self._owner.budget
            is_plenty = budget.total + _LONG_QUEUE_BYTES < budget.limit // 16
            self._max_queued_bytes = _LONG_QUEUE_BYTES if is_plenty else DEFAULT_LOW_WATER_MARK
        size = sum([_size(payload) for payload in payloads])
        self.method.counts.sent += len(payloads)
        self.method.counts.sent_bytes += size + PREFIX_SIZE * len(payloads)
        self._responses.extend(payloads)
        self._queued_bytes += size
        self._wake()
        self._report()

    async def send(self, payload: bytes) -> None:
        await trio.lowlevel.checkpoint_if_cancelled()
        self.send_nowait(payload)
        if self.writable:
            await trio.lowlevel.cancel_shielded_checkpoint()
            return
        if self._room is None:
            self._room = Signal()
            self.on_writable(self._room.set)
        while not self.writable:
            await self._room.wait()

    def begin_parts(self, size: int) -> None:
        """Record the start of a multi-part response of ``size`` bytes."""
        self._note_duration(size)

    def add_part(self, part: bytes) -> None:
        """Buffer the next part of a multi-part response."""
        if self.open:
            self._parts.append(part)
            self._queued_bytes += len(part)
            self._report()

    def end_parts(self) -> None:
        """Join the buffered parts, and complete the call with them as its response."""
        if self.open:
            answer, self._parts, self._queued_bytes = b"".join(self._parts), [], 0
            self._answer(answer)

    def _wake(self) -> None:
        wake, self._wake_caller = self._wake_caller, None
        if wake is not None:
            wake()

    def _unblock(self) -> None:
        for callback in self._on_writable:
            callback()

    # -- memory --------------------------------------------------------------------------

    def hold(self, size: int) -> None:
        if self.charge_connection is not None:
            self.charge_connection(size)
        elif self.open:
            self._held_bytes += size
            self._report()

    def hold_response(self, size: int) -> None:
        """Add ``size``, which may be negative, to the bytes that the caller keeps of a response."""
        if not self.is_evicted:
            self._taken_bytes += size
            self._report()

    def weigh(self) -> int:
        """Return the number of bytes buffered for this call."""
        return self._held_bytes + self.largest()

    def largest(self) -> int:
        """Return the size of the queued and half-sent responses, which the budget treats as a single one."""
        return self._queued_bytes + self._taken_bytes

    def _shared_buffers(self) -> Sequence[memoryview]:
        pieces = [piece for each in self._responses if isinstance(each, list) for piece in each]
        return [memoryview(piece) for piece in pieces if len(piece) >= _GRAIN_BYTES]

    def unread(self) -> int:
        """Return the size of all buffered responses, in bytes."""
        return self.largest()

    def evict(self) -> None:
        """End the call, because the server is over its memory budget and this call uses the most."""
        self._owner.log_eviction(self)
        error = StatusError(Code.UNAVAILABLE, EVICTION_REASON)
        self.interrupt(error)
        self._error = error  # even if the call succeeded, because its responses are lost
        self._forget_responses()
        self.is_evicted = True
        if self.on_evicted is not None:
            self.on_evicted()

    def _report(self) -> None:
        weight = self.weigh()
        if abs(weight - self._reported_bytes) >= _GRAIN_BYTES:
            self._reported_bytes = weight
            self._owner.budget.report(self, weight, self._shared_buffers)

    def _forget_responses(self) -> None:
        self._responses.clear()
        self._parts = []
        self._queued_bytes = self._taken_bytes = self._reported_bytes = 0
        self._owner.budget.forget(self)

    # -- closing -------------------------------------------------------------------------

    def finish(self) -> None:
        """End a stream with status OK."""
        if self.open:
            self._end(Code.OK)

    def fail(self, error: StatusError) -> None:
        """End the call with ``error``.  The caller still receives any queued responses first."""
        if self.open:
            self._error = error.again()  # without its traceback, which may refer to this call
            self.failure = error.message
            on_unread = self._owner.call_filter.on_unread
            if on_unread is not None and not self._is_handled:
                on_unread(self, error)
            self._note_duration(0)
            self._end(error.code)

    def crash(self, error: Exception) -> None:
        """Log an unexpected exception from the handler, and fail the call."""
        self._owner.log_crash(self, error)
        self.fail(unexpected_error(error))

    def interrupt(self, error: StatusError) -> None:
        """End the call with ``error``, and cancel its handler."""
        if self.open:
            self.fail(error)
            self.drop()

    def _expire(self) -> None:
        self.interrupt(deadline_exceeded())

    def _end(self, code: Code) -> None:
        self.open = False
        self._held_bytes = 0
        self.method.counts.ended[code] += 1
        del self._owner.open_calls[self]
        if self._timeout is not None:
            self._owner.timer.deadlines.cancel(self._timeout)
        pending, self._pending = self._pending, None
        if pending is not None:
            pending.on_settled = None
            if not pending.settled:
                pending.give_up()
        self._unblock()
        self._on_writable = []  # a callback refers to the call, which would be a cycle
        self._wake()


def _size(payload: Payload) -> int:
    return len(payload) if isinstance(payload, bytes) else sum([len(piece) for piece in payload])


class _StreamHandler:
    """Runs a stream's handler, and implements its ``Requests``."""

    def __init__(self, call: LocalCall, source: RequestSource) -> None:
        self._call = call
        self._source = source

    async def run(self) -> None:
        call = self._call
        await call.method.handler(call, self, call)
        call.finish()

    async def receive(self) -> Any:
        payload = await self._source()
        if payload is None:
            raise EndOfRequests
        return self._call.decode(payload, "grpc: failed to unmarshal the received message")

    async def receive_rest(self, take: Callable[[Any], bool]) -> Any:
        request = await self.receive()
        while take(request):
            request = await self.receive()
        return request


class _LongAnswerTask:
    """Collects the parts of a ``LongAnswer`` in memory.  Implements ``AnswerParts``."""

    def __init__(self, call: LocalCall, answer: LongAnswer) -> None:
        self._call = call
        self._answer = answer

    async def run(self) -> None:
        await self._answer.send(self)
        self._call.end_parts()

    def begin(self, size: int) -> None:
        self._call.begin_parts(size)

    def keep(self, size: int) -> None:
        pass  # the parts are collected without waiting for the client

    async def send(self, part: bytes) -> None:
        self._call.add_part(part)
        await trio.lowlevel.checkpoint()
