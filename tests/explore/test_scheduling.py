"""Which runs an exploration requests, when, and which verdicts it gives, for scripted outcomes.

Each scenario states its verdict here.  Its runs, progress messages and table are in ``scheduling.txt``.
After an intended change, regenerate that file with ``python -m tests.explore.test_scheduling``, and review
the diff.
"""

from functools import cache
from pathlib import Path

import attrs
import pytest

from rusd.control.calls import KeyRange
from rusd.explore import ExploreError
from rusd.explore.findings.summary import last_line, row_line, unconfirmed_blocks
from rusd.explore.rules.failure import Claim, Failure
from rusd.explore.rules.mistakes import Mistake
from rusd.explore.schedules.masks import Use
from tests.explore.scripted import World, reference

TRANSCRIPTS = Path(__file__).with_name("scheduling.txt")
SCENARIOS = {}
TOKEN = "a.idle.1=break-watch"
THREE_FAULTS = "expire,break-watch,compact"
ACTORS = {"services": "", "actors": "ab", "faults": "applied"}


def scenario(verdict, **options):
    """Register a script.  ``options`` are those of :class:`World`.

    ``verdict`` has the rule of each finding, with "!" for a warning, then "stops" if the search ends with an
    error, and then the table's symbols.
    """

    def register(script):
        variant = "".join(f", {name}={value}" for name, value in options.items())
        SCENARIOS[script.__name__.replace("_", " ") + variant] = script, options, verdict
        return script

    return register


def unconfirmed(kind, actor="a", key="k", *, has_claim=False, **fields):
    claims = (Claim("watch", KeyRange(key.encode())),) if has_claim else ()
    failure = Failure(kind, f"{actor} fails at {key}", (), f"{actor} {key}", actor, claims=claims, **fields)
    return {"failure": failure, "is_unconfirmed": True}


def no_recovery(actor="a", key="k", **fields):
    return unconfirmed("no-recovery", actor, key, has_claim=True, **fields)


def failure(kind="bad-error-path", **fields):
    return unconfirmed(kind, **fields) | {"is_unconfirmed": False}


def warning(kind, **fields):
    return {"warnings": [unconfirmed(kind, is_warning=True, **fields)["failure"]]}


def mistake(rule, value, **fields):
    found = Mistake(rule, "a", "a writes k wrongly", (b"k",), 0, 0.0, **fields)
    return {"mistakes": [found], "hints": frozenset([rule]), "data": {"k": (value,)}}


def refuse():
    raise ExploreError("the port is taken")


# -- failures of services


@scenario("✓✓", faults="lost,break-watch")
@scenario("✓✓", faults="lost,break-watch", workers=2, depth=2)
@scenario("✓✓✓✓", faults=f"lost,applied,{THREE_FAULTS}", workers=2, depth=2, runs=12)
@scenario("✓", time=30)
@scenario("✓", time=30, workers=2)
@scenario("-✓✓", faults=THREE_FAULTS, time=5)
@scenario("", **ACTORS, workers=2)
@scenario("", replay=TOKEN)
@scenario("✓", remembered=TOKEN)
@scenario("✓✓✓", faults="lost,break-watch,break-renewals", services="ab", workers=1, depth=2, runs=10)
@scenario("✓", remembered=f"{TOKEN},observe=70s", workers=2)
@scenario("✓", remembered="a.idle.1=compact")
@scenario("", replay="default")
def a_correct_program(run):
    return None


@scenario("no-recovery ✗")
@scenario("no-recovery ✗", workers=2)
@scenario("no-recovery ✓✗", faults="lost,break-watch", workers=2, depth=2)
@scenario("no-recovery -✗-", faults=THREE_FAULTS, first=True)
@scenario("no-recovery ✗", has_etcd=True)
@scenario("no-recovery ✗", time=10, workers=2)
@scenario("no-recovery", replay=TOKEN)
@scenario("no-recovery", replay=TOKEN, has_only_services=True)
@scenario("no-recovery", replay=TOKEN, has_only_services=True, workers=2)
@scenario("no-recovery ✗", remembered=TOKEN)
@scenario("no-recovery! !", allow=("no-recovery",))
def a_bug(run):
    return no_recovery(age=50) if "break-watch" in run.faults else None


