"""Each fault in the test kit has the same effect on a client as its real cause has on etcd.

Each scene is played twice: on rusd with the kit's fault, and on the reference etcd with the real cause, the
fault's *twin*.  A row passes if the kit's transcript is one that etcd produces, apart from exactly the known
differences.  A fault that affects all calls gets each kind of call (:mod:`.calls`).  The other scenes use
etcd's Go client (:mod:`.scenes`).

    scripts/test -m long tests/twins
"""

import inspect

import pytest

from rusd.control.methods import METHODS
from rusd.control.outages import KINDS
from rusd.testing import Cluster, Etcd
from tests.twins.calls import requests
from tests.twins.differences import DIFFERENCES, mismatches
from tests.twins.table import EVERY_CALL, NOT_FAULTS, ROWS, WITHOUT_A_REAL_CAUSE

BY_NAME = {row.name: row for row in ROWS}
CHEAP = ["refused-calls", "restart", "hold", "compact", "break-watches-compacted", "expire-leases-revoked"]

TRIES = 15
"""The maximum number of times that etcd plays a row.  The kit plays it once.

Some causes have several outcomes.  For example, a timeout mentions the previous leader only in about half of
the tries.
"""


def compare(row, folder):
    kit, failures, always = row.play_on_the_kit(), [], None
    for attempt in range(TRIES):
        problems = mismatches(row.name, kit, row.play_on_etcd(folder / str(attempt)))
        if row in EVERY_CALL:  # these calls are independent, so each may match in a different try
            problems = always = {key: text for key, text in problems.items() if key in (always or problems)}
            failures.clear()
        if not problems:
            return
        failures.append("\n".join(problems.values()))
    pytest.fail(
        f"etcd did not produce the kit's transcript in {TRIES} tries:\n\n" + "\n\n".join(set(failures))
    )


@pytest.mark.full
@pytest.mark.parametrize("name", CHEAP)
def test_a_cheap_fault_matches_its_twin(name, tmp_path):
    compare(BY_NAME[name], tmp_path)


@pytest.mark.long
@pytest.mark.parametrize("name", BY_NAME)
def test_a_fault_is_like_its_twin(name, tmp_path):
    compare(BY_NAME[name], tmp_path)


def words_of(function):
    """Return the names and the constants in the code of a function, and of the helpers that it calls."""
    named = [function.__globals__.get(name) for name in inspect.unwrap(function).__code__.co_names]
    codes = [inspect.unwrap(each).__code__ for each in (function, *named) if inspect.isfunction(each)]
    return {word for code in codes for word in (*code.co_names, *code.co_consts)}


def test_each_method_of_the_kit_has_a_twin_or_a_reason():
    functions = [
        *inspect.getmembers(Etcd, inspect.isfunction),
        *inspect.getmembers(Cluster, inspect.isfunction),
    ]
    methods = {name for name, _ in functions if not name.startswith("_")}
    played = set().union(*(words_of(row.kit) for row in ROWS))
    assert methods - played - NOT_FAULTS - set(WITHOUT_A_REAL_CAUSE) == set(), "add these to table.py"
    assert NOT_FAULTS | set(WITHOUT_A_REAL_CAUSE) <= methods


def test_each_outage_and_each_fault_of_a_member_gets_each_method():
    assert {*KINDS, "pause", "cut", "kill"} <= set().union(*(words_of(row.kit) for row in EVERY_CALL))
    assert set(requests("", 0, "")) == set(METHODS), "add a request to calls.py"


def test_each_difference_names_rows_and_each_name_has_one_row():
    assert {name for difference in DIFFERENCES for name in difference.rows} <= set(BY_NAME)
    assert len(BY_NAME) == len(ROWS)


def test_only_the_listed_differences_pass():
    kit, etcd = {"applied": "all"}, {"applied": "some"}
    line = "applied: the kit gives 'all', and etcd 'some'"
    assert not mismatches("pause-abandoned", kit, etcd)
    assert list(mismatches("hold", kit, etcd).values()) == [f"not listed: {line}"]
    assert list(mismatches("pause-abandoned", etcd, etcd).values()) == [f"listed, but not seen: {line}"]
