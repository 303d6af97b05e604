"""Correct histories, made by executing requests on the model, and helpers that introduce errors.

Each request takes effect at a tick of its own; it is sent some time before that and answered some time after,
so that requests overlap as much as a test likes.  Nothing here knows how the checkers work.
"""

import functools
from collections.abc import Callable, Iterable

import attrs
from hypothesis import strategies as st

from chaos.history import (
    FAILED,
    OK,
    UNKNOWN,
    Call,
    Delivery,
    End,
    Hash,
    History,
    Load,
    Operation,
    Record,
    Run,
    Watch,
)
from chaos.model import (
    WHOLE,
    Allow,
    Answer,
    Compare,
    Delete,
    Deny,
    Event,
    Grant,
    KeepAlive,
    KeyRequest,
    Lock,
    Put,
    Range,
    Request,
    Revoke,
    Store,
    Txn,
    Unlock,
    as_txn,
)

SHORT = 0.4
"""A request that is sent this long before its tick, and answered this long after it, overlaps no other."""


@attrs.define
class ModelServer:
    """A correct server, and a record of what its clients saw."""

    store: Store = attrs.Factory(Store)
    revision: int = 1
    now: float = 0.0
    operations: list[Operation] = attrs.Factory(list)
    log: list[tuple[float, tuple[Event, ...]]] = attrs.Factory(list)

    def do(
        self,
        request: Request,
        *,
        early: float = SHORT,
        late: float = SHORT,
        outcome: str = OK,
        happens: bool = True,
        note: str = "",
        ttl: int = 0,
    ) -> Operation:
        """Make a request at the next tick.  ``happens`` says whether it is executed, whatever its outcome."""
        self.now += 1
        answer = self._execute(request, ttl) if happens else None
        operation = Operation(
            id=len(self.operations) + 1,
            process=1,
            member=0,
            workload="test",
            request=request,
            invoked=self.now - early,
            returned=None if outcome == UNKNOWN else self.now + late,
            outcome=outcome,
            answer=answer if outcome == OK else None,
            note=note,
        )
        self.operations.append(operation)
        return operation

    def _execute(self, request: Request, ttl: int) -> Answer:
        match request:
            case Allow() | Deny():
                return Answer(self.revision)
            case Grant() | KeepAlive():
                return Answer(self.revision, ttl=ttl)
            case Lock(name, lease):
                key = f"{name}/{lease:x}"
                self._change(Txn(success=(Put(key, "", lease),)))
                return Answer(self.revision, key=key)
            case Unlock(key):
                self._change(as_txn(Delete(key)))
                return Answer(self.revision)
            case Revoke(lease):
                self._end_lease(lease)
                return Answer(self.revision)
        assert isinstance(request, KeyRequest)
        succeeded, results = self._change(as_txn(request))
        return Answer(self.revision, succeeded, results)

    def expire(self, lease: int, after: float = 1.0) -> int:
        """Expire the lease ``after`` seconds from now.  Return the revision that deleted its keys."""
        self.now += after
        self._end_lease(lease)
        return self.revision

    def _end_lease(self, lease: int) -> None:
        keys = self.store.attached(lease)
        if keys:
            self._change(Txn(success=tuple(Delete(key) for key in keys)))

    def _change(self, txn: Txn) -> tuple[bool, tuple[object, ...]]:
        step = self.store.run(txn, self.revision + 1)
        if step.events:
            self.revision += 1
            self.log.append((self.now, step.events))
        return step.succeeded, step.results

    def history(self, members: int = 2) -> History:
        """Return the history, with a watcher of all keys on each member, and matching hashes."""
        records: list[Record] = [Run(1, members, self.now, (), ("test",), "model")]
        records += self.operations
        for member in range(members):
            records.append(Watch(f"all@n{member}", 1, member, WHOLE, WHOLE, 2, 0.0, True))
            records += [
                Delivery(f"all@n{member}", 1, at + 0.1, events[0].kv.mod, events) for at, events in self.log
            ]
        names = tuple(f"all@n{member}" for member in range(members))
        records.append(End(self.now + 1, self.revision, names))
        records += [Hash(member, self.now + 2, self.revision, 42, -1) for member in range(members)]
        return History(records)


