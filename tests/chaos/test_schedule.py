"""A seed always gives the same schedule, within its bounds.  Every fault appears in some schedule."""

import random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from chaos.faults import FAULTS, Plan
from chaos.faults.network import SHAPES, shapes_for
from chaos.faults.preview import preview
from chaos.faults.schedule import make_schedule, select
from chaos.workloads import WORKLOADS

ALL = list(FAULTS.values())


@given(st.integers(0, 2**32), st.integers(1, 7), st.floats(1, 300))
def test_a_seed_gives_one_schedule_that_ends_in_time(seed: int, nodes: int, duration: float) -> None:
    plans = make_schedule(seed, nodes, duration, ALL)
    assert plans == make_schedule(seed, nodes, duration, ALL[::-1])
    for plan in plans:
        assert plan.at + plan.seconds <= duration - 0.9
        assert all(0 <= member < nodes for member in plan.members)
        assert FAULTS[plan.fault].nodes <= nodes
    assert [plan.at for plan in plans] == sorted(plan.at for plan in plans)


def test_a_seeds_schedule_never_changes() -> None:
    # A seed in a bug report must keep its meaning, so change this only on purpose.
    plans = make_schedule(7, 3, 30, [FAULTS["kill"], FAULTS["partition"]])
    assert plans[:2] == (
        Plan(2.0, 1.904, "kill", (1,)),
        Plan(2.847, 1.057, "partition", (1, 0, 2), shape="shatter"),
    )


def test_a_number_means_the_same_fault_with_and_without_only() -> None:
    for seed in range(60):
        for number, plan in enumerate(make_schedule(seed, 3, 60, ALL), 1):
            assert select(seed, 3, 60, ALL, ((number, None),)) == {number: plan}


@given(st.integers(0, 2**32), st.sets(st.sampled_from(sorted(FAULTS)), min_size=1), st.booleans())
def test_named_faults_come_first_and_once_each(seed: int, named: set[str], with_all: bool) -> None:
    faults = ALL if with_all else [FAULTS[name] for name in named]
    plans = make_schedule(seed, 3, 400, faults, named)
    assert {plan.fault for plan in plans[: len(named)]} == named
    assert select(seed, 3, 400, faults, ((3, None),), named=named) == {3: plans[2]}


def test_naming_faults_changes_only_a_schedule_that_repeats_one_too_early() -> None:
    faults = [FAULTS["kill"], FAULTS["partition"]]
    for seed in range(50):
        plans = make_schedule(seed, 3, 60, faults)
        is_same = plans == make_schedule(seed, 3, 60, faults, ["kill", "partition"])
        assert is_same == (plans[0].fault != plans[1].fault)


def test_different_seeds_give_different_schedules() -> None:
    assert len({make_schedule(seed, 3, 60, ALL) for seed in range(20)}) == 20


def test_every_fault_is_in_some_schedule_and_exclusive_faults_never_overlap() -> None:
    met = set()
    for seed in range(60):
        plans = make_schedule(seed, 5, 120, ALL)
        met |= {plan.fault for plan in plans}
        for plan in plans:
            if FAULTS[plan.fault].alone:
                others = [one for one in plans if one is not plan]
                assert not any(
                    one.at < plan.at + plan.seconds and plan.at < one.at + one.seconds for one in others
                )
    assert met == set(FAULTS)


def test_a_schedule_is_shown_in_words() -> None:
    plans = {
        1: Plan(2.0, 1.904, "kill", (2, 0)),
        2: Plan(2.847, 1.057, "pause", (2, 0), leader=True),
        10: Plan(45.0, 8.0, "power-loss", (0, 1, 2), leader=True, amount=0.5),
    }
    assert preview(plans, 3) == [
        "1:  at   2.0 s for 1.9 s  kill         n2 and n0",
        "2:  at   2.8 s for 1.1 s  pause        the leader and 1 more",
        "10: at  45.0 s for 8.0 s  power-loss   all members, 50% of the unsynced changes survive",
    ]


@pytest.mark.parametrize("name", FAULTS)
def test_every_plan_of_a_fault_can_be_shown(name: str) -> None:
    plans = dict(enumerate(make_schedule(1, 3, 100, [FAULTS[name]]), 1))
    assert all(line.partition(name)[2].strip() for line in preview(plans, 3))


def test_without_faults_there_is_no_schedule() -> None:
    assert make_schedule(1, 3, 60, []) == ()


def test_faults_and_workloads_are_registered_under_their_own_names() -> None:
    assert all(name == fault.name for name, fault in FAULTS.items())
    assert all(name == workload.name for name, workload in WORKLOADS.items())


# -- shapes of partitions -----------------------------------------------------------------


@pytest.mark.parametrize("nodes", [2, 3, 4, 5, 7])
@pytest.mark.parametrize("name", SHAPES)
def test_a_shape_cuts_only_links_between_different_members(name: str, nodes: int) -> None:
    order = tuple(random.Random(nodes).sample(range(nodes), nodes))
    ways = SHAPES[name](order)
    assert all(here != there and {here, there} <= set(order) for here, there in ways)
    assert bool(ways) == (name in shapes_for(nodes))


def test_each_shape_cuts_the_expected_links() -> None:
    assert SHAPES["isolate"]((2, 0, 1)) == {(2, 0), (0, 2), (2, 1), (1, 2)}
    assert SHAPES["deaf"]((2, 0, 1)) == {(0, 2), (1, 2)}
    assert SHAPES["mute"]((2, 0, 1)) == {(2, 0), (2, 1)}
    assert SHAPES["one-way"]((2, 0, 1)) == {(2, 0)}
    assert SHAPES["bridge"]((2, 0, 1)) == {(0, 1), (1, 0)}
    assert SHAPES["halves"]((0, 1, 2, 3, 4)) >= {(0, 2), (4, 1)}
    assert (0, 1) not in SHAPES["halves"]((0, 1, 2, 3, 4))


def test_in_a_ring_of_five_each_member_reaches_two_others() -> None:
    ways = SHAPES["ring"]((0, 1, 2, 3, 4))
    for member in range(5):
        assert sum((member, other) in ways for other in range(5)) == 2
