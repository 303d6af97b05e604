"""While a member fails, the calls in flight have the outcomes that they have on etcd.

    scripts/test -m long tests/twins/test_outcomes.py

Each fault takes five minutes or more.  Run it on an idle machine, because the outcomes depend on timing.
"""

import sys
from fnmatch import fnmatchcase

import pytest

from tests.twins.outcomes import FAULTS, Tally, differing

RUNS, MAX_RUNS = 10, 30

KNOWN = {
    "A stop ends streams at once.  etcd closes their connections after 7 s.": (
        "SIGTERM of the leader: * at the leader, open",
        "SIGTERM of the follower: * at the follower, open",
        "SIGTERM of the leader: Renewal at the leader, repeated",
        "SIGTERM of the follower: Renewal at the follower, repeated",
    ),
    "An election fails all waiting reads, and each waits at most 7 s.  In etcd, a read that arrives behind "
    "another one begins only when that one has failed.": (
        "* of the leader: Get at the follower, before the election, waits",
        "partition of the leader: Get at the leader, * the election, waits",
        "partition of the follower: Get at the follower, * the election, waits",
    ),
    "TimeToLive is linearizable, so a leader that may be deposed doesn't answer it.": (
        "partition of the leader: TimeToLive at the leader, *",
        "* pause of the leader: TimeToLive at the leader, *",
    ),
    "etcd keeps the key of an abandoned Lock (LEFTOVER_KEY).": (
        "* pause of the leader: Lock at the follower, before the election, gives up",
    ),
    "A paused member gets a write together with its cancellation.  In etcd, either may win.  rusd applies "
    "the write, which is the harder case for a program.": (
        "short pause of the leader: * at the leader, *, gives up",
        "short pause of the follower: * at the follower, *, gives up",
    ),
    "Writes time out at a member that wakes after more than 5 s.  etcd serves some of them.": (
        "long pause of the leader: * at the leader, * the election, waits",
        "long pause of the follower: * at the follower, * the election, waits",
    ),
}
"""The reason for each difference that stays, and patterns for its faults and cells."""


def unexplained(fault, etcd, rusd):
    patterns = [pattern for each in KNOWN.values() for pattern in each]
    cells = differing(etcd, rusd)
    return [cell for cell in cells if not any(fnmatchcase(f"{fault}: {cell}", each) for each in patterns)]


@pytest.mark.long
@pytest.mark.parametrize("fault", FAULTS)
def test_the_calls_in_flight_have_etcds_outcomes(fault, tmp_path):
    etcd, rusd = Tally(), Tally()
    while etcd.runs < MAX_RUNS:
        etcd.add_runs(RUNS, fault, tmp_path / "etcd")
        rusd.add_runs(RUNS, fault, tmp_path / "rusd", [sys.executable, "-m", "rusd"])
        locks = [cell for cell in rusd.cells if cell.startswith("Lock")]
        assert not [cell for cell in locks if "gave up, applied" in rusd.usual(cell)], "their keys must go"
        if not (cells := unexplained(fault, etcd, rusd)):
            return
    pytest.fail("\n".join(f"{cell}:\n  etcd {etcd.cells[cell]}\n  rusd {rusd.cells[cell]}" for cell in cells))


def tally(**runs):
    result = Tally()
    for outcome, count in runs.items():
        for _ in range(count):
            result.add({("cell", outcome)})
    return result


@pytest.mark.parametrize(
    ("one", "other", "differs"),
    [
        (tally(ok=8, lost=2), tally(lost=10), True),
        (tally(ok=7, lost=3), tally(lost=10), False),
        (tally(ok=10), tally(ok=1, lost=7, refused=2), False),
        (tally(ok=10), tally(ok=1, lost=9), True),
    ],
)
def test_a_cell_differs_if_one_server_never_gives_the_others_usual_outcome(one, other, differs):
    assert differing(one, other) == differing(other, one) == ["cell"] * differs
