"""The core as one of several: forwarding, reads on followers, changes of the configuration, installing."""

import random
from collections.abc import Callable, Sequence
from typing import Any

import pytest
from google.protobuf.message import Message as Request

from etcdpb import rpc_pb2, rusd_pb2
from rusd.base.steps import TimeBudget
from rusd.member.replica import (
    ChangeRefusedError,
    ConnectionLostError,
    Core,
    Forward,
    LeaderChangedError,
    LeaderFailedError,
    NoLeaderError,
    RequestTimeoutError,
)
from rusd.member.replica.core import MAX_UNAPPLIED_ENTRIES
from rusd.member.replica.reads import RETRY_TICKS
from rusd.raft import (
    Configuration,
    Entry,
    EntryType,
    HardState,
    Log,
    Message,
    MessageType,
    Node,
    Snapshot,
    bootstrap,
)
from rusd.rpc.grpc import Budget
from rusd.store.auth.tokens import Identity
from rusd.store.state import MemberExistsError, RequestKind

FOUNDERS = [
    (
        member,
        rusd_pb2.ConfigurationChange(member=rusd_pb2.Member(id=member)).SerializeToString(),
    )
    for member in (1, 2, 3)
]
FOUNDED = bootstrap(FOUNDERS)
Outcomes = list[tuple[object, Exception | None]]


class KeyList:
    """Records the keys that are put, and the configuration changes."""

    def __init__(self) -> None:
        self.applied: list[bytes] = []
        self.changes: list[tuple[int, int]] = []
        self.refuses: set[int] = set()

    def apply(
        self, kind: RequestKind, request: Request, _turn: TimeBudget, identity: Identity | None = None
    ) -> object:
        assert kind is RequestKind.PUT
        key: bytes = request.key  # type: ignore[attr-defined]
        self.applied.append(key)
        return key

    def check_configuration(self, data: bytes) -> None:
        if rusd_pb2.ConfigurationChange.FromString(data).member.id in self.refuses:
            raise MemberExistsError

    def apply_configuration(self, data: bytes) -> object:
        change = rusd_pb2.ConfigurationChange.FromString(data)
        self.changes.append((change.type, change.member.id))
        return change.member.id


class CoreCluster:
    """Three cores; nothing moves between them unless :meth:`settle` is called, and nothing is lost."""

    def __init__(self, *, max_unapplied: int = MAX_UNAPPLIED_ENTRIES, buffered_bytes: int = 1 << 30) -> None:
        self.budgets = {me: Budget(buffered_bytes) for me in (1, 2, 3)}
        self._max_unapplied = max_unapplied
        self.machines = {me: KeyList() for me in (1, 2, 3)}
        self.cores = {me: self._start(me, boot=1) for me in (1, 2, 3)}
        self.now = 100.0
        self.lost: Callable[[Message | Forward], bool] = lambda _thing: False
        self.hung = 0  # the members whose disk finishes no write
        self.cores[1].node.campaign()
        self.settle()
        assert {core.node.leader_id for core in self.cores.values()} == {1}

    def restart(self, me: int) -> None:
        """Start a new incarnation with the previous one's log."""
        node = self.cores[me].node
        self.machines[me].applied.clear()
        self.cores[me] = self._start(me, 2, node.hard_state(), node.log.slice(1, node.last_index))

    def _start(
        self,
        me: int,
        boot: int,
        hard_state: HardState = FOUNDED[0],
        entries: Sequence[Entry] = FOUNDED[1],
    ) -> Core:
        node = Node(
            me, Log(entries), hard_state, Configuration(), applied=0, random=random.Random(me), pre_vote=False
        )
        machine, budget = self.machines[me], self.budgets[me]
        return Core(node, machine, member=me, boot=boot, max_unapplied=self._max_unapplied, budget=budget)

    def settle(self) -> None:
        """Deliver all messages, including the ones that they cause."""
        busy = True
        while busy:
            things = [thing for core in self.cores.values() for thing in self.pump(core)]
            busy = bool(things)
            for thing in things:
                if self.lost(thing):
                    continue
                if isinstance(thing, Forward):
                    self.cores[thing.to].receive_forward(thing, self.now)
                else:
                    self.cores[thing.to].node.step(thing)

    def pump(self, core: Core) -> list[Message | Forward]:
        """Do a core's pending work, and return what it sends."""
        sent: list[Message | Forward] = []
        while (ready := core.ready()) is not None:
            sent += ready.messages
            if ready.must_sync:
                if core.node.id == self.hung:
                    continue
                core.persisted(ready)
            sent += ready.messages_after_persist
        core.apply(100)
        core.check()
        return sent + core.take_forwards()

    def put(self, me: int, key: bytes, *, term: int = 0) -> Outcomes:
        outcomes: Outcomes = []
        self.cores[me].propose(
            RequestKind.PUT,
            rpc_pb2.PutRequest(key=key),
            lambda *outcome: outcomes.append(outcome),
            self.now,
            term=term,
        )
        return outcomes

    def read(self, me: int) -> Outcomes:
        outcomes: Outcomes = []
        assert not self.cores[me].read_index(lambda *outcome: outcomes.append(outcome))
        return outcomes

    def change(self, me: int, kind: Any, member: int) -> Outcomes:
        outcomes: Outcomes = []
        change = rusd_pb2.ConfigurationChange(type=kind, member=rusd_pb2.Member(id=member))
        self.cores[me].propose_configuration(change, lambda *outcome: outcomes.append(outcome), self.now)
        return outcomes

    def tick(self, me: int, count: int = 1) -> None:
        for _ in range(count):
            self.now += 0.1
            self.cores[me].tick(self.now, 7.0)


