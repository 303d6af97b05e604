"""Six writers that record which of their requests were acknowledged.

Each writer sends one request after another until the server is gone.  It records each request's effect on the
store and, once there is a response, its revision.  A writer's last request may get no response, and must then
be applied completely or not at all.  All keys except one belong to a single writer, so a request's effect is
known in advance.  Every value is unique, so a request that is applied twice would be noticed.
"""

import itertools
import random
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor

import attrs
from google.protobuf.message import Message

from etcdpb import rpc_pb2
from tests.support.client import Client

Change = tuple[str, bytes, bytes]  # PUT or DELETE, key, value
LEASE_SECONDS = 36_000
SHARED_KEY = b"shared"


@attrs.define
class Write:
    """A request, its changes, and the revision at which it was acknowledged, or None without a response."""

    name: str
    request: Message
    changes: tuple[Change, ...]
    revision: int | None = None


def put(key: bytes, value: bytes, lease: int = 0) -> Write:
    """Return a Put."""
    request = rpc_pb2.PutRequest(key=key, value=value, lease=lease)
    return Write("KV/Put", request, (("PUT", key, value),))


def delete(*keys: bytes, end: bytes = b"") -> Write:
    """Return a DeleteRange that deletes exactly ``keys``, which must exist."""
    request = rpc_pb2.DeleteRangeRequest(key=keys[0], range_end=end)
    return Write("KV/DeleteRange", request, tuple(("DELETE", key, b"") for key in keys))


def putting(prefix: bytes) -> Iterator[Write]:
    """Write new values to a few keys."""
    for number in itertools.count():
        yield put(prefix + b"%d" % (number % 7), prefix + b"=%d" % number)


def sharing(prefix: bytes) -> Iterator[Write]:
    """Write to the one key that several writers share.  Every tenth value is large."""
    for number in itertools.count():
        padding = b"." * (50_000 if number % 10 == 9 else 0)
        yield put(SHARED_KEY, prefix + b"=%d" % number + padding)


def transacting(prefix: bytes) -> Iterator[Write]:
    """Write three keys in one revision, and delete one of them in the next."""
    keys = [prefix + name for name in (b"a", b"b", b"c")]
    for number in itertools.count():
        values = [key + b"=%d" % number for key in keys]
        puts = [rpc_pb2.PutRequest(key=key, value=value) for key, value in zip(keys, values, strict=True)]
        request = rpc_pb2.TxnRequest(success=[rpc_pb2.RequestOp(request_put=one) for one in puts])
        changes = tuple(("PUT", key, value) for key, value in zip(keys, values, strict=True))
        yield Write("KV/Txn", request, changes)
        gone = rpc_pb2.RequestOp(request_delete_range=rpc_pb2.DeleteRangeRequest(key=keys[1]))
        again = rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=keys[0], value=values[0] + b"'"))
        condition = rpc_pb2.Compare(key=keys[0], target=rpc_pb2.Compare.VALUE, value=values[0])
        request = rpc_pb2.TxnRequest(compare=[condition], success=[gone, again])
        yield Write("KV/Txn", request, (("DELETE", keys[1], b""), ("PUT", keys[0], values[0] + b"'")))


def deleting(prefix: bytes) -> Iterator[Write]:
    """Write a few keys, then delete all of them in one revision."""
    for number in itertools.count():
        keys = [prefix + b"%d" % index for index in range(3)]
        for key in keys:
            yield put(key, key + b"=%d" % number)
        yield delete(*keys, end=prefix + b"\xff")


def leasing(prefix: bytes, first_lease: int) -> Iterator[Write]:
    """Grant leases with two keys each, and revoke every second lease."""
    for lease in itertools.count(first_lease):
        yield Write("Lease/LeaseGrant", rpc_pb2.LeaseGrantRequest(ID=lease, TTL=LEASE_SECONDS), ())
        keys = [prefix + b"%d/%d" % (lease, index) for index in range(2)]
        for key in keys:
            yield put(key, key + b" of the lease", lease)
        if lease % 2:
            gone = tuple(("DELETE", key, b"") for key in keys)
            yield Write("Lease/LeaseRevoke", rpc_pb2.LeaseRevokeRequest(ID=lease), gone)


def six_writers(round_number: int) -> list[Iterator[Write]]:
    """Return the writers of one round.  No other round uses their keys, except for the shared one."""
    kinds: list[Callable[[bytes], Iterator[Write]]] = [putting, sharing, sharing, transacting, deleting]
    prefixes = [b"r%d/w%d/" % (round_number, number) for number in range(6)]
    writers = [kind(prefix) for kind, prefix in zip(kinds, prefixes, strict=False)]
    return [*writers, leasing(prefixes[5], 1 + round_number * 1_000_000)]


def write_until_gone(
    target: str, writers: list[Iterator[Write]], enough: int, strike: Callable[[], None]
) -> list[Write]:
    """Run all writers concurrently.  After ``enough`` responses, call ``strike`` to kill the server.

    Returns all requests that were made, once every writer has lost its connection.
    """
    answered = itertools.count(1)
    reached = threading.Event()

    def run(writer: Iterator[Write]) -> list[Write]:
        made = []
        with Client(target, wait=False) as client:
            for write in writer:
                made.append(write)
                answer = client.call(write.name, write.request)
                if not answer.ok:
                    # The requests are valid, so the only acceptable error is a lost connection.
                    assert answer.code in ("UNAVAILABLE", "CANCELLED"), f"{write} was answered {answer}"
                    return made
                write.revision = answer.message.header.revision
                if next(answered) >= enough:
                    reached.set()
        return made

    with ThreadPoolExecutor(len(writers)) as pool:
        running = [pool.submit(run, writer) for writer in writers]
        try:
            assert reached.wait(120), f"{enough} writes take more than two minutes"
        finally:
            strike()
        return [write for one in running for write in one.result()]


def random_pause(chance: random.Random) -> float:
    """Return a delay of a few milliseconds, so that the kill can hit any moment of a write."""
    return chance.uniform(0, 0.02)
