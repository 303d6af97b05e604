"""Random writers, compactions and slow clients against a model.

The model knows nothing about slices, publications or positions.  It only lists the events that each watch
must receive, in order.  A response must contain the next events of that list, in whole revisions and without
duplicates or gaps.  A watch may end early only if a compaction removed events that it needed.
"""

import random
from collections.abc import Callable, Sequence

import pytest
from hypothesis import HealthCheck, settings
from hypothesis import strategies as st
from hypothesis.stateful import (
    Bundle,
    RuleBasedStateMachine,
    consumes,
    initialize,
    invariant,
    multiple,
    rule,
    run_state_machine_as_test,
)

from etcdpb import kv_pb2, rpc_pb2
from rusd.base.sizes import Sizes
from rusd.store.watch import WatchHub
from rusd.store.watch.outgoing import Outgoing
from rusd.store.watch.publication import Publication
from rusd.store.watch.stream import Gap, Switch
from rusd.store.watch.watcher import WatcherState
from tests.store.watch.conftest import World, through_snapshot

ALL_KEYS = [b"a", b"aa", b"ab", b"b", b"c"]
KEYS = st.sampled_from(ALL_KEYS)
ENDS = st.sampled_from([b"", b"", b"\x00", b"ab", b"b", b"d"])
DELETE = kv_pb2.Event.DELETE
FRAGMENT_BYTES = 120

THRESHOLDS = {
    "batch_bytes": (1, 80, 1000),
    "batch_deliveries": (2, 6, 100),
    "batch_revisions": (1, 2, 5),
    "buffered_revisions": (0, 2, 6),
    "catch_up_steps": (1, 3, 12, 40),
    "excerpts_bytes": (0, 1000, 100_000),
    "large_revisions_bytes": (1, 3000, 100_000),
    "leaving_at_once": (1, 2, 5),
    "many_events": (1, 1, 3),
    "piece_bytes": (1, 70),
    "queued_responses": (0, 1, 4),
    "reserve_bytes": (1, 10_000, 1_000_000),
    "unsent_bytes": (1, 1000, 100_000),
    "unsent_deliveries": (4, 20, 200),
}
"""The choices for each threshold.  They are so small that a few writes cross them."""


class ModelWatch:
    """The model's state for one watch."""

    def __init__(self, key: bytes, end: bytes, floor: int, filters: Sequence[int], prev_kv: bool) -> None:
        self.key = key
        self.end = end
        self.floor = floor  # the first revision it has not been sent, as far as can be told from outside
        self.was_synced = False  # and has had only live events since
        self.reads_history = False
        self.last_header = 0
        self.filters = filters
        self.prev_kv = prev_kv
        self.notify = self.fragment = False
        self.fragments: list[kv_pb2.Event] = []  # the events of an incomplete response
        self.created = False
        self.over = False

    def wants(self, key: bytes, deleted: bool) -> bool:
        if (1 if deleted else 0) in self.filters:
            return False
        if not self.end:
            return key == self.key
        return key >= self.key and (self.end == b"\x00" or key < self.end)


