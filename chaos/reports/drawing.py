"""The shared parts of the report's charts: a time axis, and rows for faults and members.

All horizontal positions are percentages of the width, so the browser can scale a chart without scaling its
text.  A label is shown only at widths where it fits (see :data:`STYLE`).
"""

import math
from collections.abc import Iterable, Sequence
from html import escape

from ..history import History
from .spans import leader_spans, pack_rows, states

ROW, AXIS = 18, 18
"""Heights in pixels."""
CHARACTER_WIDTH = 6.6
"""The typical width of a character in pixels."""
MAX_TICKS = 800
MAX_ALARMS = 200

_WIDTHS = [round(200 * 1.2**step) for step in range(44)]
_STEPS = (86400, 21600, 3600, 600, 300, 60, 30, 10, 5, 1, 0.5, 0.1, 0.05)
"""The possible intervals between axis ticks, in seconds.  Each is a multiple of the next."""

STYLE = "".join(
    f"@container (width < {width}px) {{ .from{step} {{ display: none; }} }}"
    f"@container (width >= {width}px) {{ .below{step} {{ display: none; }} }}"
    for step, width in enumerate(_WIDTHS)
)
"""The CSS rules that show or hide labels depending on the width of the chart.

For example, the class ``from3`` is visible only if the chart is at least ``_WIDTHS[3]`` pixels wide, and
``below3`` only if it is narrower.
"""


