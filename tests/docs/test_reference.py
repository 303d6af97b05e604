"""The Python reference calls everything else internal, so it must leave out no public member."""

import re

import pytest

from scripts import reference


@pytest.mark.parametrize(
    ("owner", "member"),
    [
        ("rusd.testing.Member", "clear_faults"),  # its docstring is inherited
        ("rusd.Server", "client_urls"),
        ("rusd.Server", "member_id"),  # no docstring
    ],
)
def test_a_member_is_listed_under_its_class(owner, member):
    module, _, name = owner.rpartition(".")
    section = reference.PAGE.read_text().partition(f"## `{module}`\n")[2].partition("\n#")[0]
    entry = section.partition(f"- [`{name}`]")[2].partition("\n- ")[0]
    assert re.search(rf"`{member}\b", entry)