@pytest.fixture
def cluster() -> CoreCluster:
    return CoreCluster()


# -- forwarding ---------------------------------------------------------------------------------


def test_a_write_at_a_follower_is_answered_by_that_follower(cluster: CoreCluster) -> None:
    outcomes = cluster.put(2, b"k")
    assert outcomes == []
    cluster.settle()
    assert outcomes == [(b"k", None)]
    assert [machine.applied for machine in cluster.machines.values()] == [[b"k"]] * 3


def test_equal_numbers_of_two_members_are_not_confused(cluster: CoreCluster) -> None:
    outcomes = {me: cluster.put(me, b"%d" % me) for me in (1, 2, 3)}
    cluster.settle()
    assert outcomes == {me: [(b"%d" % me, None)] for me in (1, 2, 3)}


def test_a_leaders_own_decision_is_not_forwarded(cluster: CoreCluster) -> None:
    with pytest.raises(NoLeaderError):
        cluster.put(2, b"k", term=cluster.cores[2].node.term)
    assert cluster.cores[2].take_forwards() == []


def test_a_forward_is_handed_out_once(cluster: CoreCluster) -> None:
    cluster.put(2, b"k")
    (forward,) = cluster.cores[2].take_forwards()
    assert (forward.from_, forward.to, forward.type) == (2, 1, EntryType.NORMAL)
    assert cluster.cores[2].take_forwards() == []


def test_a_leader_whose_disk_hangs_accepts_a_limited_number_of_forwards() -> None:
    """They commit without it, so nothing else would keep its log in memory from growing."""
    cluster = CoreCluster(max_unapplied=10)
    cluster.hung = 1
    for number in range(30):
        cluster.put(2, b"%d" % number)
        cluster.settle()
    node = cluster.cores[1].node
    assert node.commit_index == node.last_index
    assert 10 <= node.log.entries_held - cluster.cores[1].applied_index <= 12
    assert len(cluster.machines[2].applied) >= 10


def test_reads_wait_for_a_disk_that_hangs_but_not_for_an_ordinary_sync(cluster: CoreCluster) -> None:
    leader = cluster.cores[1]
    cluster.put(1, b"k")
    unwritten = leader.ready()
    assert unwritten is not None
    cluster.lost = lambda thing: thing.type is MessageType.APPEND_ENTRIES  # so that nothing is committed
    reads = []
    for _ in range(2):
        cluster.tick(1)
        reads.append(cluster.read(1))
        cluster.settle()
    assert reads == [[(None, None)], []]
    leader.persisted(unwritten)
    cluster.settle()
    assert reads[1] == [(None, None)]


