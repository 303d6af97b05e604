"""Compare the store with a simple model, which keeps a full copy of the state at every revision.

Hypothesis chooses the operations: puts, deletes, transactions, compactions, reads at old revisions,
jobs during which writes happen, and dumps that are loaded again.  After each one, the store checks
its own invariants.
"""

import random
from typing import NamedTuple

import google_crc32c
import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, precondition, rule

from etcdpb import kv_pb2
from rusd.base.sizes import Sizes
from rusd.base.steps import TimeBudget, finish
from rusd.store.mvcc import (
    CompactedError,
    Compaction,
    Dump,
    FutureRevisionError,
    HashKv,
    HashKvJob,
    Loader,
    RangeRequest,
    Store,
    evaluate,
    evaluate_steps,
)
from rusd.store.mvcc.snapshot import encode_end, encode_header
from tests.support.slices import Sliced

TINY = Sizes(page=2, publish_at_once=2, sort_run=4, sample_every=2, slice_bytes=300, slice_revisions=3)


class Entry(NamedTuple):
    """A key in the model."""

    key: bytes
    value: bytes
    create: int
    mod: int
    version: int
    lease: int


class Stored(NamedTuple):
    """One change as etcd's backend would hold it."""

    main: int
    sub: int
    key: bytes
    tombstone: bool
    encoded: bytes


State = dict[bytes, Entry]


def in_range(key: bytes, range_end: bytes, candidate: bytes) -> bool:
    if range_end == b"":
        return candidate == key
    return candidate >= key and (range_end == b"\x00" or candidate < range_end)


def entry_of(record) -> Entry:
    return Entry(
        record.key,
        record.value,
        record.create_revision,
        record.mod_revision,
        record.version,
        record.lease,
    )


class Model:
    """A simple model of the store."""

    def __init__(self, current: int = 1) -> None:
        self.current = current
        self.compacted = -1
        self.states: dict[int, State] = {revision: {} for revision in range(1, current + 1)}
        self.stored: list[Stored] = []
        self.remembered: list[HashKv] = []

    def range(self, state: State, options: RangeRequest) -> tuple[list[Entry], int, bool]:
        entries = [state[key] for key in sorted(state) if in_range(options.key, options.range_end, key)]
        count = len(entries)
        if options.count_only:
            return [], count, False
        filters = (
            options.min_mod_revision,
            options.max_mod_revision,
            options.min_create_revision,
            options.max_create_revision,
        )
        if options.limit > 0 and not options.sort_order and not any(filters):
            entries = entries[: options.limit + 1]
        low_mod, high_mod, low_create, high_create = filters
        if high_mod:
            entries = [entry for entry in entries if entry.mod <= high_mod]
        if low_mod:
            entries = [entry for entry in entries if entry.mod >= low_mod]
        if high_create:
            entries = [entry for entry in entries if entry.create <= high_create]
        if low_create:
            entries = [entry for entry in entries if entry.create >= low_create]
        target = {1: "version", 2: "create", 3: "mod", 4: "value"}.get(options.sort_target, "key")
        if options.sort_order == 2:
            # Grouped by value, because entries with equal values stay in the order of their keys.
            wanted = sorted({getattr(entry, target) for entry in entries}, reverse=True)
            entries = [entry for value in wanted for entry in entries if getattr(entry, target) == value]
        elif target != "key":
            wanted = sorted({getattr(entry, target) for entry in entries})
            entries = [entry for value in wanted for entry in entries if getattr(entry, target) == value]
        more = 0 < options.limit < len(entries)
        return (entries[: options.limit] if more else entries), count, more

    def compact(self, revision: int, *, remember: bool) -> None:
        before, self.compacted = self.compacted, revision
        kept = self.keep(revision, tombstones=True)
        if remember:
            hashed = self._hash(revision, before, self.keep(revision, tombstones=False))
            self.remembered = sorted([*self.remembered, hashed], key=lambda item: item.hash_revision)[-10:]
        self.stored = [item for item in self.stored if item.main > revision or item in kept]

    def keep(self, revision: int, *, tombstones: bool) -> set[Stored]:
        newest = {item.key: item for item in self.stored if item.main <= revision}
        return {
            item for item in newest.values() if not item.tombstone or (tombstones and item.main == revision)
        }

    def hash_kv(self, revision: int) -> HashKv:
        for item in self.remembered:
            if revision and item.hash_revision == revision:
                return item
        revision = revision or self.current
        return self._hash(revision, self.compacted, self.keep(revision, tombstones=False))

    def _hash(self, revision: int, compacted: int, kept: set[Stored]) -> HashKv:
        data = b"key"
        for item in self.stored:
            if item.main > revision or (item.main == compacted and item.tombstone):
                continue
            if item.main <= compacted and kept and item not in kept:
                continue
            place = item.main.to_bytes(8, "big") + b"_" + item.sub.to_bytes(8, "big")
            data += place + b"t" * item.tombstone + item.encoded
        return HashKv(google_crc32c.value(data), compacted, revision)


