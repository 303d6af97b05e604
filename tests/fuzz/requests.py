"""Fuzz target: the request of every RPC, from bytes through validation and the log into the state.

The input is a session.  It calls any registered method, with generated requests or arbitrary bytes.  Between
the calls, it applies entries whole or in slices, sends long responses in parts, advances time, compacts,
holds snapshots open, and makes clients stop or resume reading.  It runs on :class:`~tests.fuzz.etcd.Etcd`,
the real services on a fake replica, usually with limits so small that everything counts as large
(:mod:`tests.fuzz.scale`).

The target checks that:

* Only the decoder rejects bytes that are not a request.
* A handler responds, waits, or raises a StatusError.
* Every response, including a long one, is a message of the right type, whose keys match its revision.
* **An accepted request can be applied.** It raises only the state machine's regular errors, and then changes
  nothing.
* A follower that decodes each entry and applies it in one go, and a member that loads a snapshot, reach the
  same results and state.
* All ``check()`` methods pass.
"""

import contextlib
from collections.abc import Callable
from typing import Any, Final

import trio
import trio.testing
from google.protobuf.message import DecodeError, Message

from etcdpb import health_pb2, rpc_pb2, rusd_pb2, v3election_pb2, v3lock_pb2
from etcdpb.reflection import message_class
from rusd.api.services.context import Limits
from rusd.api.services.watch import OpenStream
from rusd.base.sizes import SIZES, Sizes
from rusd.base.tasks.long_work import LongWork
from rusd.member.replica import ReplicaError
from rusd.rpc.grpc import Code, LongAnswer, PendingAnswer, StatusError
from rusd.rpc.grpc.registry import HandlerKind, Method
from rusd.rpc.grpc.server_call import ServerCall
from rusd.store.mvcc import MvccError
from rusd.store.mvcc.operations import read_only
from rusd.store.mvcc.requests import RangeRequest, TxnRequest
from rusd.store.state import STATE_ERRORS, RequestKind, proposal
from tests.fuzz.etcd import Etcd, FakeRequests, FakeResponses, outcome
from tests.fuzz.log import MAX_SLICES
from tests.fuzz.long import LongJob, send_whole
from tests.fuzz.messages import Builder, deep_txn
from tests.fuzz.scale import STATE_SCALES, sorted_lists_for
from tests.fuzz.source import Source
from tests.support.requests import decoded

OUTPUTS: Final[dict[str, tuple[Any, Any]]] = {
    f"/{service.full_name}/{method.name}": (method.input_type, message_class(method.output_type))
    for module in (rpc_pb2, v3lock_pb2, v3election_pb2, health_pb2)
    for service in module.DESCRIPTOR.services_by_name.values()
    for method in service.methods
}
# The methods that change the most state, which are chosen more often than the others.
OFTEN: Final = (
    "/etcdserverpb.KV/Put",
    "/etcdserverpb.KV/Txn",
    "/etcdserverpb.KV/Range",
    "/etcdserverpb.KV/DeleteRange",
    "/etcdserverpb.Lease/LeaseGrant",
    "/etcdserverpb.Watch/Watch",
    "/etcdserverpb.KV/Compact",
    "/etcdserverpb.Lease/LeaseRevoke",
    "/etcdserverpb.KV/Txn",
    "/etcdserverpb.KV/Put",
)
FROM_THE_LOG: Final[tuple[tuple[RequestKind, Any], ...]] = (
    (RequestKind.LEASE_CHECKPOINT, rpc_pb2.LeaseCheckpointRequest.DESCRIPTOR),
    (RequestKind.MEMBER_ATTRIBUTES, rusd_pb2.MemberAttributes.DESCRIPTOR),
    (RequestKind.CLUSTER_VERSION, rusd_pb2.ClusterVersion.DESCRIPTOR),
    (RequestKind.ALARM, rpc_pb2.AlarmRequest.DESCRIPTOR),
)
REQUEST_OP: Final[Any] = rpc_pb2.RequestOp.DESCRIPTOR
MAX_STEPS: Final = 40
Checker = Callable[[bytes], None]
SMALL_QUOTA: Final = 45_000


