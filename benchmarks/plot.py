"""Plot the calls per second, and the server's CPU time per call.

All axes start at 0.  A bar is the median of all alternations, and its error bar extends from the lowest to
the highest value.
"""

import re
from collections.abc import Mapping, Sequence
from itertools import cycle
from pathlib import Path
from typing import Any

from benchmarks.calls import CPU, RATE, REAL_CLIENTS
from benchmarks.readings import Series
from benchmarks.report import significant
from benchmarks.servers import BenchmarkError

# Distinct for colour-blind readers (palette of Okabe and Ito).
COLOURS = ("#999999", "#0072b2", "#d55e00", "#009e73", "#cc79a7", "#e69f00")
OPERATIONS = ("PUT", "GET", "TXN compare-and-swap", "DELETE", "cluster: PUT", "cluster: GET")
MEASURES = {RATE: "calls per second (more is better)", CPU: "µs of server CPU per call (less is better)"}
WIDTH_INCHES = 8.5
BAR_INCHES = 0.14
PANEL_INCHES = 0.55
_ROW = re.compile(r"(?P<operation>.+?) (?P<clients>\d+x\d+)(?P<how>.*)")


def require() -> Any:
    """Return ``matplotlib.pyplot``, or raise :class:`BenchmarkError` if it is not installed.

    This is called before the measurements, so that a long run isn't wasted.
    """
    try:
        import matplotlib as mpl

        mpl.use("Agg")
        from matplotlib import pyplot
    except ImportError as error:
        raise BenchmarkError(f"--plot needs matplotlib: pip install matplotlib ({error})") from error
    return pyplot


def draw(path: Path, facts: Mapping[str, str], subjects: Sequence[str], series: Sequence[Series]) -> None:
    """Write the plot to ``path``, whose suffix selects the format.  ``facts`` are about the run."""
    pyplot = require()
    panels = select(series)
    if not panels:
        raise BenchmarkError(f"there is nothing to plot; only {', '.join(OPERATIONS)} can be plotted")
    heights = [PANEL_INCHES + len(subjects) * BAR_INCHES * len(rows) for rows in panels.values()]
    figure, axes = pyplot.subplots(
        len(panels),
        len(MEASURES),
        squeeze=False,
        dpi=150,
        sharey="row",
        figsize=(WIDTH_INCHES, sum(heights) + 1),
        gridspec_kw={"height_ratios": heights},
        layout="constrained",
    )
    for (operation, rows), line in zip(panels.items(), axes, strict=True):
        for (measure, explanation), axis in zip(MEASURES.items(), line, strict=True):
            _panel(axis, {clients: found[measure] for clients, found in rows.items()}, subjects)
            axis.set_title(f"{operation}: {explanation}", fontsize=7, loc="left")
    axes[0][1].legend(fontsize=7, loc="lower right")
    versions = "; ".join(f"{subject}: {facts[subject]}" for subject in subjects)
    lines = (versions, f"{facts['processor']}, {facts['date']}", facts.get("command", ""))
    figure.suptitle("\n".join(filter(None, lines)), fontsize=8)
    figure.savefig(path)
    pyplot.close(figure)


def select(series: Sequence[Series]) -> dict[str, dict[str, dict[str, Series]]]:
    """Return the series to plot, by operation, clients and measure.

    If calls were measured with a deadline and a token, only these are plotted, because real clients send
    both.
    """
    found: dict[str, dict[str, dict[str, Series]]] = {}
    for one in series:
        row = _ROW.fullmatch(one.row)
        if row and row["operation"] in OPERATIONS and one.measure in MEASURES:
            clients = row["clients"] + row["how"].removesuffix(REAL_CLIENTS)
            measures = found.setdefault(row["operation"], {}).setdefault(clients, {})
            if one.measure not in measures or one.row.endswith(REAL_CLIENTS):
                measures[one.measure] = one
    return found


def _in_words(row: str) -> str:
    """Return the label for a row such as "64x1 through the leader"."""
    shape, _, how = row.partition(" ")
    clients, _, calls = shape.partition("x")
    who = "1 client" if clients == "1" else f"{clients} clients"
    return "\n".join(filter(None, (who, "" if calls == "1" else f"{calls} calls each", how)))


def _panel(axis: Any, rows: Mapping[str, Series], subjects: Sequence[str]) -> None:
    height = 0.8 / len(subjects)
    for number, (subject, colour) in enumerate(zip(subjects, cycle(COLOURS))):
        for position, series in enumerate(rows.values()):
            values = [value for value in series.values.get(subject, ()) if value is not None]
            if not values:
                continue
            middle = position + (number - (len(subjects) - 1) / 2) * height
            median = series.median(subject) or 0
            label = subject if position == 0 else None
            axis.barh(middle, median, height=height, color=colour, label=label)
            axis.hlines(middle, min(values), max(values), color="black", linewidth=0.8)
            axis.text(max(values), middle, f" {significant(median)}", fontsize=6, va="center")
    axis.set_yticks(range(len(rows)), list(map(_in_words, rows)), fontsize=7)
    axis.margins(x=0.12)  # room for the numbers
    axis.set_ylim(len(rows) - 0.5, -0.5)
    axis.set_xlim(left=0)
    axis.tick_params(axis="x", labelsize=7)
    axis.grid(axis="x", linewidth=0.3)
    axis.set_axisbelow(True)