ALL_KEYS = [b"a", b"b", b"ba", b"b\x00", b"c", b"d/1", b"d/2", b"\x00", b"\xff"]
ALL_ENDS = [b"", b"\x00", b"b", b"c", b"d0", b"a", b"\xff\xff"]
ALL_VALUES = [b"", b"v", b"w", b"x" * 200, b"y" * 17_000]  # lengths of one to three bytes
KEYS, ENDS, VALUES = map(st.sampled_from, (ALL_KEYS, ALL_ENDS, ALL_VALUES))
LEASES = st.sampled_from([0, 0, 7, -1])
WRITES = st.lists(
    st.one_of(
        st.tuples(st.just("put"), KEYS, VALUES, LEASES),
        st.tuples(st.just("delete"), KEYS, ENDS),
        st.tuples(st.just("read"), KEYS, ENDS),
    ),
    max_size=6,
)
CHANCES = st.randoms(note_method_calls=True)  # so that a failure shows the chosen revisions
BOUNDS = st.sampled_from([0, 0, 0, 2, 4, 9])
OPTIONS = st.builds(
    RangeRequest,
    key=KEYS,
    range_end=ENDS,
    limit=st.sampled_from([-1, 0, 0, 1, 2, 3]),
    sort_order=st.sampled_from([0, 0, 1, 2]),
    sort_target=st.integers(0, 4),
    keys_only=st.booleans(),
    count_only=st.sampled_from([False, False, True]),
    min_mod_revision=BOUNDS,
    max_mod_revision=BOUNDS,
    min_create_revision=BOUNDS,
    max_create_revision=BOUNDS,
)


