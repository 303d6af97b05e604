"""An application's calls are parsed from its traffic, however the bytes are split into chunks."""

import json
from base64 import b64encode

import attrs
import hpack
import pytest
from wsproto.connection import CLIENT, SERVER, Connection
from wsproto.events import TextMessage

from chaos.history import FAILED, OK, UNKNOWN, Call, Recorder, Traffic
from chaos.programs.calls import MAX_BYTES, CallTap, Taps
from etcdpb import rpc_pb2
from rusd.rpc.grpc.framing import frame as message
from rusd.rpc.http2 import frames

PUT = rpc_pb2.PutRequest(key=b"a", value=b"1")
WRITTEN = rpc_pb2.PutResponse(header=rpc_pb2.ResponseHeader(revision=7))
JSON_PUT = json.dumps({"key": b64encode(b"a").decode(), "value": b64encode(b"1").decode()}).encode()


@attrs.define
class Wire:
    """One connection, whose bytes arrive in pieces of ``piece`` bytes."""

    piece: int = 1 << 30
    max_calls: int = 100
    now: float = 0.0
    recorder: Recorder = attrs.field(init=False)
    tap: CallTap = attrs.field(init=False)
    _requests: hpack.Encoder = attrs.Factory(hpack.Encoder)
    _responses: hpack.Encoder = attrs.Factory(hpack.Encoder)

    def __attrs_post_init__(self) -> None:
        self.recorder = Recorder(lambda: self.now)
        self.tap = Taps(self.recorder, self.max_calls).open(2)

    @property
    def calls(self) -> list[Call]:
        return self.recorder.history.of(Call)

    def send(self, data: bytes) -> None:
        for start in range(0, len(data), self.piece):
            self.tap.from_client(data[start : start + self.piece])

    def receive(self, data: bytes) -> None:
        for start in range(0, len(data), self.piece):
            self.tap.from_server(data[start : start + self.piece])

    def ask(self, stream: int, path: str, payload: bytes, *more: tuple[str, str]) -> None:
        if stream == 1:
            self.receive(frames.frame(frames.SETTINGS, 0, 0))  # etcd's may come before the preface
            self.send(frames.PREFACE)
        block = self._requests.encode([(":path", path), ("content-type", "application/grpc"), *more])
        self.send(frames.frame(frames.HEADERS, frames.FLAG_PADDED, stream, b"\1" + block[:3] + b"\0"))
        self.send(frames.frame(frames.CONTINUATION, frames.FLAG_END_HEADERS, stream, block[3:]))
        self.send(frames.frame(frames.DATA, frames.FLAG_END_STREAM, stream, message(payload)))

    def answer(self, stream: int, payload: bytes = b"", status: int = 0, text: str = "") -> None:
        self.receive(frames.frame(frames.DATA, 0, stream, message(payload)))
        block = self._responses.encode([("grpc-status", str(status)), ("grpc-message", text)])
        self.receive(
            frames.frame(frames.HEADERS, frames.FLAG_END_HEADERS | frames.FLAG_END_STREAM, stream, block)
        )

    def post(self, path: str, body: bytes) -> None:
        self.send(
            b"POST %b HTTP/1.1\r\nHost: a\r\nContent-Length: %d\r\n\r\n%b" % (path.encode(), len(body), body)
        )

    def respond(self, status: int, body: bytes) -> None:
        head = b"HTTP/1.1 %d X\r\nTransfer-Encoding: chunked\r\n\r\n" % status
        self.receive(head + b"%x\r\n%b\r\n0\r\n\r\n" % (len(body), body))


@pytest.mark.parametrize("piece", [1, 7, 10_000])
def test_grpc_calls_are_recorded_with_their_responses_in_any_order(piece: int) -> None:
    wire = Wire(piece)
    for stream in (1, 3, 5):
        wire.ask(stream, "/etcdserverpb.KV/Put", PUT.SerializeToString())
    wire.answer(5, WRITTEN.SerializeToString())
    wire.answer(1, status=14, text="etcdserver: request timed out")
    wire.answer(3, status=7, text="etcdserver: permission denied")
    assert [(call.id, call.outcome, call.revision) for call in wire.calls] == [
        (3, OK, 7),
        (1, UNKNOWN, 0),
        (2, FAILED, 0),
    ]
    assert {(call.member, call.method, call.puts) for call in wire.calls} == {(2, "KV/Put", (("a", "1"),))}
    assert len({call.digest for call in wire.calls}) == 1
    assert wire.calls[0].text.startswith("put a")
    assert "request timed out" in wire.calls[1].answer


def test_a_grant_and_a_revocation_are_recorded_with_their_lease() -> None:
    wire = Wire()
    wire.post("/v3/lease/grant", b'{"TTL":1}')
    wire.respond(200, b'{"ID":"7","TTL":"2"}')
    wire.post("/v3/lease/revoke", b'{"ID":"7"}')
    wire.respond(200, b"{}")
    assert [(call.lease, call.ttl) for call in wire.calls] == [(7, 2), (7, 0)]