@scenario("✓")
@scenario("✓✓✓", faults=THREE_FAULTS, workers=2)
def a_slow_service(run):
    if run.faults:
        return {"longest_wait": 8.0} if run.mode.confirms or run.mode.grace else no_recovery()
    return None


@scenario("?")
@scenario("?", workers=2)
def an_unconfirmed_failure_that_does_not_recur(run):
    return no_recovery() if run.faults and not run.mode.confirms else None


@scenario("?")
@scenario("?", workers=2)
@scenario("?", remembered=TOKEN)
def a_failure_that_does_not_recur(run):
    return failure() if run.faults and not (run.mode.confirms or run.repetition) else None


@scenario("?")
def a_failure_that_recurs_only_with_long_waits(run):
    return failure() if run.faults and not run.repetition else None


@scenario("bad-error-path ✗")
def a_failure_that_occurs_in_most_runs(run):
    return failure() if run.faults and run.repetition != 1 else None


@scenario("no-recovery ✗", services="ab")
@scenario("no-recovery ✗", services="ab", workers=2)
@scenario("no-recovery ✗", services="ab", workers=2, first=True)
def two_copies_with_one_bug(run):
    return no_recovery(run.plan.deviations[0].at[0]) if run.faults else None


@scenario("no-recovery ✗✗", faults="break-watch,break-renewals")
@scenario("no-recovery ✗✗", faults="break-watch,break-renewals", workers=2)
@scenario("no-recovery ✗?", faults="break-watch,break-renewals", time=135)
@scenario("no-recovery ✗?", faults="break-watch,break-renewals", workers=2, first=True)
def one_bug_after_each_fault(run):
    return no_recovery() if run.faults else None


@scenario("no-recovery ✗✓", faults="break-watch,break-renewals")
def a_known_bug_that_is_only_slowness_after_another_fault(run):
    is_slow = run.faults == ["break-renewals"] and run.mode.confirms
    return no_recovery() if run.faults and not is_slow else None


@scenario("no-recovery no-recovery -✗✗", faults=THREE_FAULTS, time=68)
@scenario("no-recovery no-recovery no-recovery ✗✗✗", faults=THREE_FAULTS, workers=2, time=20)
def a_deadline_in_the_middle_of_a_confirmation(run):
    return unconfirmed("no-recovery", key=run.faults[0]) if run.faults else None


@scenario("no-recovery no-recovery ✗✗✗", faults=THREE_FAULTS, time=73)
def a_deadline_before_the_earlier_faults_are_tried(run):
    if run.faults == ["break-watch"]:
        return unconfirmed("no-recovery")
    return unconfirmed("no-recovery", key="l") if run.faults == ["expire"] and run.earlier else None


@scenario("no-recovery no-recovery ✗✗", faults="expire,break-watch", workers=2, time=65)
def a_second_bug_that_is_suspected_in_the_last_run(run):
    wait = 55.0 if run.faults == ["expire"] and not run.mode.confirms else 0.0
    return unconfirmed("no-recovery", key=run.faults[0]) | {"longest_wait": wait} if run.faults else None


@scenario("endless-retry ?✗✗", faults=THREE_FAULTS, workers=3, time=20)
def a_backlog_of_one_failure_at_the_deadline(run):
    """Only the reruns show that these schedules have the bug that is already known."""
    if run.faults == ["break-watch"] or (run.faults and run.mode.confirms):
        return unconfirmed("endless-retry")
    return unconfirmed("busy-loop") if run.faults else None


@scenario("no-recovery ✗✓", faults="break-watch,compact", workers=2, time=40)
def a_late_failure_that_a_longer_control_run_refutes(run):
    if run.mode.observes:
        return {"reference": reference("kl" if run.mode.observes < 70 else "k", seconds=run.mode.observes)}
    if run.faults == ["compact"] and len(run.mode.reference.steady_states["a"].activities) > 1:
        return no_recovery(key="l", age=80)
    return no_recovery() if run.faults == ["break-watch"] else None


