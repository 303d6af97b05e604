"""A run overview that fits on any screen: requests, latency, members and faults over time."""

import math
from collections import Counter, defaultdict
from collections.abc import Iterable

from ..checkers.log import build
from ..checkers.verdict import Violation
from ..history import OK, History
from .drawing import ROW, Drawing, picture
from .shown import Shown, requests_of

BINS = 120
PANEL, GAP = 56, 10
"""The height of a chart and of the gap below it, in pixels."""
FASTEST, SLOWEST = 0.0005, 5.0
"""The range of the latency chart, in seconds."""
WIDEST = 4000


def overview(history: History, violations: Iterable[Violation], end: float) -> str:
    """Return the overview as HTML.  ``end`` is the time at its right edge."""
    drawing = Drawing(history, end, WIDEST)
    drawing.faults()
    names: list[tuple[float, str]] = []
    drawing.y += GAP
    answered = [one for one in requests_of(history) if one.record.outcome == OK and not one.is_stream]
    if answered:
        _throughput(drawing, "answered requests", [one.ended for one in answered])
        names += _latency(drawing, answered)
    else:  # TLS hides an application's calls, but not their effects
        _throughput(drawing, "changes", build(history).seen.values())
    top = drawing.y
    names += [(top + ROW * row, drawing.name_of(member)) for row, member in enumerate(drawing.members())]
    return picture(names, drawing.svg(one.at for one in violations if one.at is not None), "overview")


def _throughput(drawing: Drawing, what: str, times: Iterable[float]) -> None:
    """Draw a chart of events per second, given the events' timestamps."""
    counts = Counter(_bin(drawing, at) for at in times)
    seconds = drawing.seconds / BINS
    highest = max(counts.values(), default=0)
    _title(drawing, f"{what} per second (highest: {highest / seconds:.0f})")
    for number, count in sorted(counts.items()):
        height = PANEL * count / highest
        title = f"{count / seconds:.0f} per second at {drawing.begin + number * seconds:.0f} s"
        drawing.box(_span(drawing, number), drawing.y + PANEL - height, height, "requests", title)
    drawing.y += PANEL + GAP


def _latency(drawing: Drawing, answered: Iterable[Shown]) -> list[tuple[float, str]]:
    """Draw the latency chart.  Return the y position and label of each horizontal grid line."""
    times: defaultdict[int, list[float]] = defaultdict(list)
    for one in answered:
        times[_bin(drawing, one.ended)].append(one.ended - one.record.invoked)
    _title(drawing, "latency, from the median to the slowest 1 %")
    bottom = drawing.y + PANEL
    units: list[tuple[float, str]] = []
    for limit, name in ((0.001, "1 ms"), (0.01, "10 ms"), (0.1, "100 ms"), (1.0, "1 s")):
        y = bottom - _height(limit)
        drawing.parts.append(f'<line class="grid" x1="0" x2="100%" y1="{y:.1f}" y2="{y:.1f}"/>')
        units.append((round(y - ROW / 2), name))
    for number, found in sorted(times.items()):
        found.sort()
        median, slow = found[len(found) // 2], found[int(len(found) * 0.99)]
        low, high = _height(median), _height(slow)
        title = f"median {1000 * median:.1f} ms, 99 % within {1000 * slow:.1f} ms"
        drawing.box(_span(drawing, number), bottom - high, max(2.0, high - low), "latency", title)
    drawing.y += PANEL + GAP
    return units[::-1]


def _title(drawing: Drawing, text: str) -> None:
    drawing.parts.append(f'<text class="title" x="3" y="{drawing.y + 12}">{text}</text>')
    drawing.y += ROW


def _bin(drawing: Drawing, at: float) -> int:
    return min(BINS - 1, int((at - drawing.begin) / drawing.seconds * BINS))


def _span(drawing: Drawing, number: int) -> tuple[float, float]:
    begin = drawing.begin + number * drawing.seconds / BINS
    return begin, begin + 0.85 * drawing.seconds / BINS


def _height(seconds: float) -> float:
    """Convert a latency to a height on the chart's logarithmic scale."""
    share = math.log(max(seconds, FASTEST) / FASTEST) / math.log(SLOWEST / FASTEST)
    return PANEL * min(1.0, share)
