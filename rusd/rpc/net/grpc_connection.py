"""An accepted HTTP/2 connection, which ties together the sans-IO engine, the socket and the handler tasks."""

import math
from collections.abc import Awaitable, Callable, Sequence
from functools import partial

import trio

from rusd.base.logs import Logger
from rusd.base.tasks.gradual import Gradual
from rusd.environment import Channel, Clock
from rusd.rpc.grpc.bounds import BOUNDS
from rusd.rpc.grpc.budget import EVICTION_REASON, Budget
from rusd.rpc.grpc.call import LongAnswer
from rusd.rpc.grpc.deadlines import Deadlines
from rusd.rpc.grpc.keepalive import PingPolicy
from rusd.rpc.grpc.registry import Registry
from rusd.rpc.grpc.request_checks import CallFilter
from rusd.rpc.grpc.server import ServerConnection
from rusd.rpc.grpc.server_call import ServerCall, SlowCalls, StreamCall
from rusd.rpc.grpc.web_call import WebCall
from rusd.rpc.http2 import ErrorCode, Settings
from rusd.rpc.net.flusher import Flusher
from rusd.rpc.net.handler_task import run_handler
from rusd.rpc.net.http import HttpHandler
from rusd.rpc.net.limits import ConnectionLimits
from rusd.rpc.net.link import Link
from rusd.rpc.net.poller import Poller
from rusd.rpc.net.response_slots import ResponseSlots
from rusd.rpc.net.streams import LongAnswerParts, StreamRequests, StreamResponses
from rusd.rpc.net.watchdog import Watchdog


