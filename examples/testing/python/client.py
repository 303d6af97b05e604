"""The few etcd calls that the programs need, using grpcio."""

import threading
import time
from contextlib import suppress

import grpc

from etcdpb import rpc_pb2 as pb

CALL_SECONDS = 1
PAUSE_SECONDS = 0.02
RECONNECT_SOON = [("grpc.initial_reconnect_backoff_ms", 100), ("grpc.max_reconnect_backoff_ms", 200)]


def spawn(function, *arguments):
    thread = threading.Thread(target=function, args=arguments, daemon=True)
    thread.start()
    return thread


def repeat(step, until):
    """Call ``step`` repeatedly, even after an etcd error, until the event ``until`` is set."""
    while not until.is_set():
        with suppress(grpc.RpcError):
            step()
        until.wait(PAUSE_SECONDS)


def end_of(prefix):
    return prefix[:-1] + bytes([prefix[-1] + 1])


class Client:
    """A connection to one of the endpoints.  ``env`` has the variables that etcdctl reads."""

    def __init__(self, env):
        endpoints = env["ETCDCTL_ENDPOINTS"].replace("http://", "").split(",")
        self._channel = grpc.insecure_channel("ipv4:" + ",".join(endpoints), RECONNECT_SOON)
        self._user, _, self._password = env.get("ETCDCTL_USER", "").partition(":")
        self._metadata = []
        if self._user:
            self._log_in()

    def close(self):
        self._channel.close()

    def call(self, method, request):
        try:
            return self._send(method, request, self._metadata)
        except grpc.RpcError as error:
            if error.code() != grpc.StatusCode.UNAUTHENTICATED:
                raise
        self._log_in()
        return self._send(method, request, self._metadata)

    def stream(self, method, requests, response_type, until):
        """Yield a stream's responses.  Raise ``grpc.RpcError`` if it breaks, or when ``until`` is set."""
        begin = self._channel.stream_stream(f"/etcdserverpb.{method}", _encode, response_type.FromString)
        responses = begin(requests, metadata=self._metadata, wait_for_ready=True)
        spawn(_cancel_when, until, responses)
        try:
            yield from responses
        finally:
            responses.cancel()

    def put(self, key, value, lease=0):
        return self.call("KV/Put", pb.PutRequest(key=key, value=value, lease=lease))

    def get_prefix(self, prefix):
        return self.call("KV/Range", pb.RangeRequest(key=prefix, range_end=end_of(prefix)))

    def create(self, key, lease):
        """Write the key unless it exists.  Return the key as it is afterwards."""
        is_missing = pb.Compare(key=key, target=pb.Compare.CREATE, create_revision=0)
        put = pb.RequestOp(request_put=pb.PutRequest(key=key, lease=lease))
        get = pb.RequestOp(request_range=pb.RangeRequest(key=key))
        response = self.call("KV/Txn", pb.TxnRequest(compare=[is_missing], success=[put, get], failure=[get]))
        return response.responses[-1].response_range.kvs[0]

    def watch(self, key, until, **options):
        request = pb.WatchRequest(create_request=pb.WatchCreateRequest(key=key, **options))
        return self.stream("Watch/Watch", iter([request]), pb.WatchResponse, until)

    def wait_for_delete(self, key, after, until):
        """Return when the key may have been deleted after the revision ``after``."""
        for response in self.watch(key, until, start_revision=after + 1, filters=["NOPUT"]):
            if response.events or response.canceled:
                return

    def _log_in(self):
        request = pb.AuthenticateRequest(name=self._user, password=self._password)
        self._metadata = [("token", self._send("Auth/Authenticate", request, []).token)]

    def _send(self, method, request, metadata):
        response_type = getattr(pb, type(request).__name__.replace("Request", "Response"))
        send = self._channel.unary_unary(f"/etcdserverpb.{method}", _encode, response_type.FromString)
        return send(request, timeout=CALL_SECONDS, metadata=metadata, wait_for_ready=True)


class Session:
    """A lease that is renewed during a ``with`` block.  ``ended`` is set when the lease may be gone, or when
    the event ``stopped`` is set.
    """

    def __init__(self, client, ttl, stopped):
        self._client, self._ttl = client, ttl
        self._deadline = time.monotonic() + ttl
        self.lease = client.call("Lease/LeaseGrant", pb.LeaseGrantRequest(TTL=ttl)).ID
        self.ended = threading.Event()
        self._threads = [spawn(repeat, self._renew, self.ended), spawn(self._end_in_time, stopped)]

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.ended.set()
        for thread in self._threads:
            thread.join()
        with suppress(grpc.RpcError):  # the lease then expires by itself
            self._client.call("Lease/LeaseRevoke", pb.LeaseRevokeRequest(ID=self.lease))

    def _renew(self):
        method, response_type = "Lease/LeaseKeepAlive", pb.LeaseKeepAliveResponse
        for response in self._client.stream(method, self._renewals(), response_type, self.ended):
            if response.TTL <= 0:  # the lease is gone
                self.ended.set()
            else:
                self._deadline = time.monotonic() + response.TTL

    def _renewals(self):
        while not self.ended.is_set():
            yield pb.LeaseKeepAliveRequest(ID=self.lease)
            self.ended.wait(self._ttl / 3)

    def _end_in_time(self, stopped):
        while not self.ended.wait(PAUSE_SECONDS):
            if stopped.is_set() or time.monotonic() >= self._deadline:
                self.ended.set()


def _encode(message):
    return message.SerializeToString()


def _cancel_when(event, call):
    while call.is_active():
        if event.wait(PAUSE_SECONDS):
            call.cancel()