class Client:
    """A stream that checks each of its responses against the model."""

    def __init__(self, machine: WatchMachine) -> None:
        self.machine = machine
        self.woken = False
        self.watches: dict[int, ModelWatch] = {}
        self.cancelling: dict[int, ModelWatch] = {}
        self.end = machine.world.client(max_response_bytes=FRAGMENT_BYTES)

    def pull(self, budget: int) -> None:
        self.end.room = (0, 1 << 20, 300)[self.end.wakes % 3]
        for number, watcher in self.end.stream.watchers.items():
            if watcher.state is WatcherState.CATCHING_UP:
                self.watches[number].reads_history = True
        counted = self.machine.world.hub.events_sent
        responses = self.end.pull(budget)
        assert self.machine.world.hub.events_sent - counted == sum(len(each.events) for each in responses)
        for response in responses:
            self._take(response)
        assert not any(watch.fragments for watch in self.watches.values())
        if not self.end.stream.has_output:
            assert not self.cancelling
            for watch in self.watches.values():
                if watch.over:
                    continue
                assert watch.created
                assert self.machine.expected(watch) == {}
                watch.floor = max(watch.floor, self.machine.world.store.current_revision + 1)
                watch.was_synced, watch.reads_history = True, False
        self.machine.world.hub.check()

    def _take(self, response: rpc_pb2.WatchResponse) -> None:
        if response.watch_id == -1:
            if not response.created:
                self._take_progress(response, list(self.watches.values()))
            return
        if response.canceled and not response.compact_revision:
            self.cancelling.pop(response.watch_id)
            return
        if response.watch_id in self.cancelling:
            assert not response.events  # responses that were queued before may precede it
            return
        watch = self.watches[response.watch_id]
        if response.created:
            assert not watch.created
            watch.created = True
            return
        assert watch.created
        assert not watch.over
        if response.canceled:
            self._take_overtaken(response, watch)
        elif not response.events:
            assert watch.notify
            self._take_progress(response, [watch])
        elif response.fragment:
            assert watch.fragment
            assert response.ByteSize() < FRAGMENT_BYTES or len(response.events) == 1
            watch.fragments += response.events
        else:
            assert not watch.fragment or response.ByteSize() < FRAGMENT_BYTES or len(response.events) == 1
            self._take_events(response, watch)

    def _take_overtaken(self, response: rpc_pb2.WatchResponse, watch: ModelWatch) -> None:
        assert response.compact_revision == self.machine.world.store.compact_revision
        assert response.header.revision == 0
        assert watch.floor < response.compact_revision
        if watch.was_synced:  # it must have had an unsent event
            assert min(self.machine.all_expected(watch)) < response.compact_revision
        watch.over = True

    def _take_progress(self, response: rpc_pb2.WatchResponse, watches: list[ModelWatch]) -> None:
        for watch in watches:
            if not watch.created:  # the watch was created after the progress request
                continue
            assert not watch.over
            assert response.header.revision >= watch.last_header  # or the client would resume too early
            unsent = self.machine.all_expected(watch)
            assert not unsent or min(unsent) > response.header.revision

    def _take_events(self, response: rpc_pb2.WatchResponse, watch: ModelWatch) -> None:
        assert watch.last_header <= response.header.revision <= self.machine.world.store.current_revision
        watch.last_header = response.header.revision
        watch.was_synced &= not watch.reads_history
        expected = self.machine.expected(watch)
        by_revision: dict[int, list[kv_pb2.Event]] = {}
        for event in (*watch.fragments, *response.events):
            by_revision.setdefault(event.kv.mod_revision, []).append(event)
        watch.fragments.clear()
        assert list(by_revision) == sorted(by_revision)
        assert len(by_revision) <= self.machine.world.hub.sizes.batch_revisions
        assert list(by_revision) == list(expected)[: len(by_revision)]
        for revision, events in by_revision.items():
            received = [(e.kv.key, None if e.type == DELETE else e.kv.value) for e in events]
            assert received == expected[revision]
            for event in events:
                self._check_previous(watch, event)
            watch.floor = revision + 1
        assert response.header.revision >= watch.floor - 1

    def _check_previous(self, watch: ModelWatch, event: kv_pb2.Event) -> None:
        before = self.machine.states[event.kv.mod_revision - 1].get(event.kv.key)
        if event.HasField("prev_kv"):
            assert watch.prev_kv
            assert event.prev_kv.value == before
        elif watch.prev_kv and before is not None:
            assert event.kv.mod_revision - 1 < self.machine.world.store.compact_revision


