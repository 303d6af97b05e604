"""Searches that run out of time, and fixed ports, which make that likely."""

from functools import partial

import pytest
import trio

from rusd.explore.envtest.plan import KubeFault
from rusd.explore.findings.summary import describe_result, last_line
from tests.explore.envtest.simulated import Suite, checks, creates, gets_ready, ready, search_suite, signs


async def idles(cluster, seconds=45):
    await cluster.create("pods/a")
    await trio.sleep(seconds)


@pytest.mark.parametrize(
    "bottleneck", [{"jobs": 1}, {"jobs": 4, "fixed_ports": (8080,)}], ids=["job", "port"]
)
async def test_each_row_gets_a_run_before_any_gets_its_second(bottleneck, autojump_clock):
    suite = Suite(ready, {"TestReady": gets_ready}, fixed_ports=bottleneck.get("fixed_ports", ()))
    await search_suite(suite, jobs=bottleneck["jobs"])
    faults = [plan.fault for plan, _ in suite.runs if plan.fault]
    assert sorted(faults[:5]) == ["conflict", "lag", "lag", "relist", "timeout.lost"]
    assert {KubeFault.APPLIED, KubeFault.ECHO} <= {*faults[5:]}


async def test_untried_rows_are_listed_with_the_command_that_tries_them(autojump_clock):
    result = await search_suite(Suite(ready, {"TestReady": gets_ready}), seconds=1.5)
    assert describe_result(result, has_table=False).splitlines() == [
        "Time ran out before these faults were fully tried:",
        "  the cache of Apps lags",
        "  the cache of Secrets lags",
        "  a watch must list again",
        "  a write times out",
        "Continue with:  explore --faults lag,relist,timeout",
        "",
        (
            "Not finished, with 4 of 5 faults still to try. No bug so far: 1 of 5 faults judged, in 3 runs; "
            "the time ended the search"
        ),
    ]


async def test_a_partly_passed_row_counts_as_a_verdict_but_is_not_marked_as_passed(autojump_clock):
    result = await search_suite(Suite(ready, {"TestReady": gets_ready}), faults=["timeout"], seconds=0.8)
    [row] = result.rows()
    assert (row.sign, result.has_judged_no_fault) == ("-", False)
    assert row.text.endswith("; 1 write passed")


async def test_a_row_that_covers_only_some_tests_is_not_finished(autojump_clock):
    suite = Suite(ready, {"TestIdle": idles, "TestReady": gets_ready})
    result = await search_suite(suite, faults=["conflict"], seconds=10)
    assert signs(result) == {"✓"}
    assert "  an update has a conflict, in 1 of 2 tests" in result.how_to_continue()
    assert last_line(result).startswith("Not finished")


@pytest.mark.parametrize(("ports", "focus"), [((8080,), ["TestReady"]), ((), ())])
async def test_a_fixed_port_gives_even_a_shorter_suite_an_early_round(ports, focus, autojump_clock):
    suite = Suite(ready, {"TestIdle": partial(idles, seconds=25), "TestReady": gets_ready}, fixed_ports=ports)
    await search_suite(suite, faults=["conflict"], seconds=1)
    assert next(focus for plan, focus in suite.runs if plan.fault) == focus


async def test_a_finished_search_leaves_nothing_out(autojump_clock):
    result = await search_suite(Suite(ready, {"TestReady": gets_ready}), faults=["conflict"], seconds=60)
    assert describe_result(result, has_table=False).startswith("Nothing was found: 1 of 1 fault judged")


@pytest.mark.parametrize(("port", "is_for_metrics"), [(8080, True), (9443, False)])
async def test_the_metrics_port_is_reported_with_the_line_that_disables_it(
    port, is_for_metrics, capsys, autojump_clock
):
    async def gets_status(cluster):
        await creates(cluster)
        await checks(cluster)

    result = await search_suite(Suite(ready, {"TestReady": gets_status}, fixed_ports=(port,)), seconds=1)
    start, line = capsys.readouterr().out, 'Metrics: metricsserver.Options{BindAddress: "0"},'
    assert f"fixed port {port}" in start
    assert (line in start) == (line in "".join(result.how_to_continue())) == is_for_metrics
