"""Translates a run's faults into the test kit's calls, as the start of a regression test.  Sans-IO."""

import math
from collections.abc import Collection, Sequence
from enum import Enum, auto
from typing import Any

import attrs

from rusd.api.services import errors
from rusd.control import hints, leaderless, outages
from rusd.control.calls import KeyRange, SeenCall
from rusd.control.errors import known_errors, short_text
from rusd.control.holds import WAIT_SECONDS
from rusd.control.methods import RENEWAL, WATCH
from rusd.control.selection import select
from rusd.control.snippets import Invocation, Statement
from rusd.explore.history import Call, End, Event, FaultBegan, History, Incident, Record
from rusd.explore.runs import faults, outage_faults
from rusd.explore.schedules.keys import stable_prefix

START = "Start your program here."


class _InexpressibleError(Exception):
    """The kit can't cause this fault, or not at the same point."""


def kit_calls(
    history: History, log: Sequence[SeenCall], requiring_leader: Collection[str]
) -> list[Statement]:
    """Return the statements that cause the faults in ``history``, or [] if the kit can't cause them all.

    ``log`` has the server's latest calls, including those that the explorer ignores but the kit would count.
    ``requiring_leader`` names the programs whose streams end when their member has no leader.
    """
    test = _Test(history, log, requiring_leader)
    try:
        for index, record in enumerate(history.records):
            if isinstance(record, FaultBegan):
                test.add(record, history.records[:index], history.records[index + 1 :])
    except _InexpressibleError:
        return []
    return test.statements() if history.faults else []


def _do(command: str, **arguments: Any) -> Invocation:
    return Invocation(command, arguments)


@attrs.define
class _Step:
    """A part of the test that makes the programs call etcd: their start, or a fault such as an outage.

    A fault at one of those calls is planned before the step, because the call may come at once.
    """

    actions: list[Statement]
    previous_call: int = 0
    """The number of the last call before this step.  A planned fault counts only later calls."""
    is_in_hold: bool = False
    """Whether a program is held when the step begins."""
    planned: list[Statement] = attrs.Factory(list)


@attrs.frozen
class _CallKind:
    """What a call has in common with its repetitions.  ``stem`` is None if the call has no key."""

    method: str
    client: str | None
    stem: bytes | None
    has_lease: bool


class _Activity(Enum):
    """The kinds of work that a program may begin in any order, so that a test must wait for each one."""

    WATCHING = auto()
    RENEWING = auto()
    OTHER = auto()

    @classmethod
    def of(cls, call: SeenCall) -> _Activity:
        return {WATCH: cls.WATCHING, RENEWAL: cls.RENEWING}.get(call, cls.OTHER)


