"""The calls that are in flight while a member of a real cluster fails, and their outcomes.

A *cell* is a kind of call, at one member and one moment of a fault, from a client that waits or gives up.
Its *outcome* is the response or the error, and whether the call was applied.  Outcomes depend on races, so
two servers are compared by how often each outcome occurs in many runs.
"""

import itertools
import threading
import time
from collections import Counter, defaultdict
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from functools import partial

import grpc

from rusd.control.methods import RENEWAL, WATCH, path_of, request_type, response_type
from tests.twins.calls import describe_error
from tests.twins.real import WAIT_SECONDS, real_etcd, wait_until
from tests.twins.rows import FOLLOWER, LEADER, THIRD

MEMBERS = {"leader": LEADER, "follower": FOLLOWER}
"""The members that get calls, and the victims of the faults.  The names are their roles before the fault."""

MOMENTS = {"before the election": 0.1, "after the election": 2.5}
"""When a single call begins, in seconds after the beginning of the fault."""

PATIENCE = {"waits": 17.0, "gives up": 0.3}
"""A client's deadline, in seconds.  The servers give up after 7 s."""

_LOAD_SECONDS = 0.5  # how long a call is repeated after the beginning of the fault
_WARM_UP_SECONDS = 0.1
_READ_PAUSE_SECONDS = 0.002  # leaves the processor to the servers
_LATE_WRITE_SECONDS = 1.0  # the time for late writes, and for the deletion of abandoned locks


@contextmanager
def _leader_moved(etcd):
    etcd.move_leader(THIRD)
    yield


_CAUSES = {  # the seconds that a fault lasts, and its cause
    "kill": (8.0, lambda etcd, victim: etcd.killed(victim)),
    "SIGTERM": (8.0, lambda etcd, victim: etcd.terminated(victim)),
    "short pause": (3.0, lambda etcd, victim: etcd.stopped(victim)),
    "long pause": (8.0, lambda etcd, victim: etcd.stopped(victim)),
    "partition": (10.5, lambda etcd, victim: etcd.partitioned(victim)),
}
FAULTS = {
    f"{name} of the {role}": (seconds, partial(cause, victim=victim))
    for name, (seconds, cause) in _CAUSES.items()
    for role, victim in MEMBERS.items()
} | {"move-leader": (3.0, _leader_moved)}

_numbers = itertools.count(1)


class _Moment(threading.Event):
    """An event that knows when it was set."""

    def set(self):
        self.at = time.monotonic()
        super().set()


class _Client:
    """A connection to one member."""

    def __init__(self, url, stack):
        options = [("grpc.enable_http_proxy", 0), ("grpc.use_local_subchannel_pool", 1)]
        self._channel = stack.enter_context(grpc.insecure_channel(url.removeprefix("http://"), options))
        self.ask("KV/Range", key=b"connect")

    def open(self, method, seconds, metadata=(), **fields):
        """Send one request, and return an iterator of the responses."""
        stub = self._channel.stream_stream(path_of(method), *_codecs(method))
        return stub(iter([request_type(method)(**fields)]), timeout=seconds, metadata=metadata)

    def ask(self, method, seconds=WAIT_SECONDS, **fields):
        """Send one request, and return its response.  That also works for a stream of renewals."""
        stub = self._channel.unary_unary(path_of(method), *_codecs(method))
        return stub(request_type(method)(**fields), timeout=seconds)


def _codecs(method):
    return request_type(method).SerializeToString, response_type(method).FromString


class _Call:
    """A call with its own key and lease.  ``admin`` is a client that prepares what the call needs."""

    is_write = False
    needs_lease = False

    def __init__(self, admin):
        self.lease = next(_numbers)
        self.key = b"key %d" % self.lease
        if self.needs_lease:
            admin.ask("Lease/LeaseGrant", ID=self.lease, TTL=3600)

    def times_applied(self, admin):
        return sum(each.version for each in admin.ask("KV/Range", key=self.key).kvs)

    def has_lease(self, admin):
        return admin.ask("Lease/LeaseTimeToLive", ID=self.lease).TTL > 0


class Put(_Call):
    is_write = True

    def make(self, client, seconds):
        client.ask("KV/Put", seconds, key=self.key)


class Get(_Call):
    def make(self, client, seconds):
        client.ask("KV/Range", seconds, key=self.key)


class Grant(_Call):
    is_write = True

    def make(self, client, seconds):
        client.ask("Lease/LeaseGrant", seconds, ID=self.lease, TTL=3600)

    def times_applied(self, admin):
        return int(self.has_lease(admin))


class Revoke(_Call):
    is_write = needs_lease = True

    def make(self, client, seconds):
        client.ask("Lease/LeaseRevoke", seconds, ID=self.lease)

    def times_applied(self, admin):
        return int(not self.has_lease(admin))


class Renewal(_Call):
    needs_lease = True

    def make(self, client, seconds):
        assert client.ask(RENEWAL, seconds, ID=self.lease).TTL > 0


class TimeToLive(_Call):
    needs_lease = True

    def make(self, client, seconds):
        assert client.ask("Lease/LeaseTimeToLive", seconds, ID=self.lease).TTL > 0


class Lock(_Call):
    """It counts as applied if its key remains."""

    is_write = needs_lease = True

    def __init__(self, admin):
        super().__init__(admin)
        self.name, self.key = self.key, b"%s/%x" % (self.key, self.lease)

    def make(self, client, seconds):
        client.ask("Lock/Lock", seconds, name=self.name, lease=self.lease)


class WaitingLock(Lock):
    """A lock that is taken until the fault has ended."""

    def open(self, client, admin):
        admin.ask("KV/Put", key=self.name + b"/holder")
        responses = client.open("Lock/Lock", WAIT_SECONDS, name=self.name, lease=self.lease)
        wait_until(lambda: self.times_applied(admin), "the place in the queue")
        return responses

    def release(self, admin):
        admin.ask("KV/DeleteRange", key=self.name + b"/holder")