class WatchMachine(RuleBasedStateMachine):
    """See the module's docstring."""

    clients = Bundle("clients")
    watches = Bundle("watches")

    def __init__(self) -> None:
        super().__init__()
        self.world = World()
        self.changes: dict[int, list[tuple[bytes, bytes | None]]] = {}
        self.states: dict[int, dict[bytes, bytes]] = {1: {}}
        self.all_clients: list[Client] = []
        self.counter = 0

    # -- the model

    def all_expected(self, watch: ModelWatch) -> dict[int, list[tuple[bytes, bytes | None]]]:
        """Return the events that ``watch`` has yet to receive, by revision, ignoring compactions."""
        found = {}
        for revision in range(max(watch.floor, 2), self.world.store.current_revision + 1):
            events = [
                (key, value)
                for key, value in self.changes.get(revision, [])
                if watch.wants(key, deleted=value is None)
            ]
            if events:
                found[revision] = events
        return found

    expected = all_expected

    # -- the rules

    @rule(
        burst=st.lists(st.dictionaries(KEYS, st.booleans(), min_size=1, max_size=3), min_size=1, max_size=8)
    )
    def write(self, burst: list[dict[bytes, bool]]) -> None:
        for changes in burst:
            self._write(changes)

    @rule(
        changes=st.dictionaries(KEYS, st.booleans(), min_size=2, max_size=5),
        client=clients,
        meanwhile=st.sampled_from(["nothing", "pull", "watch", "watch the past", "progress"]),
        key=KEYS,
        end=ENDS,
    )
    def write_in_steps(
        self, changes: dict[bytes, bool], client: Client, meanwhile: str, key: bytes, end: bytes
    ) -> None:
        """Write a revision that matches many watchers, and let a client act while it is published."""
        behind = [
            client.watches[number]
            for number, watcher in client.end.stream.watchers.items()
            if watcher.last_hit >= watcher.next or watcher.state is not WatcherState.LIVE
        ]

        def at_pause() -> None:
            match meanwhile:
                case "pull":
                    client.pull(1)
                    # A watcher that catches up now reads this revision from the history, whatever its keys.
                    for watch in behind:
                        watch.was_synced = False
                case "watch":
                    self.watch(client, key, end, prev_kv=True)
                case "watch the past":
                    self.watch(client, key, end, start=-3)
                case "progress":
                    client.end.stream.request_progress()

        self._write(changes, at_pause)

    def _write(self, changes: dict[bytes, bool], at_pause: Callable[[], None] | None = None) -> None:
        state = dict(self.states[self.world.store.current_revision])
        batch: list[tuple[bytes, bytes | None, int]] = []
        for key, is_put in changes.items():
            self.counter += 1
            if is_put:
                value = b"%d" % self.counter
                batch.append((key, value, 0))
                state[key] = value
            elif state.pop(key, None) is not None:
                batch.append((key, None, 0))
        if not batch:
            return
        revision = self.world.write(batch, at_pause)
        self.changes[revision] = [(key, value) for key, value, _ in batch]
        self.states[revision] = state

    @rule(share=st.floats(min_value=0, max_value=1), steps=st.sampled_from([0, 2, 100]))
    def compact(self, share: float, steps: int) -> None:
        """Begin a compaction, which may still be running while watchers read the history."""
        low, high = max(self.world.store.compact_revision, 1), self.world.store.current_revision
        revision = low + round((high - low) * share)
        if revision > low:
            job = self.world.store.compact(revision)
            self.world.hub.compacted(revision)
            for _ in range(steps):
                job.step(5)

    @rule(burst=st.lists(st.dictionaries(KEYS, st.booleans(), min_size=1, max_size=3), max_size=3))
    def install_snapshot(self, burst: list[dict[bytes, bool]]) -> None:
        """Replace the store with one that has newer revisions, which the hub has never seen."""
        world, hub = self.world, self.world.hub
        world.store = through_snapshot(world.store)
        world.hub = WatchHub(world.store)
        self.write(burst)
        world.hub = hub
        hub.history_replaced(world.store)
        for client in self.all_clients:
            for watch in client.watches.values():
                watch.was_synced = False

    @initialize(
        target=clients,
        thresholds=st.fixed_dictionaries({name: st.sampled_from(each) for name, each in THRESHOLDS.items()}),
    )
    def start(self, thresholds: dict[str, int]) -> Client:
        self.world = World(Sizes(**thresholds))
        return self.connect()

    @rule(target=clients)
    def connect(self) -> Client:
        self.all_clients.append(Client(self))
        return self.all_clients[-1]

    @rule(
        target=watches,
        client=clients,
        key=KEYS,
        end=ENDS,
        start=st.one_of(st.just(0), st.integers(min_value=-20, max_value=3)),
        watch_id=st.integers(min_value=0, max_value=3),
        filters=st.lists(st.sampled_from([0, 1, 5]), max_size=1),
        prev_kv=st.booleans(),
        notify=st.booleans(),
        fragment=st.booleans(),
    )
    def watch(
        self,
        client: Client,
        key: bytes,
        end: bytes,
        start: int = 0,
        watch_id: int = 0,
        filters: Sequence[int] = (),
        prev_kv: bool = False,
        notify: bool = False,
        fragment: bool = False,
    ) -> object:
        current = self.world.store.current_revision
        start = max(current + start, 1) if start else 0  # near the present, where it is interesting
        options = {"filters": filters, "prev_kv": prev_kv, "progress_notify": notify, "fragment": fragment}
        made = client.end.watch(key, end, start, watch_id=watch_id, **options)
        empty = end not in {b"", b"\x00"} and end <= key
        duplicate = watch_id != 0 and watch_id in client.watches
        assert (made == -1) == (empty or duplicate)
        if made == -1:
            return multiple()
        client.watches[made] = ModelWatch(key, end, start or current + 1, filters, prev_kv)
        client.watches[made].notify, client.watches[made].fragment = notify, fragment
        return (client, made)

    @rule(client=clients, key=KEYS, end=ENDS, count=st.integers(min_value=2, max_value=8))
    def watch_as_a_crowd(self, client: Client, key: bytes, end: bytes, count: int) -> None:
        """Open identical watches.  They take several slices to fall behind, and may share their responses."""
        for _ in range(count):
            self.watch(client, key, end)

    @rule(watch=consumes(watches))
    def cancel(self, watch: tuple[Client, int]) -> None:
        client, watch_id = watch
        known = watch_id in client.watches and watch_id not in client.cancelling
        if not known:
            return
        assert client.end.stream.cancel(watch_id)
        client.cancelling[watch_id] = client.watches.pop(watch_id)
        # Until the response is sent, the model can't tell an old id's output from a new one's.
        client.pull(1)

    @rule(client=clients, budget=st.sampled_from([1, 100, 1000]), times=st.integers(min_value=1, max_value=4))
    def pull(self, client: Client, budget: int, times: int) -> None:
        for _ in range(times):
            client.pull(budget)

    @rule(client=clients)
    def drain(self, client: Client) -> None:
        while client.end.stream.has_output:
            client.pull(50)

    @rule(client=clients)
    def request_progress(self, client: Client) -> None:
        client.end.stream.request_progress()

    @rule(client=clients)
    def tick_progress(self, client: Client) -> None:
        client.end.stream.tick_progress()

    @rule(client=consumes(clients))
    def disconnect(self, client: Client) -> None:
        client.end.stream.close()
        client.watches.clear()
        client.cancelling.clear()

    @invariant()
    def the_hub_is_sound(self) -> None:
        self.world.hub.check()

    def teardown(self) -> None:
        """Check that each stream catches up and can report progress, and that closing leaves nothing."""
        hub = self.world.hub
        for client in self.all_clients:
            self.drain(client)
            watchers = client.end.stream.watchers.values()
            is_synced = all(
                w.state is WatcherState.LIVE and w.start <= hub.current_revision for w in watchers
            )
            client.end.stream.request_progress()
            progress = [(each.watch_id, each.header.revision) for each in client.end.drain()]
            assert progress == ([(-1, hub.current_revision)] if watchers and is_synced else [])
        assert (hub.slow_watcher_count, hub.pending_count) == (0, 0)
        self.write([dict.fromkeys(ALL_KEYS, True)])
        for client in self.all_clients:
            while not client.end.stream.close_some(2):
                pass
            assert (client.end.stream.held_bytes, client.end.stream.has_output) == (0, False)
        assert (hub.stream_count, hub.watcher_count, hub.pending_count) == (0, 0, 0)
        hub.check()