class _Test:
    """The test so far, as a list of steps."""

    def __init__(self, history: History, log: Sequence[SeenCall], requiring_leader: Collection[str]) -> None:
        self._requiring_leader = requiring_leader
        calls = (*log, *(each.call for each in history.of(Call)))
        self._calls = {each.number: each for each in calls if each.client}
        callers = sorted({each.client for each in self._calls.values()} | {it.actor for it in history.faults})
        self._names = callers if callers[1:] else []
        start = "Start each program here, with its address from above." if self._names else START
        self._steps = [_Step([start])]

    def statements(self) -> list[Statement]:
        """Return the whole test."""
        addresses = [_do("address_for", name=name) for name in self._names]
        return [*addresses, *(each for step in self._steps for each in (*step.planned, *step.actions))]

    def add(self, fault: FaultBegan, before: Sequence[Record], after: Sequence[Record]) -> None:
        """Add the statements for ``fault``, which lies between the records ``before`` and ``after``."""
        if any(isinstance(each, End) and each.is_restarted for each in before):
            raise _InexpressibleError  # the kit restarts no program
        injector = faults.CLASSES[fault.fault]
        hit = next((it for it in after if isinstance(it, Call | Incident) and it.fault == fault.fault), None)
        fails_call = faults.Failing | faults.NoResponse | faults.BreakWatch | faults.BreakRenewals
        if isinstance(hit, Call) and isinstance(injector, fails_call):
            self._fail(fault, hit)
            return
        if fault.hits_idle_service:
            self._await_idle(fault, before)
        else:
            self._hold(fault, before)
        seen = [each.call.number for each in before if isinstance(each, Call)]
        previous_call = max([fault.call.number if fault.call else 0, *seen])
        step = _Step(self._effect(fault, after), previous_call, is_in_hold=not fault.hits_idle_service)
        if step.is_in_hold:
            if fault.kind.pauses and self._names:
                step.actions.append("Let the other programs do their work here.")
            step.actions.append(_do("release"))
        self._steps.append(step)

    def _client(self, name: str) -> str | None:
        return name if self._names else None

    def _filter(self, call: SeenCall) -> dict[str, Any]:
        """Return arguments that select ``call`` in any run, although its key may contain a random id."""
        chosen: dict[str, Any] = {"method": str(call), "client": self._client(call.client)}
        if (keys := _first_keys(call)) is not None:
            stem = stable_prefix(keys.key)
            is_prefix = stem != keys.key or keys == KeyRange.of_prefix(stem)
            chosen["prefix" if is_prefix else "key"] = stem or None
        return chosen

    def _kind_of(self, call: SeenCall) -> _CallKind:
        keys = _first_keys(call)
        stem = None if keys is None else stable_prefix(keys.key)
        return _CallKind(str(call), self._client(call.client), stem, has_lease=bool(call.access.leases))

    def _earlier(self, call: SeenCall, after: int) -> list[SeenCall]:
        calls = (each for number, each in self._calls.items() if after < number < call.number)
        return select(**self._filter(call), clients=self._names).among(calls)

    def _plan(self, command: str, call: SeenCall, **arguments: Any) -> None:
        step = self._steps[-1]
        if call.number <= step.previous_call:
            raise _InexpressibleError
        skip = len(self._earlier(call, step.previous_call))
        step.planned.append(_do(command, **self._filter(call), skip=skip, **arguments))

    def _fail(self, fault: FaultBegan, hit: Call) -> None:
        if fault.kind.awaits_deadline:
            seconds = math.ceil(hit.at - fault.at)
            self._plan("delay", hit.call, seconds=2 * seconds if hit.entry.gave_up else seconds, times=1)
            if hit.entry.gave_up:
                if hit.call.access.kind != "read" and not hit.entry.applied:  # a delay alone would apply it
                    self._plan("fail", hit.call, error=short_text(errors.TIMEOUT.text), applied=False)
                return
        if hit.entry.error is None or hit.entry.error.message not in known_errors():
            raise _InexpressibleError
        self._plan("fail", hit.call, error=short_text(hit.entry.error.message), applied=hit.entry.applied)

    def _hold(self, fault: FaultBegan, before: Sequence[Record]) -> None:
        """Stop the program at the call or event at which the fault began."""
        step = self._steps[-1]
        if step.is_in_hold:
            raise _InexpressibleError
        if fault.call is not None:
            self._plan("hold", fault.call)
        elif any(isinstance(each, Event) and each.actor == fault.actor for each in before):
            raise _InexpressibleError  # a hold can't skip events
        else:
            step.planned.append(_do("hold_events", client=self._client(fault.actor)))
        step.actions.append(_do("wait", timeout=_timeout(fault, before)))

    def _await_idle(self, fault: FaultBegan, before: Sequence[Record]) -> None:
        """Wait for each program's last watch, and for the last kind of call that it began to make."""
        step = self._steps[-1]
        firsts: dict[_CallKind, Call] = {}
        for each in before:
            if isinstance(each, Call) and each.call.has_succeeded and each.call.number > step.previous_call:
                firsts.setdefault(self._kind_of(each.call), each)
        lasts = {(each.actor, _Activity.of(each.call)): each for each in firsts.values()}
        for each in sorted(lasts.values(), key=lambda each: each.at):
            earlier = [call for call in self._earlier(each.call, 0) if call != WATCH or call.access.reads]
            count = 1 + sum(bool(call.has_succeeded) for call in earlier)
            which = self._filter(each.call)
            step.actions.append(_do("wait_for_call", **which, count=count, timeout=_timeout(each, before)))

    def _effect(self, fault: FaultBegan, after: Sequence[Record]) -> list[Statement]:
        client = self._client(fault.actor)
        # A compaction keeps the newest change, so the explorer makes an unrelated one first.
        unrelated = [_do("put", key="~unrelated", value=""), _do("delete", key="~unrelated")]
        compacted = _do("break_watches", error=short_text(errors.COMPACTED.text), client=client)
        statements: Sequence[Statement]
        match faults.CLASSES[fault.fault]:
            case faults.Expire():
                statements = [_do("expire_leases", client=client)]
            case faults.Token():
                statements = [_do("expire_logins", client=client)]
            case faults.BreakRenewals():
                statements = [_do("break_renewals", client=client)]
            case faults.BreakWatch():
                error = errors.NO_LEADER if fault.actor in self._requiring_leader else errors.STOPPED
                statements = [_do("break_watches", error=short_text(error.text), client=client)]
            case faults.CompactMissedChange():
                hold = _do("hold_events", client=client)
                statements = [hold, *_changes(after), *unrelated, compacted, _do("release")]
            case faults.Compact() if fault.call:
                statements = [*unrelated, _do("compact")]
            case faults.Compact():
                # The watch of an idle service is up to date, and the finding shows that this is enough.
                intended = [_do("ignore_hint", name=hints.MISSED_NOTHING)] * fault.hits_idle_service
                statements = [*unrelated, *intended, compacted]
            case faults.Bystander():
                statements = unrelated
            case faults.Rewrite() | faults.Delete():
                statements = _changes(after)
            case outage_faults.Outage() | outage_faults.ProlongedOutage():
                statements = _outage(fault, after, client)
            case outage_faults.Isolate():
                end = next((it.at for it in after if isinstance(it, Incident) and it.ends_cut), fault.at)
                outage = _do("outage", kind=outages.SILENT, client=client)
                statements = [outage, max(1, round(end - fault.at)), _do("end_outage")]
            case _:
                raise _InexpressibleError
        return list(statements)