def test_the_others_continue_without_a_leader_whose_disk_hangs(cluster: CoreCluster) -> None:
    cluster.hung = 1
    waiting = cluster.put(1, b"lost")
    cluster.settle()
    for _ in range(100):
        for me in (1, 2, 3):
            cluster.tick(me)
        cluster.settle()
    [(result, error)] = waiting
    assert (result, type(error)) == (None, RequestTimeoutError)
    leaders = {core.node.leader_id for core in cluster.cores.values()}
    assert len(leaders) == 1
    assert not leaders & {0, 1}
    outcomes = cluster.put(2, b"k")
    cluster.settle()
    assert outcomes == [(b"k", None)]
    assert cluster.machines[3].applied[-1] == b"k"


@pytest.mark.parametrize("kind", EntryType)
def test_an_invalid_forward_is_dropped(cluster: CoreCluster, kind: EntryType) -> None:
    cluster.cores[1].receive_forward(Forward(2, 1, kind, b"\xff" * 5), cluster.now)
    cluster.cores[1].receive_forward(Forward(2, 1, kind, b"\xff" * 50), cluster.now)
    cluster.settle()
    assert cluster.cores[1].node.last_index == 4


# -- reads --------------------------------------------------------------------------------------


def test_reads_in_one_iteration_share_a_request_to_the_leader(cluster: CoreCluster) -> None:
    reads = [cluster.read(2) for _ in range(3)]
    ready = cluster.cores[2].ready()
    assert ready is not None
    (question,) = ready.messages
    assert (question.type, question.to) == (MessageType.READ_INDEX, 1)
    cluster.cores[1].node.step(question)
    cluster.settle()
    assert reads == [[(None, None)]] * 3


def test_a_read_at_a_follower_sees_what_was_committed_before_it(cluster: CoreCluster) -> None:
    cluster.put(1, b"k")
    cluster.lost = lambda thing: isinstance(thing, Message) and thing.to == 2 and thing.commit > 4
    cluster.settle()
    assert cluster.machines[2].applied == []
    outcomes = cluster.read(2)
    cluster.settle()
    assert outcomes == []  # confirmed, but not there yet
    cluster.lost = lambda _thing: False
    cluster.tick(1)
    cluster.settle()
    assert outcomes == [(None, None)]
    assert cluster.machines[2].applied == [b"k"]


@pytest.mark.parametrize("lost", [MessageType.READ_INDEX, MessageType.READ_INDEX_RESPONSE])
def test_a_read_is_retried_if_its_request_or_response_is_lost(
    cluster: CoreCluster, lost: MessageType
) -> None:
    cluster.tick(2, RETRY_TICKS)
    cluster.tick(1)
    cluster.settle()  # the leader is alive
    cluster.lost = lambda thing: isinstance(thing, Message) and thing.type is lost
    outcomes = cluster.read(2)
    cluster.settle()
    cluster.lost = lambda _thing: False
    cluster.settle()
    assert outcomes == []
    cluster.tick(2, RETRY_TICKS)
    cluster.settle()
    assert outcomes == [(None, None)]


def test_a_pending_read_fails_when_the_leader_changes(cluster: CoreCluster) -> None:
    cluster.tick(2)
    cluster.lost = lambda thing: thing.to == 1
    outcomes = cluster.read(2)
    cluster.settle()
    cluster.cores[3].node._elapsed = cluster.cores[2].node._elapsed = (
        99  # no member has heard from it for a long time
    )
    cluster.cores[3].node.campaign()
    cluster.settle()
    assert cluster.cores[2].node.leader_id == 3
    assert [type(error) for _, error in outcomes] == [LeaderChangedError]
    again = cluster.read(2)
    cluster.settle()
    assert again == [(None, None)]


