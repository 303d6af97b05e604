"""A replay injects each fault at the same point as in the trace, however fast the program is."""

from contextlib import closing, suppress

import pytest

from rusd.explore import Finding
from rusd.explore.programs import remarks
from rusd.explore.runs.injection_points import InjectionPointTracker
from rusd.explore.schedules.schedule import Kind, Plan
from tests.explore.histories import move
from tests.explore.programs import EtcdError, get, watch
from tests.explore.simulated import connect, pause, run_test

pytestmark = pytest.mark.full

READ, RETRY = "a.after1.range.75d.1", "a.after1.range.75d.2"
FIRST = f"a.idle.1=break-watch,{READ}=lost"


def test_a_token_names_the_last_non_periodic_move_before_a_fault():
    injection_points, plan = (
        InjectionPointTracker((), [move("a.put.1").name.series]),
        Plan.from_token(f"{FIRST},a.after1.idle.1=outage"),
    )
    injection_points.note_move(move("a.idle.1", Kind.IDLE), "break-watch", 0)
    injection_points.note_move(move(READ), "lost", 0)
    injection_points.note_move(move("a.after1.put.1"), "", 0)
    injection_points.note_move(move("a.after1.idle.1", Kind.IDLE), "outage", 0)
    token = Plan(plan.deviations, injection_points=tuple(injection_points.found)).token
    assert token == f"{plan.token}:after:{READ}" == Plan.from_token(token).token


def replay(token, seconds, *, is_fragile=False):
    """Replay ``token`` on a service that reopens its watch and then reads.  It pauses before a retry."""

    def serve(address):
        with suppress(EtcdError):
            list(watch(address, "k"))
        with closing(connect(address.host, address.port)) as stream:
            stream.request("POST", "/v3/watch", '{"create_request": {"key": "aw=="}}')
            with stream.getresponse() as events:
                events.readline()
                with suppress(EtcdError):
                    get(address, "k")
                pause(seconds)
                with suppress(EtcdError):
                    get(address, "k")
                events.readline()
        assert not is_fragile, "the second watch broke"
        list(watch(address, "k"))

    return run_test(lambda etcd: etcd.explore(services=[serve]), replay=token)


@pytest.mark.parametrize(
    ("point", "seconds", "reads"), [(READ, 0, 1), (READ, 0.2, 1), (RETRY, 1.3, 2), (RETRY, 9, 2)]
)
def test_a_second_fault_lands_before_or_after_a_retry_as_in_the_trace(point, seconds, reads):
    with pytest.raises(Finding) as found:
        replay(f"{FIRST},a.after1.idle.1=break-watch:after:{point}", seconds, is_fragile=True)
    lines = found.value.lines
    last_fault = max(index for index, line in enumerate(lines) if line.fault)
    assert sum(line.text == "get k" for line in lines[:last_fault]) == reads


def test_a_replay_in_a_different_order_is_reported_and_retried():
    shown = []
    with remarks.redirected_to(shown.append):
        coverage = replay(f"{FIRST}:after:a.after1.put.75d.1", 0)
    assert coverage.runs == 3 and "a different order" in str(coverage) and "Trying again" in shown[0]
