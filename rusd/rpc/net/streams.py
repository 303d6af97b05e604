"""The async interfaces through which handler tasks receive requests and send responses, with backpressure."""

from collections.abc import Callable, Sequence
from typing import Any, Final

import trio
from google.protobuf.message import DecodeError

from rusd.base.tasks.signal import Signal
from rusd.rpc.grpc.framing import Payload
from rusd.rpc.grpc.server_call import ServerCall, StreamCall

OFFERED_AT_ONCE: Final = 100
"""The maximum number of a stream's messages to handle without yielding.  This takes about a millisecond."""


class StreamRequests:
    """Implements :class:`rusd.rpc.grpc.call.Requests` for one call.  Only one task may receive at a time."""

    __slots__ = ("_call", "_error", "_left", "_take", "_wake")

    def __init__(self, call: StreamCall) -> None:
        self._call = call
        self._wake = Signal()
        self._take: Callable[[Any], bool] | None = None  # the callback of a waiting receive_rest()
        self._left: Any = None  # the message that the callback declined
        self._error: Exception | None = None
        call.on_request = self._on_request

    async def receive(self) -> Any:
        # Cancellation here loses no message.  Once a message is taken below, it is always returned.
        await trio.lowlevel.checkpoint_if_cancelled()
        message = self._next()
        if message is not None:
            await trio.lowlevel.cancel_shielded_checkpoint()
            return message
        while message is None:
            await self._wake.wait()
            message = self._next()
        return message

    async def receive_rest(self, take: Callable[[Any], bool]) -> Any:
        await trio.lowlevel.checkpoint_if_cancelled()
        self._take = take
        if self._call.open:
            self._call.on_message = self._on_message
        try:
            while True:
                if not self._offer():  # a message was declined, or it is time to let other tasks run
                    self._wake.set()
                await self._wake.wait()
                if self._decided:
                    return self._next()
        finally:
            self._take = None
            self._error = None  # its traceback refers to this object, which would be a cycle

    def _next(self) -> Any:
        """Return the next message, if there is one."""
        if self._error is not None:
            raise self._error
        if self._left is None:
            return self._call.take()
        message, self._left = self._left, None
        return message

    def _on_request(self) -> None:
        """Handle new input from the connection's read callback, waking the receiving task if necessary."""
        if self._take is None or not self._offer():
            self._wake.set()

    def _on_message(self, payload: bytes) -> bool:
        """Pass a message directly to the ``receive_rest`` callback.  Return whether it was handled."""
        if self._take is None or self._decided:
            return False
        try:
            return self._take(self._call.method.decode(payload))
        except DecodeError:
            return False  # StreamCall.take raises the right error for it
        except Exception as error:
            self._error = error
            return False

    @property
    def _decided(self) -> bool:
        """Whether a waiting ``receive_rest`` has a message to return or an error to raise."""
        return self._left is not None or self._error is not None

    def _offer(self) -> bool:
        """Pass buffered messages to the ``receive_rest`` callback.

        Return whether all of them were handled.
        """
        if self._decided:
            return False
        assert self._take is not None
        try:
            for _ in range(OFFERED_AT_ONCE):
                message = self._call.take()
                if message is None:
                    return True
                if not self._take(message):
                    self._left = message
                    return False
        except Exception as error:  # saved for the task, because this may run in the read callback
            self._error = error
        return False


class StreamResponses:
    """Implements :class:`rusd.rpc.grpc.call.Responses` for one call.  Only one task may wait at a time."""

    __slots__ = ("_call", "_wake", "may_batch")

    def __init__(self, call: StreamCall) -> None:
        self._call = call
        self.may_batch = True
        self._wake: Signal | None = None  # made by the first send that has to wait

    @property
    def writable(self) -> bool:
        return self._call.writable

    def send_nowait(self, payload: bytes) -> None:
        self._call.send(payload)

    def send_many_nowait(self, payloads: Sequence[Payload]) -> None:
        self._call.send_many(payloads)

    def on_writable(self, callback: Callable[[], None]) -> None:
        self._call.on_writable(callback)

    async def send(self, payload: bytes) -> None:
        await trio.lowlevel.checkpoint_if_cancelled()
        self._call.send(payload)
        if self._call.writable:
            await trio.lowlevel.cancel_shielded_checkpoint()
            return
        if self._wake is None:
            self._wake = Signal()
            self._call.on_writable(self._wake.set)
        while not self._call.writable:
            await self._wake.wait()


class LongAnswerParts:
    """Implements :class:`rusd.rpc.grpc.call.AnswerParts` for one call, for use by a single task."""

    __slots__ = ("_call", "_room", "kept_bytes")

    def __init__(self, call: ServerCall) -> None:
        self.kept_bytes = 0
        self._call = call
        self._room = Signal()
        call.on_writable(self._room.set)

    def begin(self, size: int) -> None:
        self._call.begin_answer(size)

    def keep(self, size: int) -> None:
        self.kept_bytes += size
        self._call.hold(size)

    async def send(self, part: bytes) -> None:
        await trio.lowlevel.checkpoint_if_cancelled()
        call = self._call
        call.send_part(part)
        if call.writable:
            await trio.lowlevel.cancel_shielded_checkpoint()
            return
        while not call.writable:
            await self._room.wait()
