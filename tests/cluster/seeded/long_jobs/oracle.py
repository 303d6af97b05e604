"""The safety checks: each response, backup and state is compared with the model.

A failed check raises :class:`AssertionError`.
"""

import hashlib
import re
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing
from itertools import zip_longest
from typing import NamedTuple

import attrs
from google.protobuf import text_format
from google.protobuf.message import Message

from etcdpb import rpc_pb2
from rusd.etcd_files import backend
from rusd.etcd_files.bbolt import Database
from rusd.etcd_files.database import HASH_BYTES, read_backend
from rusd.raft import Node, Ready
from rusd.store.state import StateMachine
from tests.cluster.seeded.long_jobs.access import access_of
from tests.cluster.seeded.long_jobs.model import Model, Position, keys_by_lease


class Start(NamedTuple):
    """The end of the committed log when a call began, and what clients had seen by then."""

    index: int
    revision: int
    compacted: int
    first: int
    """The index of the oldest state that a linearizable call may see."""


class Oracle:
    """Follows the committed log of members whose Raft node is a :attr:`node_class`.

    ``applied_index()`` returns the index of an entry that some member has applied.
    """

    def __init__(self, applied_index: Callable[[], int]) -> None:
        self._applied_index = applied_index
        self._seen_index = 0
        self.model = Model()
        self._seen_compaction = -1
        follow = self._follow

        class FollowedNode(Node):
            def ready(self) -> Ready:
                return follow(self, super().ready())

        self.node_class = FollowedNode

    def _follow(self, node: Node, ready: Ready) -> Ready:
        model = self.model
        model.index = model.index or node.log.base_index  # the founding entries may be gone already
        if node.commit_index > model.index:
            for entry in node.log.slice(model.index + 1, node.commit_index):
                model.apply(entry)
        for entry in ready.committed:
            assert model.entries.get(entry.index, entry) == entry, f"two entries {entry.index} are committed"
        return ready

    @property
    def seen_revision(self) -> int:
        """The highest revision that any response implies.  A later linearizable read must not be older."""
        return self.model.positions[self._seen_index].revision

    def start(self) -> Start:
        """Call this before sending a request."""
        first = max(self._seen_index, self._applied_index())
        return Start(self.model.index, self.seen_revision, self._seen_compaction, first)

    def _see(self, index: int) -> None:
        """Note that a client has seen the effect of the entry ``index``."""
        self._seen_index = max(self._seen_index, index)

    def observe(self, what: str, got: object, first: int, view: Callable[[Position], object]) -> None:
        """Check that ``got`` is the ``view`` of a state from the entry ``first`` on.

        Later linearizable calls must not see an older state.  For example, once a call has said that a lease
        is gone, no read may return its keys.
        """
        possible = []
        for index, state in self.model.positions_from(first).items():
            if (value := view(state)) == got:
                self._see(index)
                return
            possible += [value] * (value not in possible)
        raise AssertionError(f"{what}: got {got}, not one of {possible}")

    def observe_lease(self, lease: int, ttl: int, first: int) -> None:
        """Like :meth:`observe`, for the granted TTL of a lease.  0 means that the lease is absent."""
        self.observe(f"the TTL of lease {lease}", ttl, first, lambda state: state.leases.get(lease, 0))

    def outcomes(self, start: Start, request: Message) -> Iterator[tuple[int, Message | str]]:
        """Yield the index and the expected response of each entry since ``start`` that has ``request``."""
        for index in range(start.index + 1, self.model.index + 1):
            outcome = self.model.outcomes.get(index)
            if outcome is not None and outcome.request == request:
                yield index, outcome.response

    def check_write(self, start: Start, request: Message, response: Message | str) -> None:
        """Check a write's response or error message."""
        model = self.model
        revision = None if isinstance(response, str) else response.header.revision
        expected = None
        for index, expected in self.outcomes(start, request):
            if expected != _without_headers(response):
                continue
            if revision is None:
                self._see(index)
                return
            # The headers of these responses are made later, such as when the compaction has finished.
            is_late = isinstance(request, rpc_pb2.CompactionRequest | rpc_pb2.AlarmRequest)
            right = model.positions[index].revision
            if revision == right or (is_late and revision > right):
                self._see(max(index, model.index_of_revision[revision]))
                self._seen_compaction = max(self._seen_compaction, model.positions[index].compacted)
                return
        assert expected is not None, f"{brief(request)} got a response, but is not in the log"
        _require_equal(request, _without_headers(response), expected)
        right = model.positions[index].revision
        raise AssertionError(f"{brief(request)} got the revision {revision}, not {right}")

    def check_read(self, start: Start, request: Message, response: Message) -> None:
        """Check the response to a range or a read-only transaction."""
        revision = response.header.revision
        assert 1 <= revision <= self.model.revision, f"{brief(request)} got the unknown revision {revision}"
        is_txn = isinstance(request, rpc_pb2.TxnRequest)
        if is_txn or not request.serializable:
            assert revision >= start.revision, f"{brief(request)} is stale: {revision} < {start.revision}"
            assert is_txn or not 0 < request.revision < start.compacted, f"{brief(request)} is compacted"
        expected = self.model.read_txn(request, revision) if is_txn else self.model.range(request, revision)
        _require_equal(request, _without_headers(response), expected)
        self._see(self.model.index_of_revision[revision])

    def check_compacted(self, request: Message, revision: int) -> None:
        """Check that a read at ``revision`` may fail as compacted."""
        assert revision < self.model.compacted, f"{brief(request)} failed, but {revision} is not compacted"

    def check_hash(
        self, request: rpc_pb2.HashKVRequest, response: rpc_pb2.HashKVResponse, min_compacted: int
    ) -> None:
        """Check a hash from a member that had compacted at ``min_compacted`` before the call."""
        revision, compacted = response.hash_revision, response.compact_revision
        require_same("the hashed revision", revision, request.revision or response.header.revision)
        # The hash that a compaction has left behind has the compact revision before that one.
        assert compacted >= min_compacted or request.revision == min_compacted, "a hash ignores a compaction"
        name = f"the hash of revision {revision}, compacted at {compacted}"
        require_same(name, response.hash, self.model.hash(revision, compacted))

    def check_leased(self, start: Start, response: rpc_pb2.LeaseTimeToLiveResponse) -> None:
        """Check a lease's keys.  As in etcd, concurrent changes may or may not be visible."""
        model, listed = self.model, set(response.keys)
        leased = [model.leased(response.ID, each) for each in range(start.revision, model.revision + 1)]
        missing, extra = set.intersection(*leased) - listed, listed - set.union(*leased)
        assert not missing, f"lease {response.ID} is listed without its keys {sorted(missing)}"
        assert not extra, f"lease {response.ID} is listed with the other keys {sorted(extra)}"

    def restore(self, file: bytes, min_index: int) -> tuple[StateMachine, int]:
        """Load a backup as ``rusdutl snapshot restore`` does, and check it.  Return it with its index."""
        assert hashlib.sha256(file[:-HASH_BYTES]).digest() == file[-HASH_BYTES:], "a backup is damaged"
        state, contents = StateMachine(), read_backend(Database(file))
        backend.load(state, contents)
        index = contents.summary.index
        assert index >= min_index, f"a backup ends at entry {index}, but its member had applied {min_index}"
        self.check_state(state, index, "a backup")
        return state, index

    def check_state(self, state: StateMachine, index: int, name: str) -> None:
        """Check all of a state that has applied the entries up to ``index``."""
        model, store = self.model, state.store
        revision, compacted, leases, has_alarm, access = model.positions[index]
        name = f"{name} at entry {index}"
        revisions = store.current_revision, store.compact_revision
        require_same(f"the revisions of {name}", revisions, (revision, compacted))
        require_same(f"the accounts of {name}", access_of(state.auth.state()), access)
        require_same(f"the alarm of {name}", bool(state.alarms.nospace), has_alarm)
        records = []
        with closing(store.dump()) as dump:
            while some := dump.take():
                records += [(record.mod_revision, record.sub, record.encoded) for record in some]
        expected = [
            (each.revision, each.sub, each.kv.SerializeToString())
            for each in model.history(revision, compacted)
        ]
        for got, wanted in zip_longest(records, expected):
            require_same(f"a change in the history of {name}", got, wanted)
        ttls = {lease: state.leases.ttl(lease) for lease in state.leases.ids()}
        require_same(f"the leases of {name}", ttls, leases)
        attached = keys_by_lease(model.keys_at[revision])
        for lease in leases:
            require_same(f"the keys of lease {lease} in {name}", state.leases.keys(lease), attached[lease])
        state.check()