@pytest.mark.parametrize("piece", [1, 10_000])
def test_json_calls_are_recorded_one_after_the_other(piece: int) -> None:
    wire = Wire(piece)
    wire.post("/v3/kv/put", JSON_PUT)
    wire.respond(200, b'{"header":{"revision":"7"}}')
    wire.post("/v3beta/kv/put", JSON_PUT)
    wire.post("/nowhere?secret", b"")
    wire.respond(503, b'{"code":14,"message":"etcdserver: no leader"}')
    wire.respond(404, b"not found")
    assert [(call.method, call.outcome, call.revision) for call in wire.calls] == [
        ("KV/Put", OK, 7),
        ("KV/Put", UNKNOWN, 0),
        ("POST /nowhere", FAILED, 0),
    ]


def test_a_call_that_the_application_gave_up_on_is_unknown() -> None:
    wire = Wire()
    wire.ask(1, "/etcdserverpb.KV/Put", PUT.SerializeToString())
    wire.ask(3, "/etcdserverpb.KV/Put", PUT.SerializeToString(), ("grpc-timeout", "1S"))
    wire.ask(5, "/etcdserverpb.KV/Put", PUT.SerializeToString())
    wire.send(frames.rst_stream(1, 8))
    wire.now = 2.0
    wire.answer(1, WRITTEN.SerializeToString())
    wire.answer(3, WRITTEN.SerializeToString())
    wire.tap.client_left()
    wire.answer(5, WRITTEN.SerializeToString())
    assert [(call.outcome, call.revision) for call in wire.calls] == [(UNKNOWN, 0)] * 3


def test_the_application_is_not_blamed_for_closing_a_connection_after_the_member() -> None:
    wire = Wire()
    wire.ask(1, "/etcdserverpb.KV/Put", PUT.SerializeToString())
    wire.ask(3, "/etcdserverpb.Watch/Watch", b"")
    wire.receive(frames.frame(frames.DATA, 0, 3, message(b"")))
    wire.tap.server_left()
    wire.ask(5, "/etcdserverpb.KV/Put", PUT.SerializeToString())  # it hasn't noticed yet
    wire.tap.client_left()
    assert [(call.outcome, call.answer) for call in wire.calls] == [(UNKNOWN, "the connection was lost")] * 3


def test_the_keys_of_a_transaction_are_recorded_with_the_written_ones_first() -> None:
    wire = Wire()
    put = rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=b"\xff"))
    request = rpc_pb2.TxnRequest(compare=[rpc_pb2.Compare(key=b"a", range_end=b"b")], success=[put])
    wire.ask(1, "/etcdserverpb.KV/Txn", request.SerializeToString())
    wire.tap.client_left()
    assert wire.calls[0].ranges == (("\xff", ""), ("a", "b"))


@pytest.mark.parametrize(("refused", "outcome"), [(True, FAILED), (False, UNKNOWN)])
def test_a_call_ends_with_its_connection(refused: bool, outcome: str) -> None:
    wire = Wire()
    wire.post("/v3/kv/put", JSON_PUT)
    wire.tap.close(refused=refused)
    wire.tap.close(refused=False)
    assert [call.outcome for call in wire.calls] == [outcome]
    assert [one.refused for one in wire.recorder.history.of(Traffic)] == [refused]


def test_a_watch_over_a_websocket_is_a_stream() -> None:
    wire = Wire()
    wire.send(b"GET /v3/watch HTTP/1.1\r\nHost: a\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n")
    wire.receive(b"HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\n\r\n")
    wire.send(Connection(CLIENT).send(TextMessage('{"create_request":{"key":"am9i"}}')))
    wire.receive(Connection(SERVER).send(TextMessage('{"result":{"created":true}}')))
    wire.tap.client_left()
    (call,) = wire.calls
    assert (call.method, call.is_stream, call.outcome) == ("Watch/Watch", True, OK)
    assert "job" in call.text


def test_passwords_and_tokens_are_not_recorded() -> None:
    wire = Wire()
    wire.post("/v3/auth/authenticate", b'{"name":"root","password":"secret"}')
    wire.respond(200, b'{"token":"secret"}')
    assert [call.outcome for call in wire.calls] == [OK]
    assert "secret" not in repr(wire.calls)


@pytest.mark.parametrize("body", [b"{", b"[1]", b'{"key":"' + b"A" * MAX_BYTES + b'"}'], ids=len)
def test_a_request_that_is_wrong_or_large_is_shown_by_its_size(body: bytes) -> None:
    wire = Wire()
    wire.post("/v3/kv/put", body)
    wire.respond(400, b"[]")
    assert wire.calls[0].text.startswith(f"KV/Put with {len(body)} byte")


@pytest.mark.parametrize(("data", "hidden"), [(b"\x16\x03\x01hello", "TLS"), (b"no\0protocol\r\n\r\n", "")])
def test_other_bytes_are_only_counted(data: bytes, hidden: str) -> None:
    wire = Wire(1)
    wire.send(data)
    wire.receive(b"abc")
    wire.tap.close(refused=False)
    assert wire.recorder.history.records == [Traffic(2, 0.0, 0.0, len(data), 3, hidden)]


def test_the_number_of_recorded_calls_is_limited() -> None:
    wire = Wire(max_calls=2)
    for _ in range(5):
        wire.post("/v3/kv/put", JSON_PUT)
        wire.respond(200, b"{}")
    wire.tap.close(refused=False)
    assert [call.outcome for call in wire.calls] == [OK, OK]
    assert wire.recorder.history.of(Traffic)[0].hidden == "too many calls"
