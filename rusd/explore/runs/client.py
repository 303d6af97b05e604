"""One actor as the server sees it: its held calls and events, and the moves that they offer."""

from __future__ import annotations

from collections.abc import Callable, Collection, Hashable
from typing import NamedTuple

import attrs
import trio

from rusd.api.services import errors
from rusd.control.calls import KeyRange, SeenCall
from rusd.control.faults import Faults
from rusd.control.holds import HeldCall
from rusd.control.methods import LOGIN, QUEUEING, RENEWAL, WATCH
from rusd.control.timeline import Entry
from rusd.explore.fault_kinds import KINDS, Answer, Leases, traits_of
from rusd.explore.options import Options
from rusd.explore.programs.actors import Actor, Address
from rusd.explore.runs.actor_state import Life, Reaction, Usage
from rusd.explore.runs.lasting import LastingFaults, needs_log  # noqa: F401 - earlier releases had it here
from rusd.explore.runs.naming import MoveNames, Repetitions
from rusd.explore.schedules import keys
from rusd.explore.schedules.schedule import Kind, Move
from rusd.explore.waits import HELD_RENEWAL_SECONDS
from rusd.rpc.grpc import StatusError

OBSERVE = "Election/Observe"

_EXPLORED_SERVICES = ("KV/", "Lease/", "Lock/", "Election/")

_EXPLORED_RENEWALS = 3
"""Later renewals come by the clock, so their number differs from run to run."""


@attrs.define(eq=False)
class Offer:
    """A held call that is explored.  It gets its name when its actor is quiet."""

    held: HeldCall
    since: float
    name: str = ""
    text: str = ""
    kind: Kind = Kind.CALL
    number: int = 0
    """How many calls with this method and key its actor has made in this episode, including this one."""
    is_first_of_kind: bool = False
    """Whether this is the first read, the first write, or the first other call in this episode."""

    @property
    def signature(self) -> Hashable:
        """A value that is equal for calls that an actor repeats."""
        call = self.held.call
        return str(call), call.access.reads, call.access.writes


class UnheldCall(NamedTuple):
    """A call that went on without a move."""

    met: str = ""
    """The lasting fault that has failed it, if any."""
    is_explored: bool = False
    """Whether it would have been a move, had it not come during an outage."""


class CallFilter:
    """Says which calls of an actor are moves.  The others go on at once."""

    def __init__(self, options: Options, *, is_service: bool) -> None:
        self.prefix = options.prefix.encode() if isinstance(options.prefix, str) else options.prefix
        self.keys = KeyRange.of_prefix(self.prefix)
        faults = [KINDS[name] for name in options.faults]
        self.renewals = _EXPLORED_RENEWALS if any(each.leases is Leases.EXPIRED for each in faults) else 0
        """So many renewals of an episode can be moves."""
        # An actor whose login fails gives up as after any other call.
        self._has_logins = is_service and any(each.answer is Answer.LOST for each in faults)

    def is_explored(self, call: SeenCall) -> bool:
        """Return whether ``call`` is held until the scheduler chooses it."""
        if call == LOGIN:
            return self._has_logins
        ranges = (*call.access.reads, *call.access.writes)
        return any(map(self.keys.overlaps, ranges)) if ranges else call.startswith(_EXPLORED_SERVICES)