def require_same(what: str, got: object, expected: object) -> None:
    assert got == expected, f"{what}: {first_difference(got, expected)}"


def brief(message: Message | str | None) -> str:
    """Return the beginning of a message, on one line."""
    if not isinstance(message, Message):
        return f"{message!r:.300}"
    text = text_format.MessageToString(message, as_one_line=True)
    text = re.sub(r"\.{4,}", "…", text)  # the values' padding
    return f"{type(message).__name__}({text[:160]}{'…' * (len(text) > 160)})"


def first_difference(got: object, expected: object, path: str = "") -> str:
    """Describe where two unequal values first differ, such as ``responses[2].kvs[0].lease``."""
    parts, right_parts = _parts_of(got), _parts_of(expected)
    if parts is not None and right_parts is not None:
        for name in parts | right_parts:
            if parts.get(name) != right_parts.get(name):
                return first_difference(parts.get(name), right_parts.get(name), path + name)
    return f"{path.lstrip('.') or 'the result'} is {brief(got)}, not {brief(expected)}"


def _parts_of(value: object) -> dict[str, object] | None:
    """Return the fields or items of a value that may be too long to print, by their part of a path."""
    if isinstance(value, Message):
        return {f".{name}": getattr(value, name) for name in value.DESCRIPTOR.fields_by_name}
    if attrs.has(type(value)):
        return {f".{name}": each for name, each in attrs.asdict(value, recurse=False).items()}
    if isinstance(value, dict):
        return {f"[{name!r}]": each for name, each in value.items()}
    if isinstance(value, bytes) and len(value) > 40:
        return {f"[{at}:]": value[at : at + 40] for at in range(0, len(value), 40)}
    if isinstance(value, Sequence) and not isinstance(value, str | bytes):
        return {f"[{number}]": each for number, each in enumerate(value)}
    return None


def _require_equal(request: Message, got: Message | str, expected: Message | str) -> None:
    assert got == expected, f"{brief(request)}: {first_difference(got, expected)}"


def _without_headers(response: Message | str) -> Message | str:
    """Remove the headers from ``response`` and from those inside it, and return it."""
    if isinstance(response, Message):
        response.ClearField("header")
        for inner in getattr(response, "responses", ()):
            _without_headers(getattr(inner, inner.WhichOneof("response")))
    return response