class Session:
    """One member, and all the work that is in progress on it.

    ``choices`` is a set of option bits.  ``budgets`` limits how much is applied at a time.  A session with
    ``work`` also gets a nursery.
    """

    def __init__(
        self,
        choices: int,
        budgets: bytes = b"",
        publish_at_once: int | None = None,
        work: LongWork | None = None,
        sizes: Sizes = SIZES,
    ) -> None:
        self.etcd = Etcd(
            quota=SMALL_QUOTA if choices & 1 else 0,
            limits=Limits(max_txn_ops=4, max_request_bytes=6000) if choices & 2 else Limits(),
            checkpoints=bool(choices & 4),
            small_hub=bool(choices & 0x40),
            budgets=budgets,
            publish_at_once=publish_at_once,
            work=work,
            sizes=sizes,
        )
        self.deep = False
        self.answered = 0
        self._waiting: list[tuple[PendingAnswer, Checker]] = []
        self._jobs: list[LongJob] = []
        self.watches: list[OpenStream] = []
        self.answers: list[FakeResponses] = []
        self._dumps: list[Any] = []
        self.nursery: trio.Nursery | None = None
        self._streams: dict[str, FakeRequests] = {}
        if choices & 0x80:
            self._create_history()

    def _create_history(self) -> None:
        """Create a history: keys with and without leases, a deleted and recreated key, and a compaction."""
        for lease in (1, 2):
            self.propose(RequestKind.LEASE_GRANT, rpc_pb2.LeaseGrantRequest(ID=lease, TTL=600))
        for number, key in enumerate((b"a", b"b", b"c", b"d/1", b"a", b"d/2")):
            put = rpc_pb2.PutRequest(key=key, value=b"%d" % number, lease=number % 3)
            self.propose(RequestKind.PUT, put)
        self.propose(RequestKind.DELETE_RANGE, rpc_pb2.DeleteRangeRequest(key=b"c"))
        self.propose(RequestKind.COMPACT, rpc_pb2.CompactionRequest(revision=4))
        self.propose(RequestKind.PUT, rpc_pb2.PutRequest(key=b"c", lease=1))
        if self.etcd.parts.quota.limit == SMALL_QUOTA:  # little room is left
            self.propose(RequestKind.PUT, rpc_pb2.PutRequest(key=b"large", value=bytes(15_000)))
        self.settle()

    # -- calls ------------------------------------------------------------------------------------

    def call(self, path: str, payload: bytes) -> None:
        """Handle a request that arrives as bytes."""
        method = self.etcd.registry.methods.get(path.encode())
        if method is None:
            return
        try:
            request = method.decode(payload)
        except DecodeError:
            return
        self.handle(method, request)

    def handle(self, method: Method, request: Any) -> None:
        if method.kind is HandlerKind.INLINE:
            self._inline(method, request)
        elif self.nursery is not None:
            self._start(method, request)
        else:
            self._without_tasks(method, request)

    def _inline(self, method: Method, request: Message) -> None:
        try:
            answer = method.handler(ServerCallLike(method.path), request)
        except StatusError as error:
            check_error(error)
            return
        assert type(answer) is bytes or isinstance(answer, (PendingAnswer, LongAnswer)), answer
        self._waiting.append(
            (outcome(answer), lambda payload: self._check_response(method, request, payload))
        )
        self._collect_results()

    def _check_response(self, method: Method, request: Any, payload: bytes) -> None:
        """Check a successful response."""
        self.answered += 1
        if self.deep:  # the response is nested deeper than the request, and Python's parser has a limit
            return
        answer: Any = OUTPUTS[method.path][1].FromString(payload)
        if isinstance(request, RangeRequest):
            self._check_range(request, answer, answer.header.revision)
        elif id(request) in self.etcd.log.results:
            at, result = self.etcd.log.results[id(request)]
            expected = OUTPUTS[method.path][1].FromString(result)
            expected.header.CopyFrom(answer.header)
            assert answer == expected, "a response differs from the applied result"
            assert answer.header.revision == at
        elif isinstance(request, TxnRequest) and read_only(request):
            branch = request.success if answer.succeeded else request.failure
            for op, response in zip(branch, answer.responses, strict=True):
                assert isinstance(op, RangeRequest)
                self._check_range(op, response.response_range, answer.header.revision)

    def _check_range(self, request: RangeRequest, answer: rpc_pb2.RangeResponse, revision: int) -> None:
        """Check that the response matches the keys at its revision."""
        assert answer.header.revision == revision
        at = request.revision if request.revision > 0 else revision
        expected = self.etcd.parts.past[at].answer(request)
        expected.header.CopyFrom(answer.header)
        assert answer == expected, "a response does not match its revision"

    def _without_tasks(self, method: Method, request: Any) -> None:
        """Do the main work of the methods that run as tasks in the real server."""
        if method.path == "/etcdserverpb.Watch/Watch":
            self._watch(request)
        elif method.path == "/etcdserverpb.KV/Compact":
            with contextlib.suppress(StatusError, ReplicaError):
                self.etcd.log.propose(RequestKind.COMPACT, request, lambda _result, _error: None)
        elif method.path == "/etcdserverpb.Maintenance/HashKV":
            try:
                job = self.etcd.machine.store.hash_kv(request.revision)
            except MvccError:
                return
            while not job.step(3):
                self.etcd.slice()
            job.close()

    def _watch(self, request: rpc_pb2.WatchRequest) -> None:
        if not self.watches or (len(self.watches) < 3 and request.create_request.progress_notify):
            answers = FakeResponses(rpc_pb2.WatchResponse.FromString)
            self.answers.append(answers)
            call: Any = ServerCallLike("/etcdserverpb.Watch/Watch")
            self.watches.append(OpenStream(self.etcd.services.watch, self.etcd.context, call, answers))
        self.watches[-1]._handle_request(request)
        self.etcd.send_events()

    # -- calls with tasks ---------------------------------------------------------------------------

    def _start(self, method: Method, request: Message) -> None:
        assert self.nursery is not None
        if method.kind is HandlerKind.TASK:
            self.nursery.start_soon(self._run_task, method, request)
            return
        requests = self._streams.get(method.path)
        if requests is not None and not method.single_request:
            requests.put(request)
            return
        requests = self._streams[method.path] = FakeRequests()
        requests.put(request)
        if method.single_request:
            requests.end()
        self.nursery.start_soon(self._run_stream, method, requests)

    async def _run_task(self, method: Method, request: Message) -> None:
        try:
            answer = await method.handler(ServerCallLike(method.path), request)
        except StatusError as error:
            check_error(error)
            return
        assert type(answer) is bytes
        self._check_response(method, request, answer)

    async def _run_long(self, answer: LongAnswer, done: Checker) -> None:
        try:
            payload = await send_whole(answer)
        except StatusError as error:
            check_error(error)
            return
        done(payload)

    async def _run_stream(self, method: Method, requests: FakeRequests) -> None:
        answers = FakeResponses(OUTPUTS[method.path][1].FromString)
        self.answers.append(answers)
        try:
            await method.handler(ServerCallLike(method.path), requests, answers)
        except StatusError as error:
            check_error(error)
        finally:
            if self._streams.get(method.path) is requests:
                del self._streams[method.path]

    # -- background work ------------------------------------------------------------------------------

    def settle(self) -> None:
        """Apply everything.  Afterwards, each waiting call has a response, or is receiving one in parts."""
        self.etcd.settle()
        self._collect_results()
        if self.nursery is None:
            assert not self._waiting, "applied, and not answered"

    def slices(self, count: int) -> None:
        """Apply ``count`` slices, which may stop in the middle of an entry."""
        for _ in range(count):
            self.etcd.slice()
            self._collect_results()

    def _collect_results(self) -> None:
        waiting, self._waiting = self._waiting, []
        for pending, done in waiting:
            if not pending.settled:
                self._waiting.append((pending, done))
                continue
            try:
                answer = pending.result()
            except StatusError as error:
                check_error(error)
                continue
            if isinstance(answer, bytes):
                done(answer)
            elif self.nursery is not None:
                self.nursery.start_soon(self._run_long, answer, done)
            else:
                self._jobs.append(LongJob(answer, done, check_error))

    def work(self, steps: int) -> None:
        """Advance the long responses, round-robin."""
        for _ in range(steps):
            if not self._jobs:
                return
            job = self._jobs.pop(0)
            if not job.step():
                self._jobs.append(job)

    def abandon(self) -> None:
        """Disconnect the client of a long response."""
        if self._jobs:
            self._jobs.pop(0).cancel()

    def propose(self, kind: RequestKind, request: Message) -> None:
        """Propose an entry directly, as members do for their own requests."""
        self.etcd.log.propose(kind, decoded(request), lambda _result, _error: None)

    def other(self, choice: int) -> None:
        etcd = self.etcd
        match choice & 7:
            case 0:
                etcd.compact((1000, 1, 3, 7)[choice >> 3 & 3])
            case 1:
                etcd.expire((0.5, 3.0, 301.0, 1e10)[choice >> 3 & 3])
            case 2:
                etcd.between_entries()
                self._dumps.append(etcd.machine.store.dump())
            case 3 if self._dumps:
                dump = self._dumps.pop()
                while dump.next_chunk(2) is not None:
                    pass
                dump.close()
            case 3:
                kinds = (rpc_pb2.NOSPACE, rpc_pb2.CORRUPT)
                alarm = rpc_pb2.AlarmRequest(action=rpc_pb2.AlarmRequest.ACTIVATE, memberID=7)
                alarm.alarm = kinds[choice >> 3 & 1]
                self.propose(RequestKind.ALARM, alarm)
            case 4:
                for answers in self.answers:
                    answers.set_writable(bool(choice & 8))
            case 5:
                for client in self.watches:
                    client.tick_progress()
                etcd.send_events()
            case 6 if choice & 8:
                etcd.parts.quota.defragment()
            case 6:
                etcd.hub.history_replaced(etcd.machine.store)
            case 7 if choice & 0x10:
                etcd.log.hold()
            case 7 if choice & 8:
                etcd.lessor.demote()
            case 7:
                etcd.lessor.promote(etcd.clock.monotonic(), 1.0)

    def finish(self) -> None:
        self.settle()
        self.work(MAX_SLICES)
        assert not self._jobs, "a long response never finishes"
        for client in self.watches:
            assert client._failure is None, client._failure
        self.etcd.check()
        for dump in self._dumps:
            dump.close()
        for client in self.watches:
            client.stream.close()
        assert self.etcd.hub.watcher_count == 0
        assert self.etcd.machine.store.pins == 0
        self.etcd.compact()
        self.etcd.compare()
        self.etcd.check()