class GrpcConnection:
    """Serves one client.  Implements ``grpc.server.Host`` and ``grpc.budget.Holder``."""

    __deletable__ = ("_watchdog", "engine", "link")  # mypyc needs this for the `del` in dispose

    def __init__(
        self,
        channel: Channel,
        registry: Registry,
        nursery: trio.Nursery,
        *,
        clock: Clock,
        deadlines: Deadlines,
        flusher: Flusher,
        limits: ConnectionLimits,
        budget: Budget,
        log: Logger,
        poller: Poller,
        gradual: Gradual,
        call_filter: CallFilter | None = None,
        slow_calls: SlowCalls | None = None,
        identity: str | None = None,
        http: HttpHandler | None = None,
    ) -> None:
        self._nursery = nursery
        self._flusher = flusher
        self._gradual = gradual
        self._log = log.of_module(__name__)
        self._clock = clock
        self._deadlines = deadlines
        self._limits = limits
        self._budget = budget
        self._http = http  # for requests that are not gRPC
        self._long_answers: ResponseSlots | None = None  # created on first use
        self._sending: set[LongAnswerParts] = set()
        self.monotonic = clock.monotonic
        min_time = limits.keepalive_min_time
        self.engine = ServerConnection(
            registry,
            self,
            deadlines,
            peer=channel.peer,
            identity=identity,
            max_receive_bytes=limits.max_receive_bytes,
            settings=Settings(
                max_concurrent_streams=limits.streams,
                initial_window_size=limits.stream_window,
                max_frame_size=limits.frame_bytes,
            ),
            connection_window=limits.connection_window,
            output_limit=limits.output_bytes,
            ping_policy=None if min_time is None else PingPolicy(min_time),
            call_filter=call_filter,
            slow_calls=slow_calls,
            web_bytes=0 if http is None else limits.max_body_bytes,
            sends_pieces=limits.sends_pieces,
            open_body_paths=limits.open_body_paths,
            call_limit=budget.calls,
            gradually=gradual.for_each,
        )
        self.link = Link(
            channel,
            self.engine,
            nursery,
            clock=clock,
            deadlines=deadlines,
            limits=limits,
            log=log,
            poller=poller,
        )
        self.link.on_kept = self.grew
        self._watchdog = Watchdog(
            self.engine.http2,
            self.link,
            clock=clock,
            deadlines=deadlines,
            limits=limits,
            wrote=self.wrote,
            end=self.end,
            give_up=self._give_up,
            relieved=self._relieved if limits.stall_timeout == math.inf else None,
        )

    async def run(self, initial: bytes) -> None:
        """Serve until either side closes the connection, then cancel its remaining tasks."""
        self._watchdog.start()
        try:
            await self.link.run(initial)
            self._watchdog.stop()
            if self.engine.open_calls:
                dropped = trio.Event()
                self._gradual.for_each(self.engine.calls, self.engine.drop, dropped.set)
                await dropped.wait()
        finally:
            for call in self.engine.calls:  # only if this task was cancelled
                self.engine.drop(call)
            if self.engine.flood:
                self._log_end(ErrorCode.ENHANCE_YOUR_CALM, self.engine.flood)
            self._watchdog.stop()
            self._budget.forget(self)
            self._nursery.cancel_scope.cancel()

    def dispose(self) -> None:
        """Break the reference cycles, so that the memory is freed without the garbage collector."""
        del self.engine, self.link, self._watchdog

    def drain(self) -> None:
        """Start a graceful shutdown.  The connection closes once its calls have ended."""
        self.link.close_when = lambda: self.engine.drained
        self.engine.drain()

    def close(self) -> None:
        """Drop all calls, flush as much as possible without blocking, and close the connection."""
        self.engine.lost()
        self.link.flush()
        self.link.close()

    def is_busy(self) -> bool:
        """Return whether a call on this connection is being handled."""
        return self.engine.has_served_call()

    def is_transferring(self) -> bool:
        """Return whether a request is partly received, or a response is not fully delivered."""
        return self.engine.open_calls > 0 or self.link.is_sending()

    def activity(self) -> int:
        """Return how many times the client has sent data, or has drained a full socket buffer."""
        return self.link.reads + self.link.relieved

    def end_leaderless(self) -> None:
        """End the streams that require a leader.  Called when the cluster has had none for a while."""
        self.engine.end_leaderless()

    # -- disconnecting the client --------------------------------------------------------

    def end(self, code: ErrorCode, reason: str, **details: str) -> None:
        """Send GOAWAY with ``reason``, and close after giving the client ``goodbye_timeout`` to read it."""
        self._log_end(code, reason, **details)
        self.engine.http2.goaway(code, reason.encode())
        self.engine.lost()
        self.wrote()
        self._deadlines.add(self._clock.monotonic() + self._limits.goodbye_timeout, self.link.close)

    def _log_end(self, code: ErrorCode, reason: str, **details: str) -> None:
        peer = self.engine.peer
        self._log.warn("ending a connection", remote_addr=peer, code=code.name, reason=reason, **details)

    def _relieved(self) -> int:
        return self.link.relieved

    def _give_up(self, reason: str) -> None:
        self._log.warn("closing a connection", remote_addr=self.engine.peer, reason=reason)
        self.engine.lost()
        self.link.close()

    def weigh(self) -> int:
        """Return the number of bytes buffered for this client."""
        return self.engine.held.weigh() + self.link.left_bytes

    def _shared_buffers(self) -> Sequence[memoryview]:
        return self.engine.sender.last_buffers(BOUNDS.grain_bytes)

    def largest(self) -> int:
        """Return the size of the largest buffered response, in bytes."""
        return self.engine.sender.largest_queue() + max([0, *[each.kept_bytes for each in self._sending]])

    def unread(self) -> int:
        """Return the size of all buffered responses, in bytes."""
        kept = sum([each.kept_bytes for each in self._sending])
        return self.engine.sender.unsent_bytes + self.link.left_bytes + kept

    def evict(self) -> None:
        """Close the connection, because the memory budget is exceeded and this client uses the most."""
        self.end(ErrorCode.ENHANCE_YOUR_CALM, EVICTION_REASON, limit=self._budget.describe_limit())

    # -- for the engine ---------------------------------------------------------------

    def start(self, call: ServerCall) -> None:
        self._start_task(call, partial(self._handle, call))

    def start_long(self, call: ServerCall, answer: LongAnswer) -> None:
        self._start_task(call, partial(self._send_parts, call, answer))

    def _start_task(self, call: ServerCall, work: Callable[[], Awaitable[None]]) -> None:
        fail, crash = partial(self.engine.fail, call), partial(self.engine.crash, call)
        self._nursery.start_soon(run_handler, call, work, fail, crash, name=_task_name(call))

    def wrote(self) -> None:
        self._flusher.mark(self.link)

    def grew(self) -> None:
        if not self.engine.http2.closed:  # otherwise its last streams are about to end
            self._budget.report(self, self.weigh(), self._shared_buffers)

    def crashed(self, call: ServerCall, error: Exception) -> None:
        self._log.error("handler failed", path=call.path, remote_addr=call.peer, error=error)

    async def _handle(self, call: ServerCall) -> None:
        """Run one task or stream handler."""
        if isinstance(call, StreamCall):
            await call.method.handler(call, StreamRequests(call), StreamResponses(call))
            self.engine.finish(call)
        elif isinstance(call, WebCall):
            # Imported lazily, because only clients such as curl and browsers need it.
            from rusd.rpc.net.web import answer  # noqa: PLC0415

            if self._http is not None:
                await answer(call, self._http, self._clock, self._log)
        else:
            self.engine.answer(call, await call.method.handler(call, call.request))

    async def _send_parts(self, call: ServerCall, answer: LongAnswer) -> None:
        """Send a multi-part response.  Only a limited number of large ones are sent concurrently."""
        if answer.is_large:
            if self._long_answers is None:
                count = self._limits.long_answers
                self._long_answers = ResponseSlots(count, self._budget, self._clock, self._deadlines)
            await self._long_answers.acquire(call)
            self._sending.add(parts := LongAnswerParts(call))
            try:
                await answer.send(parts)
            finally:
                self._sending.remove(parts)
                self._long_answers.release(call)
        else:
            await answer.send(LongAnswerParts(call))
        self.engine.finish(call)


def _task_name(call: ServerCall) -> str:
    """Return a name such as "watch stream of 127.0.0.1:40012"."""
    kind = "stream" if isinstance(call, StreamCall) else "call"
    return f"{call.path.rpartition('/')[2].lower()} {kind} of {call.peer}"
