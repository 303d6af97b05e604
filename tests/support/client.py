"""A small blocking gRPC client, built on grpcio, that returns errors instead of raising them.

It passes raw bytes to and from grpcio, so a test can send requests that a generated stub would reject, and
can compare what really arrived.  Use ``Client.call("KV/Put", request)`` for unary methods, and
:class:`WatchStream` or :class:`Duplex` for streams.
"""

import queue
import threading
from collections.abc import Callable, Generator, Sequence
from types import TracebackType
from typing import Any, Self

import attrs
import grpc
from google.protobuf.message import Message

from etcdpb import rpc_pb2
from tests.support.methods import METHODS

CALL_SECONDS = 120.0
OPTIONS = [
    ("grpc.max_receive_message_length", -1),
    ("grpc.max_send_message_length", -1),
    # Clients don't share connections, so that a test can kill one without affecting the others.
    ("grpc.use_local_subchannel_pool", 1),
    ("grpc.enable_http_proxy", 0),
    ("grpc.enable_retries", 0),
    # A killed server is back within a second, so reconnect quickly.
    ("grpc.initial_reconnect_backoff_ms", 50),
    ("grpc.min_reconnect_backoff_ms", 50),
    ("grpc.max_reconnect_backoff_ms", 200),
]

Metadata = Sequence[tuple[str, str]]


@attrs.frozen
class Answer:
    """The result of a unary call: its status and, if that is OK, the response message."""

    code: str
    details: str
    message: Any = None

    @property
    def ok(self) -> bool:
        """Whether the status is OK."""
        return self.code == "OK"

    def __str__(self) -> str:
        if not self.ok:
            return f"{self.code}: {self.details}"
        return f"OK {type(self.message).__name__} {{{_one_line(self.message)}}}"


class Client:
    """A channel to one server.

    With ``wait=True``, a call waits until there is a connection, for example after a restart.  With
    ``wait=False``, it fails immediately with UNAVAILABLE, which suits a writer that expects the server to be
    killed.
    """

    def __init__(self, target: str, *, wait: bool = True) -> None:
        self.target = target
        self._wait = wait
        self.channel = grpc.insecure_channel(target, options=OPTIONS)

    def call(
        self, name: str, request: Message, *, timeout: float = CALL_SECONDS, metadata: Metadata = ()
    ) -> Answer:
        """Call the method ``name``, such as ``"KV/Put"``, and return the result."""
        method = METHODS[name]
        return self.call_bytes(
            method.path, request.SerializeToString(), method.response, timeout=timeout, metadata=metadata
        )

    def start(self, name: str, request: Message, *, timeout: float = CALL_SECONDS) -> Callable[[], Answer]:
        """Start a call, and return a function that waits for its result."""
        method = METHODS[name]
        future = self.channel.unary_unary(method.path).future(
            request.SerializeToString(), timeout=timeout, wait_for_ready=self._wait
        )
        return lambda: _settle(future.result, method.response)

    def call_bytes(
        self,
        path: str,
        request: bytes,
        response: type[Message],
        *,
        timeout: float = CALL_SECONDS,
        metadata: Metadata = (),
    ) -> Answer:
        """Send arbitrary bytes to an arbitrary path."""
        call = self.channel.unary_unary(path)
        return _settle(
            lambda: call(request, timeout=timeout, metadata=metadata, wait_for_ready=self._wait), response
        )

    def ok(self, name: str, request: Message, *, timeout: float = CALL_SECONDS) -> Any:
        """Make a call that must succeed, and return the response."""
        answer = self.call(name, request, timeout=timeout)
        assert answer.ok, f"{name} {{{_one_line(request)}}} ended with {answer}"
        return answer.message

    # -- the calls that nearly every test makes -------------------------------

    def put(self, key: bytes, value: bytes, **fields: Any) -> Any:
        """Call Put, which must succeed."""
        return self.ok("KV/Put", rpc_pb2.PutRequest(key=key, value=value, **fields))

    def get(self, key: bytes, range_end: bytes = b"", **fields: Any) -> Any:
        """Call Range, which must succeed."""
        return self.ok("KV/Range", rpc_pb2.RangeRequest(key=key, range_end=range_end, **fields))

    def delete(self, key: bytes, range_end: bytes = b"", **fields: Any) -> Any:
        """Call DeleteRange, which must succeed."""
        return self.ok("KV/DeleteRange", rpc_pb2.DeleteRangeRequest(key=key, range_end=range_end, **fields))

    def grant(self, lease: int, ttl: int) -> Any:
        """Call LeaseGrant, which must succeed."""
        return self.ok("Lease/LeaseGrant", rpc_pb2.LeaseGrantRequest(ID=lease, TTL=ttl))

    def watch(self) -> WatchStream:
        """Open a Watch stream."""
        return WatchStream(self)

    def close(self) -> None:
        """Close the channel, which cancels all open calls."""
        self.channel.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()


