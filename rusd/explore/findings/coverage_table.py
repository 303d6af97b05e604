"""The HTML report's coverage table, a matrix of fault variants and kinds of calls.  Sans-IO."""

from collections.abc import Collection, Iterator
from html import escape

from rusd.explore.fault_kinds import FORMS, OTHER_ERRORS
from rusd.explore.schedules.targets import Cell, Target, Targets

STYLE = """
table.cells { width: auto; table-layout: auto; font-size: .9em; }
table.cells th { width: auto; min-width: 4em; vertical-align: bottom; }
table.cells th code { opacity: 1; overflow-wrap: break-word; max-width: 18em; }
table.cells tbody th { border-bottom: 1px solid var(--line); white-space: nowrap; vertical-align: top; }
table.cells td { border-bottom: 1px solid var(--line); padding: .3em .6em; text-align: center; }
table.cells td.about { text-align: left; min-width: 24em; }
td.passed { background: #2f9e4433; }
td.failed { background: #c8372d55; }
td.warned, td.untried { background: #d98a1f44; }
"""

_SIGNS = {
    Cell.PASSED: ("✓", "passed"),
    Cell.FAILED: ("✗", "failed"),
    Cell.WARNED: ("!", "warning"),
    Cell.UNTRIED: ("?", "not tried yet, or no verdict"),
    Cell.NO_EFFECT: ("○", "no effect"),
    Cell.UNREACHABLE: ("…", "not combined"),
    Cell.INAPPLICABLE: ("-", "does not apply"),
}


def coverage_table(targets: Targets, faults: Collection[str]) -> str:
    """Render the coverage table for ``faults`` as HTML.  Return "" if no fault could hit any call."""
    if not targets.calls:
        return ""
    heads = "".join(
        f'<th scope="col">{call.actor}<code>{escape(text)}</code></th>'
        for call, text in targets.calls.items()
    )
    variants = [name for name, row in FORMS.items() if row.name in faults and name not in OTHER_ERRORS]
    rows = "\n".join(_row(targets, variant) for variant in variants)
    legend = " &ensp; ".join(f"<b>{sign}</b>&nbsp;{meaning}" for sign, meaning in _SIGNS.values())
    return (
        f'<h1>Where each fault was tried</h1><p class="about">{legend}</p>'
        '<div class="scroll"><table class="cells">'
        f"<thead><tr><th>fault</th>{heads}<th>why some cells are impossible</th></tr></thead>"
        f"<tbody>{rows}</tbody></table></div>"
    )


def _row(targets: Targets, variant: str) -> str:
    states = [targets[Target(variant, call)] for call in targets.calls]
    cells = "".join(
        f'<td class="{state.name.lower()}" title="{_SIGNS[state][1]}">{_SIGNS[state][0]}</td>'
        for state in states
    )
    reasons = escape(" ".join(_reasons(variant, states)))
    return f'<tr><th scope="row">{variant}</th>{cells}<td class="about">{reasons}</td></tr>'


def _reasons(variant: str, states: Collection[Cell]) -> Iterator[str]:
    row = FORMS[variant]
    if Cell.INAPPLICABLE in states:
        yield f"It applies only to {row.scope}."
    if Cell.NO_EFFECT in states:
        yield f"It had no effect, because {row.no_effect}."
    if Cell.UNREACHABLE in states:
        yield "Some calls occur only after another fault, which is not combined with this one."
