"""Pickling and copying the classes of rusd.raft.  ``.ci/run`` repeats these tests in the compiled build."""

import copy
import enum
import pickle
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

import rusd.raft
from rusd.raft import (
    Change,
    ChangeKind,
    Configuration,
    Entry,
    EntryType,
    Flow,
    HardState,
    Log,
    Message,
    MessageType,
    Node,
    NoLeader,
    NotLeader,
    Progress,
    RaftError,
    ReadState,
    Ready,
    Reason,
    Refusal,
    Role,
    Snapshot,
    TooManyUncommitted,
    TransferInProgress,
)
from tests.raft.builders import (
    ACK,
    acknowledge,
    append,
    carry_out,
    entries,
    make_leader,
    make_node,
    message,
    pending_reads,
    tick,
)
from tests.support.release import LAST_RELEASE, python_of

SNAPSHOT = Snapshot(5, 2, Configuration(frozenset({1, 2, 3}), frozenset({4})))
CLASSES = [name for name in rusd.raft.__all__ if isinstance(getattr(rusd.raft, name), type)]


def through_pickle(value: Any) -> Any:
    return pickle.loads(pickle.dumps(value))


class Counting(Node):
    """A subclass in Python with an attribute of its own."""

    ticks = 0

    def tick(self) -> None:
        self.ticks += 1
        super().tick()


def busy_leader() -> Node:
    """Return a leader with appends, a snapshot, reads, a membership change and a write to disk under way."""
    node = make_leader([1, 1, 1], voters=(1, 2, 3, 4, 5))
    acknowledge(node, 2, 4)
    acknowledge(node, 3, 4)
    carry_out(node)
    node.log = Log(node.log.slice(4, 4), base_index=3, base_term=1)
    node.step(message(ACK, node.term, from_=4, index=3, reject=True))
    node.propose(b"x")
    node.propose_configuration(Change(ChangeKind.REMOVE, 5))
    node.read_index(b"in the round")
    assert node.ready().must_sync
    node.step(message(MessageType.HEARTBEAT_RESPONSE, node.term, from_=2, index=1))
    node.step(message(MessageType.READ_INDEX, node.term, from_=3, context=b"in the next round"))
    node.propose(b"y")
    node.tick()
    assert (node.progress[2].flow, node.progress[4].flow) == (Flow.REPLICATE, Flow.SNAPSHOT)
    assert pending_reads(node) == 2
    assert not node.may_change_configuration()
    return node


def leaders_future(node: Node) -> Iterator[object]:
    """Let a :func:`busy_leader` finish its work and lose its majority.  Yield what it does."""
    node.persisted(node.term, 6)
    for read_round in (1, 2):
        for peer in (2, 3):
            acknowledge(node, peer, 6)
            node.step(message(MessageType.HEARTBEAT_RESPONSE, node.term, from_=peer, index=read_round))
            yield contents(carry_out(node))
    node.report_snapshot(4)
    acknowledge(node, 4, 4)
    assert node.may_change_configuration()
    assert pending_reads(node) == 0
    for _ in range(100):  # long enough for several random timeouts
        node.tick()
        yield node.role, node.ticks_left, contents(carry_out(node))
    assert node.role is not Role.LEADER


def busy_follower() -> Node:
    """Return a follower that is writing entries, and has a snapshot and its responses waiting behind them."""
    node = make_node([1], term=2)
    node.step(append(2, 1, 1, entries(2, first=2)))
    assert node.ready().must_sync
    node.step(message(MessageType.INSTALL_SNAPSHOT, 2, snapshot=SNAPSHOT))
    node.step(append(2, 9, 2))
    node.step(message(MessageType.READ_INDEX_RESPONSE, 2, index=5, context=b"read"))
    assert node.pending_snapshot == SNAPSHOT
    return node


def followers_future(node: Node) -> Iterator[object]:
    node.persisted(2, 2)
    yield contents(carry_out(node))
    node.step(append(2, 5, 2, entries(2, first=6), commit=6))
    for _ in range(100):
        node.tick()
        yield node.role, node.ticks_left, contents(carry_out(node))


