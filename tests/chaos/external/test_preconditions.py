"""The preconditions for breaking a member, and the metrics that they rely on."""

import attrs
import pytest

from chaos.external.metrics import Links, Metrics
from chaos.external.preconditions import Observation, risk, why_not_break, why_quorum_is_in_doubt
from chaos.external.space import Space
from rusd.config import Url

A, B, C = (Url("http", host, 2379) for host in "abc")
BALANCED = Observation({1: "a", 2: "b", 3: "c"}, 3, answered={1, 2, 3}, leader=2)
DIRECT = attrs.evolve(BALANCED, addresses=[(A, 1), (B, 2), (C, 3)])
HIDDEN = attrs.evolve(BALANCED, answered={1}, heard={2, 3})
TWO = Observation({1: "a", 2: "b"}, 2, answered={1, 2})
FIVE = Observation(dict(enumerate("abcde", 1)), 5, answered=range(1, 6))
MIB = 1 << 20


@pytest.mark.parametrize(
    ("observation", "changes", "objection"),
    [
        (DIRECT, {}, ""),
        (BALANCED, {}, ""),
        (BALANCED, {"answered": {1}, "heard": {2, 3}}, ""),
        (BALANCED, {"answered": {1}, "heard": {2}}, "member c did not answer"),
        (BALANCED, {"answered": {1, 2, 9}}, "member c did not answer"),
        (BALANCED, {"voters": {}}, "no member returned the member list"),
        (BALANCED, {"voters": {1: "a", 2: "b"}}, "the cluster did not get back to 3 voting members"),
        (DIRECT, {"voters": {**DIRECT.voters, 0xD: ""}}, "member d did not answer"),
        (DIRECT, {"addresses": [(A, 1), (B, 0), (C, 3)]}, "endpoint 2 (b:2379) did not answer"),
        (
            DIRECT,
            {"addresses": [(A, 1), (B, 3), (C, 3)]},
            "the addresses did not map one-to-one to the voting members",
        ),
        (
            DIRECT,
            {"voters": {**DIRECT.voters, 3: ""}},
            "the cluster did not report the value of $MEMBER_NAME",
        ),
        (DIRECT, {"refusal": "denied"}, "the cluster did not accept a read (denied)"),
        (DIRECT, {"write_error": "no space"}, "no write succeeded (no space)"),
        (DIRECT, {"shortage": "too full"}, "too full"),
        (DIRECT, {"has_failed": True}, "a violation was found"),
        (DIRECT, {"cuts": [frozenset({1, 3})]}, "member a and member c did not connect to each other"),
        (FIVE, {"cuts": [frozenset({1, 3})]}, ""),
        (TWO, {}, ""),
    ],
)
def test_a_fault_needs_proof_for_each_voter(observation, changes, objection) -> None:
    assert why_not_break(attrs.evolve(observation, **changes), ()) == objection


def test_a_fault_that_may_cost_the_quorum_has_a_warning() -> None:
    assert not risk(DIRECT)
    assert not risk(BALANCED)
    assert "only 2 voting members, so each fault causes a loss of quorum" in risk(TWO)
    assert "the health of member b and member c can't be verified" in risk(HIDDEN)


@pytest.mark.parametrize(
    ("before", "down", "has_elected", "is_in_doubt"),
    [
        (HIDDEN, {1}, True, True),
        (attrs.evolve(HIDDEN, leader=0), {1}, True, True),
        (HIDDEN, {1}, False, False),
        (HIDDEN, {3}, True, False),
        (HIDDEN, {1, 2}, True, False),  # the script hit the leader, and the follower had to wait
        (attrs.evolve(HIDDEN, leader=1), {1}, True, False),
        (BALANCED, {1}, True, False),
    ],
)
def test_an_election_without_a_follower_shows_a_hidden_fault(before, down, has_elected, is_in_doubt) -> None:
    assert bool(why_quorum_is_in_doubt(before, down, has_elected=has_elected)) == is_in_doubt


def test_no_script_gets_an_empty_variable_that_it_uses() -> None:
    assert DIRECT.variables(2) == {
        "MEMBER": "3",
        "MEMBER_NAME": "c",
        "MEMBER_HOST": "c",
        "MEMBER_ENDPOINT": "http://c:2379",
        "LEADER": "2",
    }
    assert not why_not_break(DIRECT, {"LEADER"})
    assert "$LEADER" in why_not_break(attrs.evolve(DIRECT, leader=0), {"LEADER"})
    assert "$MEMBER_HOST" in why_not_break(BALANCED, {"MEMBER_HOST"})


