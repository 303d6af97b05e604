"""A blocking client, like those in the applications that are tested with rusd.testing."""

from typing import Any

import grpc

from etcdpb import rpc_pb2
from rusd.control.methods import path_of, request_type, response_type

SECONDS = 60.0  # only a test that hangs takes this long


class Client:
    """Puts and gets keys."""

    def __init__(self, endpoint: str) -> None:
        self._channel = grpc.insecure_channel(endpoint, [("grpc.enable_http_proxy", 0)])

    def __enter__(self) -> Client:
        return self

    def __exit__(self, *_: object) -> None:
        self._channel.close()

    def call(self, method: str, request: Any, response: Any, **options: Any) -> Any:
        """Call a unary method, for example ``KV/Put``."""
        call = self._channel.unary_unary(
            f"/etcdserverpb.{method}", type(request).SerializeToString, response.FromString
        )
        return call(request, **({"timeout": SECONDS, "wait_for_ready": True} | options))

    def begin(self, method: str, request: Any, response: Any, package: str = "etcdserverpb") -> grpc.Future:
        """Call a unary method, and return without waiting for the response."""
        return self._channel.unary_unary(
            f"/{package}.{method}", type(request).SerializeToString, response.FromString
        ).future(request, timeout=SECONDS, wait_for_ready=True)

    def put(self, key: bytes, value: bytes, lease: int = 0) -> None:
        self.call("KV/Put", rpc_pb2.PutRequest(key=key, value=value, lease=lease), rpc_pb2.PutResponse)

    def get(self, key: bytes, timeout: float = SECONDS, **options: Any) -> bytes | None:
        request = rpc_pb2.RangeRequest(key=key, **options)
        reply = self.call("KV/Range", request, rpc_pb2.RangeResponse, timeout=timeout)
        return reply.kvs[0].value if reply.kvs else None

    def stream(self, prefix: bytes, **options: Any) -> Any:
        """Read the keys with a prefix through ``KV/RangeStream``.  The result yields the chunks."""
        call = self._channel.unary_stream(
            "/etcdserverpb.KV/RangeStream",
            rpc_pb2.RangeRequest.SerializeToString,
            lambda data: rpc_pb2.RangeStreamResponse.FromString(data).range_response,
        )
        request = rpc_pb2.RangeRequest(key=prefix, range_end=prefix + b"\xff", **options)
        return call(request, timeout=SECONDS, wait_for_ready=True)

    def responses(self, method: str, **fields: Any) -> Any:
        """Send one request to any method, such as ``Lock/Lock``.  The result yields the responses."""
        call = self._channel.unary_stream(
            path_of(method), request_type(method).SerializeToString, response_type(method).FromString
        )
        return call(request_type(method)(**fields), timeout=SECONDS)

    def watch(self, requests: Any) -> Any:
        """Open a watch stream."""
        return self._open("Watch/Watch", rpc_pb2.WatchRequest, rpc_pb2.WatchResponse, requests)

    def grant(self, seconds: int) -> int:
        """Return the id of a new lease."""
        request = rpc_pb2.LeaseGrantRequest(TTL=seconds)
        return int(self.call("Lease/LeaseGrant", request, rpc_pb2.LeaseGrantResponse).ID)

    def keep_alive(self, requests: Any) -> Any:
        """Open a stream that renews leases."""
        return self._open(
            "Lease/LeaseKeepAlive", rpc_pb2.LeaseKeepAliveRequest, rpc_pb2.LeaseKeepAliveResponse, requests
        )

    def _open(self, method: str, request: Any, response: Any, requests: Any) -> Any:
        stream = self._channel.stream_stream(
            f"/etcdserverpb.{method}", request.SerializeToString, response.FromString
        )
        return stream(requests, timeout=SECONDS)
