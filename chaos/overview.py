"""The overview of a run, which fits every screen: requests, latency, members and faults over time.

All horizontal positions are percentages of the width, so the browser can scale the picture
without scaling the text.
"""

from __future__ import annotations

import math
from collections import Counter, defaultdict
from collections.abc import Iterable
from html import escape
from typing import NamedTuple

from .checkers.log import build
from .checkers.verdict import Violation
from .history import OK, Fault, History, Run
from .lives import lanes, reigns, states

BINS = 120
PANEL, TITLE, ROW, GAP, AXIS = 56, 18, 18, 10, 18
"""Heights in pixels: of a chart, its title, a row of faults or of a member, a gap, and the time axis."""
FASTEST, SLOWEST = 0.0005, 5.0
"""The range of the latency chart, in seconds."""


def overview(history: History, violations: Iterable[Violation], end: float) -> str:
    """Return the overview as an SVG picture.  ``end`` is the length of the run in seconds."""
    return _Overview(history, end).svg([one.at for one in violations if one.at is not None])


class _Answered(NamedTuple):
    invoked: float
    returned: float


class _Overview:
    def __init__(self, history: History, end: float) -> None:
        self._history = history
        self._end = end
        self._answered = [
            _Answered(one.invoked, one.returned)
            for one in history.operations
            if one.outcome == OK and one.returned is not None
        ]
        self._parts: list[str] = []
        self._y = AXIS

    def svg(self, alarms: list[float]) -> str:
        faults = self._history.of(Fault)
        self._faults(faults)
        if any(run.application for run in self._history.of(Run)):
            self._throughput("changes", list(build(self._history).seen.values()))
        else:
            self._throughput("answered requests", [one.returned for one in self._answered])
            self._latency()
        self._members()
        bands = "".join(self._rect((one.begun, one.ended), AXIS, self._y - AXIS, "band") for one in faults)
        marks = "".join(
            f'<line class="alarm" x1="{x}%" x2="{x}%" y1="{AXIS}" y2="{self._y}"/>'
            for x in sorted({self._x(at) for at in alarms})
        )
        return (
            f'<svg class="overview" xmlns="http://www.w3.org/2000/svg" width="100%" height="{self._y + 4}">'
            f"{self._axis()}{bands}{marks}{''.join(self._parts)}</svg>"
        )

    def _faults(self, faults: list[Fault]) -> None:
        """Add a row for faults, and more if some of them overlap."""
        for row in lanes(faults):
            for fault, following in zip(row, [*row[1:], None], strict=True):
                title = f"{fault.name}, {fault.begun:.1f} s to {fault.ended:.1f} s: {fault.detail}"
                self._parts.append(self._rect((fault.begun, fault.ended), self._y, ROW - 4, "fault", title))
                room = (self._end if following is None else following.begun) - fault.begun
                if room / self._end > len(fault.name) * 0.009:  # at 1,000 pixels; small screens show no names
                    self._text(fault.begun, self._y + 11, fault.name, "name")
            self._y += ROW
        self._y += GAP

    def _throughput(self, what: str, times: Iterable[float]) -> None:
        """Show how many events there were per second.  ``times`` are those of the events."""
        counts = Counter(map(self._bin, times))
        seconds = self._end / BINS
        most = max(counts.values(), default=0)
        self._title(f"{what} per second (highest: {most / seconds:.0f})")
        for number, count in sorted(counts.items()):
            height = PANEL * count / most
            title = f"{count / seconds:.0f} per second at {number * seconds:.0f} s"
            self._bar(number, self._y + PANEL - height, height, "requests", title)
        self._y += PANEL + GAP

    def _latency(self) -> None:
        times: defaultdict[int, list[float]] = defaultdict(list)
        for one in self._answered:
            times[self._bin(one.returned)].append(one.returned - one.invoked)
        self._title("latency, from the median to the slowest 1 %")
        units = []
        for limit, name in ((0.001, "1 ms"), (0.01, "10 ms"), (0.1, "100 ms"), (1.0, "1 s")):
            y = self._y + PANEL - self._height(limit)
            self._parts.append(f'<line class="grid" x1="0" x2="100%" y1="{y:.1f}" y2="{y:.1f}"/>')
            units.append(f'<text class="unit" x="100%" y="{y + 4:.1f}">{name}</text>')
        for number, found in sorted(times.items()):
            found.sort()
            median, slow = found[len(found) // 2], found[int(len(found) * 0.99)]
            low, high = self._height(median), self._height(slow)
            title = f"median {1000 * median:.1f} ms, 99 % within {1000 * slow:.1f} ms"
            self._bar(number, self._y + PANEL - high, max(2.0, high - low), "latency", title)
        self._parts += units  # in front of the bars
        self._y += PANEL + GAP

    def _members(self) -> None:
        leading = reigns(self._history)
        for member, spans in states(self._history, self._end).items():
            for span in [*spans, *leading.get(member, ())]:
                title = f"n{member}: {span.state} {span.detail}".strip()
                self._parts.append(self._rect((span.begin, span.end), self._y, ROW - 4, span.state, title))
            self._text(0, self._y + 11, f"n{member}", "member")
            self._y += ROW

    # -- drawing ------------------------------------------------------------------------

    def _title(self, text: str) -> None:
        """Add the title of a chart."""
        self._text(0, self._y + 12, text, "title")
        self._y += TITLE

    def _axis(self) -> str:
        step = next(one for one in (1, 2, 5, 10, 30, 60, 120, 300, 600, 3600, 86400) if self._end / one <= 12)
        parts = []
        for second in range(0, int(self._end) + 1, step):
            x = self._x(second)
            parts.append(f'<line class="grid" x1="{x}%" x2="{x}%" y1="{AXIS}" y2="{self._y}"/>')
            odd = ' class="odd"' if second // step % 2 else ""
            if x < 97:
                parts.append(f'<text{odd} x="{x}%" y="12">{second} s</text>')
        return "".join(parts)

    def _bar(self, number: int, y: float, height: float, look: str, title: str) -> None:
        span = number * self._end / BINS, (number + 0.85) * self._end / BINS
        self._parts.append(self._rect(span, y, height, look, title))

    def _rect(self, span: tuple[float, float], y: float, height: float, look: str, title: str = "") -> str:
        begin, end = span
        width = max(0.15, round(100 * (end - begin) / self._end, 2))
        shape = (
            f'<rect x="{self._x(begin)}%" y="{y:.1f}" width="{width}%" height="{height:.1f}" class="{look}"'
        )
        return f"{shape}><title>{escape(title)}</title></rect>" if title else f"{shape}/>"

    def _text(self, at: float, y: float, text: str, look: str) -> None:
        self._parts.append(f'<text class="{look}" x="{self._x(at)}%" dx="3" y="{y}">{escape(text)}</text>')

    def _x(self, at: float) -> float:
        return round(100 * at / self._end, 2)

    def _bin(self, at: float) -> int:
        return min(BINS - 1, int(at / self._end * BINS))

    def _height(self, seconds: float) -> float:
        """Return the height of a latency in the chart, which is logarithmic."""
        share = math.log(max(seconds, FASTEST) / FASTEST) / math.log(SLOWEST / FASTEST)
        return PANEL * min(1.0, share)