def test_metrics_are_read_as_etcd_writes_them() -> None:
    page = (
        "# HELP etcd_server_quota_backend_bytes Current backend storage quota size in bytes.\n"
        "etcd_server_quota_backend_bytes 2.147483648e+09\n"
        "etcd_mvcc_db_total_size_in_bytes 20480\n"
        'etcd_network_active_peers{Local="a",Remote="b"} 1\n'
        'etcd_network_active_peers{Local="a",Remote="c"} 0\n'
        'etcd_network_peer_received_bytes_total{From="0"} 48\n'
        'etcd_network_peer_sent_bytes_total{To="b"} 1.5e+06\n'
    )
    expected = Metrics(1.0, 0xA, frozenset({0xB}), {0: 48}, {0xB: 1_500_000}, 20480, 2 << 30)
    assert Metrics.parse(page, 1.0) == expected
    assert Metrics.parse("<html>\netcd_mvcc_db_total_size_in_bytes NaN\n", 1.0) == Metrics(1.0)


def page_of_a_follower(at: float, size: int, paused: int, phase: float) -> Metrics:
    """Member 1 follows member 2.  As in etcd 3.5 and later, a paused peer stays connected."""
    peers = frozenset(range(2, size + 1))

    def heartbeats(shift: float) -> int:
        return 4 * int((at + shift) / (5 / 3))

    received = {0: sum(heartbeats(phase * peer) for peer in peers - {paused}), 2: int(300 * at)}
    return Metrics(at, 1, peers, received, dict.fromkeys(peers, heartbeats(0.0)) | {2: int(300 * at)})


@pytest.mark.parametrize("size", [3, 5, 7])
@pytest.mark.parametrize("paused", [0, 3])
def test_a_follower_shows_whether_another_follower_is_paused(size, paused) -> None:
    for phase in (0.0, 0.1, 0.4, 0.9, 1.3):
        links, found = Links(), set()
        for step in range(60):
            links.note(page_of_a_follower(step / 2, size, paused, phase))
            found |= links.alive(healed=0.0, asked=step / 2)
        assert found == ({2} if paused else set(range(2, size + 1)))


@pytest.mark.parametrize("size", [3, 5])
def test_a_follower_soon_shows_that_another_has_fallen_silent(size) -> None:
    links = Links()
    for step in range(40):
        links.note(page_of_a_follower(step / 2, size, 0, 0.0))
    silent_since = page_of_a_follower(19.5, size, 0, 0.0).received[0] // (size - 1)
    for step in range(40, 44):
        page = page_of_a_follower(step / 2, size, 3, 0.0)
        links.note(attrs.evolve(page, received={**page.received, 0: page.received[0] + silent_since}))
    assert links.alive(healed=0.0, asked=21.0) == {2}


def test_a_connection_counts_only_when_it_is_new_enough_and_has_lasted() -> None:
    links = Links()
    links.note(Metrics(0.0, 1, frozenset({2, 3})))
    assert links.note(Metrics(1.0, 1, frozenset({2}))) == ({3}, set())
    assert links.note(Metrics(2.0, 1, frozenset({2, 3}))) == (set(), {3})
    links.note(Metrics(8.0, 1, frozenset({2, 3})))
    assert links.alive(healed=0.0, asked=8.0) == set()
    links.note(Metrics(9.0, 1, frozenset({2, 3})))
    assert links.alive(healed=0.0, asked=8.0) == {2, 3}
    assert links.alive(healed=4.0, asked=8.0) == set()
    assert links.alive(healed=0.0, asked=10.0) == set()


@pytest.mark.parametrize(
    ("figures", "is_short", "warning"),
    [
        ([(20_480, 122_880)], True, ""),
        ([(MIB, 4 * MIB)], False, ""),
        ([(MIB, 8 * MIB), (3 * MIB, 0), (MIB, 4 * MIB)], True, ""),
        ([(2000 * MIB, 0)], False, "assumes the default"),
        ([(2040 * MIB, 0)], True, "assumes the default"),
        ([(3000 * MIB, 0)], False, "can't stop"),
        ([(9000 * MIB, -1)], False, ""),
        ([], False, "can't stop"),
    ],
)
def test_the_run_leaves_room_under_the_quota(figures, is_short, warning) -> None:
    space = Space()
    for size, quota in figures:
        space.note(size, quota)
    assert bool(space.shortage) == is_short
    assert warning in space.warning
    assert bool(warning) == bool(space.warning)
