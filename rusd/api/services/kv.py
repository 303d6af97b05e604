"""The KV service, which reads, writes and deletes keys, runs transactions and compacts history."""

from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from google.protobuf.message import DecodeError

from etcdpb import rpc_pb2
from rusd.api.services import errors, validate
from rusd.api.services.context import Answer, Context, settled
from rusd.api.services.encoding import (
    delete_response,
    key_response,
    large,
    long_delete_response,
    long_range_response,
    long_txn_response,
    put_response,
    range_response,
    txn_response,
)
from rusd.api.services.etcd_bugs import EtcdBug
from rusd.api.services.long_message import POINTER_BYTES, LongMessage
from rusd.api.services.open_deletes import needs_guards_steps, run_guarded
from rusd.api.services.quota import put_cost, txn_cost, txn_cost_steps
from rusd.base.steps import ENDLESS, Steps, TimeBudget, finish, start
from rusd.base.wire import LENGTH_DELIMITED, length_delimited, tag
from rusd.rpc.grpc import AnswerParts, Call, LongAnswer, PendingAnswer, Registry, Requests, Responses
from rusd.store.mvcc import (
    CompactedError,
    DeleteResult,
    PutResult,
    RangeResult,
    Record,
    Store,
    TxnResult,
    evaluate,
    evaluate_steps,
    txn_steps,
)
from rusd.store.mvcc.operations import read_only
from rusd.store.mvcc.ranges import is_plain_get, read_page
from rusd.store.mvcc.requests import (
    SORT_BY_KEY,
    SORT_BY_VALUE,
    DeleteRangeRequest,
    PutRequest,
    RangeRequest,
    TxnRequest,
    WideTxn,
    decode_delete_range,
    decode_put,
    decode_range,
    decode_txn_lazily,
    pieces,
)
from rusd.store.state import RequestKind

FIRST_CHUNK_KEYS = 10
"""The number of keys in the first chunk of a streamed range."""

_OPERATION_BYTES: Final = 256
"""The memory used by a decoded operation or comparison, which can be as small as six bytes on the wire."""

_USUAL_OPERATIONS: Final = 8
"""A transaction with more operations than this counts them against the memory limit.

The fixed amount that is counted for every call already covers smaller transactions.
"""

_RANGE_STREAM_RESPONSE = tag(1, LENGTH_DELIMITED)

# Module-level names, because an enum member is slower than a global name.
_PUT: Final = RequestKind.PUT
_TXN: Final = RequestKind.TXN


