"""Carries out the moves of a run on the server, and records in the history what they have done."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import Any

import attrs
import trio

from rusd.control.calls import KeyRange
from rusd.control.faults import Faults
from rusd.control.methods import QUEUEING, RENEWAL
from rusd.control.timeline import Entry
from rusd.explore.history import Call, Change, Event, History, Holding, Incident, Output, Record
from rusd.explore.runs.ledger import ALL_KEYS, Ledger, Snapshot
from rusd.explore.runs.party import ActorCalls, Offer
from rusd.explore.schedules.equivalence import Span, actor_span
from rusd.explore.schedules.keys import span
from rusd.explore.schedules.schedule import Kind, Move
from rusd.rpc.grpc import StatusError

_RECENT = 50
"""So many records back, a call still counts as the one before the next."""


@attrs.define
class CurrentStep:
    """The step that is under way.  ``scope`` are the keys that its call can change.

    ``label`` is the fault, until a record of the history shows it.
    """

    move: Move
    fault: str
    party: ActorCalls
    offer: Offer | None
    at: float
    label: str
    scope: Sequence[KeyRange] = ()
    before: Snapshot = attrs.Factory(dict)
    entry: Entry | None = None
    source: str = ""
    reads: set[Span] = attrs.Factory(set)
    writes: set[Span] = attrs.Factory(set)
    has_changed_keys: bool = False
    longest_silence: float = 0.0


@attrs.frozen
class Server:
    """What a run needs of its server.  ``restore`` brings it back to the beginning of the run."""

    faults: Faults
    control: Any
    is_real_etcd: bool
    restore: Callable[[], Awaitable[int]]


class Steps:
    """Makes the steps of ``parties``.  With ``keeps_output``, the history has what they print."""

    def __init__(
        self,
        parties: Sequence[ActorCalls],
        server: Server,
        ledger: Ledger,
        history: History,
        *,
        keeps_output: bool,
    ) -> None:
        self.parties = parties
        self.server = server
        self.ledger = ledger
        self.history = history
        self._keeps_output = keeps_output
        self._later: list[Record | ActorCalls] = []  # a party stands for its output
        self._seen = server.faults.timeline.last_number
        self._holdings: dict[str, tuple[object, object]] = {}

    # -- moves

    def leases(self, party: ActorCalls) -> list[int]:
        """Return the leases of the present life of an actor."""
        return [lease for lease in self.ledger.leases_of(party.name) if lease not in party.life.orphans]

    def last_read(self, party: ActorCalls) -> bytes:
        """Return the first key that an actor has got with its last call, if that was a read."""
        calls = (each for each in reversed(self.history.records[-_RECENT:]) if isinstance(each, Call))
        last = next((each for each in calls if each.actor == party.name and not each.is_background), None)
        found = last.entry.response.kvs if last and last.call == "KV/Range" and last.is_answered else ()
        return bytes(found[0].key) if found else b""

    async def make(self, doing: CurrentStep) -> None:
        """Make a move as it is without a fault."""
        party = doing.party
        if doing.offer is not None:
            await self.carry_out(doing)
        elif doing.move.kind is Kind.EVENT:
            party.events.deliver(1)
        elif doing.move.kind is Kind.LEASES_END:
            leases, party.life.orphans = party.life.orphans, []
            is_own = party.life.gave_up or not party.life.is_live
            text = (
                "the leases that it has left behind" if is_own else "waits until leases that are not renewed"
            )
            await self.end_leases(doing, leases, f"{text} expire")

    def take_call(self, doing: CurrentStep) -> Offer:
        """Return the call of a step, which is no offer any more."""
        party, offer = doing.party, doing.offer
        assert offer is not None
        (party.late if offer in party.late else party.offers).remove(offer)
        doing.entry = offer.held.entry
        return offer

    async def carry_out(
        self, doing: CurrentStep, error: StatusError | None = None, revision: int = 0
    ) -> None:
        """Let the call of a step go on.  It may fail afterwards with ``error``, or read at ``revision``."""
        held = self.take_call(doing).held
        reads, writes = self.ledger.footprint(held.call)
        doing.reads |= reads
        doing.writes |= writes
        doing.scope = [ALL_KEYS] if held.call == "Lease/LeaseRevoke" else held.call.access.writes
        doing.before = await self.ledger.read(doing.scope)
        doing.party.release(held, error, applied=error is not None, revision=revision)

    async def end_leases(self, doing: CurrentStep, leases: Sequence[int], text: str) -> None:
        """Let leases expire."""
        ledger = self.ledger
        doing.writes |= ledger.lease_footprint(leases)
        before = await ledger.read([ALL_KEYS])
        await ledger.end_leases(leases)
        changes = ledger.note_changes(doing.party.name, before, await ledger.read([ALL_KEYS]), 0)
        self.tell(doing, text, changes, leases)

    def tell(
        self,
        doing: CurrentStep,
        text: str,
        changes: Sequence[Change] = (),
        leases: Sequence[int] = (),
        *,
        is_outside: bool = False,
    ) -> None:
        """Record what a step does besides a call: to its actor, or with ``is_outside`` to etcd."""
        name = "" if is_outside else doing.party.name
        self.history.add(Incident(name, trio.current_time(), text, doing.label, changes, leases))
        doing.label = ""
        self._note_changes(doing, changes)

    async def finish(self, doing: CurrentStep) -> None:
        """Find out what the call of a step has changed, and record it."""
        party, entry = doing.party, doing.entry
        if entry is not None:
            revision = entry.revision
            after = await self.ledger.read(doing.scope)
            changes = self.ledger.note_changes(party.name, doing.before, after, revision)
            frozen, is_late = self.history.frozen(entry), doing.move.kind is Kind.LATE
            self.history.add(
                Call(party.name, doing.at, frozen, revision, doing.label, changes, doing.source, is_late)
            )
            doing.label = ""
            self._note_changes(doing, changes)
        if not party.life.is_live:  # the server may have granted a lease in this step, for a lock
            party.life.orphans = self.ledger.leases_of(party.name)
        self.flush(doing)

    def _note_changes(self, doing: CurrentStep, changes: Sequence[Change]) -> None:
        changed = [KeyRange(change.key) for change in changes]
        doing.writes |= set(map(span, changed))
        for party in self.parties if changed else ():
            party.repetitions.note_change()
            if any(keys.overlaps(key) for keys in party.awaited for key in changed):
                doing.writes.add(actor_span(party.name))
        if changed:
            doing.party.note_progress()
            doing.has_changed_keys = True

    # -- what happens beside the moves

    def take_answers(self, party: ActorCalls, current: Entry | None = None) -> list[Entry]:
        """Record the calls that are done and were no move.  Return those that had waited in a queue."""
        queued = []
        for entry in party.take_answered():
            self.ledger.note_call(entry)
            aside = party.background.pop(entry, None)
            if aside is None and entry.call in QUEUEING and entry is not current:
                queued.append(entry)
            elif aside is None or not (
                aside.met or aside.is_explored or entry.error or entry.call == RENEWAL
            ):
                continue
            met, is_background = ("", False) if aside is None else (aside.met, not aside.is_explored)
            label = met if met == "break-renewals" else ""
            frozen, now = self.history.frozen(entry), trio.current_time()
            self.later(
                Call(party.name, now, frozen, entry.revision, label, is_background=is_background, met=met)
            )
        return queued

    def later(self, record: Record | ActorCalls) -> None:
        """Record something, or the output of a party, after the step that is under way."""
        self._later.append(record)

    def flush(self, doing: CurrentStep | None = None) -> None:
        """Record the events that watchers have got, what has waited for the step, and what services hold."""
        timeline, now = self.server.faults.timeline, trio.current_time()
        names = [party.name for party in self.parties]
        for entry in timeline.entries(since=self._seen) if timeline.last_number != self._seen else ():
            if entry.kind == "event" and entry.client in names:
                label = doing.label if doing is not None and entry.client == doing.party.name else ""
                self.history.add(Event(entry.client, now, self.history.frozen(entry), label))
                if doing is not None and label:
                    doing.label = ""
        self._seen = timeline.last_number
        for each in (*self._later, *self.parties):
            if isinstance(each, Record):
                self.history.add(each)
            elif self._keeps_output and (lines := each.actor.output.take_lines()):
                self.history.add(Output(each.name, now, lines))
        self._later.clear()

    def note_holdings(self) -> None:
        """Record what each service watches and keeps, if that has changed."""
        for party in self.parties:
            if party.is_service:
                held = party.explored_waits, self.ledger.keys_of(party.name)
                if held != self._holdings.get(party.name):
                    self._holdings[party.name] = held
                    self.history.add(Holding(party.name, trio.current_time(), *held))


Doing = CurrentStep  # its name in earlier releases
