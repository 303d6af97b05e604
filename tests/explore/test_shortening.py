"""A shortened list says that there is more."""

import pytest

from rusd.explore.options import output_lines
from rusd.explore.programs.functions import Ending
from rusd.explore.shortening import first_few


@pytest.mark.parametrize(("texts", "shown"), [("ab", ["a", "b"]), ("abcde", ["a", "b", "3 more"])])
def test_a_list_counts_the_items_that_it_omits(texts, shown):
    assert first_few(list(texts), 2) == shown


@pytest.mark.parametrize(("lines", "shown"), [("xy", "xy"), ("wxy", "…xy")])
def test_the_end_of_an_output_shows_that_it_is_not_the_beginning(lines, shown):
    assert output_lines("a", list(lines), max_lines=2) == [f"a  | {line}" for line in shown]


@pytest.mark.parametrize(("lines", "last"), [(21, "x"), (22, "…")])
def test_a_long_exception_ends_with_an_ellipsis(lines, last):
    assert Ending.of_error(ValueError("x\n" * lines)).details[-1] == last