def test_a_read_at_a_deposed_leader_fails_when_it_learns_of_its_successor(cluster: CoreCluster) -> None:
    cluster.tick(1)
    cluster.lost = lambda thing: 1 in (thing.from_, thing.to)
    outcomes = cluster.read(1)
    cluster.settle()
    cluster.cores[3].node._elapsed = cluster.cores[2].node._elapsed = 99
    cluster.cores[3].node.campaign()
    cluster.settle()
    cluster.lost = lambda _thing: False
    cluster.tick(3)
    cluster.settle()
    assert cluster.cores[1].node.leader_id == 3
    assert [type(error) for _, error in outcomes] == [LeaderChangedError]


def test_a_delayed_request_confirms_no_later_read(cluster: CoreCluster) -> None:
    """The leader trusts that a request is newer than its reads, so a later read needs a new request."""
    late: list[Message | Forward] = []
    cluster.lost = lambda thing: late.append(thing) is None
    first = cluster.read(2)
    cluster.settle()
    second = cluster.read(2)
    cluster.settle()
    cluster.lost = lambda _thing: False
    cluster.cores[1].node.step(late[0])
    cluster.settle()
    assert (first, second) == ([(None, None)], [])


def test_a_read_response_from_before_a_restart_confirms_no_new_read(cluster: CoreCluster) -> None:
    """Read numbers start over after a restart, and a response may be in flight during the restart."""
    late: list[Message] = []

    def keep(thing: Message | Forward) -> bool:
        if isinstance(thing, Message) and thing.type is MessageType.READ_INDEX_RESPONSE:
            late.append(thing)
            return True
        return False

    cluster.lost = keep
    cluster.read(2)
    cluster.settle()
    assert len(late) == 1
    cluster.restart(2)
    cluster.lost = lambda _thing: False
    cluster.tick(1)
    cluster.settle()
    cluster.put(1, b"newer")
    cluster.lost = lambda thing: thing.to == 2
    cluster.settle()
    outcomes = cluster.read(2)
    cluster.cores[2].node.step(late[0])
    cluster.settle()
    assert cluster.machines[2].applied == []
    assert outcomes == []


@pytest.mark.parametrize("become", ["alone", "with a learner"])
def test_the_last_remaining_voter_still_shows_writes_that_others_acknowledged(
    cluster: CoreCluster, become: str
) -> None:
    """A sole voter's reads may skip entries that no client knows of, but other members answered these."""
    kinds = rusd_pb2.ConfigurationChange
    cluster.lost = lambda thing: 3 in (thing.from_, thing.to)
    cluster.change(1, kinds.REMOVE_MEMBER, 3)
    cluster.settle()
    if become == "with a learner":
        cluster.change(1, kinds.REMOVE_MEMBER, 2)
        cluster.settle()
        cluster.change(1, kinds.ADD_LEARNER, 2)
        cluster.settle()
    leader = cluster.cores[1]
    leader.apply = lambda budget: 0  # type: ignore[method-assign]
    outcomes = cluster.put(2, b"k")
    cluster.settle()
    cluster.tick(1)
    cluster.settle()
    assert outcomes == [(b"k", None)]
    if become == "alone":
        cluster.change(1, kinds.REMOVE_MEMBER, 2)
    assert leader.node.is_sole_leader
    assert not leader.may_read_now()
    reads = cluster.read(1)
    cluster.settle()
    assert reads == []
    del leader.apply
    cluster.settle()
    assert reads == [(None, None)]
    assert cluster.machines[1].applied == [b"k"]
    assert leader.may_read_now()


# -- the configuration ----------------------------------------------------------------------------


@pytest.mark.parametrize("asked", [1, 2])
def test_a_configuration_change_is_answered_by_the_member_that_proposed_it(
    cluster: CoreCluster, asked: int
) -> None:
    add = rusd_pb2.ConfigurationChange.ADD_LEARNER
    outcomes = cluster.change(asked, add, 9)
    cluster.lost = lambda thing: thing.to == 9
    cluster.settle()
    assert outcomes == [(9, None)]
    assert [machine.changes[-1] for machine in cluster.machines.values()] == [(add, 9)] * 3
    assert cluster.cores[3].node.configuration.learners == {9}


