"""Turns a run's history into the lines of its trace.  Sans-IO."""

from __future__ import annotations

import json
import re
from collections import defaultdict
from collections.abc import Iterator, Mapping

import attrs

from rusd.base.printable import printable
from rusd.control.calls import show
from rusd.control.describing import describe_outcome, describe_request
from rusd.control.methods import QUEUEING, RENEWAL
from rusd.explore.fault_kinds import CallEffect, traits_of
from rusd.explore.findings.trace import Line
from rusd.explore.history import Call, End, Event, History, Incident, Printed, Record, Wait
from rusd.explore.rules.mistakes import Mistake, find_mistakes
from rusd.explore.rules.races import jobs_done_twice
from rusd.explore.rules.retries import is_hopeless
from rusd.explore.rules.steady_states import SteadyState

_OUTPUT_CHARACTERS = 300
_VALUE_CHARACTERS = 48
_SHOWN_KEYS = 4
_LONG_ID = 1 << 32
_WORD = re.compile(r"[^\s,;]+(… \(\d+ bytes\))?")
_SIZE = re.compile(r"… \(\d+ bytes\)")


def narrate(history: History, steady_states: Mapping[str, SteadyState] = {}) -> list[Line]:
    """Return a run's trace.  Random lease ids are replaced by L1, L2 and so on, even inside keys."""
    hints = defaultdict(list)
    for mistake in find_mistakes(history, steady_states):
        hints[mistake.index].append(mistake)
    for index, race in jobs_done_twice(history, steady_states):
        hints[index].append(
            Mistake(race.kind, race.actor, race.headline, (), index, history.records[index].at)
        )
    leases = _lease_names(history)
    ids = re.compile("|".join(sorted(leases, key=len, reverse=True)) or "(?!)")

    def clean(text: str) -> str:
        return printable(ids.sub(lambda found: leases[found[0]], text.expandtabs(4)))

    lines = []
    for index, record in enumerate(history.records):
        hint = "; ".join(mistake.text for mistake in hints[index])
        rule, advice = (hints[index][-1].rule, hints[index][-1].advice) if hint else ("", None)
        for line in _lines(record, history):
            text, outcome = clean(line.text), clean(line.outcome)
            if not line.is_output:
                text, outcome = _with_short_values(text), _with_short_values(outcome)
            fault = traits_of(line.fault).name
            lines.append(
                attrs.evolve(
                    line, text=text, outcome=outcome, fault=fault, hint=clean(hint), rule=rule, advice=advice
                )
            )
    return lines


def _lines(record: Record, history: History) -> Iterator[Line]:
    name = record.actor
    match record:
        case Call() if record.call != RENEWAL or not record.is_background or _has_failed(record):
            yield Line(
                name,
                describe_request(record.entry, values=True),
                _outcome(record),
                record.fault,
                record.source,
            )
        case Event():
            entry = record.entry
            yield Line(name, describe_request(entry, values=True), describe_outcome(entry), record.fault)
        case Incident():
            yield Line(name, record.text + _deletions(record), fault=record.fault)
        case Printed():
            yield from (Line(name, text[:_OUTPUT_CHARACTERS], is_output=True) for text in record.lines)
        case Wait():
            keys = ", ".join(dict.fromkeys(map(str, record.awaited)))
            what = "polls" if record.is_polling else f"waits for a change to {keys}" if keys else "waits"
            yield Line(name, f"{what}, and nothing happens", source=record.source)
        case End():
            is_after_fault = any(fault.at <= record.at for fault in history.faults)
            if text := _ending(record, is_after_fault):
                yield Line(name, text)


def _has_failed(renewal: Call) -> bool:
    return renewal.entry.error is not None or is_hopeless(renewal)


def _outcome(record: Call) -> str:
    entry = record.entry
    outcome = describe_outcome(entry, values=True)
    if record.is_late:
        outcome = f"arrives only now: {outcome.partition(', but told')[0]}"
    elif traits_of(record.fault).call_effect is CallEffect.LATE:
        outcome += ", but the request is still in flight"
    elif record.call in QUEUEING and not entry.is_done:
        outcome = "waits for its turn"
    return outcome.replace("but told", f"but {record.actor} was told")


def _deletions(incident: Incident) -> str:
    deleted = [show(change.key) for change in incident.changes if change.is_deletion]
    more = f" and {len(deleted) - _SHOWN_KEYS} more" if deleted[_SHOWN_KEYS:] else ""
    return f", which deletes {', '.join(deleted[:_SHOWN_KEYS])}{more}" if deleted else ""


def _ending(end: End, is_after_fault: bool) -> str:
    texts = {
        "returned": "exits",
        "killed": "",
        "asserted": "fails an assertion",
        "failed": f"gives up: {end.summary}" if is_after_fault else "fails",
    }
    text = f"crashes: {end.bug}" if end.how == "failed" and end.bug and is_after_fault else texts[end.how]
    return ", and ".join(filter(None, (text, "is restarted" if end.is_restarted else "")))


def _lease_names(history: History) -> dict[str, str]:
    """Map each long lease id, in decimal and hexadecimal spellings, to a short name such as L1."""
    leases: dict[int, str] = {}
    for record in history.of(Call):
        is_grant = record.call == "Lease/LeaseGrant" and record.entry.applied
        granted = [record.entry.response.ID] if is_grant else []
        for lease in (*record.call.access.leases, *granted, *(change.lease for change in record.changes)):
            if lease >= _LONG_ID:
                leases.setdefault(lease, f"L{len(leases) + 1}")
    return {format(lease, form): name for lease, name in leases.items() for form in ("x", "016x", "X", "d")}


def _with_short_values(text: str) -> str:
    """Truncate each long value after " = ".  A value is a word, a quoted string or a JSON object."""
    done, rest = "", text
    while " = " in rest:
        before, _, rest = rest.partition(" = ")
        try:
            end = json.JSONDecoder().raw_decode(rest)[1] if rest.startswith(('"', "{")) else 0
        except (ValueError, RecursionError):
            end = 0
        size = _SIZE.search(rest) if rest.startswith("{") and not end else _SIZE.match(rest, end)
        word = _WORD.match(rest)
        end = size.end() if size else end or (word.end() if word else 0)
        value, rest = rest[:end], rest[end:]
        done += (
            f"{before} = {value if len(value) <= _VALUE_CHARACTERS else value[: _VALUE_CHARACTERS - 8] + '…'}"
        )
    return done + rest