class StoreMachine(RuleBasedStateMachine):
    """Runs the same operations on the store and on the model, and compares them."""

    def __init__(self, revision: int = 1) -> None:
        super().__init__()
        self.store = load([encode_header(revision, -1), encode_end(0)])
        self.model = Model(revision)
        self.compactions: list[Compaction] = []
        self.range_jobs: list[tuple[Sliced, tuple[list[Entry], int, bool], bool]] = []
        self.hash_jobs: list[tuple[HashKvJob, HashKv]] = []
        self.dumps: list[tuple[Dump, list[bytes], int, int, State, list[Stored]]] = []

    # -- writing --

    @rule(writes=WRITES, stepwise=st.booleans())
    def write(self, writes, stepwise) -> None:
        transaction = self.store.begin()
        state = dict(self.model.states[self.model.current])
        main = self.model.current + 1
        changes: list[Stored] = []
        previous: list[Entry | None] = []
        for kind, key, *rest in writes:
            if kind == "put":
                value, lease = rest
                old = state.get(key)
                entry = Entry(
                    key, value, old.create if old else main, main, old.version + 1 if old else 1, lease
                )
                record, replaced = transaction.put(key, value, lease)
                assert entry_of(record) == entry
                assert (entry_of(replaced) if replaced else None) == old
                state[key] = entry
                message = kv_pb2.KeyValue(
                    key=key,
                    value=value,
                    create_revision=entry.create,
                    mod_revision=main,
                    version=entry.version,
                    lease=lease,
                )
                changes.append(Stored(main, len(changes), key, False, message.SerializeToString()))
                previous.append(old)
            elif kind == "delete":
                (range_end,) = rest
                victims = [state[name] for name in sorted(state) if in_range(key, range_end, name)]
                deleted = transaction.delete_range(key, range_end)
                assert [entry_of(record) for record in deleted] == victims
                for victim in victims:
                    del state[victim.key]
                    encoded = kv_pb2.KeyValue(key=victim.key).SerializeToString()
                    changes.append(Stored(main, len(changes), victim.key, True, encoded))
                previous += victims
            else:
                (range_end,) = rest
                result = transaction.range(key, range_end)
                expected = [state[name] for name in sorted(state) if in_range(key, range_end, name)]
                assert [entry_of(record) for record in result.records] == expected
                assert result.count == len(expected)
                assert result.revision == (main if changes else main - 1)
        published = self.publish_in_steps(transaction) if stepwise else transaction.publish()
        if not changes:
            assert published is None
            return
        assert published is not None
        assert published.revision == main
        assert [(r.mod_revision, r.sub, r.key, r.tombstone, r.encoded) for r in published.records] == changes
        assert [entry_of(record) if record else None for record in published.previous] == previous
        self.model.current = main
        self.model.states[main] = state
        self.model.stored += changes

    def publish_in_steps(self, transaction):
        """Check between the steps that readers see the revision before, until the last one."""
        self.store.publish_at_once = 0
        job = Sliced(lambda budget: transaction.publish_steps(with_tiny_pages(budget)))
        everything = RangeRequest(b"\x00", b"\x00")
        before = self.model.states[self.model.current]
        while not job.step():
            self.store.check()
            if self.store.current_revision != self.model.current:  # the rest of the steps only free memory
                continue
            with pytest.raises(RuntimeError):
                self.store.put(b"a", b"", 0)
            result = evaluate(self.store, everything)
            assert [entry_of(record) for record in result.records] == [before[key] for key in sorted(before)]
            assert self.store.key_count == result.count == len(before)
            for key in before:
                assert entry_of(self.store.get(key)) == before[key]
            self.step_range_jobs(1)
            self.step_hash_jobs(1)
            if self.compactions:
                self.compactions[-1].step(2)
        self.store.publish_at_once = TINY.publish_at_once
        return job.result

    # -- compacting --

    @rule(chance=CHANCES)
    def compact(self, chance) -> None:
        revision = chance.randint(-1, self.model.current + 1)
        if revision <= self.model.compacted:
            with pytest.raises(CompactedError):
                self.store.compact(revision)
        elif revision > self.model.current:
            with pytest.raises(FutureRevisionError):
                self.store.compact(revision)
        else:
            # The model removes changes at once.  That makes no visible difference, except for the remembered
            # hash, which only exists if the previous compaction was done.
            remember = not self.store.compactions
            self.compactions.append(self.store.compact(revision))
            self.model.compact(revision, remember=remember)

    @precondition(lambda self: self.compactions)
    @rule(budget=st.integers(1, 20))
    def step_compaction(self, budget) -> None:
        self.compactions[-1].step(budget)
        self.compactions = [job for job in self.compactions if not job.done]

    @precondition(lambda self: self.compactions)
    @rule()
    def finish_jobs_and_compactions(self) -> None:
        self.end_jobs()
        while not self.compactions[-1].step(3):
            pass
        self.compactions = []
        assert not self.store.compactions
        kept = [(r.mod_revision, r.sub, r.key, r.tombstone, r.encoded) for r in self.everything()]
        assert kept == self.model.stored

    def everything(self):
        dump = self.store.dump()
        records = []
        while part := dump.take(2):
            records += part
        dump.close()
        return records

    # -- reading --

    @rule(options=OPTIONS, chance=CHANCES)
    def read(self, options, chance) -> None:
        revision = chance.randint(-1, self.model.current + 1)
        options = RangeRequest(**{**fields(options), "revision": revision})
        if revision > self.model.current:
            with pytest.raises(FutureRevisionError):
                evaluate(self.store, options)
            return
        if 0 < revision < self.model.compacted:
            with pytest.raises(CompactedError):
                evaluate(self.store, options)
            return
        state = self.model.states[revision if revision > 0 else self.model.current]
        expected = self.model.range(state, options)
        result = evaluate(self.store, options)
        assert ([entry_of(r) for r in result.records], result.count, result.more) == expected
        assert result.revision == self.model.current
        assert result.keys_only == (options.keys_only and not options.count_only)
        assert self.store.count(options.key, options.range_end, revision) == expected[1]
        got = self.store.get(options.key, revision)
        assert (entry_of(got) if got else None) == state.get(options.key)

    @rule(chance=CHANCES)
    def read_changes(self, chance) -> None:
        first = chance.randint(1, self.model.current + 1)
        last = chance.randint(first, self.model.current + 1)
        if first < self.model.compacted:
            with pytest.raises(CompactedError):
                self.store.changes(first, last)
            with pytest.raises(CompactedError):
                self.store.changes_since(first, 0, last, 1)
            return
        expected = [item for item in self.model.stored if first <= item.main <= last]
        got = []
        for revision, records in self.store.changes(first, last):
            assert records
            assert {record.mod_revision for record in records} == {revision}
            got += records
        sub, limit = chance.randint(0, 2), chance.randint(1, 9)
        later = [record for record in got if (record.mod_revision, record.sub) >= (first, sub)]
        assert self.store.changes_since(first, sub, last, limit) == later[:limit]
        if first == self.model.compacted and self.compactions:
            # The dropped changes of that one revision may not be removed yet.
            got = [record for record in got if self.store.retained(record, self.model.compacted)]
        assert [(r.mod_revision, r.sub, r.key, r.tombstone, r.encoded) for r in got] == expected
        for record in got:
            before = record.mod_revision - 1
            old = self.model.states[before].get(record.key) if before >= self.model.compacted else None
            previous = self.store.previous(record)
            assert (entry_of(previous) if previous else None) == old

    # -- jobs --

    @rule(options=OPTIONS, chance=CHANCES)
    def begin_range_job(self, options, chance) -> None:
        revision = chance.randint(max(self.model.compacted, 0), self.model.current)
        options = RangeRequest(**{**fields(options), "revision": revision})
        expected = self.model.range(self.model.states[revision or self.model.current], options)
        job = Sliced(lambda budget: evaluate_steps(self.store, options, with_tiny_pages(budget)))
        job.step(0)  # the job reads the revision that is current now
        self.range_jobs.append((job, expected, options.count_only))

    @precondition(lambda self: self.range_jobs)
    @rule(budget=st.integers(1, 4))
    def step_range_jobs(self, budget) -> None:
        for job, (entries, count, more), _ in self.range_jobs:
            if job.step(budget):
                assert [entry_of(record) for record in job.result.records] == entries
                assert (job.result.count, job.result.more) == (count, more)
        self.range_jobs = [item for item in self.range_jobs if not item[0].done]

    @rule(chance=CHANCES)
    def begin_hash_job(self, chance) -> None:
        revision = chance.randint(0, self.model.current + 1)
        pending = any(not job.done for job in self.compactions)
        if pending:  # whether the hash of a compaction is remembered yet depends on its progress
            self.end_jobs()
            while not self.compactions[-1].step(5):
                pass
            self.compactions = []
        remembered = {item.hash_revision for item in self.model.remembered}
        if revision not in remembered and 0 < revision < self.model.compacted:
            with pytest.raises(CompactedError):
                self.store.hash_kv(revision)
        elif revision > self.model.current:
            with pytest.raises(FutureRevisionError):
                self.store.hash_kv(revision)
        else:
            expected = self.model.hash_kv(revision)
            self.hash_jobs.append((self.store.hash_kv(revision), expected))

    @precondition(lambda self: self.hash_jobs)
    @rule(budget=st.integers(1, 4))
    def step_hash_jobs(self, budget) -> None:
        for job, expected in self.hash_jobs:
            if job.step(budget):
                found = job.result
                assert found is not None
                assert HashKv(found.hash, found.compact_revision, found.hash_revision) == expected
        self.hash_jobs = [item for item in self.hash_jobs if item[0].result is None]

    @rule()
    def begin_dump(self) -> None:
        model = self.model
        self.dumps.append(
            (
                self.store.dump(),
                [],
                model.current,
                model.compacted,
                dict(model.states[model.current]),
                list(model.stored),
            )
        )

    @precondition(lambda self: self.dumps)
    @rule(budget=st.integers(1, 4))
    def step_dumps(self, budget) -> None:
        running = []
        for item in self.dumps:
            dump, chunks, *expected = item
            chunk = dump.next_chunk(budget)
            if chunk is not None:
                chunks += [chunk] if chunk else []
                running.append(item)
            else:
                dump.close()
                self.check_load(load(chunks), *expected)
        self.dumps = running

    def check_load(self, store, current, compacted, state, stored) -> None:
        store.check()
        assert (store.current_revision, store.compact_revision) == (current, compacted)
        assert {record.key: entry_of(record) for record in store.range(b"\x00", b"\x00").records} == state
        records = [record for _, part in store.history.between(0, current) for record in part]
        assert [(r.mod_revision, r.sub, r.key, r.tombstone, r.encoded) for r in records] == stored

    @rule()
    def go_on_with_a_loaded_copy(self) -> None:
        self.end_jobs()
        dump = self.store.dump()
        chunks = []
        while (chunk := dump.next_chunk(2)) is not None:
            chunks += [chunk] if chunk else []
        dump.close()
        self.store = load(chunks)
        self.compactions = []
        self.model.remembered = []

    def end_jobs(self) -> None:
        while self.range_jobs:
            self.step_range_jobs(5)
        while self.hash_jobs:
            self.step_hash_jobs(5)
        while self.dumps:
            self.step_dumps(5)
        assert self.store.pins == 0

    @invariant()
    def the_store_is_sound(self) -> None:
        self.store.check()
        assert self.store.current_revision == self.model.current
        assert self.store.compact_revision == self.model.compacted
        assert self.store.key_count == len(self.model.states[self.model.current])
        uncompacted = self.model.current - self.store.history.base_revision
        assert sum(map(len, self.store.history.chunks())) <= uncompacted + 1024, "memory for old revisions"

    def teardown(self) -> None:
        self.end_jobs()