def test_a_member_is_promoted_and_removed(cluster: CoreCluster) -> None:
    cluster.lost = lambda thing: thing.to == 9
    kinds = rusd_pb2.ConfigurationChange
    for kind, voters in (
        (kinds.ADD_LEARNER, {1, 2, 3}),
        (kinds.PROMOTE_LEARNER, {1, 2, 3, 9}),
        (kinds.REMOVE_MEMBER, {1, 2, 3}),
    ):
        outcomes = cluster.change(1, kind, 9)
        cluster.settle()
        assert outcomes == [(9, None)]
        assert cluster.cores[2].node.configuration.voters == voters


def test_a_change_is_refused_while_another_is_in_progress(cluster: CoreCluster) -> None:
    assert not cluster.cores[1].change_under_way
    cluster.change(1, rusd_pb2.ConfigurationChange.ADD_LEARNER, 8)
    assert cluster.cores[1].change_under_way
    with pytest.raises(ChangeRefusedError):
        cluster.change(1, rusd_pb2.ConfigurationChange.ADD_LEARNER, 9)


def test_the_leader_refuses_an_invalid_change_from_any_member(cluster: CoreCluster) -> None:
    """The follower that asks may be behind, and not know of the member."""
    cluster.machines[1].refuses = {9}
    outcomes = cluster.change(2, rusd_pb2.ConfigurationChange.ADD_MEMBER, 9)
    cluster.settle()
    assert outcomes == []
    assert cluster.cores[1].node.configuration.voters == {1, 2, 3}
    with pytest.raises(MemberExistsError):
        cluster.change(1, rusd_pb2.ConfigurationChange.ADD_MEMBER, 9)


def test_a_change_waits_until_the_one_before_is_applied(cluster: CoreCluster) -> None:
    """Only then can the change be validated against the state."""
    cluster.lost = lambda thing: thing.to == 9
    core = cluster.cores[1]
    cluster.change(1, rusd_pb2.ConfigurationChange.ADD_LEARNER, 9)
    core.apply = lambda limit: 0  # type: ignore[method-assign]
    cluster.settle()
    assert core.node.commit_index == core.node.configuration_index > core.applied_index
    assert core.change_under_way
    with pytest.raises(ChangeRefusedError):
        cluster.change(1, rusd_pb2.ConfigurationChange.PROMOTE_LEARNER, 9)


def test_a_change_without_a_leader_waits_for_one(cluster: CoreCluster) -> None:
    cluster.lost = lambda thing: thing.to == 9
    cluster.cores[2].node.leader_id = 0
    outcomes = cluster.change(2, rusd_pb2.ConfigurationChange.ADD_LEARNER, 9)
    cluster.settle()
    assert outcomes == []
    cluster.tick(1)  # a heartbeat identifies the leader
    cluster.settle()
    assert [error for _, error in outcomes] == [None]
    assert cluster.cores[1].node.configuration.learners == {9}


@pytest.mark.parametrize(("refuses", "error"), [(set(), ChangeRefusedError), ({9}, MemberExistsError)])
def test_a_change_that_waited_for_a_leader_can_still_be_refused(cluster, refuses, error):
    cluster.machines[2].refuses = refuses
    node = cluster.cores[2].node
    node.leader_id = 0
    outcomes = cluster.change(2, rusd_pb2.ConfigurationChange.ADD_LEARNER, 9)
    node.step(Message(type=MessageType.TIMEOUT_NOW, from_=1, to=2, term=node.term))
    cluster.settle()
    assert [type(each) for _, each in outcomes] == [error]
    assert cluster.cores[2].pending_calls == 0


