"""The queue behind Lock and Election: a list of keys in creation order.

To lock ``name``, a client puts a key of its own under ``name/``.  The client with the oldest key has the
lock.  Each of the others waits until the key just before its own is deleted, so that one deletion wakes one
client.  ZooKeeper's lock recipe works in the same way.  The key format and the order of requests match etcd's
``concurrency`` package, because clients using that package can wait in the same queue.

That package reads the whole queue for each call, which takes quadratic time.  Here, calls waiting on the same
name share what they have read (:class:`_Queue`).

Calls with the same lease share one key.  Each of them writes it once, so that the key is not deleted when
another call gives up (:mod:`rusd.api.services.abandoned_keys`).
"""

from bisect import bisect_left
from collections import OrderedDict
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from contextvars import ContextVar
from operator import attrgetter
from weakref import WeakValueDictionary

import trio

from etcdpb import kv_pb2, rpc_pb2
from rusd.api.services import errors
from rusd.api.services.abandoned_keys import AbandonedKeys, Claimant
from rusd.api.services.context import settled
from rusd.api.services.etcd_bugs import EtcdBug
from rusd.api.services.long_message import collect
from rusd.base.steps import Steps, TimeBudget
from rusd.base.tasks.paced_cancellation import Pacer, Sleeper
from rusd.rpc.grpc import Call, Code, LongAnswer, PendingAnswer, StatusError
from rusd.rpc.grpc.status import deadline_exceeded
from rusd.store.mvcc import Record, Store, evaluate_steps
from rusd.store.mvcc.index import prefix_end
from rusd.store.mvcc.requests import decode_delete_range, decode_range, decode_txn
lazy from rusd.api.services.context import Context
lazy from rusd.api.services.kv import KVService
lazy from rusd.api.services.lease import LeaseService

DEFAULT_TTL_SECONDS = 60
"""The TTL of the lease that is created when the caller doesn't provide one."""

ON_WAIT: ContextVar[Callable[[bool], None] | None] = ContextVar("on_wait", default=None)
"""A test hook that reports whether this task's call is waiting for another client.

It is called with True when the wait starts, and with False when the call is woken.
"""

ON_GRANT: ContextVar[Callable[[int], None] | None] = ContextVar("on_grant", default=None)
"""Test hook, called with the id of any lease that the server grants for this task's call."""

BEFORE_TURN: ContextVar[Callable[[], Awaitable[bool]] | None] = ContextVar("before_turn", default=None)
"""A test hook that can keep this task's call from learning that it has become the first in its queue.

It returns whether it has waited.
"""

_WAITING_BYTES = 12 * 1024
"""The memory of a waiting call's task, watcher and protobuf messages."""

_NAME_COPIES = 6
"""How many copies of its name a waiting call keeps, for example in its own key and in its watcher."""

_PULL_BYTES = 16 * 1024
_ACCESS_ERRORS = (Code.UNAUTHENTICATED, Code.PERMISSION_DENIED, Code.INVALID_ARGUMENT)  # the last: no login


class QueueEntry:
    """One call's key in a lock or election queue.

    ``revision`` is the key's create revision, or 0 until the call has joined the queue.
    """

    def __init__(self, name: bytes, lease: int, claimant: Claimant) -> None:
        self.prefix = name + b"/"
        self.key = own_key(self.prefix, lease)
        self.lease = lease
        self.claimant = claimant
        self.revision = 0


class _Queue:
    """A cached list of the keys under ``prefix``, oldest first.  Some may have been deleted since.

    The cache is valid for any call whose own key existed when it was read, because no older key can appear
    later.
    """

    def __init__(self, prefix: bytes) -> None:
        self.in_use = trio.Lock()
        self._request = decode_range(first_request(prefix, limit=0).SerializeToString())
        self._records: list[Record] = []
        self._revision = 0

    def find_steps(self, store: Store, create_revision: int, budget: TimeBudget) -> Steps[bytes | None]:
        """Return the newest existing key created before ``create_revision``, if any."""
        if self._revision < create_revision:
            result = yield from evaluate_steps(store, self._request, budget)
            self._records, self._revision = list(result.records), result.revision
        records = self._records
        for index in reversed(
            range(bisect_left(records, create_revision, key=attrgetter("create_revision")))
        ):
            current = store.get(records[index].key)
            if current is not None and current.create_revision < create_revision:
                return current.key
            del records[index]
            budget.left -= 2
            if budget.left <= 0:
                yield
        return None


