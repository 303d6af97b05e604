"""Turns a run's history into the lines of its trace.  Sans-IO."""

import re
from collections import defaultdict
from collections.abc import Hashable, Iterator, Mapping

import attrs

from rusd.base.printable import printable
from rusd.base.words import cut
from rusd.control.calls import show
from rusd.control.describing import Style, describe_outcome, describe_request
from rusd.control.methods import QUEUEING, RENEWAL
from rusd.control.values import show_value
from rusd.explore.fault_kinds import CallEffect, traits_of
from rusd.explore.findings.trace import Line
from rusd.explore.history import Call, End, Event, FaultBegan, History, Incident, Printed, Record, Wait
from rusd.explore.rules.mistakes import Mistake, find_mistakes
from rusd.explore.rules.races import jobs_done_twice
from rusd.explore.rules.retries import is_hopeless
from rusd.explore.rules.steady_states import SteadyState
from rusd.explore.schedules.keys import describe, generalize, label

_OUTPUT_CHARACTERS = 300
_VALUE_CHARACTERS = 48
_SHOWN_KEYS = 4
_LONG_ID = 1 << 32


def narrate(history: History, steady_states: Mapping[str, SteadyState] = {}) -> list[Line]:
    """Return a run's trace.  Random lease ids are replaced by L1, L2 and so on, even inside keys."""
    hints = defaultdict(list)
    for mistake in find_mistakes(history, steady_states):
        hints[mistake.index].append(mistake)
    for index, race in jobs_done_twice(history, steady_states):
        hints[index].append(
            Mistake(race.kind, race.actor, race.headline, (), index, history.records[index].at)
        )
    wording, lines, retries = _Wording(history), [], _retries_in_long_outage(history)
    for index, record in enumerate(history.records):
        if index in retries:
            continue
        hint = wording.clean("; ".join(mistake.text for mistake in hints[index]))
        rule, advice = (hints[index][-1].rule, hints[index][-1].advice) if hint else ("", None)
        lines += [attrs.evolve(line, hint=hint, rule=rule, advice=advice) for line in wording.lines(record)]
    return lines


def resumed_calls(history: History) -> list[Line]:
    """Return a line for each kind of call that a service made successfully after the last fault."""
    if not history.faults:
        return []
    last = history.faults[-1]
    later = history.records[history.records.index(last) :]
    # A fault may take effect later than it begins, for example at the next renewal.
    hits = (each.at for each in later if isinstance(each, Call) and each.fault and not each.is_answered)
    ends = (each.at for each in later if isinstance(each, Incident) and (each.ends_cut or not each.actor))
    ended = max([next(hits, last.at), *ends])
    firsts: dict[Hashable, Call] = {}
    for call in (each for each in later if isinstance(each, Call) and each.actor in history.services):
        if call.at >= ended and call.is_answered and not is_hopeless(call):
            firsts.setdefault((call.actor, generalize(describe(call.call))), call)
    return [
        Line(each.actor, printable(describe(each.call)), f"after {each.at - ended:.1f} s")
        for each in firsts.values()
    ]


class LiveTrace:
    """The trace of a run in progress.  It leaves out the programs' output, and steps that only repeat."""

    def __init__(self, history: History) -> None:
        self._history = history
        self._read = 0
        self._shown: set[Hashable] = set()  # since the last fault or incident

    def new_rows(self) -> Iterator[str]:
        """Yield the rows for the records since the previous call, each with its time."""
        records = self._history.records
        if self._read == len(records):
            return
        wording = _Wording(self._history)
        new, self._read = records[self._read :], len(records)
        for record in (each for each in new if not isinstance(each, Printed)):
            if isinstance(record, FaultBegan | Incident):
                self._shown.clear()
            for line in wording.lines(record):
                shape = line.actor, generalize(line.text), generalize(line.outcome)
                if shape not in self._shown:
                    self._shown.add(shape)
                    outcome, fault = (
                        line.outcome and f"  → {line.outcome}",
                        line.fault and f"  [{line.fault}]",
                    )
                    yield f"{record.at - records[0].at:6.1f} s  {line.actor:1}  {line.text}{outcome}{fault}"


class _Wording:
    """Words the records of a history, with short values and short names for its leases."""

    def __init__(self, history: History) -> None:
        self._history = history
        self._leases = _lease_names(history)
        spellings = "|".join(sorted(self._leases, key=len, reverse=True)) or "(?!)"
        self._ids = re.compile(rf"(?<!\d)(?:{spellings})(?!\d)")  # not as a part of a longer number

    def clean(self, text: str) -> str:
        return printable(self._ids.sub(lambda found: self._leases[found[0]], text.expandtabs(4)))

    def lines(self, record: Record) -> Iterator[Line]:
        for line in _lines(record, self._history, Style(show_value=self._short_value, client=record.actor)):
            text, outcome = self.clean(line.text), self.clean(line.outcome)
            yield attrs.evolve(line, text=text, outcome=outcome, fault=traits_of(line.fault).name)

    def _short_value(self, value: bytes) -> str:
        return cut(self.clean(show_value(value)), _VALUE_CHARACTERS)


def _retries_in_long_outage(history: History) -> set[int]:
    """Return the positions of the failed retries in a long outage.  There can be thousands."""
    if not history.long_outage:
        return set()
    first: dict[object, int] = {}
    failed = ((i, each) for i, each in enumerate(history.records) if isinstance(each, Call) and each.obstacle)
    return {i for i, each in failed if first.setdefault((each.actor, label(each.call)), i) != i}


def _lines(record: Record, history: History, style: Style) -> Iterator[Line]:
    name = record.actor
    match record:
        case Call() if record.call != RENEWAL or not record.is_background or _has_failed(record):
            yield _exchange(record, style, record.source)
        case Event():
            yield _exchange(record, style)
        case Incident():
            before = f" before {describe_request(record.before, style=style)}" if record.before else ""
            text = record.text + before + _deletions(record)
            yield Line(name, text, fault=record.fault, is_landmark=history.cut is not None)
        case Printed():
            yield from (Line(name, cut(text, _OUTPUT_CHARACTERS), is_output=True) for text in record.lines)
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


def _exchange(record: Call | Event, style: Style, source: str = "") -> Line:
    shown, shape = (
        (describe_request(record.entry, style=each), _outcome(record, each))
        for each in (style, attrs.evolve(style, show_counter=lambda _: ""))
    )
    return Line(record.actor, *shown, record.fault, source, shape=shape)


def _outcome(record: Call | Event, style: Style) -> str:
    entry = record.entry
    if isinstance(record, Call):
        if record.is_late:  # an earlier line shows what the client was told
            style = attrs.evolve(style, lost_response=False)
            return f"arrives only now: {describe_outcome(entry, style=style)}"
        if traits_of(record.fault).call_effect is CallEffect.LATE:
            return f"{describe_outcome(entry, style=style)}, but the request is still in flight"
        if record.call in QUEUEING and not entry.is_done:
            return "waits for its turn"
    return describe_outcome(entry, style=style)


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