def fields(options: RangeRequest) -> dict:
    return {name: getattr(options, name) for name in RangeRequest.__slots__ if not name.startswith("__")}


def with_tiny_pages(budget: TimeBudget) -> TimeBudget:
    budget.sizes, budget.page = TINY, TINY.page
    return budget


def load(chunks: list[bytes]) -> Store:
    loader = Loader(TINY)
    for chunk in chunks:
        loader.feed(chunk)
    return finish(loader.finish_steps(TimeBudget(0, TINY)))


TestStoreMachine = pytest.mark.full(StoreMachine.TestCase)
TestStoreMachine.settings = settings(max_examples=60, stateful_step_count=40)


def random_step(machine: StoreMachine, chance: random.Random) -> None:
    """Run one of the machine's rules, with random arguments."""

    def write():
        key, kind = chance.choice(ALL_KEYS), chance.choice(["put"] * 4 + ["delete", "read"])
        if kind == "put":
            return kind, key, chance.choice(ALL_VALUES), chance.choice([0, 7, -1])
        return kind, key, chance.choice([b"", chance.choice(ALL_ENDS)])

    budget, order = chance.randint(1, 4), chance.randrange(3)
    stepwise = budget == 1  # a quarter of the writes
    options = RangeRequest(chance.choice(ALL_KEYS), chance.choice(ALL_ENDS), chance.randrange(4), 0, order)
    options.count_only = chance.random() < 0.2
    weight_by_step = {
        lambda: machine.write([write() for _ in range(chance.choice([1, 1, 2, 6]))], stepwise): 12,
        lambda: machine.read(options, chance): 3,
        lambda: machine.read_changes(chance): 3,
        lambda: machine.compact(chance): 3,
        lambda: machine.compactions and machine.step_compaction(budget): 6,
        lambda: machine.compactions and machine.finish_jobs_and_compactions(): 1,
        lambda: machine.begin_range_job(options, chance): 3,
        lambda: machine.begin_hash_job(chance): 2,
        lambda: [machine.step_range_jobs(budget), machine.step_hash_jobs(budget), machine.step_dumps(9)]: 6,
        machine.begin_dump: 0.5,
        machine.go_on_with_a_loaded_copy: 0.5,
    }
    (step,) = chance.choices(list(weight_by_step), list(weight_by_step.values()))
    step()


class Recent(random.Random):
    """Chooses among the last 20 numbers of a range, because only the recent revisions have changes."""

    def randint(self, a: int, b: int) -> int:
        return super().randint(max(a, b - 20), b)


@pytest.mark.parametrize("revision", [1, 1000, 2030], ids="from revision {}".format)
@pytest.mark.parametrize("seed", range(4))
def test_the_same_holds_on_long_walks(seed: int, revision: int) -> None:
    """These are deeper than Hypothesis' runs, and some cross a boundary between chunks of 1024 revisions."""
    machine, chance = StoreMachine(revision), Recent(seed + revision)
    for _ in range(200):
        random_step(machine, chance)
        machine.the_store_is_sound()
    machine.teardown()
