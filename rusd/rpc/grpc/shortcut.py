"""Serves a stream without a task, as long as its requests can be answered without waiting.

Some clients open a stream for a single request, such as ``KeepAliveOnce`` in etcd's Go client.  Starting and
cancelling a task costs several times as much as the rest of such a call, so the method's
:class:`~rusd.rpc.grpc.call.Shortcut` responds directly in the read callback.  At the first request that the
shortcut can't answer, the method's regular handler takes over the stream.
"""

from google.protobuf.message import DecodeError

from rusd.rpc.grpc.call import Shortcut
from rusd.rpc.grpc.framing import PREFIX_SIZE
from rusd.rpc.grpc.server_call import StreamCall
from rusd.rpc.grpc.status import StatusError


class ShortcutCall(StreamCall):
    """The server side of a stream that tries its method's ``Shortcut`` before starting a handler task."""

    __slots__ = ("_shortcut",)

    _shortcut: Shortcut | None  # None once the handler has taken over

    def start(self) -> None:
        shortcut = self._shortcut = self.method.shortcut
        try:
            accepted = shortcut is not None and shortcut.accepts(self)
        except Exception as error:
            self._fail(error)
            return
        if not accepted:
            self._start_handler()
        elif self.ended:
            self.connection.finish(self)

    def receive(self, data: bytes, end_stream: bool) -> None:
        shortcut = self._shortcut
        if shortcut is None:
            super().receive(data, end_stream)
            return
        if end_stream:
            self.ended = True
        try:
            answered = not data or self._answer(shortcut, data)
        except Exception as error:
            self._fail(error)
            return
        if not answered:
            self._start_handler()
            super().receive(data, end_stream)
        elif end_stream:
            self.connection.finish(self)

    def _answer(self, shortcut: Shortcut, data: bytes) -> bool:
        """Answer the request in ``data`` if the shortcut can; return whether it was answered."""
        if not self.is_one_message(data) or not self.writable:
            return False
        payload = data[PREFIX_SIZE:]
        try:
            request = self.method.decode(payload)
        except DecodeError:
            return False  # the handler gets the right error for it
        try:
            response = shortcut.answer(self, request)
        except Exception:
            self._count(len(payload))
            raise
        if response is None:
            return False
        self._count(len(payload))
        self.connection.http2.acknowledge(self.stream_id, len(data))
        self.send(response)
        return True

    def _start_handler(self) -> None:
        self._shortcut = None
        self.connection.start_handler(self)

    def _fail(self, error: Exception) -> None:
        if isinstance(error, StatusError):
            self.connection.fail(self, error)
        else:
            self.connection.crash(self, error)