class Duplex[M: Message]:
    """A bidirectional stream.  A background thread passes each response to ``on_message``."""

    def __init__[M: Message](
        self, client: Client, name: str, on_message: Callable[[M], None], metadata: Metadata = ()
    ) -> None:
        self._changed = threading.Condition()
        method = METHODS[name]
        self._outgoing: queue.SimpleQueue[bytes | None] = queue.SimpleQueue()
        self._response = method.response
        self._on_message = on_message
        self._call = client.channel.stream_stream(method.path)(
            iter(self._outgoing.get, None), metadata=metadata, wait_for_ready=True
        )
        self.ended_with: Answer | None = None
        self._reader = threading.Thread(target=self._read, name=f"{name} reader", daemon=True)
        self._reader.start()

    def send(self, request: Message) -> None:
        """Queue one request."""
        self._outgoing.put(request.SerializeToString())

    def half_close(self) -> None:
        """Tell the server that there are no more requests."""
        self._outgoing.put(None)

    def wait(self, condition: Callable[[], bool], what: str, seconds: float = CALL_SECONDS) -> None:
        """Wait until ``condition``, which is checked after each response, is true.

        Raises TimeoutError after ``seconds``, or if the stream ends first.
        """
        with self._changed:
            self._changed.wait_for(lambda: condition() or self.ended_with is not None, seconds)
            if not condition():
                raise TimeoutError(f"{what}: not within {seconds} s; stream {self.ended_with or 'open'}")

    def close(self) -> None:
        """Cancel the stream and wait for the reading thread."""
        self._call.cancel()
        self._outgoing.put(None)
        self._reader.join(CALL_SECONDS)

    def _read(self) -> None:
        try:
            for payload in self._call:
                with self._changed:
                    self._on_message(self._response.FromString(payload))  # type: ignore[arg-type]
                    self._changed.notify_all()
        except grpc.RpcError as error:
            self._end(Answer(error.code().name, error.details() or ""))
        else:
            self._end(Answer("OK", ""))

    def _end(self, answer: Answer) -> None:
        with self._changed:
            self.ended_with = answer
            self._changed.notify_all()


class WatchStream:
    """A Watch stream that records all its responses in order."""

    def __init__(self, client: Client, metadata: Metadata = ()) -> None:
        self.responses: list[rpc_pb2.WatchResponse] = []
        self._duplex: Duplex[rpc_pb2.WatchResponse] = Duplex(client, "Watch/Watch", self._take, metadata)

    def create(self, key: bytes, range_end: bytes = b"", **fields: Any) -> rpc_pb2.WatchResponse:
        """Create a watcher, and return the server's confirmation."""
        return self.create_raw(rpc_pb2.WatchCreateRequest(key=key, range_end=range_end, **fields))

    def create_raw(self, request: rpc_pb2.WatchCreateRequest) -> rpc_pb2.WatchResponse:
        """Like :meth:`create`, but take a complete request."""
        seen = self._count_created()
        self.send(rpc_pb2.WatchRequest(create_request=request))
        self.wait(lambda: self._count_created() > seen, "a created response")
        return [response for response in self.responses if response.created][seen]

    def send(self, request: rpc_pb2.WatchRequest) -> None:
        """Queue any request."""
        self._duplex.send(request)

    def cancel(self, watch_id: int) -> None:
        """Ask the server to cancel one watcher."""
        self.send(rpc_pb2.WatchRequest(cancel_request=rpc_pb2.WatchCancelRequest(watch_id=watch_id)))

    def progress(self) -> None:
        """Request a progress notification."""
        self.send(rpc_pb2.WatchRequest(progress_request=rpc_pb2.WatchProgressRequest()))

    def events(self, watch_id: int | None = None) -> list[Any]:
        """Return the events received so far by one watcher, or by all of them."""
        return [
            event
            for response in list(self.responses)
            if watch_id is None or response.watch_id == watch_id
            for event in response.events
        ]

    def wait(self, condition: Callable[[], bool], what: str, seconds: float = CALL_SECONDS) -> None:
        """See :meth:`Duplex.wait`."""
        self._duplex.wait(condition, what, seconds)

    def wait_for_events(self, count: int, seconds: float = CALL_SECONDS) -> list[Any]:
        """Wait until at least ``count`` events have arrived, and return all events."""
        self.wait(lambda: len(self.events()) >= count, f"{count} events", seconds)
        return self.events()

    @property
    def ended_with(self) -> Answer | None:
        """The stream's final status, or None while it is open."""
        return self._duplex.ended_with

    def close(self) -> None:
        """Cancel the stream."""
        self._duplex.close()

    def _take(self, response: rpc_pb2.WatchResponse) -> None:
        self.responses.append(response)

    def _count_created(self) -> int:
        return sum(response.created for response in self.responses)

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()


def server_stream(client: Client, name: str, request: Message, metadata: Metadata = ()) -> Generator[Any]:
    """Yield the responses of a server-streaming method.  Closing the iterator cancels the call."""
    method = METHODS[name]
    call = client.channel.unary_stream(method.path)(
        request.SerializeToString(), timeout=CALL_SECONDS, metadata=metadata
    )
    try:
        for payload in call:
            yield method.response.FromString(payload)
    finally:
        call.cancel()


def _settle(wait: Callable[[], bytes], response: type[Message]) -> Answer:
    try:
        payload = wait()
    except grpc.RpcError as error:
        return Answer(error.code().name, error.details() or "")
    return Answer("OK", "", response.FromString(payload))


def _one_line(message: Message) -> str:
    return " ".join(str(message).split())
