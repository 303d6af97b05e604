"""Fuzz the gRPC client with a server that sends anything.  This is a mode of :mod:`tests.fuzz.calls`.

It checks that no exception escapes, that each call ends exactly once and with a status, and that a finished
call leaves no stream or deadline behind.
"""

import gzip
import struct
from typing import Final

from rusd.rpc.grpc import Code, Deadlines, StatusError
from rusd.rpc.grpc.client import ClientCall, ClientConnection
from rusd.rpc.http2 import Settings
from tests.fuzz.encoder import Encoder
from tests.fuzz.peer_view import (
    DATA,
    END_HEADERS,
    GOAWAY,
    HEADERS,
    RST_STREAM,
    SETTINGS,
    Fields,
    PeerView,
    frame,
)
from tests.fuzz.source import Source

MAX_RECEIVE: Final = 1000
WINDOW: Final = 65_535

RESPONSE_HEADERS: Final[tuple[Fields, ...]] = (
    [(b":status", b"200"), (b"content-type", b"application/grpc")],
    [(b"grpc-status", b"0"), (b"grpc-message", b"")],
    [(b":status", b"200"), (b"content-type", b"application/grpc"), (b"grpc-encoding", b"gzip")],
    [(b"grpc-status", b"5"), (b"grpc-message", b"a%20b%zz"), (b"x-bin", b"AAEC")],
    [(b":status", b"200"), (b"content-type", b"application/grpc"), (b"grpc-status", b"0")],
    [(b":status", b"103")],
    [(b":status", b"200"), (b"content-type", b"application/grpc"), (b"grpc-encoding", b"br")],
    [(b":status", b"503"), (b"content-type", b"text/html")],
    [(b":status", b"200")],
    [(b":status", b"999"), (b"content-type", b"x\xff")],
    [(b"grpc-status", b"99")],
    [(b"grpc-status", b"\xb2")],
    [(b"x-bin", b"####"), (b"grpc-status", b"0")],
    [(b"x", b"y")],
    [(b":status", b"200"), (b"content-type", b"application/grpc"), (b"x-bin", b"!")],
)


class Client:
    """The client connection under test, its calls, and a fake server that writes frames."""

    def __init__(self, source: Source) -> None:
        self._source = source
        self.now = 100.0
        self.deadlines = Deadlines()
        self.calls: list[ClientCall] = []
        self._gone = False
        self.engine = ClientConnection(
            self,
            self.deadlines,
            authority="localhost:2379",
            max_receive_bytes=MAX_RECEIVE,
            settings=Settings(),
            connection_window=WINDOW,
        )
        self._view = PeerView(client=True, window=WINDOW, stream_window=WINDOW)
        self._encoder = Encoder()
        self._unsent = [frame(SETTINGS, 0, 0)]
        self.engine.http2.initiate()

    def monotonic(self) -> float:
        return self.now

    def wrote(self) -> None:
        pass

    def send(self, *parts: bytes) -> None:
        self._unsent += parts

    def flush(self) -> None:
        data, self._unsent = b"".join(self._unsent), []
        if not self.engine.http2.closed:
            self._view.sent(data)
        more = self.engine.receive(data)
        while more:
            more = self.engine.receive()
        self.engine.http2.check()
        self.deadlines.check()
        self._view.received(self.engine.http2.sender.data_to_send())
        for call in self.calls:
            if call.ended:
                assert call.entry is None, "a deadline outlives its call"
                streams = self.engine.http2._streams
                assert self._gone or call.stream_id not in streams, "a stream without a call"

    def start(self, choice: int) -> None:
        try:
            metadata = [("x-bin", b"\0\xff"), ("te", b"dropped"), (":path", b"dropped")]
            call = self.engine.start("/t.T/Echo", metadata, 5.0 if choice & 1 else None)
        except StatusError as error:
            check_error(error)
            return
        call.on_progress = self._progress
        self.calls.append(call)
        if choice & 2:
            call.send_last(b"\n\1x")
        elif choice & 4:
            call.send(bytes(70_000))

    def _progress(self) -> None:
        """Stands in for the callback that wakes a waiting caller."""

    def pick(self) -> ClientCall | None:
        return self.calls[-1 - self._source.byte() % len(self.calls)] if self.calls else None

    def take(self, call: ClientCall) -> None:
        try:
            payload = call.take()
        except StatusError as error:
            check_error(error)
            assert call.ended
        else:
            assert payload is None or len(payload) <= MAX_RECEIVE

    def answer(self, op: int) -> None:
        source, stream_id = self._source, 1 + 2 * (self._source.byte() & 7)
        end = op >> 4 & 1
        match op & 3:
            case 0:
                choice = source.byte()
                fields = RESPONSE_HEADERS[(choice & 0x0F) % len(RESPONSE_HEADERS)]
                if choice & 0x80:
                    name = source.pick((b"grpc-status", b"grpc-message", b"z-bin"))
                    fields = [*fields, (name, source.chunk())]
                self.send(frame(HEADERS, END_HEADERS | end, stream_id, self._encoder.encode(fields)))
            case 1:
                payload = source.chunk()
                if op & 0x20:
                    payload = gzip.compress(payload, mtime=0)
                message = struct.pack(">BI", op >> 5 & 1, len(payload) + (op >> 7)) + payload
                self.send(frame(DATA, end, stream_id, message))
            case 2:
                self.send(frame(DATA, end, stream_id, source.chunk()))
            case 3:
                self.send(frame(RST_STREAM, 0, stream_id, struct.pack(">I", source.byte())))

    def step(self, op: int) -> None:
        match op & 0x0F:
            case 0 | 1:
                self.flush()
                self.start(op >> 4)
            case 2 | 3 | 4 | 5 | 6 | 7:
                self.answer(op)
            case 8 | 9:
                self.flush()
                if (call := self.pick()) is not None:
                    self.take(call)
            case 10:
                if (call := self.pick()) is not None:
                    (call.cancel, call.end)[op >> 4 & 1]()
            case 11:
                self.flush()
                self.now += op >> 4
                self.deadlines.expire(self.now)
            case 12:
                last = struct.pack(">II", 1 + 2 * (op >> 4 & 3), op >> 6)
                self.send(frame(GOAWAY, 0, 0, last))
            case 13:
                if (call := self.pick()) is not None and not call._half_closed:
                    call.send(b"more")
            case 14:
                self.send(self._source.chunk())
            case 15:
                self.flush()

    def finish(self) -> None:
        self.flush()
        self._gone = True
        self.engine.lost()
        self.flush()
        assert self.engine.open_calls == 0
        assert len(self.deadlines) == 0
        for call in self.calls:
            assert call.ended
            if call.error is not None:
                check_error(call.error)
            for _ in range(3):
                self.take(call)
            call.cancel()
            call.send(b"late")
            call.end()


def check_error(error: StatusError) -> None:
    """Check that an error is fit to be reported to a caller."""
    assert error.code in Code
    assert error.code is not Code.OK
    str(error).encode()


def run_client(source: Source) -> None:
    """Run the remaining instructions in ``source``."""
    client = Client(source)
    client.start(0)
    steps = 0
    while source.more and steps < 300:
        steps += 1
        client.step(source.byte())
    client.finish()