@scenario("no-recovery ✗✗✗", faults=THREE_FAULTS, services="ab", time=24)
def a_deadline_before_a_joined_plan_is_shrunk(run):
    return unconfirmed("no-recovery") if len(run.earlier) == 5 else None


@scenario("two-leaders " * 8 + "✗" * 8, services="abcd", faults="expire,break-watch", workers=8)
def more_unconfirmed_failures_than_are_confirmed_at_once(run):
    return unconfirmed("two-leaders", "x", run.plan.token.partition(",")[0]) if run.faults else None


@scenario("endless-retry ✗✗✗", faults=THREE_FAULTS, workers=3)
def one_loop_after_each_fault(run):
    return unconfirmed("endless-retry") if run.faults else None


@scenario("no-recovery ✗✗", faults="lost,break-watch", depth=2)
@scenario("no-recovery ✗✗", faults="lost,break-watch", depth=2, workers=2)
def a_bug_that_needs_two_faults(run):
    return no_recovery() if run.faults == ["break-watch", "lost"] else None


def slow(run, brief):
    """Return the outcome of a service that recovers after 8 s, and until then shows ``brief``."""
    return {"longest_wait": 8.0} if run.mode.confirms or run.mode.grace else brief


@scenario("no-recovery ✗✗", faults="lost,break-watch", depth=2)
@scenario("no-recovery ✗✗", faults="lost,break-watch", depth=2, workers=2)
def a_bug_that_needs_two_faults_of_which_one_alone_is_slow(run):
    if run.faults == ["lost"]:
        return slow(run, no_recovery())
    return a_bug_that_needs_two_faults(run)


@scenario("✓✓", faults="lost,break-watch", depth=2)
def a_slow_recovery_with_a_needless_fault(run):
    return slow(run, no_recovery()) if "lost" in run.faults else None


@scenario("no-recovery! !!", faults="lost,break-watch", depth=2)
def a_warning_that_needs_two_faults_of_which_one_alone_is_slow(run):
    missing = warning("no-recovery", has_claim=True)
    if run.faults == ["lost"]:
        return slow(run, missing)
    return missing if run.faults == ["break-watch", "lost"] else None


@scenario("no-recovery ✗✗✗", faults=THREE_FAULTS)
def a_bug_that_needs_earlier_faults_of_which_fewer_are_slow(run):
    if run.faults != ["expire"] or not run.earlier:
        return None
    return {"longest_wait": 8.0} if len(run.earlier) == 1 and run.mode.confirms else no_recovery()


@scenario("no-recovery ✗✓", faults="lost,break-watch", depth=2, workers=1)
def an_unconfirmed_failure_with_a_needless_fault(run):
    return unconfirmed("no-recovery") if "lost" in run.faults else None


@scenario("no-recovery ✓✗✗", faults=THREE_FAULTS)
def a_service_that_recovers_only_once(run):
    return no_recovery() if run.faults == ["compact"] and "break-watch" in run.earlier else None


@scenario("✓✓?", faults=THREE_FAULTS)
def an_unconfirmed_failure_after_other_faults_that_does_not_recur(run):
    return no_recovery() if run.faults == ["compact"] and len(run.plan.deviations) == 3 else None


@scenario("missed-events ✗")
def a_longer_wait_shows_another_failure(run):
    return unconfirmed("missed-events" if run.mode.confirms else "no-recovery") if run.faults else None


@scenario("stops ?")
def a_confirmation_without_a_verdict(run):
    if run.mode.confirms:
        return {"overrun": "the run was too long"}
    return no_recovery() if run.faults else None


@scenario("?")
def a_run_that_ends_while_it_waits(run):
    return {"overrun": "its lease is too long", "is_waiting": True} if run.faults else None


@scenario("stops ?")
def an_interruption_in_a_confirmation(run):
    if run.mode.confirms:
        raise KeyboardInterrupt("interrupted")
    return no_recovery() if run.faults else None


