"""The search and the skipping of equivalent runs, on programs that run in a model instead of a server."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from rusd.explore.schedules.equivalence import Execution, Step, actor_span, keys_span
from rusd.explore.schedules.names import Label, MoveName
from rusd.explore.schedules.schedule import Deviation, Kind, Move, Plan, Scheduler
from rusd.explore.schedules.search import Search
from tests.explore import histories

KEYS = "xyz"
OPERATIONS = ("get", "put", "swap", "delete", "oldest", "skip if set", "wait until set")

programs = st.lists(
    st.lists(st.tuples(st.sampled_from(OPERATIONS), st.sampled_from(KEYS)), min_size=1, max_size=4),
    min_size=2,
    max_size=3,
)


def one_key(key):
    return keys_span(key.encode(), key.encode() + b"\0")


class Model:
    """Actors with one register each, and keys that remember the order of their creation."""

    def __init__(self, program, faults):
        self.code = dict(zip("abc", program, strict=False))
        self.faults = faults
        self.keys = {}
        self.positions = dict.fromkeys(self.code, 0)
        self.seen = {actor: [0] for actor in self.code}
        self.waits = {}

    def moves(self):
        return tuple(
            Move(MoveName(actor, Label("call"), position), faults=self.faults)
            for actor, position in self.positions.items()
            if position < len(self.code[actor]) and actor not in self.waits
        )

    def make(self, move, fault):
        actor = move.actor
        operation, key = self.code[actor][self.positions[actor]]
        self.positions[actor] += 1
        seen, before, reads = self.seen[actor], dict(self.keys), {one_key(key)}
        if fault == "lost":
            reads = set()
        elif operation == "put" or (operation == "swap" and self.keys.get(key, 0) == seen[-1]):
            self.keys[key] = 3 * seen[-1] + "abc".index(actor) + 1
        elif operation == "delete":
            self.keys.pop(key, None)
        elif operation == "oldest":
            reads = {keys_span(b"", None)}
            seen.append(KEYS.find(next(iter(self.keys), "?")))
        elif operation == "wait until set" and key not in self.keys:
            self.waits[actor] = key
        else:
            seen.append(self.keys.get(key, 0))
            self.positions[actor] += operation == "skip if set" and key in self.keys
        if fault:
            seen.append(-7)
        writes = {one_key(key)} if before != self.keys else set()
        for waiter in [each for each, awaited in self.waits.items() if awaited in self.keys]:
            del self.waits[waiter]
            self.seen[waiter].append(self.keys[key])
            writes.add(actor_span(waiter))
        return Step(move, fault, frozenset(reads), frozenset(writes), self.moves())

    def run(self, plan):
        """Run ``plan``.  Return the execution, and everything that a check or assertion could observe."""
        scheduler, first, steps = Scheduler(plan.deviations, list(self.code)), self.moves(), []
        while moves := self.moves():
            steps.append(self.make(*scheduler.choose(moves)))
        assert not scheduler.left
        result = repr((sorted(self.keys.items()), self.seen, sorted(self.waits)))
        return Execution(tuple(self.code), first, tuple(steps)), result


def search_all(program, faults=(), runs=10**6, depth=2, jobs=1, **options):
    """Return the coverage, the plans that were run, and the fewest deviations for each result."""
    search, plans, results = Search(runs, depth, **options), [], {}
    while batch := search.next_plans(jobs):
        for plan in batch:
            execution, result = Model(program, faults).run(plan)
            search.record(plan, execution)
            results.setdefault(result, len(plan.deviations))
        plans += batch
    return search.coverage, plans, results


def compare_with_full_search(program, faults, depth):
    full, _, all_results = search_all(program, faults, depth=depth, skip_equivalent=False)
    reduced, _, results = search_all(program, faults, depth=depth)
    assert results == all_results  # so every bug is still found, with equally few deviations
    assert reduced.complete and full.complete
    assert reduced.schedules == full.runs
    return full.runs, reduced.runs


@pytest.mark.full
@settings(max_examples=40, deadline=None)
@given(programs, st.sampled_from([(), ("applied",)]), st.integers(2, 3))
def test_skipping_finds_what_the_full_search_finds(program, faults, depth):
    compare_with_full_search(program, faults, depth - len(faults) * (depth - 2))


@pytest.mark.long
@pytest.mark.parametrize(("faults", "depth"), [((), 2), ((), 3), (("lost", "applied"), 2)])
def test_skipping_saves_runs_on_many_programs(faults, depth):
    counts = []

    @settings(max_examples=300, deadline=None, derandomize=True)
    @given(programs)
    def compare(program):
        counts.append(compare_with_full_search(program, faults, depth))

    compare()
    full, reduced = map(sum, zip(*counts, strict=True))
    print(f"{len(counts)} programs: {reduced} runs instead of {full}, {1 - reduced / full:.0%} saved")
    assert reduced < 0.8 * full


INCREMENTS = [[("get", "x"), ("put", "x")]] * 2
DISJOINT_KEYS = [[("put", "x")] * 3, [("put", "y")] * 3]


def test_schedules_with_fewer_deviations_run_first_and_none_runs_twice():
    _, plans, _ = search_all(INCREMENTS, ("lost",), depth=3, skip_equivalent=False)
    sizes = [len(plan.deviations) for plan in plans]
    assert sizes == sorted(sizes)
    assert len(set(plans)) == len(plans)


def test_enough_deviations_reach_every_order():
    coverage, _, _ = search_all(DISJOINT_KEYS, depth=9, skip_equivalent=False)
    assert coverage.runs == 20  # 6 choose 3
    assert str(coverage) == "all 20 schedules with up to 9 faults or changes of order"


def test_actors_with_different_keys_need_no_run_with_two_deviations():
    coverage, plans, _ = search_all(DISJOINT_KEYS, depth=9)
    assert max(len(plan.deviations) for plan in plans) == 1
    assert (
        str(coverage) == "all 20 schedules with up to 9 faults or changes of order "
        "(4 runs; 16 would give the same result as another)"
    )


def test_an_exhausted_budget_is_not_full_coverage():
    coverage, plans, _ = search_all(INCREMENTS, ("lost", "applied"), runs=15, skip_equivalent=False)
    assert len(plans) == 15
    assert not coverage.complete
    assert (
        str(coverage) == "15 schedules tried, but not all; the run limit ended the search "
        "after all schedules with up to 1 fault or change of order"
    )


def test_a_budget_that_is_just_enough_is_full_coverage():
    assert search_all(DISJOINT_KEYS, depth=9, runs=20, skip_equivalent=False)[0].complete
    assert not search_all(DISJOINT_KEYS, depth=9, runs=19, skip_equivalent=False)[0].complete


def test_a_small_budget_samples_every_kind_of_deviation_and_every_depth():
    program = [[("put", "x")] * 8] * 2
    _, plans, _ = search_all(program, ("lost", "applied"), runs=100, depth=4, skip_equivalent=False)
    kinds = {tuple(sorted(each.fault for each in plan.deviations)) for plan in plans}
    assert {("", ""), ("", "lost"), ("applied", "lost")} <= kinds
    assert max(map(len, kinds)) == 4


def test_dropped_schedules_do_not_count_as_covered():
    search = Search(3, 1, max_waiting=2)
    while plans := search.next_plans():
        search.record(plans[0], Model(DISJOINT_KEYS, ("lost",)).run(plans[0])[0])
    assert search.coverage.full_depth == 0


def test_running_plans_in_parallel_gives_the_same_coverage():
    alone, _, results = search_all(INCREMENTS, ("lost",))
    together, _, same_results = search_all(INCREMENTS, ("lost",), jobs=4)
    assert (together.schedules, same_results) == (alone.schedules, results)


def test_a_program_that_does_not_repeat_itself_is_counted():
    search = Search(100, 1)
    while plans := search.next_plans():
        program = [[], *INCREMENTS] if plans[0].deviations else INCREMENTS
        search.record(plans[0], Model(program, ()).run(Plan())[0])
    assert not search.coverage.complete
    assert (
        str(search.coverage)
        == "3 schedules with up to 1 fault or change of order; in 2 runs the program did not repeat itself"
    )


def test_actors_that_poll_let_the_others_go_first():
    scheduler = Scheduler([], ["a", "b"])
    poll, call = histories.move("a.range.2", Kind.POLL), histories.move("b.put.1")
    assert scheduler.choose([poll, call]) == (call, "")
    assert scheduler.choose([poll, histories.move("b.put.2", Kind.POLL)]) == (poll, "")


@pytest.mark.parametrize(
    "token",
    [
        "default",
        "a.txn.3f2.1=break-watch,a.event.2@2=b.put.123.1,a=50ms",
        "a.put.75d.1=late,a.put.75d.1.late=b.range.75d.2.on",
        "a.idle.1=outage.long,a.after1.idle.1=expire:after:a.after1.leases.1,observe=66s",
    ],
)
def test_a_token_round_trips_through_a_plan(token):
    assert Plan.from_token(token).token == token


def test_a_move_name_is_parsed_into_fields():
    deviation = Deviation.parse("b.after2.put.123.4.late@2=a.event.1")
    assert deviation.at == MoveName("b", Label("put", "123"), number=4, window=2, is_late=True)
    assert (deviation.visit, deviation.instead) == (2, MoveName("a", Label("event")))


@pytest.mark.parametrize(
    "token", ["", "a.txn.1", "a.txn.1=melt", "a.txn.1=lost,", "a=fast", "a.txn.1@x=lost"]
)
def test_an_invalid_token_is_rejected(token):
    with pytest.raises(ValueError, match="not a replay token"):
        Plan.from_token(token)
