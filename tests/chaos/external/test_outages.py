"""Which outages prove that a fault had an effect."""

import pytest

from chaos.external.outages import Outages
from chaos.history import STALL, Fault, Recorder


@pytest.fixture
def recorder() -> Recorder:
    return Recorder(lambda: 20.0)


@pytest.fixture
def outages(recorder) -> Outages:
    return Outages(recorder, lambda member: f"n{member}", draws_members=True)


def test_one_error_is_not_an_outage_unless_the_process_restarted(outages) -> None:
    outages.begin(1, 0, 19.8)
    outages.end(1)
    assert (outages.prove_effect(19.0), outages.describe(19.0)) == (
        False,
        "no outage and no leader change",
    )
    outages.note_restart(1)
    assert (outages.prove_effect(19.0), outages.describe(19.0)) == (True, "n1 did not answer for 0.2 s")


def test_an_older_outage_is_not_the_effect_of_a_fault(outages) -> None:
    outages.confirm(outages.begin(1, 0, 5.0))
    assert outages.prove_effect(5.0)
    assert not outages.prove_effect(10.0)


@pytest.mark.parametrize("by_timeout", [False, True])
def test_timeouts_during_a_stall_are_reported_but_prove_nothing(outages, recorder, by_timeout) -> None:
    recorder.add(Fault(STALL, 15.0, 19.0))
    outages.confirm(outages.begin(1, 0, 15.0), by_timeout=by_timeout)
    assert outages.prove_effect(15.0) != by_timeout
    assert ("may have been down for 5.0 s" in outages.describe(15.0)) == by_timeout
