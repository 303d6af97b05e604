"""The targets of fault injection (a server, a cluster and the proxy), and gRPC and JSON clients for them."""

import base64
import inspect
import json
import queue
import urllib.error
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import attrs
import grpc

from etcdpb import rpc_pb2
from rusd.base.logs import make_logger
from rusd.config import parse_url
from rusd.control import ControlHooks
from rusd.environment import real_environment
from rusd.testing import Cluster, Etcd, ListSink
from rusd.testing.event_loop import EventLoop
from rusd.testing.faulty import FaultyServer
from rusd.testing.proxy.grpc_proxy import Proxy, ProxyControl
from rusd.testing.with_block import WithBlock
from rusd.testing.with_data import WithData
from tests.testing.clients import SECONDS, Client

TARGETS = ["server", "cluster", "proxy"]
COMPACTED = "required revision has been compacted"


class Proxied(FaultyServer, WithData, WithBlock):
    """The proxy in front of ``upstream``."""

    url = control = None

    def __init__(self, upstream: str) -> None:
        super().__init__(EventLoop(), {})
        self._upstream = parse_url(upstream)

    @property
    def data(self) -> Any:
        return self.control.data

    def call(self, function: Any) -> Any:
        """Call ``function`` in the proxy's event loop."""
        return self._loop.call(function)

    async def _open(self) -> None:
        environment = attrs.evolve(real_environment(log_sink=ListSink()), hooks=ControlHooks(self._faults))
        log = make_logger(environment.log_sink, environment.clock)
        proxy = Proxy([self._upstream], environment, log, self._loop.nursery)
        listener = await environment.transport.listen("127.0.0.1", 0)
        self.url, self.control = f"http://{listener.name}", ProxyControl(self._faults, proxy)
        await self._loop.nursery.start(proxy.serve, listener)


@contextmanager
def started(target: str) -> Iterator[Any]:
    """Run one of :data:`TARGETS`."""
    if target == "cluster":
        with Cluster(3, frozen_time=True) as cluster:
            yield cluster
        return
    with Etcd(frozen_time=True, bcrypt_cost=4) as etcd:
        if target == "server":
            yield etcd
        else:
            with Proxied(etcd.url) as proxy:
                yield proxy


def in_loop(target: Any, function: Any, *arguments: object) -> Any:
    """Call a function or a coroutine function in the event loop of ``target``, as the explorer does."""

    async def call() -> Any:
        result = function(*arguments)
        return await result if inspect.isawaitable(result) else result

    return target._loop.run(call)


class JsonClient:
    """Puts and gets keys through the JSON gateway."""

    def __init__(self, endpoint: str) -> None:
        self._url = f"http://{endpoint}/v3/"

    def __enter__(self) -> JsonClient:
        return self

    def __exit__(self, *_: object) -> None:
        pass

    def open(self, path: str, body: dict[str, Any]) -> Any:
        data = json.dumps(body, default=lambda value: base64.b64encode(value).decode())
        return urllib.request.urlopen(self._url + path, data.encode(), SECONDS)

    def put(self, key: bytes, value: bytes) -> None:
        self.open("kv/put", {"key": key, "value": value}).close()

    def get(self, key: bytes) -> bytes | None:
        with self.open("kv/range", {"key": key}) as response:
            return next((base64.b64decode(kv["value"]) for kv in json.load(response).get("kvs", ())), None)


def refusal(function: Any, *arguments: object) -> str:
    """Make a gRPC or JSON call that must fail, and return its error message."""
    try:
        function(*arguments)
    except grpc.RpcError as error:
        return error.details()
    except urllib.error.HTTPError as error:
        with error:
            return json.load(error)["message"]
    raise AssertionError("the call succeeded")


class Renewals:
    """A lease keep-alive stream."""

    def __init__(self, client: Client) -> None:
        self._requests: queue.Queue[rpc_pb2.LeaseKeepAliveRequest | None] = queue.Queue()
        self._responses = client.keep_alive(iter(self._requests.get, None))

    def __enter__(self) -> Renewals:
        return self

    def __exit__(self, *_: object) -> None:
        self._responses.cancel()
        self._requests.put(None)

    def renew(self, lease: int) -> tuple[int, int]:
        """Renew a lease, and return the next response, which may belong to an earlier request."""
        self._requests.put(rpc_pb2.LeaseKeepAliveRequest(ID=lease))
        return self.next()

    def next(self) -> tuple[int, int]:
        """Return the id and the TTL of the next response."""
        response = next(self._responses)
        return response.ID, response.TTL


class Watches:
    """One stream with a watch on each of ``prefixes``, whose ids count from 0."""

    def __init__(self, client: Client, *prefixes: bytes) -> None:
        self._requests: queue.Queue[rpc_pb2.WatchRequest | None] = queue.Queue()
        self._responses = client.watch(iter(self._requests.get, None))
        for prefix in prefixes:
            self.create(prefix)

    def __enter__(self) -> Watches:
        return self

    def __exit__(self, *_: object) -> None:
        self._requests.put(None)
        self._responses.cancel()

    def create(self, prefix: bytes, start: int = 0) -> None:
        """Create a watch.  Its confirmation must be the next response, so nothing else was in flight."""
        self.send(create_request={"key": prefix, "range_end": prefix[:-1] + b"0", "start_revision": start})
        assert self.next().created

    def send(self, **request: Any) -> None:
        self._requests.put(rpc_pb2.WatchRequest(**request))

    def next(self) -> rpc_pb2.WatchResponse:
        return next(self._responses)

    def keys(self, count: int) -> list[bytes]:
        """Return the keys of the next ``count`` events."""
        keys: list[bytes] = []
        while len(keys) < count:
            events = self.next().events
            assert events, "another response arrived first"
            keys += [event.kv.key for event in events]
        return keys