def _first_keys(call: SeenCall) -> KeyRange | None:
    return next(iter(call.access.writes + call.access.reads), None)


def _timeout(awaited: Record, before: Sequence[Record]) -> float:
    return max(WAIT_SECONDS, math.ceil(2 * (awaited.at - before[0].at)))


def _changes(after: Sequence[Record]) -> list[Statement]:
    """Return the writes of the other client that the first records in ``after`` describe."""
    statements: list[Statement] = []
    for record in after:
        if not isinstance(record, Incident):
            break
        for change in record.changes:
            if change.lease:  # its id differs in each run
                raise _InexpressibleError
            if change.is_deletion:
                statements.append(_do("delete", key=change.key))
            else:
                statements.append(_do("put", key=change.key, value="YOUR NEW VALUE"))
    return statements


def _outage(fault: FaultBegan, after: Sequence[Record], client: str | None) -> list[Statement]:
    injector = faults.CLASSES[fault.fault]
    begin_and_end = [each.at for each in after if isinstance(each, Incident) and not each.actor][:2]
    end = max(begin_and_end, default=fault.at)
    seconds = max(1, round(end - fault.at))
    if not isinstance(injector, outage_faults.Outage):
        return [_do("outage"), seconds, _do("end_outage")]
    # The kit applies a held call after the outage, whereas the explorer has failed it.
    is_harmless = injector.kind == outages.REFUSED and fault.call and not fault.call.access.writes
    if fault.call and injector.kind != outages.SILENT and not is_harmless:
        raise _InexpressibleError
    has_failed_calls = any(isinstance(each, Call) and each.obstacle and each.at <= end for each in after)
    if injector.kind == outages.CUT_OFF and has_failed_calls:  # the explorer doesn't wait for etcd's timeout
        seconds += math.ceil(leaderless.TIMEOUT_SECONDS)
    expiry = [_do("expire_leases", client=client)] if isinstance(injector, outage_faults.LongOutage) else []
    return [_do("outage", kind=injector.kind), *expiry, seconds, _do("end_outage")]
