"""Log lines about elections and configurations, which operators and test tools know from etcd."""

import json
import random

from rusd.base.logs import make_logger
from rusd.member.replica.raft_log_lines import RaftLogLines
from rusd.raft import Configuration, HardState, Log, Message, MessageType, Node
from rusd.testing import ListSink, ManualClock


class LoggedNode:
    """A node of three, and the lines about it."""

    def __init__(self, *, voters: tuple[int, ...] = (10, 11, 12)) -> None:
        self.sink = ListSink()
        log = make_logger(self.sink, ManualClock())
        self.node = Node(
            10,
            Log([]),
            HardState(term=1),
            Configuration(frozenset(voters), frozenset({13})),
            applied=0,
            random=random.Random(1),
        )
        self.lines = RaftLogLines(self.node, log)

    def new(self) -> list[str]:
        """The lines since the last call."""
        self.lines.log_changes()
        lines = [json.loads(line) for line in self.sink.lines]
        self.sink.lines.clear()
        assert all(line["logger"] == "raft" and line["level"] == "info" for line in lines)
        return [line["msg"] for line in lines]

    def hear(self, sender: int, type_: MessageType, term: int) -> None:
        self.node.step(Message(type=type_, to=10, from_=sender, term=term))


def test_startup_is_logged_with_the_peers_and_the_log_position() -> None:
    logged = LoggedNode()
    logged.lines.log_start()
    assert logged.new() == [
        "newRaft a [peers: [a,b,c], term: 1, commit: 0, applied: 0, lastindex: 0, lastterm: 0]",
        "a became follower at term 1",
    ]


def test_a_leader_is_elected_changes_and_is_lost() -> None:
    logged = LoggedNode()
    logged.hear(11, MessageType.HEARTBEAT, 1)
    assert logged.new() == ["raft.node: a elected leader b at term 1"]
    logged.hear(12, MessageType.HEARTBEAT, 2)
    assert logged.new() == [
        "a became follower at term 2",
        "raft.node: a changed leader from b to c at term 2",
    ]
    while logged.node.leader_id:
        logged.node.tick()
    assert logged.new() == [
        "a is starting a new election at term 2",
        "a became pre-candidate at term 2",
        "raft.node: a lost leader c at term 2",
    ]


def test_a_single_member_logs_its_election_although_it_is_instant() -> None:
    logged = LoggedNode(voters=(10,))
    while not logged.node.leader_id:
        logged.node.tick()
        while logged.node.has_ready():
            ready = logged.node.ready()
            if ready.must_sync:
                logged.node.persisted(*ready.mark)
    assert logged.new() == [
        "a is starting a new election at term 1",
        "a became leader at term 2",
        "raft.node: a elected leader a at term 2",
    ]


def test_nothing_is_logged_twice() -> None:
    logged = LoggedNode()
    logged.hear(11, MessageType.HEARTBEAT, 1)
    assert logged.new()
    logged.hear(11, MessageType.HEARTBEAT, 1)
    logged.node.tick()
    assert logged.new() == []


def test_each_role_of_an_election_is_logged_with_etcds_name() -> None:
    logged = LoggedNode()
    logged.node.campaign()
    lines = logged.new()
    for response in (MessageType.PRE_VOTE_RESPONSE, MessageType.VOTE_RESPONSE):
        logged.hear(11, response, 2)
        logged.node.persisted(*logged.node.ready().mark)
        lines += logged.new()
    assert [line for line in lines if " became " in line] == [
        "a became pre-candidate at term 1",
        "a became candidate at term 2",
        "a became leader at term 2",
    ]
