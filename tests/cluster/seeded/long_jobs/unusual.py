"""Clients that send invalid requests, delete open-ended ranges, and prepare a downgrade."""

import itertools

from google.protobuf.message import Message

from etcdpb import rpc_pb2
from rusd.rpc.grpc import StatusError
from tests.cluster.seeded.long_jobs.connection import Connection, Writer
from tests.cluster.seeded.long_jobs.model import NO_KEY, NO_SPACE
from tests.cluster.seeded.long_jobs.oracle import Oracle, brief
from tests.cluster.seeded.long_jobs.requests import ALL, Requests, key
from tests.cluster.seeded.world import World

_METHODS = {
    rpc_pb2.PutRequest: "put",
    rpc_pb2.RangeRequest: "range",
    rpc_pb2.DeleteRangeRequest: "delete_range",
    rpc_pb2.TxnRequest: "txn",
}
_INVALID = (
    (rpc_pb2.PutRequest(), "key is not provided"),
    (rpc_pb2.RangeRequest(), "key is not provided"),
    (rpc_pb2.DeleteRangeRequest(range_end=b"\0"), "key is not provided"),
    (rpc_pb2.TxnRequest(compare=[{}]), "key is not provided"),
    (rpc_pb2.PutRequest(key=key(0), value=b"v", ignore_value=True), "value is provided"),
    (rpc_pb2.PutRequest(key=key(0), lease=1, ignore_lease=True), "lease is provided"),
    (rpc_pb2.RangeRequest(**ALL, sort_target=9), "invalid sort option"),
    (rpc_pb2.TxnRequest(failure=[{"request_range": ALL}] * 129), "too many operations in txn request"),
)
_DUPLICATE = "duplicate key given in txn request"


def _txn(*requests: Message) -> rpc_pb2.TxnRequest:
    return rpc_pb2.TxnRequest(success=[{f"request_{_METHODS[type(each)]}": each} for each in requests])


async def _refusal(connection: Connection, name: str, request: Message, *expected: str) -> str:
    """Return which of the ``expected`` texts ends the call's error, or "" if the call succeeds."""
    try:
        await connection.ask(name, request)
    except StatusError as error:
        for text in expected:
            if error.message.endswith(text):
                return text
        raise
    return ""


class UnusualJobs:
    def __init__(self, world: World, oracle: Oracle, writer: Writer, requests: Requests) -> None:
        self._world = world
        self._random = world.random
        self._oracle = oracle
        self._writer = writer
        self._requests = requests
        self._numbers = itertools.count()
        self._cancels_in_doubt = 0  # they got no response, so they may take effect at any time

    async def misuse(self, connection: Connection) -> None:
        """Send an invalid request, alone or inside a transaction, and then one that changes a key twice."""
        request, text = self._random.choice(_INVALID)
        for _ in range(self._random.choice((0, 0, 1, 3))):
            request = _txn(request)
        name = "KV/" + type(request).__name__.removesuffix("Request")
        assert await _refusal(connection, name, request, text), f"{brief(request)} was accepted"
        span = self._requests.span(40)
        number = self._random.choice(span)
        again = self._random.choice((self._requests.put(number), self._requests.delete(range(number, 999))))
        parts = [self._random.choice((again, _txn(again))), self._requests.puts(span)]
        # As in etcd, a nested delete is not compared with the puts of an earlier nested transaction.
        if isinstance(again, rpc_pb2.PutRequest) or parts[0] is again:
            self._random.shuffle(parts)
        twice = _txn(*parts)
        assert await _refusal(connection, "KV/Txn", twice, _DUPLICATE), f"{brief(twice)} was accepted"

    async def replace(self, connection: Connection) -> None:
        """Delete all keys from ``z`` on, and put one again.  It then has no value that could be kept."""
        delete = rpc_pb2.DeleteRangeRequest(key=b"z", range_end=b"\0", prev_kv=True)
        last = b"z%d" % next(self._numbers)
        await self._writer.write(connection, "KV/Txn", _txn(delete, rpc_pb2.PutRequest(key=last, value=b"v")))
        keeping = _txn(
            self._random.choice((delete, _txn(delete))), rpc_pb2.PutRequest(key=last, ignore_value=True)
        )
        keeping.compare.add(key=last, target="VERSION", result="LESS", version=2)  # always true
        keeping.failure.extend(keeping.success)
        assert await _refusal(connection, "KV/Txn", keeping, NO_KEY, NO_SPACE), f"{brief(keeping)} succeeded"

    async def downgrade(self, connection: Connection) -> None:
        """Enable a downgrade and cancel it.  In between, another one is refused."""
        name, request = "Maintenance/Downgrade", rpc_pb2.DowngradeRequest
        refusals = (
            "downgrade job in progress",
            "invalid downgrade target version",
            "not found during downgrade",
        )
        is_enabled = not await _refusal(connection, name, request(action="ENABLE", version="3.6"), *refusals)
        await self._world.pause(1.0)
        is_refused = await _refusal(connection, name, request(action="VALIDATE", version="3.6"), *refusals)
        assert is_refused or not is_enabled or self._cancels_in_doubt, "a second downgrade is possible"
        self._cancels_in_doubt += 1
        await connection.ask(name, request(action="CANCEL"))
        self._cancels_in_doubt -= 1
