"""The lines that say who is waiting for a paused member."""

from collections import Counter

import pytest

from rusd.control.entries import Entry
from rusd.control.faults import Faults
from rusd.control.pauses import PausedCalls
from rusd.environment import RealClock

FULL = "the server, which is paused, has no room to record more calls, so others may be waiting too"


def lines_for(calls, **options):
    paused = PausedCalls("", Faults(RealClock()).timeline, Counter, **options)
    paused.begin()
    for _ in range(calls):
        paused.add(Entry("call", peer="127.0.0.1:1", is_done=False), lambda: None)
    return list(paused.describe(()))


@pytest.mark.parametrize(("calls", "notices"), [(9, []), (10, [FULL])])
def test_a_member_says_when_it_can_record_no_more_calls(calls, notices):
    assert lines_for(calls, max_calls=10)[1:] == notices


def test_a_connection_with_many_calls_is_named_only_once():
    asked = []
    (line,) = lines_for(100, program_of=lambda peer: asked.append(peer) or "worker[7]")
    assert line.startswith("worker[7] is waiting")
    assert asked == ["127.0.0.1:1"]