class Watch(_Call):
    """A watch whose event comes when the fault has ended."""

    metadata = ()

    def open(self, client, _admin):
        responses = client.open(WATCH, WAIT_SECONDS, self.metadata, create_request={"key": self.key})
        assert next(responses).created
        return responses

    def release(self, admin):
        admin.ask("KV/Put", key=self.key)


class WatchWithLeader(Watch):
    metadata = (("hasleader", "true"),)


SINGLE = (Put, Get, Grant, Revoke, Renewal, TimeToLive, Lock)
REPEATED = (Put, Put, Get, Renewal, TimeToLive)
OPEN = (WaitingLock, Watch, WatchWithLeader)


def _result(action, *, gives_up=False):
    try:
        action()
    except grpc.RpcError as error:
        # The server knows the deadline too, and may notice it first.
        if gives_up and (
            error.code().name in ("DEADLINE_EXCEEDED", "CANCELLED") or "timed out" in error.details()
        ):
            return "gave up"
        return describe_error(error.code(), error.details())
    return "ok"


def _once(call, client, patience, delay, has_begun):
    has_begun.wait(WAIT_SECONDS)
    time.sleep(delay)
    return call, _result(partial(call.make, client, PATIENCE[patience]), gives_up=patience == "gives up")


def _repeat(call, client, has_begun):
    """Repeat a call while the fault begins.  Return the first that fails, or else the last one."""
    ends = time.monotonic() + WAIT_SECONDS
    while True:
        result = _result(partial(call.make, client, PATIENCE["waits"]))
        if has_begun.is_set():
            ends = min(ends, has_begun.at + _LOAD_SECONDS)
        if result != "ok" or time.monotonic() > ends:
            return call, result
        if call.is_write:
            call = type(call)(None)
        else:
            time.sleep(_READ_PAUSE_SECONDS)


def _prepare(etcd, admin, stack):
    """Return the calls that will be made, each as a cell and a function, and those that are open."""
    planned, opened = [], []
    for role, index in MEMBERS.items():
        client = _Client(etcd.urls[index], stack)
        for kind, moment, patience in itertools.product(SINGLE, MOMENTS, PATIENCE):
            if kind.is_write or patience == "waits":  # an abandoned read leaves no trace
                make = partial(_once, kind(admin), client, patience, MOMENTS[moment])
                planned.append((f"{kind.__name__} at the {role}, {moment}, {patience}", make))
        for kind in REPEATED:
            planned.append(
                (f"{kind.__name__} at the {role}, repeated", partial(_repeat, kind(admin), client))
            )
        for kind in OPEN:
            call = kind(admin)
            opened.append((f"{kind.__name__} at the {role}, open", call, call.open(client, admin)))
    return planned, opened


def play(etcd, fault):
    """Make all calls during ``fault``.  Return a set of pairs of a cell and an outcome."""
    seconds, cause = FAULTS[fault]
    etcd.move_leader(LEADER)
    etcd.wait_until_serving()
    with ExitStack() as stack:
        pool, has_begun = stack.enter_context(ThreadPoolExecutor(100)), _Moment()
        stack.callback(has_begun.set)
        admin = _Client(etcd.urls[THIRD], stack)
        planned, opened = _prepare(etcd, admin, stack)
        futures = [(cell, pool.submit(make, has_begun)) for cell, make in planned]
        time.sleep(_WARM_UP_SECONDS)
        with cause(etcd):
            has_begun.set()
            time.sleep(seconds)
        results = [(cell, *future.result()) for cell, future in futures]
        etcd.wait_until_serving()
        for cell, call, responses in opened:
            call.release(admin)
            results.append((cell, call, _result(partial(next, responses))))
        time.sleep(_LATE_WRITE_SECONDS)
        return {(cell, _outcome(call, result, admin)) for cell, call, result in results}


def _outcome(call, result, admin):
    if not call.is_write:
        return result
    times = call.times_applied(admin)
    assert times <= 1, f"{call.key} was written {times} times"
    assert times or result != "ok", f"the acknowledged {type(call).__name__} of {call.key} is lost"
    return f"{result}, {'applied' if times else 'not applied'}"


class Tally:
    """Counts the runs in which each cell has had each outcome."""

    def __init__(self):
        self.runs = 0
        self.cells = defaultdict(Counter)

    def add(self, outcomes):
        self.runs += 1
        for cell, outcome in outcomes:
            self.cells[cell][outcome] += 1

    def add_runs(self, count, fault, folder, command=None):
        """Play ``fault`` ``count`` times, on a new cluster whose members ``command`` starts."""
        wanted, proxied = self.runs + count, fault.startswith("partition")
        with real_etcd(3, folder / str(self.runs), (), command, proxied=proxied) as etcd:
            for _ in range(2 * count):
                # A busy machine can cause another election, which fails a run's own calls.
                with suppress(grpc.RpcError):
                    self.add(play(etcd, fault))
                if self.runs == wanted:
                    return
        raise AssertionError("the machine is too busy: more than half of the runs were disturbed")

    def usual(self, cell):
        """Return the outcomes that ``cell`` has had in at least 8 of 10 runs."""
        return {outcome for outcome, runs in self.cells[cell].items() if 10 * runs >= 8 * self.runs}


def differing(one, other):
    """Return the cells in which one server's usual outcome has never occurred on the other."""
    return sorted(
        cell
        for cell in one.cells.keys() | other.cells.keys()
        if one.usual(cell) - other.cells[cell].keys() or other.usual(cell) - one.cells[cell].keys()
    )
