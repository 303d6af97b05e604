"""The Markdown page and the JSON document of a run."""

import json
import re
from pathlib import Path

import pytest

from benchmarks import summary
from benchmarks.readings import Better, Ratio, Series
from benchmarks.report import as_json, page, ratio_text, significant

FACTS = {"date": "2031-02-03 04:05 UTC", "etcd": "3.5.1"}
CALLS = Series(
    "Calls", "PUT 1x1", "calls", "/s", Better.HIGHER, {"etcd": [10_000.0] * 2, "rusd": [9_000.0, 11_000.0]}
)
P50 = Series("Calls", "PUT 1x1", "p50", "ms", Better.LOWER, {"etcd": [0.5], "rusd": [0.25]})
OTHER_ROW = Series("Calls", "GET 1x1", "calls", "/s", Better.HIGHER, {"etcd": [500.0], "rusd": [None]})
COST = Series("Calls", "PUT 1x1", "generator", "µs", Better.NEITHER, {"etcd": [3.0], "rusd": [3.0]})
SERIES = [CALLS, P50, OTHER_ROW, COST]


def rows(text: str) -> list[list[str]]:
    return [
        [cell.strip() for cell in line.split("|")[1:-1]] for line in text.splitlines() if line.startswith("|")
    ]


def test_a_table_has_both_medians_and_the_ratio_of_each_measure() -> None:
    table = rows(page("Benchmarks", FACTS, ["etcd", "rusd"], SERIES))[4:]
    assert table[0] == ["", "calls, etcd", "calls, rusd", "ratio", "p50, etcd", "p50, rusd", "ratio"]
    assert table[2] == [
        *("PUT 1x1", "10,000/s", "10,000/s", "**1.00** (0.90 to 1.10)"),
        *("0.50 ms", "0.25 ms", "**2.00**"),
    ]
    assert table[3] == ["GET 1x1", "500/s", "-", "-", "", "", ""]


def test_a_table_with_one_measure_does_not_name_it() -> None:
    only = Series("Memory", "idle", "", "MB", Better.LOWER, {"etcd": [20.0], "rusd": [40.0]})
    assert rows(page("Benchmarks", FACTS, ["etcd", "rusd"], [only]))[4:] == [
        ["", "etcd", "rusd", "ratio"],
        ["---", "--:", "--:", "--:"],
        ["idle", "20.0 MB", "40.0 MB", "**0.50**"],
    ]


def test_the_manual_has_each_row_of_the_summary() -> None:
    """A row that was not measured, for example because its name changed, is left out of the output."""
    manual = (Path(__file__).parents[2] / "docs" / "benchmarks.md").read_text()
    manual = re.sub(
        r"\n## (The soak|Generated loads)\n.*?(?=\n## )", "", manual, flags=re.DOTALL
    )  # own commands
    shown = re.findall(r"^\| (\S[^|]*) \|", manual, re.MULTILINE)
    assert shown == [row for table in summary.TABLES.values() for row in table]


def test_a_summary_compares_both_builds_with_etcd_in_its_own_rows() -> None:
    values = {"etcd": [200.0], "compiled": [400.0], "pure": [100.0]}
    puts = Series("Calls", "PUT 1x1, deadline and token", "calls", "/s", Better.HIGHER, values)
    head, _, row = rows(page("Benchmarks", FACTS, list(values), summary.select([puts, P50])))[4:]
    assert head == ["", "etcd", "compiled", "pure", "ratio, compiled", "ratio, pure"]
    assert row == ["Put, 1 client", "200/s", "400/s", "100/s", "**2.00**", "**0.50**"]


def test_a_number_without_a_unit_stands_alone() -> None:
    share = Series("Calls", "PUT", "enabled / disabled", "", Better.HIGHER, {"rusd": [0.95]})
    assert "| PUT | 0.95 |" in page("Benchmarks", FACTS, ["rusd"], [share])


def test_a_page_about_one_server_has_no_ratios() -> None:
    text = page("Benchmarks", FACTS, ["etcd"], SERIES)
    assert rows(text)[4:] == [
        ["", "calls, etcd", "p50, etcd"],
        ["---", "--:", "--:"],
        ["PUT 1x1", "10,000/s", "0.50 ms"],
        ["GET 1x1", "500/s", ""],
    ]
    assert "as good or better" not in text


def test_the_page_has_the_facts_the_failures_and_the_plot() -> None:
    text = page("Benchmarks", FACTS, ["etcd", "rusd"], SERIES, ["growth, rusd: it ended"], "results.svg")
    assert text.startswith("# Benchmarks\n")
    assert rows(text)[2:4] == [["date", "2031-02-03 04:05 UTC"], ["etcd", "3.5.1"]]
    assert "- growth, rusd: it ended" in text
    assert "](results.svg)" in text
    assert "failed" not in page("Benchmarks", FACTS, ["etcd", "rusd"], SERIES)


def test_the_json_has_every_reading() -> None:
    document = json.loads(as_json(FACTS, ["etcd", "rusd"], SERIES))
    assert document["facts"] == FACTS
    assert document["subjects"] == ["etcd", "rusd"]
    assert document["readings"][0] == {
        "table": "Calls",
        "row": "PUT 1x1",
        "measure": "calls",
        "unit": "/s",
        "better": "higher",
        "values": {"etcd": [10_000.0, 10_000.0], "rusd": [9_000.0, 11_000.0]},
    }
    assert [one["measure"] for one in document["readings"]] == ["calls", "p50", "calls", "generator"]


@pytest.mark.parametrize(
    ("value", "text"),
    [
        (0.0, "0.00"),
        (0.254, "0.25"),
        (9.99, "9.99"),
        (12.34, "12.3"),
        (123.4, "123"),
        (1_234_567.0, "1,234,567"),
    ],
)
def test_numbers_have_about_three_digits(value: float, text: str) -> None:
    assert significant(value) == text


def test_a_ratio_shows_its_spread_if_it_has_one() -> None:
    assert ratio_text(Ratio(1.0, 0.8, 1.25)) == "**1.00** (0.80 to 1.25)"
    assert ratio_text(Ratio(1.5, 1.5, 1.5)) == "**1.50**"
    assert ratio_text(None) == "-"