@pytest.mark.full
def test_every_watcher_gets_each_event_once_or_is_cancelled() -> None:
    run_state_machine_as_test(
        WatchMachine,
        settings=settings(
            max_examples=60,
            stateful_step_count=40,
            suppress_health_check=[HealthCheck.too_slow, HealthCheck.filter_too_much],
        ),
    )


WEIGHTS = {
    "write": 15,
    "steps": 15,
    "pull": 35,
    "watch": 8,
    "crowd": 2,
    "drain": 4,
    "cancel": 4,
    "compact": 3,
    "snapshot": 1,
    "progress": 8,
    "tick": 3,
}


def walk(seed: int, steps: int, after_step=lambda machine: None) -> None:
    """Take random steps.  Each seed leaves out some kinds, because one kind can hide another's bug."""
    chance = random.Random(seed)
    machine = WatchMachine()
    machine.start({name: chance.choice(each) for name, each in THRESHOLDS.items()})
    for _ in range(chance.choice([0, 0, 2])):
        machine.connect()
    weights = WEIGHTS | dict.fromkeys(chance.sample(list(WEIGHTS)[4:], 3), 0)
    for kind in chance.choices(list(weights), list(weights.values()), k=steps):
        _step(machine, chance, kind)
        after_step(machine)
        machine.world.hub.check()
    machine.teardown()


