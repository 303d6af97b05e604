"""A replay puts each fault where the story has it, however fast the program is."""

from contextlib import closing, suppress
from http.client import HTTPConnection

import pytest

from rusd.explore import Finding, run_test
from rusd.explore.programs import remarks
from rusd.explore.runs.places import FaultPlaces
from rusd.explore.schedules.schedule import Kind, Move, Plan
from tests.explore.programs import EtcdError, get, watch
from tests.explore.test_control import pause

READ, RETRY = "a.after1.range.75d.1", "a.after1.range.75d.2"
FIRST = f"a.idle.1=break-watch,{READ}=lost"


def test_a_token_names_the_last_move_before_a_fault_that_does_not_come_by_the_clock():
    places, plan = FaultPlaces((), ["a.put"]), Plan.from_token(f"{FIRST},a.after1.idle.1=outage")
    places.note_move(Move("a.idle.1", "a", Kind.IDLE), "break-watch")
    places.note_move(Move(READ, "a"), "lost")
    places.note_move(Move("a.after1.put.1", "a"), "")
    places.note_move(Move("a.after1.idle.1", "a", Kind.IDLE), "outage")
    token = Plan(plan.departures, places=tuple(places.found)).token
    assert token == f"{plan.token}:after:{READ}" == Plan.from_token(token).token


def replay(token, seconds, *, is_fragile=False):
    """Replay for a service that watches again first, and then reads.  It pauses before a retry."""

    def serve(address):
        with suppress(EtcdError):
            list(watch(address, "k"))
        with closing(HTTPConnection(address.host, address.port)) as stream:
            stream.request("POST", "/v3/watch", '{"create_request": {"key": "aw=="}}')
            with stream.getresponse() as events:
                events.readline()
                with suppress(EtcdError):
                    get(address, "k")
                pause(seconds)
                with suppress(EtcdError):
                    get(address, "k")
                events.readline()
        assert not is_fragile, "the second watch has broken"
        list(watch(address, "k"))

    return run_test(lambda etcd: etcd.explore(services=[serve], patience=0.3), replay=token, remember=False)


@pytest.mark.full
@pytest.mark.parametrize(("place", "seconds", "reads"), [(READ, 0, 1), (READ, 0.2, 1), (RETRY, 1.3, 2)])
def test_a_second_fault_comes_before_or_after_a_retry_as_in_the_story(place, seconds, reads):
    with pytest.raises(Finding) as found:
        replay(f"{FIRST},a.after1.idle.1=break-watch:after:{place}", seconds, is_fragile=True)
    lines = found.value.lines
    last_fault = max(index for index, line in enumerate(lines) if line.fault)
    assert sum(line.text == "get k" for line in lines[:last_fault]) == reads


@pytest.mark.full
def test_a_replay_in_another_order_says_so_and_tries_again():
    heard = []
    with remarks.told_to(heard.append):
        coverage = replay(f"{FIRST}:after:a.after1.put.75d.1", 0)
    assert coverage.runs == 3 and "another order" in str(coverage) and "Trying again" in heard[0]