def test_proposals_that_could_not_be_sent_are_forwarded_at_the_next_tick(cluster):
    cluster.lost = lambda thing: thing.to == 9
    outcomes = [cluster.put(2, b"k"), cluster.change(2, rusd_pb2.ConfigurationChange.ADD_LEARNER, 9)]
    cluster.cores[2].return_forwards(cluster.cores[2].take_forwards())
    cluster.tick(2)
    cluster.settle()
    assert outcomes == [[(b"k", None)], [(9, None)]]


@pytest.mark.parametrize(
    ("leaders", "error"),
    [([3], RequestTimeoutError), ([2], LeaderFailedError), ([3, 1], ConnectionLostError)],
    ids=["another member", "this member", "the same member in a later term"],
)
def test_a_proposal_that_could_not_be_sent_never_reaches_the_next_leader(cluster, leaders, error):
    core = cluster.cores[2]
    outcomes = [cluster.put(2, b"k"), cluster.change(2, rusd_pb2.ConfigurationChange.ADD_LEARNER, 9)]
    unsent = core.take_forwards()
    cluster.tick(2)
    core.return_forwards(unsent)
    for leader in leaders:
        cluster.cores[core.node.leader_id].node.transfer_leadership(leader)
        cluster.settle()
    cluster.tick(2)
    assert (core.node.leader_id, outcomes) == (leaders[-1], [[], []])
    cluster.now += 7
    cluster.tick(2)
    cluster.settle()
    assert [type(each) for ((_, each),) in outcomes] == [error, error]
    assert (cluster.machines[2].applied, core.node.configuration.learners) == ([], set())


def test_a_proposal_that_could_not_be_sent_is_lost_even_if_no_other_leader_came_between(cluster):
    core = cluster.cores[2]
    cluster.put(2, b"k")
    core.return_forwards(core.take_forwards())
    core.node.step(Message(type=MessageType.HEARTBEAT, from_=1, to=2, term=core.node.term + 1))
    cluster.tick(2)
    assert core.node.leader_id == 1
    assert core.take_forwards() == []


# -- timeouts -------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("me", "broken", "error"),
    [
        (1, [2], RequestTimeoutError),
        (1, [2, 3], ConnectionLostError),
        (2, [3], RequestTimeoutError),
        (2, [1], ConnectionLostError),
    ],
)
def test_a_timeout_is_blamed_on_a_connection_only_if_the_write_needed_it(cluster, me, broken, error):
    causes = cluster.cores[me].timeout_causes
    for peer in broken:
        causes.unreachable(peer, 100.0)
    assert type(causes.error(since=100.0)) is error
    assert type(causes.error(since=100.1)) is RequestTimeoutError


# -- snapshots ------------------------------------------------------------------------------------


def receive_snapshot(core: Core, index: int) -> None:
    """A leader of term 9 sends a snapshot up to ``index``, and two entries after it, all committed."""
    snapshot = Snapshot(index, 9, Configuration(frozenset({1, 2, 3})))
    message = Message(
        type=MessageType.INSTALL_SNAPSHOT, from_=3, to=core.node.id, term=9, index=index, snapshot=snapshot
    )
    core.node.step(message)


def test_nothing_is_applied_or_read_until_a_snapshot_is_installed(cluster: CoreCluster) -> None:
    core, machine = cluster.cores[2], cluster.machines[2]
    cluster.put(1, b"before")
    cluster.settle()
    receive_snapshot(core, 50)
    ready = core.ready()
    reads = cluster.read(2)
    assert ready is not None and ready.snapshot is core.installing
    core.persisted(ready)
    assert not core.has_work
    assert not core.apply(100)
    core.check()
    core.installed()
    assert (core.applied_index, core.applied_term, core.installing) == (50, 9, None)
    assert core.node.applied_index == 50
    assert machine.applied == [b"before"]
    assert reads == []
    core.check()


def test_the_newer_of_two_pending_snapshots_is_installed(cluster: CoreCluster) -> None:
    core = cluster.cores[2]
    for index in (50, 80):
        receive_snapshot(core, index)
        ready = core.ready()
        assert ready is not None
        core.persisted(ready)
    assert core.installing is not None and core.installing.index == 80
    core.installed()
    assert core.applied_index == 80