class Client:
    """Holds the calls and events of ``actor``.  All methods must be called in the server's event loop."""

    def __init__(
        self, actor: Actor, address: Address, faults: Faults, options: Options, *, is_service: bool
    ) -> None:
        self.name = actor.name
        self.actor = actor
        self.address = address
        self.is_service = is_service
        self.life = Life()
        self.reaction = Reaction()
        self.lasting = LastingFaults(faults)
        self.usage = Usage(has_endpoints="," in address.env["ETCDCTL_ENDPOINTS"])
        self.repetitions = Repetitions()
        self.offers: list[Offer] = []
        self.late: list[Offer] = []
        self.unanswered: list[Entry] = []
        """Calls that were released and are not done."""
        self.background: dict[Entry, UnheldCall] = {}
        """Those of :attr:`unanswered` that were no move."""
        self._filter = CallFilter(options, is_service=is_service)
        self.events = faults.hold_events(prefix=self._filter.prefix, client=self.name)
        self._hold = faults.hold("*", times=None, client=self.name)
        self._faults = faults
        self._observed: list[KeyRange] = []
        self._names = MoveNames(self.name)

    # -- what the actor does

    @property
    def has_connected(self) -> bool:
        """Whether it has made any call."""
        return self.usage.has_connected

    @property
    def awaited(self) -> list[KeyRange]:
        """The keys that the actor watches, and the queues of locks and elections in which it waits."""
        return [*self._faults.watches(self.name), *self._observed, *self.queues] if self.life.is_live else []

    @property
    def queues(self) -> list[KeyRange]:
        """The queues of locks and elections in which the actor waits."""
        calls = [entry.call for entry in self.unanswered if entry.call in QUEUEING]
        return [queue for call in calls if call is not None for queue in call.access.writes]

    @property
    def gets_unheld_events(self) -> bool:
        """Whether events may reach the actor without a move."""
        return bool(self._observed) or bool(self._filter.prefix and self._faults.watches(self.name))

    @property
    def is_routine(self) -> bool:
        """Whether the actor only makes calls that it has made several times, as for a heartbeat."""
        has_news = self.late or (self.life.is_live and self.events.pending)
        return not has_news and all(self.repetitions.is_usual(each.signature) for each in self.offers)

    @property
    def has_new_call(self) -> bool:
        """Whether it has a call that it has not made since a key last changed."""
        return any(self.repetitions.is_new(offer.signature) for offer in self.offers)

    @property
    def explored_waits(self) -> tuple[KeyRange, ...]:
        """Those of :attr:`awaited` that have the prefix."""
        return tuple(filter(self._filter.keys.overlaps, self.awaited))

    @property
    def held_requests(self) -> list[Entry]:
        """Its calls that stand still and have no deadline, without streams and waits for a lock."""
        late = {offer.held for offer in self.late}
        return [
            held.entry
            for held in self._hold.calls
            if held not in late and held.call not in (WATCH, RENEWAL, OBSERVE, *QUEUEING)
            if (source := held.entry.source) and not (source.cancelled or source.header(b"grpc-timeout"))
        ]

    def is_in_sleep(self) -> bool:
        """Return whether the actor is in a call of ``sleep``."""
        return self.actor.timed_sleep() is not None

    def take_calls(self) -> tuple[list[Offer], list[SeenCall]]:
        """Return the new calls: those that are explored, and those that were let through."""
        known = {offer.held for offer in (*self.offers, *self.late)}
        new, passed = [], []
        had_waited, self.reaction.awaits_timeout = self.reaction.awaits_timeout, False
        for held in self._hold.calls:
            if held in known:
                continue
            self.usage.note(held)
            if self.lasting.keeps_waiting(held):
                self.reaction.awaits_timeout = True
            elif refusal := self.lasting.take_refusal(held):
                self.refuse(held, *refusal)
            elif self._filter.is_explored(held.call):
                new.append(Offer(held, trio.current_time()))
            else:
                passed.append(held.call)
                self.background[held.entry] = UnheldCall()
                self.release(held)
        if had_waited and not self.reaction.awaits_timeout:
            self.wake("timeout", expects_retry=True)
        self.offers += new
        self.usage.has_called |= any(offer.held.call != LOGIN for offer in new)
        return new, passed

    def meet_outage(self, error_of: Callable[[HeldCall], StatusError | None]) -> None:
        """Fail or serve all calls that stand still, except those that are late."""
        late = {offer.held for offer in self.late}
        self.offers.clear()
        for held in self._hold.calls:
            if held in late:
                continue
            self.usage.note(held)
            if (error := error_of(held)) is not None:
                self.refuse(held, error, "outage")
            else:
                self.background[held.entry] = UnheldCall(is_explored=self._filter.is_explored(held.call))
                self.release(held)

    def hold_calls(self) -> None:
        """Keep all calls standing still.  Forget those whose clients have given up meanwhile."""
        for held in self._hold.calls:
            if held.entry.gave_up and not any(held is offer.held for offer in (*self.offers, *self.late)):
                self.refuse(held, errors.TIMEOUT(), "outage")

    def refuse(self, held: HeldCall, error: StatusError, fault: str) -> None:
        """Fail a call because of a lasting ``fault``."""
        self.release(held, error)
        self.background[held.entry] = UnheldCall(fault)

    def stop_observing(self) -> None:
        """Note that the streams of elections have ended."""
        self._observed.clear()

    def take_withdrawn(self) -> list[Offer]:
        """Drop the calls whose client has given up, and return them."""
        still_held = set(self._hold.calls)
        withdrawn = [each for each in self.offers if each.held.entry.gave_up or each.held not in still_held]
        for offer in withdrawn:
            self.drop(offer)
        return withdrawn

    def take_answered(self) -> list[Entry]:
        """Return the released calls that are done by now."""
        done = [entry for entry in self.unanswered if entry.is_done]
        self.unanswered = [entry for entry in self.unanswered if not entry.is_done]
        return done

    def pass_background_renewals(self, wanted: Collection[str] | None) -> None:
        """Let renewals through, unless the actor does nothing else and so seems to wait for the answer.

        If ``wanted`` is given, only renewals with these names are kept.
        """
        for offer in list(self.offers):
            if offer.held.call == RENEWAL and not offer.name:
                count = self._names.next_number(label := keys.label(offer.held.call))
                is_alone = self.life.is_live and len(self.offers) == 1 and not self.awaited
                is_alone &= trio.current_time() - offer.since < HELD_RENEWAL_SECONDS
                is_wanted = wanted is None or self._names.next(label) in wanted
                if not (is_alone and is_wanted and count <= self._filter.renewals):
                    self.offers.remove(offer)
                    self.background[offer.held.entry] = UnheldCall()
                    self.release(offer.held)

    # -- moves

    def moves(self, faults_for: Callable[[Client, Offer | None, Kind], tuple[str, ...]]) -> list[Move]:
        """Return what can happen next to the actor's calls and events."""
        for offer in sorted(self.offers, key=lambda offer: repr(offer.signature)):
            if not offer.name:
                self._name(offer)
        moves = [
            Move(each.name, self.name, each.kind, faults_for(self, each, each.kind), each.text)
            for each in self.offers
        ]
        moves += [Move(each.name, self.name, Kind.LATE) for each in self.late]
        if self.life.is_live and self.events.pending:
            faults = faults_for(self, None, Kind.EVENT)
            moves.append(Move(self._names.next("event"), self.name, Kind.EVENT, faults, "an event"))
        return moves

    def idle(self, faults: tuple[str, ...]) -> Move:
        """Return the move in which ``faults`` can strike a service that has nothing to do."""
        return Move(f"{self._names.stem}.idle.1", self.name, Kind.IDLE, faults, "rest")

    def begin_episode(self, number: int) -> None:
        """Count the moves from 1 again, so that their names don't depend on what came before."""
        self._names.begin_episode(number)
        self.repetitions.begin_episode()
        for offer in self.offers:
            offer.name, offer.kind = "", Kind.CALL

    def leases_end(self) -> Move:
        """Return the move in which :attr:`orphans` run out."""
        return Move(self._names.next("leases"), self.name, Kind.LEASES_END)

    def begin(self, move: Move, fault: str) -> Offer | None:
        """Note that ``move`` is made, and return its call."""
        offer = next((each for each in (*self.offers, *self.late) if each.name == move.name), None)
        self.usage.has_steps |= offer is None or offer.held.call != LOGIN
        is_usual = offer is not None and self.repetitions.is_usual(offer.signature)
        self.reaction.has_repeated = is_usual and not fault
        if fault or move.kind is Kind.EVENT:
            self.note_progress()
        answer = traits_of(fault).answer
        if answer is Answer.HELD or (move.kind is Kind.IDLE and not fault):  # the actor notices nothing
            if offer is not None:
                offer.kind = Kind.CALL  # a renewal that is paused waits like any call
            return offer
        if offer is not None:
            self.repetitions.note_move(offer.signature)
        elif move.kind is not Kind.IDLE:
            self._names.count("event" if move.kind is Kind.EVENT else "leases")
        if move.kind not in (Kind.LATE, Kind.LEASES_END):  # the actor gets no answer to these
            expects_retry = answer is not Answer.USUAL
            self.wake(f"{move.name.removeprefix(self._names.stem)} {fault}", expects_retry=expects_retry)
        return offer

    def wake(self, move: str | None = None, *, expects_retry: bool = False) -> None:
        """Note that the server gives the actor something to react to, perhaps by its own ``move``."""
        self.reaction.is_blocked, self.reaction.woken_at = False, trio.current_time()
        if move is not None:
            self.reaction.last_move, self.reaction.expects_retry = move, expects_retry

    def note_progress(self) -> None:
        """Note that the actor has a reason to repeat its calls."""
        self.repetitions.note_progress()

    def release(
        self, held: HeldCall, error: StatusError | None = None, *, applied: bool = False, revision: int = 0
    ) -> None:
        """Let a call go on.  It may fail with ``error`` although ``applied``, or read at ``revision``."""
        held.release(error=error, applied=applied, revision=revision)
        self.unanswered.append(held.entry)
        if held.call == OBSERVE and error is None:
            self._observed += held.call.access.reads

    def drop(self, offer: Offer) -> None:
        """Forget a call without carrying it out."""
        self.offers.remove(offer)
        offer.held.release(error=errors.STOPPED())

    def let_go(self) -> None:
        """Hold nothing any more."""
        self.lasting.end_bad_member()
        self._hold.release()
        self.events.release()

    def _name(self, offer: Offer) -> None:
        call, label = offer.held.call, keys.label(offer.held.call)
        offer.name, offer.number = self._names.next(label), self._names.next_number(label)
        self._names.count(label)
        if call not in (WATCH, RENEWAL, LOGIN):
            offer.is_first_of_kind = self._names.next_number(group := f"any {call.access.kind}") == 1
            self._names.count(group)
        kind = self.repetitions.count(offer.signature)
        offer.text, offer.kind = keys.describe(call), Kind.RENEWAL if call in (RENEWAL, LOGIN) else kind


Party = ActorCalls = Client  # its names in earlier releases


Aside = UnheldCall  # its name in earlier releases