@scenario("bad-error-path ✗✗", faults="expire,break-watch")
@scenario("!!", faults="expire,break-watch", accepts_all=True)
def an_exit_after_each_fault(run):
    return failure() if run.faults else None


@scenario("endless-retry ✗✗", faults="expire,break-watch")
@scenario("endless-retry ✗✗", faults="expire,break-watch", services="ab")
def an_unconfirmed_failure_that_turns_out_to_be_a_known_bug(run):
    if run.faults == ["expire"] and not run.mode.confirms:
        return unconfirmed("no-recovery", key="l")
    return unconfirmed("endless-retry") if run.faults else None


@scenario("no-recovery bad-error-path ✗✗", faults="break-watch,break-renewals")
@scenario("no-recovery bad-error-path ✗✗", faults="break-watch,break-renewals", workers=2)
@scenario("no-recovery bad-error-path ✗✗✗", faults="break-watch,outage,break-renewals")
def a_known_bug_that_turns_out_to_be_another_bug(run):
    if run.faults not in ([], ["break-watch"]) and (run.mode.confirms or run.repetition):
        return failure()
    return no_recovery() if run.faults else None


@scenario("no-recovery two-leaders ✗✗", faults="break-watch,break-renewals")
def a_known_bug_whose_rerun_shows_a_rare_bug(run):
    """That rerun has had the full wait, so a second one that passes would refute nothing."""
    if run.faults == ["break-renewals"] and run.mode.confirms:
        return unconfirmed("two-leaders") if run.mode.confirms == "no-recovery" else None
    return no_recovery() if run.faults else None


# -- copies of the program that interfere with each other


@scenario("?", workers=2)
def a_failure_only_alongside_another_copy(run):
    return failure() if run.faults and run.concurrent_runs else None


@scenario("no-recovery ✗", workers=2)
@scenario("no-recovery ✗", workers=2, services="ab")
def a_confirmation_that_exits_alongside_another_copy(run):
    return no_recovery(keeps_exiting=bool(run.mode.confirms and run.concurrent_runs)) if run.faults else None


@scenario("no-recovery ✗✗", faults="lost,break-watch", depth=2, workers=2)
def a_confirmation_that_cannot_start_alongside_another_copy(run):
    if run.concurrent_runs and (
        run.mode.confirms or (run.plan.token == "a.put.k.1=lost" and not run.repetition)
    ):
        refuse()
    return no_recovery() if run.faults == ["break-watch", "lost"] else None


@scenario("✓", workers=2)
def a_program_that_never_starts_alongside_another_copy(run):
    return refuse() if run.concurrent_runs else None


@scenario("✓✓", faults="lost,applied,break-watch", depth=2, workers=4, patience=0.2)
def a_later_run_that_cannot_start_alongside_another_copy(run):
    return refuse() if run.concurrent_runs and run.faults == ["break-watch", "lost"] else None


@scenario("no-recovery ✗", workers=2)
def a_first_control_run_that_another_copy_disturbs(run):
    if run.mode.observes == 12 and not run.repetition:
        return {"reference": reference("")}
    return unconfirmed("no-recovery") if run.faults else None


@scenario("✓", workers=2)
def a_long_control_run_that_cannot_start_alongside_another_copy(run):
    return refuse() if run.concurrent_runs and run.mode.observes > 12 else None


@scenario("stops -")
def a_program_that_no_longer_starts(run):
    return refuse() if run.faults else None


@scenario("stops ?✓", faults="lost,break-watch", depth=2)
def a_program_that_no_longer_starts_while_it_is_shrunk(run):
    if run.plan.token == "a.put.k.1=lost":
        refuse()
    return no_recovery() if run.faults == ["break-watch", "lost"] else None


# -- what the control runs show


@scenario("no-recovery ✗", workers=2)
def an_unconfirmed_failure_that_the_first_control_run_supports(run):
    if run.mode.observes:
        return {"reference": reference("kl", seconds=run.mode.observes)}
    return no_recovery() if run.faults else None