# -- making it wrong -----------------------------------------------------------------


def changed(history: History, old: Record, *new: Record) -> History:
    """The history with one record replaced by others."""
    index = next(number for number, record in enumerate(history.records) if record is old)
    return History([*history.records[:index], *new, *history.records[index + 1 :]])


def with_answer(history: History, operation: Operation, **fields: object) -> History:
    """The history with one response changed."""
    assert operation.answer is not None
    answer = attrs.evolve(operation.answer, **fields)  # type: ignore[arg-type]
    return changed(history, operation, attrs.evolve(operation, answer=answer))


def deliveries(history: History, watcher: str = "all@n0") -> list[Delivery]:
    """Return the responses that a watcher received."""
    return [one for one in history.of(Delivery) if one.watcher == watcher]


def everywhere(history: History, rewrite: Callable[[Delivery], Delivery | None]) -> History:
    """The history with every delivery rewritten, or left out."""
    records: list[Record] = []
    for record in history.records:
        new = rewrite(record) if isinstance(record, Delivery) else record
        if new is not None:
            records.append(new)
    return History(records)


# -- arbitrary correct histories ------------------------------------------------------------

KEYS = ("register/a", "register/b", "swap/a")
spans = st.floats(min_value=0.01, max_value=4.0, allow_nan=False)


@st.composite
def model_servers(draw: st.DrawFn, max_requests: int = 18) -> ModelServer:
    """Random requests with random overlap, some unanswered, some refused."""
    model = ModelServer()
    for number in range(draw(st.integers(0, max_requests))):
        request = draw(_requests(number))
        outcome, happens = draw(
            st.sampled_from([(OK, True)] * 6 + [(UNKNOWN, True), (UNKNOWN, False), (FAILED, False)])
        )
        model.do(request, early=draw(spans), late=draw(spans), outcome=outcome, happens=happens)
    return model


@functools.cache
def _requests(number: int) -> st.SearchStrategy[Request]:
    """Requests whose values no other request writes."""
    keys, value = st.sampled_from(KEYS), f"v{number}"
    return st.one_of(
        st.builds(Put, keys, st.just(value)),
        st.builds(Delete, keys),
        st.builds(Range, keys),
        st.just(Range(WHOLE, WHOLE)),
        st.builds(_swap, keys, st.integers(0, max(number, 1)), st.just(value)),
        st.builds(_both, st.just(value)),
    )


def _swap(key: str, old: int, value: str) -> Txn:
    return Txn((Compare(key, "value", "=", f"v{old}"),), (Put(key, value),), (Range(key),))


def _both(value: str) -> Txn:
    return Txn((), (Put("pair/a", value), Delete("register/b"), Put("pair/b", value)))


def rules(violations: Iterable[object]) -> set[str]:
    """The names of the violated rules."""
    return {getattr(violation, "rule", "") for violation in violations}


def put_call(number: int, at: float, outcome: str = OK, revision: int = 0) -> Call:
    """An application's call that sets a to 1."""
    puts = (("a", "1"),)
    return Call(number, 0, "KV/Put", "put a 1", at, at + 0.1, outcome, "", False, "same", puts, revision)


def application_run(*records: Record, changes: int = 0) -> History:
    """A run of the command ``app`` from second 1 to 9.  Each second, a is set to 1, ``changes`` times."""
    model = ModelServer()
    for _ in range(changes):
        model.do(Put("a", "1"))
    observed = [one for one in model.history().records if not isinstance(one, Run | Operation)]
    run = Run(1, 1, 600.0, ("kill",), (), "rusd", application=True)
    return History([run, *observed, Load(1.0, 9.0, "app", planned=5), *records])