class Recipes:
    """The queue operations behind Lock and Election, and the KV requests that they make for a client.

    At most ``max_entering`` calls can be adding their keys to a queue at a time, and the others wait.
    Otherwise thousands of simultaneous calls would make the replica refuse writes.  Calls that are already
    queued or are leaving don't count, so the limit can't delay the release of a lock.
    """

    def __init__(
        self,
        context: Context,
        kv: KVService,
        leases: LeaseService,
        abandoned: AbandonedKeys,
        *,
        max_entering: int = 256,
    ) -> None:
        self._context = context
        self._kv = kv
        self._leases = leases
        self._abandoned = abandoned
        self._pacer = Pacer()
        self._entering = trio.Semaphore(max_entering)
        self._entered_at = 0.0  # when a call last completed its entry step successfully
        self._queues: WeakValueDictionary[bytes, _Queue] = WeakValueDictionary()  # kept by the waiting calls
        # The keys that have won a lock or election through this member, with their create revisions.
        self._granted: OrderedDict[bytes, int] = OrderedDict()

    # -- requests ------------------------------------------------------------------------

    async def range(self, call: Call, request: rpc_pb2.RangeRequest) -> rpc_pb2.RangeResponse:
        """Call KV/Range."""
        return rpc_pb2.RangeResponse.FromString(
            await wait_for_answer(self._kv.range(call, decode_range(request.SerializeToString())))
        )

    async def txn(self, call: Call, request: rpc_pb2.TxnRequest) -> rpc_pb2.TxnResponse:
        """Call KV/Txn."""
        return rpc_pb2.TxnResponse.FromString(
            await wait_for_answer(self._kv.txn(call, decode_txn(request.SerializeToString())))
        )

    async def delete(self, call: Call, key: bytes) -> rpc_pb2.DeleteRangeResponse:
        """Delete one key."""
        request = decode_delete_range(rpc_pb2.DeleteRangeRequest(key=key).SerializeToString())
        return rpc_pb2.DeleteRangeResponse.FromString(
            await wait_for_answer(self._kv.delete_range(call, request))
        )

    async def lease_or_new(self, call: Call, lease: int) -> int:
        """Return ``lease``, or the id of a new lease if it is 0."""
        if lease:
            return lease
        request = rpc_pb2.LeaseGrantRequest(TTL=DEFAULT_TTL_SECONDS)
        async with self._entry_slot():
            response = await wait_for_answer(self._leases.grant(call, request))
        lease = rpc_pb2.LeaseGrantResponse.FromString(response).ID
        if (on_grant := ON_GRANT.get()) is not None:
            on_grant(lease)
        return lease

    # -- the queue ------------------------------------------------------------------------

    async def first(self, call: Call, prefix: bytes) -> rpc_pb2.RangeResponse:
        """Read the oldest key under ``prefix``.  The response is empty if there is none."""
        return await self.range(call, first_request(prefix))

    @asynccontextmanager
    async def queue_entry(self, call: Call, name: bytes, lease: int) -> AsyncIterator[QueueEntry]:
        """Yield a queue entry for ``call``.  If the body fails, abandon it so the next call can proceed."""
        context, abandoned = self._context, self._abandoned
        entry = QueueEntry(name, lease, Claimant(abandoned, context.machine.store.current_revision))
        abandoned.in_flight += 1
        try:
            yield entry
            # Even a call that won must leave the queue if its response can no longer be sent.
            await trio.lowlevel.checkpoint_if_cancelled()
            await _cancel_if_abandoned(call)
            if call.deadline is not None and context.clock.monotonic() >= call.deadline:
                raise deadline_exceeded()
            self._note_grant(entry)
        except BaseException as error:
            # etcd deletes the key with the caller's token.
            is_denied = isinstance(error, StatusError) and error.code in _ACCESS_ERRORS
            entry.claimant.give_up(etcd_would_keep=is_denied)
            raise
        finally:
            abandoned.in_flight -= 1

    def _note_grant(self, entry: QueueEntry) -> None:
        """Remember that ``entry`` has won.  Check the two oldest grants, and forget those that have ended."""
        self._granted[entry.key] = entry.revision
        for _ in range(min(2, len(self._granted))):
            key, revision = self._granted.popitem(last=False)
            record = self._context.machine.store.get(key)
            if record is not None and record.create_revision == revision:
                self._granted[key] = revision

    async def enter(
        self, call: Call, entry: QueueEntry, *before: rpc_pb2.RequestOp, value: bytes | None = None
    ) -> rpc_pb2.TxnResponse:
        """Add the entry's key to its queue, or share the key if it already exists.

        Returns the response of the Txn that created or found the key.  ``before`` holds operations for that
        Txn to run first.  If ``value`` is None, an existing key keeps its value.
        """
        async with self._entry_slot():
            request = rpc_pb2.TxnRequest(
                compare=[if_create_revision(entry.key, 0)],
                success=[*before, put_op(entry.key, value or b"", entry.lease)],
                failure=[*before, get_op(entry.key)],
            )
            while True:
                await _cancel_if_abandoned(call)
                response = await self._claim(call, entry, request)
                if response.succeeded:
                    entry.revision = response.header.revision
                    return response
                if await self._share(call, entry, response.responses[-1].response_range.kvs[0], value):
                    return response

    async def _share(
        self, call: Call, entry: QueueEntry, found: kv_pb2.KeyValue, value: bytes | None
    ) -> bool:
        """Claim an existing key that another call created.  Return False if it has been deleted since."""
        entry.revision = found.create_revision
        if value is not None and value != found.value:
            put = rpc_pb2.PutRequest(key=entry.key, value=value, lease=entry.lease, prev_kv=True)
        elif self._granted.get(entry.key) == entry.revision:
            return True  # the holder's claim keeps the key, so a repeated call adds no revision, as in etcd
        else:
            put = rpc_pb2.PutRequest(key=entry.key, ignore_value=True, ignore_lease=True, prev_kv=True)
        request = rpc_pb2.TxnRequest(
            compare=[if_create_revision(entry.key, entry.revision)],
            success=[rpc_pb2.RequestOp(request_put=put)],
        )
        return (await self._claim(call, entry, request)).succeeded

    async def _claim(self, call: Call, entry: QueueEntry, request: rpc_pb2.TxnRequest) -> rpc_pb2.TxnResponse:
        """Call KV/Txn to write the key.  The claimant gets the result even if the call has ended by then."""
        txn = decode_txn(request.SerializeToString())
        outcome = self._kv.txn(call, txn)
        assert isinstance(outcome, PendingAnswer)
        self._context.replica.core.also_call(txn, entry.claimant.applied)
        try:
            return rpc_pb2.TxnResponse.FromString(await wait_for_answer(outcome))
        finally:
            self._abandoned.expect(outcome)

    async def wait_for_grant(self, call: Call, entry: QueueEntry) -> rpc_pb2.ResponseHeader | None:
        """Wait until ``entry`` is first in its queue.  Return None if its key was deleted in the meantime."""
        while True:
            await self.wait_until_first(call, entry.prefix, entry.revision)
            if (before_turn := BEFORE_TURN.get()) is not None:
                await before_turn()
            own = await self.range(call, rpc_pb2.RangeRequest(key=entry.key))
            if not own.kvs:
                return None
            if own.kvs[0].create_revision == entry.revision:
                return own.header
            self.note_lost_place()  # another call has recreated the key at the back
            await self._share(call, entry, own.kvs[0], None)
            del own  # it contains the value

    def note_lost_place(self) -> None:
        """Warn that etcd would have let this call succeed even though its key was deleted."""
        self._context.etcd_bugs.avoided(EtcdBug.LOST_PLACE)

    @asynccontextmanager
    async def _entry_slot(self) -> AsyncIterator[None]:
        """Wait until this call may add its key to a queue.  ``max_entering`` limits how many can at a time.

        The wait ends in a timeout only if no other call has added or shared a key within the request timeout.
        So without a quorum, the waiting calls time out together rather than one after another.
        """
        clock = self._context.clock
        began = clock.monotonic()
        async with self._entering:
            if clock.monotonic() - max(began, self._entered_at) > self._context.request_timeout:
                raise errors.TIMEOUT()
            yield
            self._entered_at = clock.monotonic()

    async def wait_until_first(self, call: Call, prefix: bytes, create_revision: int) -> None:
        """Wait until no key under ``prefix`` is older than ``create_revision``."""
        context = self._context
        queue = self._queues.setdefault(prefix, _Queue(prefix))
        while True:
            await self.range(call, count_request(prefix))  # fails without permission or a leader
            async with queue.in_use:
                store, budget = context.machine.store, TimeBudget(0, context.work.sizes)
                # Without a pin, the search would fail if a snapshot replaced the store.
                pin = store.pin(store.current_revision)
                try:
                    older = await context.work.run(queue.find_steps(store, create_revision, budget), budget)
                finally:
                    pin.release()
            if older is None:
                return
            current = context.machine.store.get(older)
            if current is None or current.create_revision >= create_revision:
                continue
            del current  # its value may be overwritten and compacted during the wait
            # Wait for the newest of the older keys.  Others may still be there when it is deleted.
            async with self.follow(call, older, b"", 0) as events:
                while (await events.next()).type != kv_pb2.Event.DELETE:
                    pass

    def follow(self, call: Call, key: bytes, range_end: bytes, start_revision: int) -> Followed:
        """Watch a key or range, starting at ``start_revision``.  Use the result with ``async with``.

        Raises :class:`~rusd.rpc.grpc.StatusError` if the client may not read the range.
        """
        self._context.access.require_read(call, key, range_end)
        return Followed(self._context, key, range_end, start_revision, self._pacer)


