"""Shortened lists say that they are."""

import pytest

from rusd.base.words import first_few, last_lines


@pytest.mark.parametrize(("texts", "shown"), [("ab", ["a", "b"]), ("abcde", ["a", "b", "3 more"])])
def test_a_list_counts_the_items_that_it_omits(texts, shown):
    assert first_few(list(texts), 2) == shown


def test_only_a_shortened_list_of_lines_is_marked():
    assert last_lines([], 2) == []
    assert last_lines(["a", "b"], 2) == ["a", "b"]
    assert last_lines(["a", "b", "c"], 2) == ["… (earlier lines are left out)", "b", "c"]