@scenario("✓✓", faults="lost,break-watch", workers=2)
def a_confirmation_that_passes_before_a_late_activity_is_known(run):
    if run.mode.observes > 12:
        return {"reference": reference("kl", seconds=66)}
    if run.faults == ["break-watch"] and run.mode.confirms:
        return {"longest_wait": 60.0}
    return no_recovery() if run.faults == ["break-watch"] and not run.mode.grace else None


@scenario("no-recovery ✗")
@scenario("no-recovery ✗", workers=2)
def a_bug_and_an_activity_that_starts_late(run):
    return a_bug(run) or an_activity_that_starts_late(run)


@scenario("✓", workers=2)
def control_runs_that_all_end_early(run):
    return {"overrun": "the run was too long"} if run.mode.observes else None


@scenario("✓", workers=2)
@scenario("✓")
def an_activity_that_starts_late(run):
    return {"reference": reference("kl", seconds=66)} if run.mode.observes > 12 else None


@scenario("no-recovery ✗", workers=2)
@scenario("no-recovery ✗")
def a_bug_in_an_activity_that_only_a_control_run_shows(run):
    if run.mode.observes:
        return {"reference": reference("kl", seconds=run.mode.observes)}
    return (
        no_recovery(key="l")
        if run.faults and len(run.mode.reference.steady_states["a"].activities) > 1
        else None
    )


@scenario("✓", workers=2)
@scenario("✓")
@scenario("✓✓", faults="lost,break-watch", workers=2, patience=0.2)
def an_activity_that_the_service_stops_on_its_own(run):
    if run.mode.observes:
        (steady_state,) = reference(seconds=run.mode.observes).steady_states.values()
        return {
            "reference": attrs.evolve(
                reference(), steady_states={"a": attrs.evolve(steady_state, activities=())}
            )
        }
    return no_recovery() if run.faults and run.mode.reference.steady_states["a"].activities else None


@scenario("✓", workers=2)
@scenario("✓")
def an_activity_that_ends_in_the_long_control_run(run):
    return an_activity_that_the_service_stops_on_its_own(run) if run.mode.observes != 12 else None


@scenario("✓", workers=2)
@scenario("✓", workers=2, patience=0.2)
@scenario("", **ACTORS)
def random_names(run):
    uses = (Use("a", "put", b"nodes/" + (b"other" if run.repetition or run.mode.observes else b"one")),)
    if not run.plan.deviations:
        return {"reference": reference(services=run.services, seconds=run.mode.observes, uses=uses)}
    return None if run.mode.masks else {"has_deviated": False}


@scenario("error ✓")
@scenario("error ✓", workers=2)
def a_service_that_fails_late_without_a_fault(run):
    return failure("error") if run.mode.observes > 12 else None


@scenario("stops ?")
@scenario("stops ?", workers=2)
def control_runs_that_end_early(run):
    if run.mode.observes > 12:
        return {"overrun": "the run was too long"}
    return no_recovery() if run.faults else None


@scenario("✓")
def a_control_run_that_fails_once(run):
    return failure("error") if run.mode.observes and not run.mode.has_trace else None


@scenario("stops ?")
def an_unconfirmed_failure_that_no_control_run_supports(run):
    return no_recovery(key="l") if run.faults else None


@scenario("leak! ✓", workers=2)
def a_leak_without_a_fault(run):
    return warning("leak") if run.mode.observes else None


@scenario("error -", workers=2)
def a_service_that_fails_at_once(run):
    return failure("error")


# -- warnings


@scenario("no-backoff! !!", faults="expire,break-watch")
@scenario("no-backoff! !!", faults="expire,break-watch", workers=2)
@scenario("no-backoff -✗", faults="expire,break-watch", strict=("no-backoff",), first=True)
@scenario("no-backoff!", replay=TOKEN)
@scenario("no-backoff! !", services="ab")
def a_warning(run):
    return warning("no-backoff") if run.faults else None


@scenario("no-timeout! ✓!", faults="lost,break-watch")
def a_warning_that_takes_a_long_wait(run):
    return warning("no-timeout") if run.faults == ["break-watch"] else None


@scenario("✓✓", faults="expire,break-watch")
def a_warning_that_does_not_recur(run):
    return warning("no-backoff") if run.faults and not run.mode.confirms else None