class Drawing:
    """An SVG chart with a horizontal time axis, built row by row from the top.

    ``end`` is the time at the right edge.  ``widest`` is the greatest width, in pixels, at which the chart is
    displayed.
    """

    def __init__(self, history: History, end: float, widest: int) -> None:
        self.begin = history.edges.begun
        self.end = end
        self.seconds = end - self.begin
        self.y = AXIS
        self.parts: list[str] = []
        self.name_of = history.member_names()
        self._history = history
        self._widest = widest

    def svg(self, alarms: Iterable[float]) -> str:
        """Return the chart as SVG, with a band for each fault and a line at each time in ``alarms``."""
        height = self.y - AXIS
        bands = [self._rect((one.begun, one.ended), AXIS, height, "band") for one in self._history.faults]
        positions = sorted({self._x(at) for at in alarms if self.begin <= at <= self.end})[:MAX_ALARMS]
        lines = [self._line(x, "alarm later") for x in positions[1:]]
        top = self._line(positions[0], "alarm") if positions else ""
        return (
            f'<svg xmlns="http://www.w3.org/2000/svg" width="100%" height="{self.y + 4}">'
            f"{self._axis()}{''.join([*bands, *lines, *self.parts])}{top}</svg>"
        )

    def faults(self) -> int:
        """Add a row for faults, or several if faults overlap.  Return the number of rows."""
        rows = pack_rows(self._history.faults)
        for row in rows:
            for fault, following in zip(row, [*row[1:], None], strict=True):
                title = f"{fault.name}, {fault.begun:.1f} s to {fault.ended:.1f} s: {fault.detail}"
                self.bar((fault.begun, fault.ended), "fault", title)
                until = self.end if following is None else following.begun
                texts = [f"{fault.name}: {fault.detail}", fault.name, f"#{fault.number}"]
                self.label((fault.begun, until), texts if fault.number else texts[:2])
            self.y += ROW
        return len(rows)

    def members(self) -> list[int]:
        """Add a row for each member, and return their indexes."""
        leading = leader_spans(self._history)
        member_spans = states(self._history, self.end)
        for member, spans in member_spans.items():
            for span in [*spans, *leading.get(member, ())]:
                title = f"{self.name_of(member)}: {span.state} {span.detail}"
                self.bar((span.begin, span.end), span.state, title.strip())
                if span.state == "leader":
                    self.label((span.begin, span.end), [f"leader, {span.detail}", "leader"], "light")
            self.y += ROW
        return list(member_spans)

    def bar(self, span: tuple[float, float], css_class: str, title: str, anchor: str = "") -> None:
        """Add a bar to the current row."""
        self.parts.append(self._rect(span, self.y + 1, ROW - 4, css_class, title, anchor=anchor))

    def box(self, span: tuple[float, float], y: float, height: float, css_class: str, title: str) -> None:
        """Add a rectangle."""
        self.parts.append(self._rect(span, y, height, css_class, title))

    def label(self, span: tuple[float, float], texts: Sequence[str], css_class: str = "") -> None:
        """Label ``span`` in the current row with the first of ``texts`` that fits."""
        begin, end = max(span[0], self.begin), span[1]
        below = len(_WIDTHS)
        for text in texts:
            step = self._fits(len(text) * CHARACTER_WIDTH + 5, end - begin)
            if step is not None and step < below:
                classes = f"{css_class} from{step} below{below}".strip()
                position = f'x="{self._x(begin)}%" dx="3" y="{self.y + 12}"'
                self.parts.append(f'<text class="{classes}" {position}>{escape(text)}</text>')
                below = step

    def _fits(self, pixels: float, seconds: float) -> int | None:
        """Find the narrowest chart in which a period of ``seconds`` is at least ``pixels`` wide.

        Returns an index into ``_WIDTHS``, or None if the chart never gets wide enough.
        """
        needed = pixels * self.seconds / seconds if seconds > 0 else math.inf
        if needed > self._widest:
            return None
        return next((step for step, width in enumerate(_WIDTHS) if width >= needed), None)

    def _axis(self) -> str:
        ticks: dict[float, str] = {}
        for seconds in (step for step in _STEPS if self.seconds / step <= MAX_TICKS):
            for number in range(math.ceil(self.begin / seconds), int(self.end / seconds) + 1):
                at = round(number * seconds, 2)
                text, x = f"{at:g} s", self._x(at)
                pixels = len(text) * CHARACTER_WIDTH
                # The label needs room before the next tick and before the right edge.
                steps = self._fits(max(pixels + 12, 48), seconds), self._fits(pixels, self.end - at)
                if at not in ticks and steps[0] is not None and steps[1] is not None:
                    ticks[at] = (
                        f'<g class="from{max(steps[0], steps[1])}">{self._line(x, "grid")}'
                        f'<text x="{x}%" y="12">{text}</text></g>'
                    )
        return "".join(ticks.values())

    def _line(self, x: float, css_class: str) -> str:
        return f'<line class="{css_class}" x1="{x}%" x2="{x}%" y1="{AXIS - 3}" y2="{self.y}"/>'

    def _rect(
        self,
        span: tuple[float, float],
        y: float,
        height: float,
        css_class: str,
        title: str = "",
        *,
        anchor: str = "",
    ) -> str:
        begin, end = span
        width = max(0.0001, round(100 * (end - begin) / self.seconds, 4))
        shape = (
            f'<rect x="{self._x(begin)}%" y="{y:.1f}" width="{width}%" height="{height:.1f}"'
            f' class="{css_class}"'
        )
        if anchor:
            shape += f' id="{anchor}"'
        return f"{shape}><title>{escape(title)}</title></rect>" if title else f"{shape}/>"

    def _x(self, at: float) -> float:
        return round(100 * (at - self.begin) / self.seconds, 4)


def picture(names: Iterable[tuple[float, str]], svg: str, css_class: str) -> str:
    """Return HTML that shows the chart ``svg`` next to a column of row labels.

    ``names`` holds the labels as (y position, text) pairs.  They stay in place when the chart scrolls.
    """
    texts, y = [], 0.0
    for top, name in names:
        texts.append(f'<div style="margin-top:{top - y:g}px">{escape(name)}</div>')
        y = top + ROW
    return (
        f'<div class="picture {css_class}"><div class="names">{"".join(texts)}</div>'
        f'<div class="window"><div class="rows">{svg}</div></div></div>'
    )
