"""A shortened list says that there is more."""

import pytest

from rusd.explore.options import output_lines
from rusd.explore.programs.functions import Ending


@pytest.mark.parametrize(
    ("lines", "shown"), [("xy", "xy"), ("wxy", ["… (earlier lines are left out)", "x", "y"])]
)
def test_the_end_of_an_output_shows_that_it_is_not_the_beginning(lines, shown):
    assert output_lines("a", list(lines), max_lines=2) == [f"a  | {line}" for line in shown]


@pytest.mark.parametrize(("lines", "last"), [(21, "x"), (22, "…")])
def test_a_long_exception_ends_with_an_ellipsis(lines, last):
    assert Ending.of_error(ValueError("x\n" * lines)).details[-1] == last