class ServerCallLike:
    """A fake call with only the attributes that the services use."""

    def __init__(self, path: str) -> None:
        self.path = path
        self.peer = "10.0.0.1:4711"
        self.deadline = None
        self.identity = None
        self.cancelled = False
        self.is_congested = False
        self.is_local = False
        self.metadata: dict[str, list[bytes]] = {}

    def hold(self, size: int) -> None:
        """Count nothing, because there is no connection."""


assert all(hasattr(ServerCall, name) for name in vars(ServerCallLike("")))


def check_error(error: StatusError) -> None:
    """Check that an error is fit to be sent to a client."""
    assert error.code in Code and error.code is not Code.OK
    error.message.encode()


def step(session: Session, source: Source, paths: list[str]) -> None:
    """Run one instruction."""
    op = source.byte()
    builder = Builder(source, session.etcd.machine.store.current_revision)
    match op & 0x0F:
        case 0 | 1 | 2 | 3 | 4 | 5 | 6:
            number = (op & 0x0F) + (op >> 4) * 7
            path = OFTEN[number % 10] if number < 70 else source.pick(paths)
            session.call(path, builder.build(OUTPUTS[path][0]).SerializeToString())
        case 7:
            path = source.pick(paths)
            session.call(path, builder.build(OUTPUTS[path][0]).SerializeToString())
        case 8:
            session.call(source.pick(paths), source.chunk())
        case 9:
            session.deep = True
            depth = source.byte() >> 1
            innermost = builder.build(REQUEST_OP).SerializeToString()
            session.call("/etcdserverpb.KV/Txn", deep_txn(depth, op >> 4, innermost))
        case 10:
            session.settle()
        case 11:
            session.slices((op >> 4) + 1)
        case 12 if op == 0xFC:
            session.abandon()
        case 12:
            session.work((op >> 4) + 1)
        case 13:
            kind, descriptor = source.pick(FROM_THE_LOG)
            session.propose(kind, builder.build(descriptor))
        case 14:
            session.other(source.byte())
        case 15:
            decode_entry(session, source)