@scenario("✓")
def a_slow_service_that_only_gets_a_warning(run):
    return warning("no-recovery") if run.faults and not run.mode.confirms else None


@scenario("no-recovery ✗")
@scenario("no-recovery ✗", workers=2)
def a_warning_that_turns_out_to_be_a_failure(run):
    if run.faults:
        return no_recovery() if run.mode.confirms else warning("no-backoff")
    return None


@scenario("leak! ✓✓!!", faults=f"lost,{THREE_FAULTS}")
@scenario("leak! ✓✓!!", faults=f"lost,{THREE_FAULTS}", workers=2)
def a_leak_that_needs_an_earlier_fault(run):
    return (
        warning("leak", has_claim=True)
        if run.faults == ["compact"] and "break-watch" in run.earlier
        else None
    )


@scenario("leak! !", workers=2)
def a_leak_that_waits_for_the_long_control_run(run):
    return warning("leak", has_claim=True, age=20) if run.faults else an_activity_that_starts_late(run)


# -- actors, checks and data


@scenario("check", **ACTORS)
@scenario("check", **ACTORS, depth=2, workers=2)
@scenario("check", **ACTORS, has_etcd=True)
@scenario("check", **ACTORS, replay="a.put.k.1=applied")
@scenario("check", faults="applied", replay="a.put.k.1=applied")
@scenario("check", faults="applied")
def a_check_that_fails_after_a_fault(run):
    return {"has_check": True} | (failure("check") if run.faults else {})


@scenario("check", **ACTORS, depth=2)
def a_failure_with_a_needless_deviation(run):
    if run.plan.token == "b.put.k.1=applied" and not (run.repetition or run.mode.confirms):
        return {"overrun": "the run was too long"}
    return failure("check") if "b.put.k.1=applied" in run.plan.token else None


@scenario("check", **ACTORS, depth=2)
def a_failure_that_needs_both_of_its_deviations(run):
    return {"sleepers": {"a"}} | (failure("check") if len(run.faults) == 2 else {})


@scenario("", **ACTORS)
def an_actor_that_only_seems_to_hang(run):
    return None if run.mode.waits_for_actors else unconfirmed("hang")


@scenario("", **ACTORS)
@scenario("", **ACTORS, replay="default")
def a_program_that_needs_its_leases_to_expire(run):
    return {"has_leases": True} | ({} if run.mode.real_time_leases else failure("assertion"))


@scenario("assertion", **ACTORS)
def a_failure_with_leases_that_is_real(run):
    return {"has_leases": True} | failure("assertion")


@scenario("hang", **ACTORS)
def a_hang_with_leases(run):
    return {"has_leases": True} | unconfirmed("hang")


@scenario("", **ACTORS)
def a_failure_with_leases_that_happens_by_chance(run):
    return {"has_leases": True} | ({} if run.mode.confirms or run.plan.deviations else failure("assertion"))


@scenario("applied-twice", **ACTORS)
@scenario("applied-twice", **ACTORS, has_etcd=True)
@scenario("applied-twice", **ACTORS, replay="a.put.k.1=applied")
def a_write_that_is_applied_twice(run):
    return mistake("applied-twice", "2") if run.faults else {"data": {"k": ("1",)}}


@scenario("applied-twice!", **ACTORS)
def a_repeated_write_whose_second_run_has_no_data(run):
    return a_write_that_is_applied_twice(run) | ({"data": None} if run.mode.has_trace else {})


@scenario("applied-twice!", **ACTORS)
def a_repeated_write_without_harm(run):
    return mistake("applied-twice", "1") if run.faults else {"data": {"k": ("1",)}}


@scenario("applied-twice!", **ACTORS)
def a_repeated_write_of_a_timestamp(run):
    return mistake("applied-twice", f"2.{run.mode.has_trace}") if run.faults else {"data": {"k": ("1",)}}


@scenario("", **ACTORS)
def a_repeated_write_of_a_timestamp_that_a_check_accepts(run):
    return a_repeated_write_of_a_timestamp(run) | {"has_check": True}


