"""A call needs no more round trips between members than on etcd, unless a documented promise needs them."""

import pytest

from benchmarks.servers import Subject
from rusd.testing.process import this_rusd
from tests.round_trips import table
from tests.round_trips.measuring import GROWS, Cell, Counts, Setup, cells, measure
from tests.round_trips.promises import PROMISES
from tests.round_trips.worlds import in_memory, measure_processes
from tests.support.tools import etcd_binary

PINNED = table.read()
RUSD, ETCD = PINNED["rusd"], PINNED["etcd"]
MORE_THAN_ETCD = [cell for cell, count in RUSD.items() if count > ETCD.get(cell, GROWS)]

each_setup = pytest.mark.parametrize("setup", Setup, ids=lambda setup: setup.name.lower())


def is_quick(cell: Cell) -> bool:
    """Select all single calls.  Batches of 100 are slow, so select them only where most checks happen."""
    if cell.calls == 1:
        return True
    return cell.member == "follower" and (cell.setup is Setup.ENABLED or cell.kind == "Watch, in turn")


def leeway(cell: Cell) -> int:
    """Return by how much a count may differ from the pinned one.

    These calls read twice in a row.  Their second reads arrive just as a heartbeat round ends, so the order
    of tasks decides whether they all share the next round.
    """
    return int(cell.calls > 1 and cell.kind in ("LeaseTimeToLive", "Campaign"))


def highest(pinned: Counts) -> Counts:
    return {cell: count + leeway(cell) for cell, count in pinned.items()}


def assert_as_pinned(counts: Counts, pinned: Counts) -> None:
    changes = [
        f"{cell}: {table.show(count)} round trips, but the table has {table.show(pinned.get(cell))}"
        for cell, count in counts.items()
        if cell not in pinned or abs(count - pinned[cell]) > leeway(cell)
    ]
    assert counts
    assert not changes, "\n".join(changes)


@each_setup
async def test_calls_take_the_pinned_round_trips(setup, tmp_path, autojump_clock) -> None:
    async with in_memory(setup, tmp_path) as world:
        counts = await measure(world, setup, is_quick, tries=3, expected=highest(RUSD))
    assert_as_pinned(counts, RUSD)


@pytest.mark.long
@each_setup
async def test_the_other_cells_are_as_pinned_too(setup, tmp_path, autojump_clock) -> None:
    async with in_memory(setup, tmp_path) as world:
        counts = await measure(world, setup, lambda cell: not is_quick(cell), tries=3, expected=highest(RUSD))
    assert_as_pinned(counts, RUSD)


@pytest.mark.long
@pytest.mark.parametrize("server", table.SERVERS)
async def test_real_processes_take_the_pinned_round_trips(server, tmp_path) -> None:
    if server == "etcd":
        subject = Subject(server, (str(etcd_binary()),))
    else:
        subject = Subject(server, this_rusd().command, this_rusd().environment)
    counts = await measure_processes(subject, tmp_path, 5, highest(PINNED[server]))
    pinned = PINNED[server]
    # Many calls save a round trip if a busy server happens to read all of them at once.
    lucky = {cell for cell, count in counts.items() if cell.calls > 1 and count == pinned[cell] - 1}
    assert_as_pinned({cell: count for cell, count in counts.items() if cell not in lucky}, pinned)


def test_the_table_has_each_cell_for_both_servers() -> None:
    assert set(RUSD) == set(ETCD) == {cell for setup in Setup for _, cell in cells(setup)}
    assert table.render(PINNED) == table.PATH.read_text()


def test_rusd_needs_more_than_etcd_only_for_a_promise() -> None:
    assert [
        str(cell) for cell in MORE_THAN_ETCD if not any(promise.covers(cell) for promise in PROMISES)
    ] == []


def test_no_count_grows_with_the_number_of_calls_unless_it_does_on_etcd() -> None:
    assert [str(cell) for cell in MORE_THAN_ETCD if RUSD[cell] == GROWS] == []


@pytest.mark.parametrize("promise", PROMISES, ids=lambda promise: promise.kinds[0])
def test_a_promise_is_documented_and_each_of_its_rows_needs_more(promise) -> None:
    page = (table.PATH.parents[2] / "docs/reference/compatibility.md").read_text()
    section = page.partition("\n## Round trips\n")[2].partition("\n## ")[0]
    assert promise.words in " ".join(section.split())
    assert {cell.kind for cell in MORE_THAN_ETCD if promise.covers(cell)} == set(promise.kinds)
