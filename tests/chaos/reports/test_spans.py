"""When members ran and led, and which faults were near."""

from chaos.history import PAUSED, RUNNING, STOPPED, Fault, History, Life, Status
from chaos.reports.spans import Span, circumstances, leader_spans, pack_rows, states


def test_states_last_until_the_next_one() -> None:
    records = [Life(1, 0.5, RUNNING), Life(1, 2.0, PAUSED), Life(1, 2.0, STOPPED)]
    assert states(History(records), 5.0) == {1: [Span(0.5, 2.0, RUNNING), Span(2.0, 5.0, STOPPED)]}


def test_a_member_without_other_records_counts_as_running() -> None:
    assert states(History([Status(0, 1.0, -1, 1, 1, 1)]), 5.0) == {0: [Span(0.0, 5.0, RUNNING)]}


def test_leadership_ends_with_the_term_or_with_the_last_status() -> None:
    said = [(1.0, 0, 2), (1.5, 0, 2), (2.0, 0, 3), (9.0, 0, 3), (9.5, 1, 4)]
    found = leader_spans(History([Status(0, at, leader, term, 1, 1) for at, leader, term in said]))
    assert [(span.begin, span.end, span.detail) for span in found[0]] == [
        (1.0, 1.5, "term 2"),
        (2.0, 2.0, "term 3"),
        (9.0, 9.0, "term 3"),
    ]


def test_overlapping_faults_are_in_different_rows() -> None:
    first, second, third = Fault("a", 0, 3), Fault("b", 2, 4), Fault("c", 3, 5)
    assert pack_rows([third, second, first]) == [[first, third], [second]]


def test_the_circumstances_are_the_active_faults_or_the_last_one() -> None:
    faults = [Fault("kill", 1.0, 2.0, "n0"), Fault("pause", 1.5, 4.0, "n1")]
    assert circumstances(0.5, faults) == "before the first fault"
    assert circumstances(1.7, faults) == "during kill (n0) and pause (n1)"
    assert circumstances(4.5, faults) == "0.5 s after the end of pause (n1)"