@pytest.mark.parametrize("kind", [Publication, Outgoing, Gap, Switch])
def test_a_closed_stream_keeps_nothing_whatever_it_was_about_to_send(kind):
    closed = []

    def close(machine):
        for client in list(machine.all_clients):
            if isinstance(client.end.stream.next_item, kind):
                machine.disconnect(client)
                machine.all_clients.remove(client)
                closed.append(client.end.stream)
                machine.connect()

    for seed in range(200):
        if not closed:
            walk(seed, 60, close)
    assert closed
    assert not any(stream.has_output or stream.held_bytes for stream in closed)


@pytest.mark.parametrize("seed", range(100, 130))
def test_the_same_holds_on_short_walks(seed: int) -> None:
    walk(seed, 60)


@pytest.mark.full
@pytest.mark.parametrize("seed", range(40))
def test_the_same_holds_on_long_busy_walks(seed: int) -> None:
    """Hypothesis shrinks well but wanders little; these walks are deep, and repeat by their seed."""
    walk(seed, 300)


def interrupt_a_fall(seed: int) -> None:
    """Write at every moment of a stream's way to the history and back.

    A random walk rarely does that, because the stream must first stop in the middle of a revision.  Only then
    do some identical watchers fall behind while the others stay live.
    """
    chance = random.Random(seed)
    thresholds = {name: chance.choice(each) for name, each in THRESHOLDS.items()}
    machine = WatchMachine()
    client = machine.start(thresholds | {"unsent_bytes": 1, "buffered_revisions": chance.choice([0, 0, 2])})
    crowd = chance.randint(2, 6)
    machine.watch_as_a_crowd(client, b"c", b"", chance.randint(1, 8))
    machine.watch_as_a_crowd(client, b"a", b"b", crowd)
    for pulls in range(8):
        machine.drain(client)
        machine.write([{b"a": True}])
        machine.pull(client, 1, chance.randrange(crowd))
        machine.write([{b"c": True}] * chance.randint(1, 3))
        machine.pull(client, 1, pulls)
        machine.write_in_steps(dict.fromkeys(ALL_KEYS[:3], True), client, "nothing", b"", b"")
        machine.pull(client, chance.choice([1, 1000]), chance.randint(0, 30))
    machine.teardown()


@pytest.mark.parametrize(
    "seed", [*range(20), *(pytest.param(seed, marks=pytest.mark.full) for seed in range(20, 200))]
)
def test_the_same_holds_for_a_large_revision_while_a_stream_falls_behind(seed: int) -> None:
    interrupt_a_fall(seed)


def _step(machine: WatchMachine, chance: random.Random, kind: str) -> None:
    def changes(*counts: int) -> dict[bytes, bool]:
        return {key: chance.random() < 0.7 for key in chance.choices(ALL_KEYS, k=chance.choice(counts))}

    client = chance.choice(machine.all_clients)
    key, end = chance.choice(ALL_KEYS), chance.choice([b"", b"\x00", b"ab", b"d"])
    match kind:
        case "write":
            machine.write([changes(1, 1, 2, 3) for _ in range(chance.choice([1, 1, 2, 8]))])
        case "steps":
            meanwhile = chance.choice(
                ["nothing"] * 5 + ["pull", "pull", "watch", "watch the past", "progress"]
            )
            machine.write_in_steps(changes(2, 3, 5), client, meanwhile, key, end)
        case "watch":
            machine.watch(
                client,
                key,
                end,
                start=chance.choice([0, 0, -20, -10, -3, 2]),
                watch_id=chance.choice([0, 0, 0, 1, 2]),
                filters=chance.choice([[], [], [0], [1]]),
                prev_kv=chance.random() < 0.5,
                notify=chance.random() < 0.5,
                fragment=chance.random() < 0.3,
            )
        case "crowd":
            machine.watch_as_a_crowd(client, key, end, chance.randint(2, 8))
        case "pull":
            machine.pull(client, chance.choice([1, 1, 100, 1000]), chance.choice([1, 1, 2, 4]))
        case "drain":
            machine.drain(client)
        case "cancel" if client.watches:
            machine.cancel((client, chance.choice(list(client.watches))))
        case "compact":
            machine.compact(chance.random(), chance.choice([0, 2, 100]))
        case "snapshot":
            machine.install_snapshot([changes(1, 3) for _ in range(chance.randint(0, 3))])
        case "progress":
            machine.request_progress(client)
        case "tick":
            machine.tick_progress(client)