class Followed:
    """A watch used internally by the server.  Use it with ``async with``."""

    def __init__(
        self, context: Context, key: bytes, range_end: bytes, start_revision: int, pacer: Pacer
    ) -> None:
        self._sleeper = Sleeper(pacer)
        self._on_wait = ON_WAIT.get()
        self._stream = context.hub.open_stream(self._woken, header_prefix=context.header.at)
        self._stream.create(key, range_end, start_revision=start_revision)
        self._events: list[kv_pb2.Event] = []

    def _woken(self) -> None:
        self._sleeper.wake()
        if self._on_wait is not None:
            self._on_wait(False)

    async def __aenter__(self) -> Followed:
        return self

    async def __aexit__(self, *_exception: object) -> None:
        self._stream.close()

    async def next(self) -> kv_pb2.Event:
        """Wait for the next event.  Raises :class:`~rusd.rpc.grpc.StatusError` if it was compacted."""
        while not self._events:
            if self._stream.woken or self._stream.has_output:
                await self._sleeper.pause()
            else:
                if self._on_wait is not None:
                    self._on_wait(True)
                await self._sleeper.sleep()
            self._pull()
        return self._events.pop(0)

    def _pull(self) -> None:
        for payload in self._stream.pull(_PULL_BYTES):
            whole = payload if isinstance(payload, bytes) else b"".join(payload)
            response = rpc_pb2.WatchResponse.FromString(whole)
            if response.canceled:
                raise StatusError(Code.UNKNOWN, "etcdserver: mvcc: required revision has been compacted")
            self._events.extend(response.events)