def decode_entry(session: Session, source: Source) -> None:
    """Decode arbitrary bytes as a log entry, which must give a valid proposal or raise ValueError."""
    try:
        decoded = proposal.decode(source.chunk())
    except ValueError:
        return
    with contextlib.suppress(*STATE_ERRORS):
        proposal.encode(decoded.kind, 1, 2, 3, decoded.request)
    assert decoded.kind in RequestKind


def run(session: Session, source: Source) -> None:
    paths = sorted(path.decode() for path in session.etcd.registry.methods)
    for _ in range(MAX_STEPS):
        if not source.more:
            break
        step(session, source, paths)
    session.finish()


async def run_with_tasks(
    choices: int, budgets: bytes, at_once: int | None, sizes: Sizes, source: Source
) -> None:
    """Like :func:`run`, but under Trio, so that the methods with tasks run unchanged."""
    work = LongWork(sizes=sizes)
    session = Session(choices, budgets, at_once, work, sizes)
    paths = sorted(path.decode() for path in session.etcd.registry.methods)
    async with trio.open_nursery() as nursery:
        session.nursery = nursery
        nursery.start_soon(work.clean_up)
        for _ in range(MAX_STEPS):
            if not source.more:
                break
            step(session, source, paths)
            await _run_until_blocked(session, apply=source.flag())
        await _run_until_blocked(session, apply=True)
        nursery.cancel_scope.cancel()
    session.nursery = None
    session.finish()


async def _run_until_blocked(session: Session, *, apply: bool) -> None:
    """Let the tasks run until all are blocked.  With ``apply``, also apply the entries that they wait for."""
    for _ in range(20):
        await trio.testing.wait_all_tasks_blocked()
        if not apply or not session.etcd.log.pending:
            return
        session.settle()


def target(data: bytes) -> None:
    """Run one input.  Any exception is a bug."""
    source = Source(data)
    choices, pace = source.byte(), source.byte()
    sizes = STATE_SCALES[pace & 3]
    at_once = (0, 0, 1, None)[pace >> 2 & 3]
    budgets = source.take(pace >> 4)
    with sorted_lists_for(sizes):
        if choices & 0x38 == 0x38:
            clock = trio.testing.MockClock(autojump_threshold=0)
            trio.run(run_with_tasks, choices, budgets, at_once, sizes, source, clock=clock)
        else:
            run(Session(choices, budgets, at_once, sizes=sizes), source)
