"""Hypothesis drives a cluster: it searches for a schedule that breaks safety, and shrinks what it finds."""

from contextlib import suppress

from hypothesis import HealthCheck, settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, precondition, rule

from rusd.raft import Change, ChangeKind, Node, ProposalDropped
from rusd.teaching.learn.cluster import Cluster, StepError
from tests.raft.stories import led_by_a

NAMES = "abcd"
names = st.sampled_from(NAMES)
STEPS = (
    Cluster.time_out,
    Cluster.heartbeat,
    Cluster.read,
    Cluster.slow_down,
    Cluster.sync,
    Cluster.crash,
    Cluster.restart,
    Cluster.compact,
)


class ClusterMachine(RuleBasedStateMachine):
    """Four servers, and a network that loses, repeats and reorders messages."""

    def __init__(self) -> None:
        super().__init__()
        self.cluster = led_by_a(NAMES, Node)

    @initialize(pre_vote=st.booleans())
    def begin(self, pre_vote: bool) -> None:
        self.cluster = led_by_a(NAMES, Node, pre_vote=pre_vote)

    @rule(step=st.sampled_from(STEPS), name=names)
    def step(self, step, name: str) -> None:
        with suppress(StepError):
            step(self.cluster, name)

    @precondition(lambda self: self.cluster.in_flight)
    @rule(positions=st.lists(st.integers(0, 20), max_size=5), keep=st.booleans())
    def deliver_some(self, positions: list[int], keep: bool) -> None:
        """With ``keep``, all messages can arrive later, again.  Without it, the others are lost."""
        letters = list(self.cluster.in_flight)
        if not keep:
            self.cluster.lose()
        self.cluster.in_flight[:] = [letters[position % len(letters)] for position in positions]
        self.cluster.deliver_round()
        self.cluster.in_flight.extend(letters if keep else ())

    @rule()
    def deliver_all(self) -> None:
        self.cluster.deliver()

    @rule(side=st.lists(names, unique=True))
    def partition(self, side: list[str]) -> None:
        self.cluster.disconnect(side)

    @rule(value=st.sampled_from("xyz"))
    def write(self, value: str) -> None:
        for leader in self.cluster.leaders():
            self.cluster.write(value, leader.name)

    @rule(kind=st.sampled_from(ChangeKind), member=st.integers(1, len(NAMES)))
    def change(self, kind: ChangeKind, member: int) -> None:
        for leader in self.cluster.leaders():
            with suppress(ProposalDropped):
                leader.node.propose_configuration(Change(kind, member))
            self.cluster.heartbeat(leader.name)

    @rule(heir=names)
    def transfer(self, heir: str) -> None:
        for leader in self.cluster.leaders():
            self.cluster.transfer(leader.name, heir)

    @invariant()
    def no_promise_is_broken(self) -> None:
        assert [event for event in self.cluster.events if event.is_violation] == []
        for server in self.cluster.servers.values():
            if server.node is not None:
                server.node.check()

    def teardown(self) -> None:
        """When the faults stop, a leader is found, and its write reaches every member."""
        cluster = self.cluster
        cluster.reconnect()
        for name, server in cluster.servers.items():
            (cluster.sync if server.node else cluster.restart)(name)
        for _ in range(50):
            cluster.deliver()
            cluster.wait()
            self.write("last")
            cluster.deliver()
            self.no_promise_is_broken()
            for leader in cluster.leaders():
                members = leader.node.configuration.members
                if all(one.value == "last" for one in cluster.servers.values() if one.id in members):
                    return
        raise AssertionError("no progress although nothing fails any more")


TestCluster = ClusterMachine.TestCase
TestCluster.settings = settings(
    max_examples=40,
    stateful_step_count=60,
    derandomize=True,
    suppress_health_check=list(HealthCheck),
)