def example(name: str) -> object:
    """Return an instance of a public class."""
    entry = Entry(2, 3, EntryType.CONFIGURATION, b"x")
    refusal = Refusal(Reason.NO_MATCH, wanted_term=1, found=entry)
    fields = {"commit": 1, "reject": True, "reject_hint": 2, "context": b"c", "snapshot": SNAPSHOT}
    with_arguments = [
        entry,
        refusal,
        append(4, 2, 1, [entry], refusal=refusal, **fields),
        SNAPSHOT,
        SNAPSHOT.configuration,
        HardState(3, 2, 1),
        Change(ChangeKind.REMOVE, 2),
        ReadState(1, b"c"),
        Log([entry], base_index=2, base_term=1),
        busy_leader(),
        busy_leader().progress[2],
        busy_follower().ready(),
        NotLeader(2),
        TransferInProgress(2),
        TooManyUncommitted(2, 1),
        NoLeader(),
    ]
    kind = getattr(rusd.raft, name)
    if found := [each for each in with_arguments if type(each) is kind]:
        return found[0]
    if issubclass(kind, enum.Enum):
        return next(iter(kind))
    return kind("text") if issubclass(kind, RaftError) else kind()


def contents(value: Any) -> object:
    """Return a value's public attributes in a form that ``==`` compares."""
    if isinstance(value, list | tuple):
        return [contents(each) for each in value]
    if isinstance(value, dict):
        return {key: contents(each) for key, each in value.items()}
    if isinstance(value, Entry | Log | Message | Node | Progress | RaftError | Ready):
        attributes = {name: getattr(value, name) for name in dir(value) if not name.startswith("_")}
        return type(value), contents({name: each for name, each in attributes.items() if not callable(each)})
    return type(value), value


@pytest.mark.parametrize("name", CLASSES)
def test_each_public_class_can_be_pickled_and_copied(name: str) -> None:
    original = example(name)
    for clone in (copy.copy, copy.deepcopy, through_pickle):
        assert contents(clone(original)) == contents(original)


@pytest.mark.parametrize("clone", [copy.deepcopy, through_pickle])
@pytest.mark.parametrize(
    ("make", "future"), [(busy_leader, leaders_future), (busy_follower, followers_future)]
)
def test_a_copied_node_behaves_like_the_original(
    make: Callable[[], Node], future: Callable[[Node], Iterator[object]], clone: Callable[[Node], Node]
) -> None:
    original = make()
    copied = clone(original)
    assert list(future(copied)) == list(future(original)) == list(future(make()))


@pytest.mark.parametrize("clone", [copy.copy, copy.deepcopy, through_pickle])
def test_a_copy_keeps_the_attributes_of_a_subclass(clone: Callable[[Node], Counting]) -> None:
    node = make_node(node_class=Counting)
    tick(node, 3)
    copied = clone(node)
    copied.tick()
    assert (copied.ticks, copied.ticks_left) == (4, node.ticks_left - 1)


ECHO = """
import pickle, sys
sys.stdout.buffer.write(pickle.dumps(pickle.load(sys.stdin.buffer)))
"""
PICKLE = """
import pickle
from tests.raft import test_copies
sys.stdout.buffer.write(pickle.dumps(getattr(test_copies, sys.argv[1])()))
"""


@pytest.mark.full
def test_pickled_values_can_be_exchanged_with_the_last_release_in_pure_python() -> None:
    values = [example(name) for name in ("Entry", "HardState", "Message", "Ready", "Snapshot")]
    command = [*python_of(LAST_RELEASE), "-c", ECHO]
    answer = subprocess.check_output(command, input=pickle.dumps(values), timeout=100)
    assert contents(pickle.loads(answer)) == contents(values)


@pytest.mark.full
@pytest.mark.parametrize(
    ("make", "future"), [(busy_leader, leaders_future), (busy_follower, followers_future)]
)
def test_a_node_that_the_last_release_has_pickled_behaves_like_a_new_one(make, future):
    script = f"import sys; sys.path.append({str(Path(__file__).parents[2])!r})\n{PICKLE}"
    command = [*python_of(LAST_RELEASE), "-c", script, make.__name__]
    assert list(future(pickle.loads(subprocess.check_output(command, timeout=100)))) == list(future(make()))
