"""The history's checks that raise exceptions, for callers that drive nodes themselves."""

import pytest

from rusd.teaching.learn.history import History, SafetyViolation
from tests.raft.builders import entries, make_leader


def test_two_leaders_in_one_term_are_a_violation() -> None:
    history = History()
    history.observe(make_leader(me=1))
    with pytest.raises(SafetyViolation, match="1 and 2 both lead term"):
        history.observe(make_leader(me=2))


def test_an_applied_entry_is_durable_and_the_same_everywhere() -> None:
    history, ours, theirs = History(), entries(1), entries(2)
    history.applied(1, ours[0], 0, ours)
    with pytest.raises(SafetyViolation, match="which its disk does not have"):
        history.applied(2, ours[0], 0, theirs)
    with pytest.raises(SafetyViolation, match="was applied, 3 applies"):
        history.applied(3, theirs[0], 0, theirs)