def hold_while_waiting(call: Call, name: bytes) -> None:
    """Charge the memory that ``call`` needs to wait for the lock or election ``name``."""
    call.hold(_WAITING_BYTES + _NAME_COPIES * len(name))


def detached(header: rpc_pb2.ResponseHeader) -> rpc_pb2.ResponseHeader:
    """Return a copy of ``header``, because any part of a protobuf message keeps all of it in memory."""
    return rpc_pb2.ResponseHeader.FromString(header.SerializeToString())


async def _cancel_if_abandoned(call: Call) -> None:
    """Cancel the handler now if its client has gone, because the connection may do so only much later."""
    if call.is_abandoned():
        call.drop()
        await trio.sleep_forever()


def own_key(prefix: bytes, lease: int) -> bytes:
    """Return the key that a client with ``lease`` puts into the queue."""
    return b"%s%x" % (prefix, lease)


def count_request(prefix: bytes) -> rpc_pb2.RangeRequest:
    """Build a request that counts the keys under ``prefix``."""
    return rpc_pb2.RangeRequest(key=prefix, range_end=prefix_end(prefix), count_only=True)


def first_request(prefix: bytes, limit: int = 1) -> rpc_pb2.RangeRequest:
    """Build a request for the oldest key under ``prefix``, or for all keys if ``limit`` is 0."""
    return rpc_pb2.RangeRequest(
        key=prefix,
        range_end=prefix_end(prefix),
        limit=limit,
        sort_order=rpc_pb2.RangeRequest.ASCEND,
        sort_target=rpc_pb2.RangeRequest.CREATE,
    )


def if_create_revision(key: bytes, revision: int) -> rpc_pb2.Compare:
    """Return the comparison "``key`` was created at ``revision``".  0 means that the key doesn't exist."""
    return rpc_pb2.Compare(
        key=key,
        target=rpc_pb2.Compare.CREATE,
        result=rpc_pb2.Compare.EQUAL,
        create_revision=revision,
    )


def put_op(key: bytes, value: bytes, lease: int) -> rpc_pb2.RequestOp:
    """Build a Txn operation that puts ``key``."""
    return rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=key, value=value, lease=lease))


def delete_op(key: bytes) -> rpc_pb2.RequestOp:
    """Build a Txn operation that deletes ``key``."""
    return rpc_pb2.RequestOp(request_delete_range=rpc_pb2.DeleteRangeRequest(key=key))


def get_op(key: bytes) -> rpc_pb2.RequestOp:
    """Build a Txn operation that reads ``key``."""
    return rpc_pb2.RequestOp(request_range=rpc_pb2.RangeRequest(key=key))


async def wait_for_answer(outcome: bytes | PendingAnswer | LongAnswer) -> bytes:
    """Wait for an inline handler's response, and return it in one piece."""
    result = await settled(outcome)
    return await collect(result) if isinstance(result, LongAnswer) else result
