"""Shortened lists say that they are."""

from rusd.base.words import last_lines


def test_only_a_shortened_list_of_lines_is_marked():
    assert last_lines([], 2) == []
    assert last_lines(["a", "b"], 2) == ["a", "b"]
    assert last_lines(["a", "b", "c"], 2) == ["… (earlier lines are left out)", "b", "c"]