@scenario("", **ACTORS)
def a_mistake_that_does_not_recur(run):
    return mistake("applied-twice", "1") if run.faults and not run.mode.has_trace else {"data": {"k": ("1",)}}


@scenario("lost-update", **ACTORS)
@scenario("lost-update!", services="", actors="abcde", faults="none", runs=2)
def a_lost_update(run):
    is_race = run.plan.deviations and not run.faults
    return mistake("lost-update", "1", victim="b") if is_race else {"data": {"k": ("2",)}}


@scenario("check", **ACTORS, has_etcd=True)
def a_failure_that_etcd_does_not_show(run):
    return None if run.mode.on_etcd else failure("check")


@scenario("check", **ACTORS, has_etcd=True)
def an_etcd_that_does_not_start(run):
    return refuse() if run.mode.on_etcd else failure("check")


@scenario("check", **ACTORS, has_etcd=True)
def a_test_with_its_own_server(run):
    return failure("check") | {"on_etcd": False}


@scenario("", **ACTORS)
def an_actor_with_a_timer(run):
    return {"timers": {"a": 0.1}} if run.faults else None


@scenario("check", **ACTORS)
def an_actor_with_a_timer_that_fails(run):
    return {"timers": {"a": 0.1}} | failure("check") if run.faults else None


@scenario("stops", **ACTORS)
@scenario("stops", **ACTORS, replay="default")
def an_actor_that_never_exits(run):
    return {"overrun": "the run was too long"}


@scenario("stops", **ACTORS)
def clients_that_always_time_out(run):
    return {"has_induced_timeout": True}


@scenario("", **ACTORS, time=2)
@scenario("", **ACTORS, time=2.5)
@scenario("stops", **ACTORS, time=0.5)
def actors_that_run_out_of_time(run):
    return None


@scenario("", **ACTORS)
def a_second_start_that_shows_nothing(run):
    return {"has_deviated": False} if run.faults else {"reference": None}


# -- replays


@scenario("", replay=TOKEN, has_only_services=True, workers=2)
def a_replay_that_fails_only_beside_its_control_run(run):
    return {"failure": Failure.of("bad-error-path", "a", "exits")} if run.concurrent_runs else None


@scenario("stops", remembered=TOKEN, time=2.5)
@scenario("missed-events", replay=TOKEN)
def a_missed_event(run):
    return (
        unconfirmed("missed-events") | {"is_unconfirmed": False}
        if run.faults and run.mode.deadline > 3
        else None
    )


@scenario("", **ACTORS, replay="a.put.k.1=applied")
def a_replay_that_misses_its_call_once(run):
    return {"has_deviated": bool(run.repetition)} if run.faults else None


def verdict_of(world):
    findings = [each.kind + "!" * each.is_warning for each in world.result.findings]
    signs = "".join(row.sign for row in world.result.rows()) if world.result.steady_states else ""
    return " ".join(filter(None, [*findings, world.error and "stops", signs]))


def transcript_of(world):
    result = world.result
    lines = [
        *world.log,
        *(row_line(row, 0) for row in (result.rows() if result.steady_states else ())),
        *(" ".join((each.title, "with", each.replay, *each.notes)) for each in result.findings),
        *unconfirmed_blocks(result),
        f"After {world.now} s: {world.error or last_line(result)}",
    ]
    return "\n".join(lines)


@cache
def transcripts():
    blocks = TRANSCRIPTS.read_text(encoding="utf-8").split("== ")[1:]
    return dict(block.strip().split("\n", 1) for block in blocks)


@pytest.mark.parametrize("name", SCENARIOS)
def test_a_scenario_has_its_verdict_and_its_runs(name):
    script, options, verdict = SCENARIOS[name]
    world = World(script, **options)
    assert verdict_of(world) == verdict
    assert transcript_of(world) == transcripts()[name]


if __name__ == "__main__":
    with TRANSCRIPTS.open("w", encoding="utf-8") as file:
        for title, (each, settings, _) in SCENARIOS.items():
            file.write(f"== {title}\n{transcript_of(World(each, **settings))}\n\n")