class KVService:
    """etcdserverpb.KV."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._header = context.header
        self._sizes = context.work.sizes
        self._auth = context.machine.auth

    @property
    def _store(self) -> Store:
        return self._context.machine.store  # a snapshot from another member replaces it

    def register(self, registry: Registry) -> None:
        """Add the service's methods to ``registry``."""
        service = "/etcdserverpb.KV/"
        registry.inline(service + "Range", decode_range, self.range)
        registry.stream(service + "RangeStream", decode_range, self.range_stream, single_request=True)
        registry.inline(service + "Put", decode_put, self.put)
        registry.inline(service + "DeleteRange", decode_delete_range, self.delete_range)
        limit = self._context.limits.max_txn_ops
        registry.inline(service + "Txn", lambda data: decode_txn_lazily(data, limit), self.txn)
        registry.task(service + "Compact", rpc_pb2.CompactionRequest, self.compact)

    # -- reads -----------------------------------------------------------------------

    def range(self, call: Call, request: RangeRequest) -> Answer | PendingAnswer:
        """Read a range of keys at a given revision."""
        if request.serializable:
            validate.check_range(request)
            return self._context.answer(lambda: self._range(call, request))
        if self._context.call_filter.allowed_paths is not None:
            raise errors.LEARNER()
        validate.check_range(request)
        return self._context.read(lambda: self._range(call, request))

    def _range(self, call: Call, request: RangeRequest) -> Answer:
        store = self._store
        since = 0
        if self._auth.enabled:
            since = self._check_range(call, request)
            self._auth.check_unchanged(since)  # a signed token can claim a revision in the future
        if is_plain_get(request) and not call.is_congested:  # this fast path saves 10 % per call
            return key_response(
                self._header.at(store.current_revision), store.get(request.key, request.revision)
            )
        if request.range_end and (cost := store.cost(request)) > self._sizes.large_records:
            return self._context.long_answer(lambda budget: self._range_steps(request, since, budget), cost)
        result = evaluate(store, request)
        if request.keys_only:
            self._note_leases(request, result)
        header = self._header.at(result.revision)
        # A long response copies the records only when it is sent.
        if large(result, self._sizes) or call.is_congested:
            return self._context.long_answer(lambda budget: long_range_response(header, result, budget))
        return range_response(header, result)

    def _note_leases(self, request: RangeRequest, result: RangeResult) -> None:
        """Warn if the first page of a ``keys_only`` result includes a lease that etcd would omit."""
        first = result.records[: self._sizes.page]
        if request.sort_target != SORT_BY_VALUE and any(record.lease for record in first):
            self._context.etcd_bugs.avoided(EtcdBug.KEYS_ONLY_LEASE)

    def _check_range(self, call: Call, request: RangeRequest) -> int:
        """Raise an error unless the user may read the range.

        Returns the auth revision used for the check, or 0 if access control is disabled.
        """
        identity = self._context.access.identify(call)
        self._auth.check_read(identity, request.key, request.range_end)
        return 0 if identity is None else identity.revision

    def _range_steps(self, request: RangeRequest, since: int, budget: TimeBudget) -> Steps[LongMessage]:
        result = yield from evaluate_steps(self._store, request, budget)
        self._auth.check_unchanged(since)
        if request.keys_only:
            self._note_leases(request, result)
        return (yield from long_range_response(self._header.at(result.revision), result, budget))

    def _read_txn(self, call: Call, request: TxnRequest) -> Answer:
        since = self._check_txn(call, request) if self._auth.enabled else 0
        steps = self._read_txn_steps(request, TimeBudget(self._sizes.large_records, self._sizes))
        result = start(steps)
        if isinstance(result, TxnResult):
            return self._encode_txn(result, call.is_congested)
        # Discard these steps and let the long response start over, because the call may be cancelled before
        # it runs.  Steps that are never resumed would pin their revision forever.
        steps.close()
        make = partial(self._long_txn_steps, request, since)
        return self._context.long_answer(make, self._store.key_count)

    def _check_txn(self, call: Call, request: TxnRequest) -> int:
        """Check permissions like :meth:`_check_range`, but for a transaction."""
        identity = self._context.access.identify(call)
        self._context.machine.authorization.check_txn(request, identity)
        if identity is None:
            return 0
        self._auth.check_unchanged(identity.revision)  # a transaction without operations was not checked
        return identity.revision

    def _read_txn_steps(self, request: TxnRequest, budget: TimeBudget) -> Steps[TxnResult]:
        """Run a read-only transaction.  Every step sees the same revision."""
        transaction = self._store.begin()
        pin = self._store.pin(transaction.revision)
        try:
            return (yield from txn_steps(transaction, request, self._context.machine.leases.exists, budget))
        finally:
            pin.release()

    def _long_txn_steps(self, request: TxnRequest, since: int, budget: TimeBudget) -> Steps[LongMessage]:
        result = yield from self._read_txn_steps(request, budget)
        self._auth.check_unchanged(since)
        return (yield from long_txn_response(self._header.at(result.revision), result, budget))

    async def range_stream(self, call: Call, requests: Requests, responses: Responses) -> None:
        """Stream a range in chunks, all read at the revision that was current when the call started."""
        request = await requests.receive()
        validate.check_range_stream(request)
        try:
            if not request.serializable:
                await self._context.replica.wait_linearizable()
            since = self._check_range(call, request)
            await self._context.pass_point("beforeRangeStreamChunk")
            if request.count_only:
                result = await self._evaluate(request)
                chunks = _RangeChunks(self._context, request, responses, result.revision)
                await chunks.send([], total=result.count)
            elif request.sort_target == SORT_BY_KEY:
                await self._stream_by_key(request, responses)
            else:
                await self._stream_sorted(call, request, responses)
            self._auth.check_unchanged(since)  # etcd also checks this after sending all chunks
        except errors.REFUSALS as error:
            raise errors.from_state(error) from error

    async def _evaluate(self, request: RangeRequest) -> RangeResult:
        budget = TimeBudget(0, self._sizes)
        return await self._context.work.run(self._evaluate_steps(request, budget), budget)

    def _evaluate_steps(self, request: RangeRequest, budget: TimeBudget) -> Steps[RangeResult]:
        """Get the store in the first step, because a snapshot can replace it until that step pins it."""
        return (yield from evaluate_steps(self._store, request, budget))

    async def _stream_by_key(self, request: RangeRequest, responses: Responses) -> None:
        """Read and send one chunk at a time, so that the whole range is never in memory.

        The stream holds no pin, because its client can stall.  Instead, each chunk comes from the member's
        current store.  After a snapshot, that store has the same keys at the stream's revision.
        """
        chunks = _RangeChunks(self._context, request, responses, self._store.current_revision)
        at = self._store.check_readable(request.revision)
        counting = RangeRequest(key=request.key, range_end=request.range_end, revision=at, count_only=True)
        total = (await self._evaluate(counting)).count
        end = min(request.limit, total) if request.limit > 0 else total
        key: bytes | None = request.key
        records: list[Record] = []
        while key is not None:
            async with self._context.work.turn():
                self._store.check_readable(at)  # it may have been compacted by now
                size = max(1, min(chunks.size, end - chunks.sent) - len(records))
                page, key = read_page(self._store, key, request.range_end, at, size)
            records += page  # some of the scanned keys may not exist at that revision
            if key is None or chunks.sent + len(records) == end:
                await chunks.send(records, total=total, more=end < total)
                return
            if len(records) >= chunks.size:
                await chunks.send(records)
                await self._context.pass_point("beforeRangeStreamChunk")
                records = []

    async def _stream_sorted(self, call: Call, request: RangeRequest, responses: Responses) -> None:
        """Stream the same result as :meth:`range`.  Sorting requires reading the whole range first.

        etcd 3.7.5 sorts each chunk separately, and starts the next chunk at the last key of the sorted one.
        So if the range has more than ten keys, it skips some and sends others twice.
        """
        async with self._context.work.collecting(POINTER_BYTES * self._store.cost(request)):
            result = await self._evaluate(request)
        call.hold(POINTER_BYTES * len(result.records))
        chunks = _RangeChunks(self._context, request, responses, result.revision)
        records = result.records if isinstance(result.records, list) else list(result.records)
        if len(records) > FIRST_CHUNK_KEYS:
            self._context.etcd_bugs.avoided(EtcdBug.SORTED_STREAM)
        try:
            while chunks.sent + chunks.size < len(records):
                await chunks.send(records[chunks.sent : chunks.sent + chunks.size])
                await self._context.pass_point("beforeRangeStreamChunk")
            await chunks.send(records[chunks.sent :], total=result.count, more=result.more)
        finally:
            self._context.work.discard(records)

    # -- writes ----------------------------------------------------------------------

    def put(self, call: Call, request: PutRequest) -> PendingAnswer:
        """Set a key."""
        if (refused := self._context.check_quota(put_cost(request))) is not None:
            return refused
        validate.check_put(request)
        return self._context.propose(call, _PUT, request, self._encode_put)

    def _encode_put(self, put: PutResult) -> bytes:
        return put_response(self._header.at(put.revision), put)

    def delete_range(self, call: Call, request: DeleteRangeRequest) -> PendingAnswer:
        """Delete a range of keys."""
        validate.check_delete_range(request)
        return self._context.propose(call, RequestKind.DELETE_RANGE, request, self._encode_delete)

    def _encode_delete(self, deleted: DeleteResult) -> Answer:
        header = self._header.at(deleted.revision)
        if large(deleted, self._sizes):
            return self._context.long_answer(lambda budget: long_delete_response(header, deleted, budget))
        return delete_response(header, deleted)

    def txn(self, call: Call, request: TxnRequest | WideTxn) -> Answer | PendingAnswer:
        """Run a transaction."""
        if isinstance(request, WideTxn):
            return LongAnswer(partial(self._send_wide_txn, call, request), is_large=True)
        if request.size > _USUAL_OPERATIONS:
            call.hold(request.size * _OPERATION_BYTES)
        context = self._context
        if not context.quota.admits_any(context.limits.max_request_bytes):
            cost = txn_cost(request)
            if cost and (refused := context.check_quota(cost)) is not None:
                return refused
        has_open_delete = validate.check_txn(request, context.limits.max_txn_ops)
        if has_open_delete and finish(needs_guards_steps(context, request, ENDLESS)):
            return LongAnswer(partial(self._send_guarded_txn, call, request))
        if not read_only(request):
            return context.propose(call, _TXN, request, self._encode_txn)
        return self._read(request, partial(self._read_txn, call, request))

    def _read(self, request: TxnRequest, build_response: Callable[[], Answer]) -> Answer | PendingAnswer:
        """Serve a read-only transaction.  It is linearizable unless all its ranges are serializable."""
        if not request.success and not request.failure:
            if request.compare:
                self._context.etcd_bugs.avoided(EtcdBug.STALE_COMPARISON)
        elif is_serializable(request):
            return self._context.answer(build_response)
        return self._context.read(build_response)

    def _encode_txn(self, txn: TxnResult, in_parts: bool = False) -> Answer:
        header = self._header.at(txn.revision)
        if (txn.weight and large(txn, self._sizes)) or in_parts:
            return self._context.long_answer(lambda budget: long_txn_response(header, txn, budget))
        return txn_response(header, txn)

    async def _send_guarded_txn(self, call: Call, request: TxnRequest, out: AnswerParts) -> None:
        response = self._encode_txn(await run_guarded(self._context, call, request), in_parts=True)
        assert isinstance(response, LongAnswer)
        await response.send(out)

    # -- transactions with thousands of operations -------------------------------------

    async def _send_wide_txn(self, call: Call, wide: WideTxn, out: AnswerParts) -> None:
        budget = TimeBudget(0, self._sizes)
        try:
            outcome = await self._context.work.run(self._wide_txn_steps(call, wide, budget), budget)
        except DecodeError as error:
            raise errors.UNDECODABLE() from error
        response = await settled(outcome)
        assert isinstance(response, LongAnswer)
        await response.send(out)

    def _wide_txn_steps(self, call: Call, wide: WideTxn, budget: TimeBudget) -> Steps[Answer | PendingAnswer]:
        """Incremental version of :meth:`txn`."""
        context = self._context
        request = yield from wide.decode_steps(budget, context.limits.max_txn_ops)
        call.hold(request.size * _OPERATION_BYTES)
        if not context.quota.admits_any(context.limits.max_request_bytes):
            cost = yield from txn_cost_steps(request, budget)
            if cost and (refused := context.check_quota(cost)) is not None:
                return refused
        has_open_delete = yield from validate.check_txn_steps(request, context.limits.max_txn_ops, budget)
        if has_open_delete and (yield from needs_guards_steps(context, request, budget)):
            return LongAnswer(partial(self._send_guarded_txn, call, request))
        yield
        if read_only(request):
            yield
            make = partial(self._read_wide_steps, call, wide)
            return self._read(request, partial(context.long_answer, make, self._store.key_count))
        if self._auth.enabled and (identity := context.access.identify(call)) is not None:
            for piece in pieces(request):
                context.check_empty_ranges(RequestKind.TXN, piece, identity)
                yield
        return context.propose(call, _TXN, wide, partial(self._encode_txn, in_parts=True))

    def _read_wide_steps(self, call: Call, wide: WideTxn, budget: TimeBudget) -> Steps[LongMessage]:
        request = yield from wide.decode_steps(budget)
        since = 0
        if self._auth.enabled:
            for piece in pieces(request):
                checked_at = self._check_txn(call, piece)
                since = since or checked_at
                yield
        message = yield from self._long_txn_steps(request, since, budget)
        yield from wide.free_steps(budget)
        return message

    # -- compaction ------------------------------------------------------------------

    async def compact(self, call: Call, request: rpc_pb2.CompactionRequest) -> bytes:
        """Compact the history before a revision.

        Reads before that revision are refused immediately, and the history is removed in the background.  If
        ``physical`` is set, the response waits for the removal.  As in etcd, this also applies to error
        responses.
        """
        context = self._context
        await context.confirm_admin(call)
        try:
            await context.replica.propose_and_wait(RequestKind.COMPACT, request)
        except CompactedError as error:
            if request.physical:
                await context.finish_compactions()
            raise errors.from_state(error) from error
        except errors.REFUSALS as refusal:
            raise errors.from_state(refusal) from refusal
        if request.physical:
            await context.finish_compactions()
        return self._header.now()


