"""Write the results as a Markdown page for readers, and as JSON for programs.

The page shows for each measure the median of each server, and the ratios to the first one.  The JSON
has the values of all alternations.
"""

import json
from collections.abc import Mapping, Sequence

from benchmarks.readings import Better, Ratio, Series, tables

NOTHING = "-"
_READING_HELP = """\
Each number is the median of all alternations. An alternation measures the servers, one directly after
the other. The ratio compares {1} with {0} in each alternation. The table shows the median of these ratios
and, in parentheses, their range. **A ratio of 1 or more means that {1} is as good or better.**"""


def page(
    title: str,
    facts: Mapping[str, str],
    subjects: Sequence[str],
    series: Sequence[Series],
    failures: Sequence[str] = (),
    picture: str = "",
) -> str:
    """Return the whole page, for one server or several.

    ``facts`` are about the run: date, machine, versions.  ``failures`` describes what could not be
    measured.  ``picture`` is the name of a plot in the same folder.
    """
    lines = [f"# {title}", "", "| | |", "|---|---|"]
    lines += [f"| {name} | {value} |" for name, value in facts.items()]
    if len(subjects) > 1:
        lines += ["", _READING_HELP.format(subjects[0], " or ".join(subjects[1:]))]
    if failures:
        lines += [
            "",
            "**These measurements failed** and are not included:",
            "",
            *(f"- {one}" for one in failures),
        ]
    if picture:
        lines += ["", f"![Calls per second, and CPU time per call]({picture})"]
    for table, members in tables(series).items():
        lines += ["", f"## {table}", "", *_table(subjects, [one for one in members if _shown(one)])]
    return "\n".join(lines) + "\n"


def as_json(facts: Mapping[str, str], subjects: Sequence[str], series: Sequence[Series]) -> str:
    """Return everything as one JSON document."""
    readings = [
        {
            "table": one.table,
            "row": one.row,
            "measure": one.measure,
            "unit": one.unit,
            "better": one.better.value,
            "values": one.values,
        }
        for one in series
    ]
    document = {"facts": dict(facts), "subjects": list(subjects), "readings": readings}
    return json.dumps(document, indent=1, ensure_ascii=False) + "\n"


def _shown(series: Series) -> bool:
    return series.better is not Better.NEITHER


def _table(subjects: Sequence[str], series: Sequence[Series]) -> list[str]:
    measures = list(dict.fromkeys(one.measure for one in series))
    rows = list(dict.fromkeys(one.row for one in series))
    found = {(one.row, one.measure): one for one in series}
    columns = [""]
    for measure in measures:
        columns += [f"{measure}, {subject}" if measure else subject for subject in subjects]
        columns += [f"ratio, {other}" if len(subjects) > 2 else "ratio" for other in subjects[1:]]
    lines = [_line(columns), _line(["---", *["--:"] * (len(columns) - 1)])]
    for row in rows:
        line = [row]
        for measure in measures:
            line += _cells(found.get((row, measure)), subjects)
        lines.append(_line(line))
    return lines


def _cells(series: Series | None, subjects: Sequence[str]) -> list[str]:
    if series is None:
        return [""] * (2 * len(subjects) - 1)
    values = [_number(series.median(subject), series.unit) for subject in subjects]
    ratios = [ratio_text(series.ratio(subjects[0], other)) for other in subjects[1:]]
    return [*values, *ratios]


def _line(cells: Sequence[str]) -> str:
    return f"| {' | '.join(cells)} |"


def _number(value: float | None, unit: str) -> str:
    if value is None:
        return NOTHING
    text = f"{value:,.0f}" if not unit and value == int(value) else significant(value)  # a count
    return f"{text}{unit}" if unit.startswith("/") else f"{text} {unit}".rstrip()


def significant(value: float) -> str:
    """Format a number with three digits.  From 100 on, it is a whole number with commas."""
    if abs(value) >= 100:
        return f"{value:,.0f}"
    if abs(value) >= 10:
        return f"{value:.1f}"
    return f"{value:.2f}"


def ratio_text(ratio: Ratio | None) -> str:
    """Format a ratio: the median in bold, then the lowest and the highest."""
    if ratio is None:
        return NOTHING
    if ratio.lowest == ratio.highest:
        return f"**{ratio.median:.2f}**"
    form = ".2f" if ratio.lowest < 10 else ".0f"
    return f"**{ratio.median:{form}}** ({ratio.lowest:{form}} to {ratio.highest:{form}})"
