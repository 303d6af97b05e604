"""Simulated clients, which send requests and check the responses.

Each request acts as a separate client, so any two requests may overlap.  Values are unique, so a value that
is read identifies the request that wrote it.
"""

import attrs
from google.protobuf.message import Message

from etcdpb import rpc_pb2
from rusd.member.replica import LeaderlessError, ReplicaError
from rusd.store.lease import LeaseError
from rusd.store.mvcc import MvccError
from rusd.store.state import RequestKind
from tests.simulation import properties
from tests.simulation.model import Outcome, Value, change_of, outcome_of
from tests.simulation.properties import Violation
from tests.support.requests import decoded
lazy from tests.simulation.host import SimulatedMachine
lazy from tests.simulation.process import Process
lazy from tests.simulation.world import World

KEYS = tuple(b"k%d" % number for number in range(6))
EVERYTHING = (b"\0", b"\0")


@attrs.frozen
class SentRequest:
    """A request in flight."""

    number: int
    text: str
    at: int
    floor: int  # the newest revision that any client had seen when this request was sent
    value: bytes = b""
    lease: int = 0
    ttl: int = 0


class Clients:
    """Sends the requests of all clients, and tracks what they have seen."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._number = 0
        self.newest = 1  # the newest revision that any client has seen
        self.leases: dict[int, tuple[int, int]] = {}  # by id: the TTL, and the earliest allowed expiry (ms)
        self.answered = 0

    # -- requests ---------------------------------------------------------------------

    def ask(self, what: str, host: SimulatedMachine, choice: int) -> None:
        """Send a request of the kind ``what`` to ``host``.  The large random ``choice`` picks the details."""
        process = host.process
        if process is None or not process.serving:
            return
        self._number += 1
        self._world.trace.asked(self._number, process, what)
        process.handle(lambda: getattr(self, f"_{what}")(process, choice))

    def read_everywhere(self) -> None:
        """Send a linearizable read of all keys to every server."""
        for host in self._world.hosts.values():
            self.ask("read", host, 0)

    def _put(self, process: Process, choice: int) -> None:
        value = b"v%d" % self._number + b"." * (choice // 7 % 40)
        lease = 0
        if self.leases and choice % 3 == 0:
            lease = sorted(self.leases)[choice // 11 % len(self.leases)]
        request = rpc_pb2.PutRequest(key=self._key(choice), value=value, lease=lease)
        self._propose(process, RequestKind.PUT, request, value=value)

    def _read_back(self, process: Process, choice: int) -> None:
        """Write a key, and read from every server after the response.  One of them may not have the write."""
        value = b"v%d" % self._number
        request = rpc_pb2.PutRequest(key=self._key(choice), value=value)
        self._propose(process, RequestKind.PUT, request, value=value, reads_back=True)

    def _delete(self, process: Process, choice: int) -> None:
        key = self._key(choice)
        request = rpc_pb2.DeleteRangeRequest(key=key, range_end=b"k9" if choice % 5 == 0 else b"")
        self._propose(process, RequestKind.DELETE_RANGE, request)

    def _swap(self, process: Process, choice: int) -> None:
        """Compare and swap: write if the key still matches this server's copy, which may be stale."""
        key, other = self._key(choice), self._key(choice // 6)
        held = process.machine.store.get(key)
        value = b"v%d" % self._number
        compare = rpc_pb2.Compare(
            key=key, target=rpc_pb2.Compare.MOD, mod_revision=held.mod_revision if held else 0
        )
        put = rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=key, value=value))
        success = [put]
        if other != key:
            delete = rpc_pb2.DeleteRangeRequest(key=other)
            success.append(rpc_pb2.RequestOp(request_delete_range=delete))
        everything = rpc_pb2.RangeRequest(key=EVERYTHING[0], range_end=EVERYTHING[1])
        failure = [rpc_pb2.RequestOp(request_range=everything)]
        request = rpc_pb2.TxnRequest(compare=[compare], success=success, failure=failure)
        self._propose(process, RequestKind.TXN, request, value=value)

    def _compact(self, process: Process, choice: int) -> None:
        request = rpc_pb2.CompactionRequest(revision=max(1, self.newest - choice % 8))
        self._propose(process, RequestKind.COMPACT, request)

    def _grant(self, process: Process, choice: int) -> None:
        request = rpc_pb2.LeaseGrantRequest(ID=1000 + self._number, TTL=1 + choice % 4)
        self._propose(process, RequestKind.LEASE_GRANT, request, lease=request.ID, ttl=request.TTL)

    def _revoke(self, process: Process, choice: int) -> None:
        if self.leases:
            lease = sorted(self.leases)[choice % len(self.leases)]
            self._propose(process, RequestKind.LEASE_REVOKE, rpc_pb2.LeaseRevokeRequest(ID=lease))

    def _renew(self, process: Process, choice: int) -> None:
        """Renew a lease.  Only a leader does that, and only after a quorum has confirmed its leadership.

        Like etcd, the real server asks a quorum only after a pause.  With partitions and skewed clocks, that
        can shorten a lease.
        """
        if not self.leases or not process.leads:
            return
        lease = sorted(self.leases)[choice % len(self.leases)]
        sent = self._new_request(f"renew {lease}", lease=lease)

        def confirmed(_result: object, error: Exception | None) -> None:
            if error is None and process.leads:
                self._renewed(process, sent)

        self._read_index(process, confirmed)

    def _read(self, process: Process, choice: int) -> None:
        """Make a linearizable read of one key or of all keys."""
        start, end = (self._key(choice), b"") if choice % 2 else EVERYTHING
        sent = self._new_request(f"read {start!r}")

        def confirmed(_result: object, error: Exception | None) -> None:
            if error is None:
                self._found(process, sent, start, end)

        self._read_index(process, confirmed)

    def _look(self, process: Process, _choice: int) -> None:
        """Make a serializable read of this server's local state."""
        self._found(process, self._new_request("look"), *EVERYTHING, serializable=True)

    def _key(self, choice: int) -> bytes:
        return KEYS[choice % len(KEYS)]

    def _new_request(self, text: str, *, value: bytes = b"", lease: int = 0, ttl: int = 0) -> SentRequest:
        return SentRequest(
            self._number, f"{self._number} {text}", self._world.scheduler.now, self.newest, value, lease, ttl
        )

    def _propose(
        self,
        process: Process,
        kind: RequestKind,
        request: Message,
        *,
        value: bytes = b"",
        lease: int = 0,
        ttl: int = 0,
        reads_back: bool = False,
    ) -> None:
        sent = self._new_request(f"{kind.name} {value!r}", value=value, lease=lease, ttl=ttl)

        self._world.trace.proposed(sent.number, request)
        request_id = process.core.next_request_id

        def settled(result: object, error: Exception | None) -> None:
            if isinstance(error, LeaderlessError):
                self._world.coverage["requests withdrawn"] += 1
                self._world.model.withdraw(request_id)
            if not isinstance(error, ReplicaError):
                self._world.trace.applied(sent.number, process.core.applied_index)
            process.host.respond_later(lambda: self._written(process, sent, result, error))
            if reads_back and error is None:
                self._world.scheduler.after(1, self.read_everywhere)

        try:
            number = process.core.propose(kind, decoded(request), settled, process.seconds)
        except ReplicaError:
            self._world.coverage["requests refused"] += 1
        else:
            if sent.number % 4 == 0:  # an impatient client
                process.later(sent.number * 37 % 1000, lambda: process.core.give_up(number))

    def _read_index(self, process: Process, confirmed: object) -> None:
        assert callable(confirmed)
        committed = len(self._world.safety.committed) - 1

        def checked(result: object, error: Exception | None) -> None:
            confirmed(result, error)
            applied = process.core.applied_index
            if error is None:  # after the check of the response, because a stale value says more
                process.host.respond_later(lambda: _check_read_index(process, applied, committed))

        try:
            if process.core.read_index(checked):
                confirmed(None, None)
        except ReplicaError:
            self._world.coverage["requests refused"] += 1

    # -- responses --------------------------------------------------------------------

    def _written(self, process: Process, sent: SentRequest, result: object, error: Exception | None) -> None:
        coverage = self._world.coverage
        if isinstance(error, ReplicaError):
            coverage["requests timed out"] += 1
            self._world.trace.answered(sent.number, str(error), "unknown")
            return
        coverage["requests answered"] += 1
        self.answered += 1
        if isinstance(error, MvccError | LeaseError):
            self._world.trace.answered(sent.number, str(error), "failed")
            return
        outcome = outcome_of(result, None)
        if sent.ttl:
            self.leases[sent.lease] = (sent.ttl, sent.at + 1000 * sent.ttl)
        if outcome[0] not in {"put", "delete", "txn"}:
            self._world.trace.answered(sent.number, "done")
            return
        revision = outcome[1]
        assert isinstance(revision, int)
        self._check_own(process, sent, outcome, revision)
        self._check_revision(process, sent, revision)

    def _check_own(self, process: Process, sent: SentRequest, outcome: Outcome, revision: int) -> None:
        """Check that the response belongs to this request: its value was written, at a new revision."""
        changes = self._world.model.revisions.get(revision, [])
        values = [change.value for _, change in changes if change is not None]
        wrote = outcome[0] == "put" or (outcome[0] == "txn" and outcome[2] is True)
        if wrote and sent.value not in values:
            text = f"{process} answers {sent.text} with revision {revision}, which contains {changes}"
            raise Violation(properties.ONCE, text)
        if wrote and revision == sent.floor:
            text = f"{process} answers {sent.text} with revision {revision}, which predates the request"
            raise Violation(properties.LINEARIZABILITY, text)

    def _check_revision(self, process: Process, sent: SentRequest, revision: int) -> None:
        self._world.trace.note(process, f"answers {sent.text} with revision {revision}")
        self._world.trace.answered(sent.number, f"revision {revision}")
        if revision < sent.floor:
            text = f"{process} answers {sent.text} with revision {revision}"
            raise Violation(properties.LINEARIZABILITY, f"{text}, but a client had already seen {sent.floor}")
        self.newest = max(self.newest, revision)

    def _found(
        self, process: Process, sent: SentRequest, start: bytes, end: bytes, *, serializable: bool = False
    ) -> None:
        """Read the store now, and compare the result with the model when this step is over."""
        result = process.machine.store.range(start, end)
        found: list[tuple[bytes, Value | None]] = [change_of(record) for record in result.records]
        process.host.respond_later(
            lambda: self._check_read(process, sent, (start, end), result.revision, found, serializable)
        )

    def _check_read(
        self,
        process: Process,
        sent: SentRequest,
        where: tuple[bytes, bytes],
        revision: int,
        found: list[tuple[bytes, Value | None]],
        serializable: bool,
    ) -> None:
        expected = self._world.model.range(*where, revision)
        if found != expected:
            what = properties.SERIALIZABLE if serializable else properties.LINEARIZABILITY
            raise Violation(what, f"{sent.text} at {process} finds {found}; {revision} has {expected}")
        host = process.host
        if revision < host.served_revision:
            text = f"{process} answers with revision {revision} after {host.served_revision}"
            raise Violation(properties.SERIALIZABLE, text)
        host.served_revision = revision
        self._world.coverage["serializable reads" if serializable else "linearizable reads"] += 1
        if not serializable:
            self.answered += 1
            self._check_revision(process, sent, revision)

    # -- leases -----------------------------------------------------------------------

    def _renewed(self, process: Process, sent: SentRequest) -> None:
        try:
            ttl = process.lessor.renew(sent.lease, process.seconds)
        except LeaseError:
            return
        if ttl:
            process.host.respond_later(lambda: self._extend(sent, ttl))

    def _extend(self, sent: SentRequest, ttl: int) -> None:
        self._world.coverage["leases renewed"] += 1
        if sent.lease in self.leases:  # otherwise it was revoked while the response was in flight
            _, until = self.leases[sent.lease]
            self.leases[sent.lease] = (ttl, max(until, sent.at + 1000 * ttl))

    def expired(self, lease: int) -> None:
        """Check a lease that the log revokes because a leader considered it expired."""
        self._world.coverage["leases expired"] += 1
        _, until = self.leases.pop(lease, (0, 0))
        if self._world.scheduler.now < until:
            text = f"lease {lease} is revoked at {self._world.scheduler.now} but was valid until {until}"
            raise Violation(properties.LEASE, text)

    def revoked(self, lease: int) -> None:
        """Forget a lease that a client revoked."""
        self.leases.pop(lease, None)


def _check_read_index(process: Process, applied: int, committed: int) -> None:
    if applied < committed:
        text = f"{process} serves a read at entry {applied}, but {committed} was committed before the read"
        raise Violation(properties.READ_INDEX, text)