def is_serializable(request: TxnRequest) -> bool:
    """Return whether every range request in both branches is serializable."""
    return all(
        isinstance(op, RangeRequest) and op.serializable
        for branch in (request.success, request.failure)
        for op in branch
    )


class _RangeChunks:
    """Sends the responses for a streamed range.  ``size`` is the target key count for the next chunk.

    The size is doubled or halved after each chunk, to keep chunks close to ``--max-request-bytes``.
    """

    def __init__(self, context: Context, request: RangeRequest, responses: Responses, revision: int) -> None:
        self.size = FIRST_CHUNK_KEYS
        self.sent = 0
        self._responses = responses
        self._header = context.header
        self._revision = revision
        self._target_bytes = context.limits.max_request_bytes
        self._max_keys = context.work.sizes.stream_keys
        self._keys_only = request.keys_only

    async def send(self, records: Sequence[Record], *, total: int | None = None, more: bool = False) -> None:
        """Send a chunk.  Pass ``total`` and ``more`` only for the last one, which also gets a header."""
        header = b"" if total is None else self._header.at(self._revision)
        result = RangeResult(records, total or 0, more, self._revision, self._keys_only)
        response = range_response(header, result)
        self.sent += len(records)
        if len(response) < self._target_bytes // 2:
            self.size = min(self.size * 2, self._max_keys)
        elif len(response) > self._target_bytes * 2:
            self.size = max(1, self.size // 2)
        await self._responses.send(length_delimited(_RANGE_STREAM_RESPONSE, response))
