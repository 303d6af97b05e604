"""The HTML page that shows a run: what broke, when, after which fault, and everything around it.

The page is a single file without external resources and scripts.  The pictures are SVG with
tooltips.  All text from outside (keys, values, errors, names) is escaped.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable
from html import escape

from .checkers.judge import Verdict
from .checkers.verdict import Violation
from .history import FAILED, OK, UNKNOWN, Fault, History, Operation
from .lives import circumstances
from .overview import overview
from .timeline import end_of, timeline

SHOWN_VIOLATIONS = 200
UNFOLDED_VIOLATIONS = 3
SHOWN_OPERATIONS_EACH = 5

_STYLE = """
:root { color-scheme: light; }
body { font: 15px/1.5 system-ui, sans-serif; margin: 0 auto; padding: 1em 1.5em; color: #222; }
h1 { font-size: 1.5em; margin: 0; } h2 { font-size: 1.15em; margin: 2em 0 .5em; }
h1 b { color: white; border-radius: .25em; padding: .05em .4em; margin-right: .3em; }
.PASS b { background: #2a7d2e; } .FAIL b { background: #b3261e; }
.meaning { font-size: 1.1em; margin: .4em 0; } summary { cursor: pointer; }
.about { color: #555; margin: .3em 0 1.2em; overflow-wrap: anywhere; }
code, pre { background: #f4f4f4; padding: .1em .3em; overflow-wrap: anywhere; white-space: pre-wrap; }
ol.violations { padding: 0; list-style: none; }
ol.violations li { border-left: 4px solid #b3261e; padding: .1em 0 .1em .8em; margin: 1em 0; }
ol.violations p { margin: .2em 0; overflow-wrap: anywhere; }
ol.violations small { color: #555; }
.scroll { overflow-x: auto; }
table { border-collapse: collapse; }
td, th { padding: .2em 1em .2em 0; text-align: left; vertical-align: top; }
th { border-bottom: 1px solid #bbb; white-space: nowrap; }
.legend { display: flex; flex-wrap: wrap; gap: .2em 1.2em; padding: 0; margin: .5em 0; list-style: none; }
.legend { font-size: .87em; }
.legend svg { vertical-align: -2px; margin-right: .35em; }
.timeline { overflow-x: auto; border: 1px solid #ddd; display: flex; max-height: 85vh; }
.timeline svg { flex: none; }
.names { position: sticky; left: 0; background: #fffffff0; border-right: 1px solid #ddd; }
svg text { font: 11px system-ui, sans-serif; fill: #333; }
svg text.title, svg text.member, svg text.unit { paint-order: stroke; stroke: white; stroke-width: 3px; }
svg text.title { font-weight: 600; } svg text.unit { text-anchor: end; fill: #777; }
svg text.light { fill: white; }
.ok { fill: #8fb7d8; } .failed { fill: #bdbdbd; } .unknown { fill: #8e5bb5; } .wrong { fill: #b3261e; }
.requests { fill: #8fb7d8; } .latency { fill: #4c7ba6; }
.fault { fill: #f2b263; } .band { fill: #f2b263; opacity: .22; }
.running { fill: #d5e0d5; } .leader { fill: #3d7a4e; } .paused { fill: #c9a227; } .stopped { fill: #4a4a4a; }
.grid { stroke: #e6e6e6; } .alarm { stroke: #b3261e; stroke-width: 1.5; }
.wrong { scroll-margin: 40vh 40vw; } .wrong:target { stroke: black; stroke-width: 3; }
@media (max-width: 700px) {
  body { padding: .7em; font-size: 14px; } h1 { font-size: 1.2em; }
  .overview .name, .overview .odd { display: none; }
}
"""
_LEGEND = {
    "ok": "answered request",
    "failed": "failed request",
    "unknown": "unknown whether executed",
    "wrong": "violation",
    "fault": "fault",
    "running": "member runs",
    "leader": "leader",
    "paused": "paused",
    "stopped": "not running",
}
_MEANINGS = {
    "linearizability": "An answer was outdated or wrong: a single server could not have given it.",
    "agreement": "Members reported different changes for the same revision.",
    "completeness": "A revision is missing.",
    "watch": "A watcher missed events, or got wrong ones.",
    "lease": "A lease or its keys did not end when they should have.",
    "lock": "A lock did not keep other clients out.",
    "totals": "A counter, a list or the sum of the accounts was wrong.",
    "access": "A request was executed or refused against the rights of its user.",
    "certificate": "A member with a wrong certificate was accepted.",
    "hash": "Members have different data.",
    "election": "Members named different leaders for the same term.",
}
"""What a violation of a rule means.  The violations of other rules explain themselves."""


def render(history: History, verdict: Verdict, command: str = "", *, recording: str = "") -> str:
    """Return the page.  ``command`` repeats the run.  ``recording`` is the file that plays it."""
    word = "PASS" if verdict.passed else "FAIL"
    end = max((one.ended for one in history.of(Fault)), default=0.0)
    end = max(end, *(end_of(one) for one in history.operations), 1.0)
    headline = escape(_headline(history, verdict)).replace(" s,", "&nbsp;s,")
    parts = [
        '<!doctype html>\n<html lang="en"><head><meta charset="utf-8">',
        '<meta name="viewport" content="width=device-width, initial-scale=1">',
        f"<title>chaos: {word}</title><style>{_STYLE}</style></head><body>",
        f'<h1 class="{word}"><b>{word}</b>{headline}</h1>',
        _explanation(verdict),
        f'<p class="about">{escape(verdict.line())}</p>',
        f'<p><a href="{escape(recording)}">Play this run like a film</a></p>' if recording else "",
        overview(history, verdict.violations, end),
        _legend(),
        _violations(history, verdict),
        _troubles(verdict),
        "<h2>All requests</h2>",
        timeline(history, verdict, end),
        _workloads(history),
        _faults(history),
        f"<h2>Repeat this run</h2><pre>{escape(command)}</pre>" if command else "",
        "</body></html>\n",
    ]
    return "\n".join(part for part in parts if part)


def _headline(history: History, verdict: Verdict) -> str:
    """Return in one sentence what broke first, when, and after which fault."""
    if verdict.passed:
        return f"No violation in {verdict.outcomes.total()} requests"
    first = min(verdict.violations, key=_time)
    if first.at is None:
        return f"Problem with {first.rule}"
    return f"Problem with {first.rule} at {first.at:.1f} s, {circumstances(first.at, history.of(Fault))}"


def _time(one: Violation) -> float:
    return float("inf") if one.at is None else one.at


def _explanation(verdict: Verdict) -> str:
    """Return the first violation in plain words, and a note if the run was meant to fail."""
    sentences = []
    if not verdict.passed:
        sentences.append(_MEANINGS.get(min(verdict.violations, key=_time).rule, ""))
    if verdict.run is not None and verdict.run.stale_reads:
        sentences.append("With --stale-reads, a proxy in front of n0 returns outdated values on purpose.")
    return "".join(f'<p class="meaning">{sentence}</p>' for sentence in sentences if sentence)


def _legend() -> str:
    entries = "".join(
        f'<li><svg width="12" height="12"><rect class="{name}" width="12" height="12"/></svg>{text}</li>'
        for name, text in _LEGEND.items()
    )
    return f'<ul class="legend">{entries}</ul>'


# -- texts and tables --------------------------------------------------------------


def _violations(history: History, verdict: Verdict) -> str:
    if verdict.passed:
        return ""
    operations = {one.id: one for one in history.operations}
    faults = history.of(Fault)
    violations = sorted(verdict.violations, key=_time)
    items = [_violation(one, operations, faults) for one in violations[:SHOWN_VIOLATIONS]]
    if len(violations) > len(items):
        items.append(f"<li>and {len(violations) - len(items)} more</li>")
    text = f'<h2>Violations</h2><ol class="violations">{"".join(items[:UNFOLDED_VIOLATIONS])}</ol>'
    if folded := "".join(items[UNFOLDED_VIOLATIONS:]):
        summary = f"<summary>Show {len(violations) - UNFOLDED_VIOLATIONS} more</summary>"
        text += f'<details>{summary}<ol class="violations">{folded}</ol></details>'
    return text


def _violation(one: Violation, operations: dict[int, Operation], faults: list[Fault]) -> str:
    when = "" if one.at is None else f" at {one.at:.3f} s, {circumstances(one.at, faults)}"
    links = "".join(
        f'<p><a href="#op{number}">operation {number}</a> <small>{_about(operations[number])}</small></p>'
        for number in one.operations[:SHOWN_OPERATIONS_EACH]
        if number in operations
    )
    return f"<li><p><b>{escape(one.rule)}</b>{escape(when)}</p><p>{escape(one.text)}</p>{links}</li>\n"


def _about(one: Operation) -> str:
    until = "no answer" if one.returned is None else f"{one.returned:.3f} s"
    return f"{escape(one.workload)}, client {one.process} at n{one.member}, {one.invoked:.3f} s to {until}"


def _troubles(verdict: Verdict) -> str:
    if not verdict.troubles:
        return ""
    return "<h2>Noticed</h2>" + "".join(f"<pre>{escape(text)}</pre>" for text in verdict.troubles)


def _workloads(history: History) -> str:
    counts: defaultdict[str, Counter[str]] = defaultdict(Counter)
    times: defaultdict[str, list[float]] = defaultdict(list)
    for one in history.operations:
        counts[one.workload][one.outcome] += 1
        if one.outcome == OK and one.returned is not None:
            times[one.workload].append(one.returned - one.invoked)
    rows = [
        (name, *(str(count[outcome]) for outcome in (OK, FAILED, UNKNOWN)), *_quantiles(times[name]))
        for name, count in sorted(counts.items())
    ]
    heads = ("workload", "ok", "failed", "unknown", "median", "99 %", "longest")
    return "<h2>Workloads</h2>" + _table(heads, rows) if rows else ""


def _quantiles(times: list[float]) -> tuple[str, str, str]:
    if not times:
        return "", "", ""
    times = sorted(times)
    last = len(times) - 1
    picked = (times[last // 2], times[int(last * 0.99)], times[last])
    return tuple(f"{1000 * one:.1f} ms" for one in picked)  # type: ignore[return-value]


def _faults(history: History) -> str:
    faults = sorted(history.of(Fault), key=lambda one: one.begun)
    rows = [(f"{one.begun:.1f} s", f"{one.ended:.1f} s", one.name, one.detail) for one in faults]
    return "<h2>Faults</h2>" + _table(("from", "to", "fault", "what"), rows) if rows else ""


def _table(heads: Iterable[str], rows: Iterable[Iterable[str]]) -> str:
    head = "".join(f"<th>{escape(text)}</th>" for text in heads)
    body = "".join("<tr>" + "".join(f"<td>{escape(text)}</td>" for text in row) + "</tr>\n" for row in rows)
    return f'<div class="scroll"><table><tr>{head}</tr>\n{body}</table></div>'
