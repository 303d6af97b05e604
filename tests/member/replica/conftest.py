"""A replica's core and its Raft log, driven by hand."""

import random
from collections.abc import Callable
from typing import Any

import pytest
from google.protobuf.message import Message

from etcdpb import rpc_pb2
from rusd.base.steps import Steps, TimeBudget, start
from rusd.member.replica import Core
from rusd.raft import Configuration, Entry, EntryType, HardState, Log, Node, bootstrap
from rusd.store.auth.tokens import Identity
from rusd.store.mvcc import CompactedError
from rusd.store.state import RequestKind

MEMBER = 7


class Scripted:
    """A state machine that records what it applies.  A put of ``refuse`` is refused, and ``bug`` raises.

    A put whose key begins with ``slow`` takes four steps.  So does a revocation from a role whose name
    begins with ``slow``.  For the role ``r``, a revocation is recorded as ``r-``, and a grant as ``r+``.
    """

    def __init__(self) -> None:
        self.applied: list[bytes] = []
        self.configurations: list[bytes] = []

    def apply(
        self, kind: RequestKind, request: Message, budget: TimeBudget, identity: Identity | None = None
    ) -> object:
        if kind is RequestKind.ROLE_REVOKE_PERMISSION:
            key = request.role.encode() + b"-"
        elif kind is RequestKind.ROLE_GRANT_PERMISSION:
            self.applied.append(request.name.encode() + b"+")
            return None
        else:
            key = request.key
        if key == b"refuse":
            raise CompactedError(1, 2)
        if key.startswith(b"slow"):
            return start(self._slow(key))
        if key == b"bug":
            raise KeyError(key)
        self.applied.append(key)
        return key

    def _slow(self, key: bytes) -> Steps[bytes]:
        for _ in range(3):
            yield
        if key == b"slow refuse":
            raise CompactedError(1, 2)
        self.applied.append(key)
        return key

    def apply_configuration(self, data: bytes) -> object:
        self.configurations.append(data)
        return None


class Caller:
    """A callback that stores its result, and fails if it is called twice."""

    def __init__(self) -> None:
        self.outcome: tuple[object, Exception | None] | None = None

    def __call__(self, result: object, error: Exception | None) -> None:
        assert self.outcome is None, "settled twice"
        self.outcome = (result, error)

    @property
    def error(self) -> Exception | None:
        return self.outcome[1] if self.outcome else None


class Replica:
    """A core with a log that a test persists when it likes."""

    def __init__(self, voters: tuple[int, ...] = (MEMBER,), *, boot: int = 1, entries: Any = None) -> None:
        hard_state, first = bootstrap([(voter, b"member %d" % voter) for voter in voters])
        if entries is not None:
            hard_state = HardState(entries[-1].term, 0, entries[-1].index)
        self.machine = Scripted()
        self.node = Node(
            MEMBER,
            Log(first if entries is None else entries, base_index=0, base_term=0),
            hard_state,
            Configuration(),
            applied=0,
            random=random.Random(1),
        )
        self.core = Core(self.node, self.machine, member=MEMBER, boot=boot)
        self.now = 100.0

    def lead(self) -> Replica:
        self.node.campaign()
        self.run()
        return self

    def put(self, key: bytes, *, term: int = 0) -> Caller:
        caller = Caller()
        self.core.propose(RequestKind.PUT, rpc_pb2.PutRequest(key=key), caller, self.now, term=term)
        return caller

    def read(self) -> Caller | None:
        """None if the state may be read at once."""
        caller = Caller()
        return None if self.core.read_index(caller) else caller

    def persist(self) -> None:
        """Do all pending work except applying."""
        while (ready := self.core.ready()) is not None:
            if ready.must_sync:
                self.core.persisted(ready)

    def run(self) -> None:
        """Do all pending work."""
        self.persist()
        while self.core.has_work:
            self.core.apply(1000)
            self.persist()
        self.core.check()

    def tick(self, seconds: float, timeout: float = 7.0) -> None:
        self.now += seconds
        self.core.tick(self.now, timeout)


@pytest.fixture
def make() -> Callable[..., Replica]:
    return Replica


@pytest.fixture
def entry() -> Callable[[int, int, bytes], Entry]:
    return lambda term, index, data: Entry(term, index, EntryType.NORMAL, data)
