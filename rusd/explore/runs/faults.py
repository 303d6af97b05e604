"""The implementation of each fault: where it applies, how it begins, and how it ends.

A fault is something that a correct etcd, or its network, can do to a client.  The exceptions are
``bystander`` and ``delete``, which simulate other clients.  Each class has a row in
:mod:`rusd.explore.fault_kinds`.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Mapping
from functools import partial

import attrs
import trio

from rusd.api.services import errors
from rusd.control import leaderless, outages
from rusd.control.calls import KeyRange, SeenCall, show
from rusd.control.holds import HeldCall
from rusd.control.methods import LOGIN, QUEUEING, RENEWAL, WATCH
from rusd.control.timeline import Entry
from rusd.explore.fault_kinds import FORMS
from rusd.explore.history import Call, Obstacle, Rewind, Unanswered
from rusd.explore.options import ExploreError
from rusd.explore.rules.retries import FAST_REPEATS
from rusd.explore.runs.client import OBSERVE, Client, Offer
from rusd.explore.runs.lasting import Refusal, needs_log, stuck_error
from rusd.explore.runs.script import Script
from rusd.explore.runs.steps import CurrentStep, Steps
from rusd.explore.schedules.equivalence import EVERYTHING
from rusd.explore.schedules.schedule import Kind
from rusd.explore.waits import (
    CONFIRMATION,
    LAZY_SAMPLE_SECONDS,
    LINGER_SECONDS,
    OUTAGE,
    PROLONGED_OUTAGE,
    SAMPLE_SECONDS,
    SILENCE,
    TIMER_SECONDS,
)
from rusd.rpc.grpc import StatusError
from rusd.rpc.grpc.metadata import decode_timeout

_WRITES_AFTER_BACKUP = 10
"""The number of unrelated writes after the backup.  They ensure that a restore always lowers the revision."""


@attrs.frozen
class Site:
    """A move where a fault might be injected: a ``call``, a watch event, or an idle service."""

    kind: Kind
    call: SeenCall | None = None
    is_live: bool = True
    is_first: bool = False
    """Whether this is the actor's first call with this method and similar keys.

    For an idle service, it says whether this is the first idle service that faults are offered for.
    """
    is_opening: bool = False
    """True until the actor makes its first move."""
    can_crash: bool = False
    has_leases: bool = False
    has_watches: bool = False
    has_logged_in: bool = False
    has_endpoints: bool = False
    requires_leader: bool = False
    """Whether the call asks to fail if its member has no leader."""
    last_read: bytes = b""
    """A key returned by the actor's previous call, if that was a read."""
    is_first_of_kind: bool = False
    """Whether this is the actor's first read, its first write, or its first other call."""
    is_service: bool = False
    has_check: bool = False
    """Whether the user supplied a check.  This is set only for idle services."""
    is_survey: bool = False
    """Whether there is no check, and only services call etcd.  This is set only for idle services."""
    may_give_up: bool = True
    """False if the call's client is known to wait indefinitely for a response."""

    @classmethod
    def of_client(cls, client: Client, kind: Kind, steps: Steps) -> Site:
        """Return the fault site for a move that is not a call."""
        return cls(
            kind,
            is_live=client.incarnation.is_live,
            is_service=client.is_service,
            is_opening=not client.usage.has_steps,
            can_crash=client.actor.can_crash,
            has_leases=bool(steps.leases(client)),
            has_logged_in=client.usage.has_logged_in,
            has_endpoints=client.usage.has_endpoints,
        )

    @classmethod
    def of_call(cls, client: Client, offer: Offer, steps: Steps) -> Site:
        """Return the fault site for a held call."""
        return attrs.evolve(
            cls.of_client(client, offer.kind, steps),
            call=offer.held.call,
            is_first=offer.is_first,
            requires_leader=leaderless.requires_leader(offer.held.entry.source),
            is_first_of_kind=offer.is_first_of_kind,
            last_read=steps.last_read(client),
            may_give_up=_may_give_up(offer.held.entry),
        )

    @classmethod
    def of_idle_service(
        cls, client: Client, steps: Steps, *, is_first: bool, has_check: bool = False
    ) -> Site:
        """Return the fault site for an idle service."""
        has_watches = bool(steps.server.faults.watches(client.name))
        return attrs.evolve(
            cls.of_client(client, Kind.IDLE, steps),
            is_first=is_first,
            has_watches=has_watches,
            has_check=has_check,
            is_survey=not has_check
            and all(each.is_service or not each.usage.has_called for each in steps.clients),
        )

    @property
    def continues_read(self) -> bool:
        """Whether this read follows a read of different keys, as when fetching the next page of a list."""
        if self.call is None or not self.call.is_range or not self.last_read:
            return False
        return not self.call.access.reads[0].contains(self.last_read)

    @property
    def is_idle(self) -> bool:
        """Whether this is a service with nothing to do."""
        return self.kind is Kind.IDLE

    @property
    def is_request(self) -> bool:
        """Whether this is a call with a single response, as opposed to a watch or renewal stream."""
        return self.call is not None and self.call not in (WATCH, RENEWAL)

    @property
    def is_write(self) -> bool:
        """Whether this is a call that can change keys."""
        return self.call is not None and self.call.access.kind == "write"


class Fault:
    """The base class for injecting a fault.  :data:`CLASSES` has one instance per form, in table order."""

    async def prepare(self, steps: Steps) -> None:
        """Do any setup needed before the programs start.  Called in every run where the fault is enabled."""

    def applies(self, site: Site) -> bool:
        """Return whether the fault can be injected at ``site``."""
        raise NotImplementedError

    async def begin(self, step: CurrentStep, steps: Steps, script: Script) -> None:
        """Make the step's move with the fault injected, and record in ``step`` which keys it touches.

        Other calls stay held until this returns.  A fault that has a second effect later, such as ``late``,
        therefore needs a second move for that effect.
        """
        raise NotImplementedError

    def end(self, client: Client) -> None:
        """End a fault that lasts until the services are idle again."""


@attrs.frozen
class Failing(Fault):
    """The base class for faults that make one call fail with ``error``.

    If etcd returns that error only for some calls, ``is_for`` selects them.  A program usually handles errors
    the same way for all reads, and the same way for all writes.  So errors other than the timeout are
    injected only into the first read, the first write and the first other call.
    """

    error: Callable[[], StatusError] = errors.TIMEOUT
    is_for: Callable[[Site], bool] | None = None

    def applies(self, site: Site) -> bool:
        return self.is_for is None or (site.is_first_of_kind and self.is_for(site))

    def _client_error(self, step: CurrentStep) -> StatusError:
        assert step.offer is not None
        return leaderless.as_told(step.offer.held.call, self.error())


class Lost(Failing):
    """A call fails without being applied."""

    def applies(self, site: Site) -> bool:
        return site.is_request and super().applies(site)

    async def begin(self, step: CurrentStep, steps: Steps, script: Script) -> None:
        step.client.release(steps.take_call(step).held, self._client_error(step))


class NoResponse(Fault):
    """A call is not applied, and gets no response until its client's deadline.

    Client libraries silently retry many calls that fail at once, so the program never sees that error.  This
    fault takes seconds, so it is tried only on services.  Their other calls are served in the meantime.
    """

    def applies(self, site: Site) -> bool:
        has_timeout = site.is_request and site.may_give_up and site.call not in (*QUEUEING, OBSERVE)
        return site.is_service and site.is_live and site.is_first and has_timeout

    async def begin(self, step: CurrentStep, steps: Steps, script: Script) -> None:
        assert step.offer is not None
        held, longest = step.offer.held, CONFIRMATION * script.limits.fault
        deadline = _deadline_of(held.entry)
        is_in_reach = deadline is not None and deadline <= longest
        seconds = longest + LINGER_SECONDS if is_in_reach else min(leaderless.TIMEOUT_SECONDS, longest)
        step.client.offers.remove(step.offer)
        step.client.lasting.leave_unanswered(held, seconds, step.fault)
        step.label = ""  # the trace marks the call when it fails


def _deadline_of(entry: Entry) -> float | None:
    """Return how many seconds a call's client said that it would wait.  HTTP clients don't say."""
    header = entry.source and entry.source.header(b"grpc-timeout")
    return decode_timeout(header) if header else None


def _may_give_up(entry: Entry) -> bool:
    """Return False for a Go call without a deadline.  Other clients can have one that they don't send."""
    return not _comes_from(entry, b"grpc-go") or _deadline_of(entry) is not None


def _comes_from(entry: Entry, *libraries: bytes) -> bool:
    agent = (entry.source and entry.source.header(b"user-agent")) or b""
    return any(each in agent for each in libraries)


class Applied(Failing):
    """A write is applied, but its client gets an error."""

    def applies(self, site: Site) -> bool:
        return (site.is_write or site.call == "Lease/LeaseGrant") and super().applies(site)

    async def begin(self, step: CurrentStep, steps: Steps, script: Script) -> None:
        await steps.execute_call(step, self._client_error(step))


def _asks_leader(site: Site) -> bool:
    call = site.call
    return call is not None and leaderless.is_read(call) and not leaderless.is_local(call)


def _is_proposed(site: Site) -> bool:
    return site.is_write or site.call in ("Lease/LeaseGrant", "KV/Compact")


def _needs_leader(site: Site) -> bool:
    return site.requires_leader or site.call == "Lease/LeaseTimeToLive"


class Late(Fault):
    """The client gets an error, but its write is applied later anyway."""

    def applies(self, site: Site) -> bool:
        return site.is_write and site.call not in QUEUEING  # the server stops waiting when the client does

    async def begin(self, step: CurrentStep, steps: Steps, script: Script) -> None:
        offer = steps.take_call(step)
        offer.held.fail_now(leaderless.as_told(offer.held.call, errors.TIMEOUT()))
        step.client.late.append(offer.as_late())


class Expire(Fault):
    """An actor's leases expire, as they would after a long pause."""

    def applies(self, site: Site) -> bool:
        return site.has_leases and site.is_live

    async def begin(self, step: CurrentStep, steps: Steps, script: Script) -> None:
        await steps.end_leases(step, steps.leases(step.client), "is paused until its leases have expired")


class BreakWatch(Fault):
    """An actor's watch stream ends with an error."""

    def applies(self, site: Site) -> bool:
        return site.call == WATCH or site.kind is Kind.EVENT or (site.is_idle and site.has_watches)

    async def begin(self, step: CurrentStep, steps: Steps, script: Script) -> None:
        error = _stream_error(step.client)
        if step.offer is not None:
            steps.take_call(step).held.release(error=error)
            return
        when = ", before their next event" if step.move.kind is Kind.EVENT else ""
        steps.record_incident(
            step, f'its watches end with "{error.message.removeprefix("etcdserver: ")}"{when}'
        )
        await steps.server.faults.break_watches(
            error.message, steps.server.control.compact, client=step.client.name
        )


class Compact(Fault):
    """The history that a watch or a read needs is compacted."""

    def applies(self, site: Site) -> bool:
        if (call := site.call) is None:
            return site.kind is Kind.EVENT or site.has_watches
        if call == WATCH:
            return bool(call.request.create_request.start_revision)
        return call.is_range and bool(call.request.revision > 0)

    async def begin(self, step: CurrentStep, steps: Steps, script: Script) -> None:
        step.writes.add(EVERYTHING)
        faults = steps.server.faults
        compact_history = partial(steps.ledger.compact_history, faults.watches())
        if step.offer is not None:
            await compact_history()
            await steps.execute_call(step)
        else:
            await faults.break_watches(errors.COMPACTED.text, compact_history, client=step.client.name)


class CompactMissedChange(Compact):
    """Another client rewrites watched keys, and the history is compacted before the events are delivered.

    Without such a change, a service that just watches "from now" again would seem to have recovered.
    """

    def applies(self, site: Site) -> bool:
        return site.is_idle and site.has_watches and not site.has_check  # a check may count versions

    async def begin(self, step: CurrentStep, steps: Steps, script: Script) -> None:
        step.label = ""  # the trace marks the end of the watch as the fault, and not the writes
        for watched in dict.fromkeys(step.client.explored_waits):
            await _rewrite(step, steps, [watched])
        if step.has_changed_keys:
            step.label = step.fault
            await super().begin(step, steps, script)


class Stale(Fault):
    """A serializable read returns outdated data."""

    def applies(self, site: Site) -> bool:
        if site.call is None or not site.call.is_range:
            return False
        return bool(site.call.request.serializable and site.call.request.revision <= 0)

    async def begin(self, step: CurrentStep, steps: Steps, script: Script) -> None:
        assert step.offer is not None
        revision = steps.ledger.older_revision(step.offer.held.call.access.reads[0])
        step.label = step.label if revision else ""  # the keys have not changed in this run
        await steps.execute_call(step, revision=revision)


class Crash(Fault):
    """An actor's process is killed."""

    def applies(self, site: Site) -> bool:
        return site.can_crash and site.is_live and site.call != RENEWAL

    async def begin(self, step: CurrentStep, steps: Steps, script: Script) -> None:
        client, offer = step.client, step.offer
        if step.move.kind is Kind.IDLE:
            steps.record_incident(step, "is killed")
        elif offer is None:
            steps.record_incident(step, "is killed before its next event")
        else:
            steps.record_incident(step, "is killed", before=offer.held.entry)
        client.incarnation.was_crashed = True
        await client.actor.crash()
        for each in list(client.offers):
            client.drop(each)


class Outage(Fault):
    """etcd has no leader for a while.  No moves are made during that time.

    A call that would time out fails immediately, because the outage is shorter than etcd's timeout.
    """

    kind = outages.CUT_OFF
    what = "has no leader"
    share_of_patience = OUTAGE

    def applies(self, site: Site) -> bool:
        return site.is_first and site.is_live and site.call != RENEWAL

    async def begin(self, step: CurrentStep, steps: Steps, script: Script) -> None:
        step.writes.add(EVERYTHING)
        steps.lease_timers.refill()  # as the next leader will do
        first_record = len(steps.history.records)
        steps.record_incident(step, f"etcd {self.what}", is_outside=True)
        begun = {client: steps.server.faults.begin_outage(self.kind, client.name) for client in steps.clients}
        try:
            await self._go_down(step, steps)
            seconds = self.share_of_patience * script.limits.fault
            if step.move.kind is Kind.IDLE:
                seconds, silence = self._seconds_when_idle(seconds, script), script.limits.silence
                for call in await self._stay_down(steps, begun, seconds, silence, first_record):
                    steps.history.add(call)
            else:  # it is reasonable to wait for etcd during startup, so no timeout is required here
                await self._stay_down(steps, begun, seconds, 0.0, first_record)
        finally:
            with trio.CancelScope(shield=True):
                for outage in begun.values():
                    await steps.server.faults.end_outage(outage)
        _note_return(step, steps)

    def _seconds_when_idle(self, seconds: float, script: Script) -> float:
        """Return how long the outage lasts if it hits an idle service.

        The result is at least ``seconds``, and long enough that the service can't sleep through the outage.
        """
        return max(seconds, 1.1 * script.longest_idle_seconds)

    async def _stay_down(
        self,
        steps: Steps,
        begun: Mapping[Client, outages.Outage],
        seconds: float,
        silence: float,
        first_record: int,
    ) -> list[Unanswered]:
        """Keep the outage going, and return the calls that are still waiting for a response when it ends.

        The outage normally lasts for ``seconds``.  While a call from its first half is still waiting, the
        outage is extended to at most ``silence`` seconds.
        """
        began = trio.current_time()
        waiting: dict[Entry, float] = {}  # arrival times of the calls from the outage's first half
        # To confirm that a call has no timeout, the outage continues while that call is still waiting.
        longest = max(seconds, silence)
        while (now := trio.current_time()) - began < (longest if waiting else seconds):
            held = [entry for client in steps.clients for entry in client.held_requests]
            is_early = now - began < seconds / 2
            waiting = {each: waiting.get(each, now) for each in held if is_early or each in waiting}
            await self._affect_new_calls(steps, begun)
            if _has_shown_enough(steps, first_record, trio.current_time() - began):
                break
        return [
            Unanswered(entry.client, now, entry.call, now - since)
            for entry, since in waiting.items()
            if entry.call is not None and not entry.gave_up and now - since > seconds / 4
        ]

    async def _affect_new_calls(self, steps: Steps, begun: Mapping[Client, outages.Outage]) -> None:
        for client, outage in begun.items():
            client.take_withdrawn()
            self._affect(client, outage)
        await trio.lowlevel.checkpoint()
        with trio.move_on_after(SAMPLE_SECONDS):
            await steps.server.faults.timeline.changed()
        _record_calls(steps)

    async def _go_down(self, step: CurrentStep, steps: Steps) -> None:
        for client in steps.clients:
            _note_ended_streams(client, steps)

    def _affect(self, client: Client, outage: outages.Outage) -> None:
        client.apply_outage(lambda held: refusal[0] if (refusal := outage.refusal(held.entry)) else None)


class ConnectionOutage(Outage):
    """An outage that a client sees as a network error.  It takes seconds, so it is tried only on services."""

    def applies(self, site: Site) -> bool:
        return (site.is_service or site.is_idle) and super().applies(site)

    async def _go_down(self, step: CurrentStep, steps: Steps) -> None:
        await super()._go_down(step, steps)
        if step.offer is not None:  # treat it like a call that arrives during the outage, which is recorded
            step.client.offers.remove(step.offer)


class RefusedOutage(ConnectionOutage):
    """etcd is down for a while: its connections are closed, and new ones are refused."""

    kind = outages.REFUSED
    what = "is down, and refuses connections"

    def _affect(self, client: Client, outage: outages.Outage) -> None:
        client.apply_outage(lambda _held: errors.STOPPED())


class SilentOutage(ConnectionOutage):
    """etcd stops responding for a while, but its connections stay open."""

    kind = outages.SILENT
    what = "stops responding"
    share_of_patience = SILENCE

    def _seconds_when_idle(self, seconds: float, script: Script) -> float:
        """Return a duration long enough for every periodic call to be made and to reach a typical timeout."""
        pauses = [pause for pause in script.periodic.values() if pause <= script.limits.fault]
        return super()._seconds_when_idle(seconds + max(pauses, default=0.0), script)

    def _affect(self, client: Client, outage: outages.Outage) -> None:
        client.hold_calls()


class LongOutage(Outage):
    """An outage that lasts long enough for leases to expire.

    Only a leader can expire leases, so the cluster keeps its leader, and just the member that the clients use
    is cut off.
    """

    what = "has a leader, but the member in use is cut off from it"

    def applies(self, site: Site) -> bool:
        return site.is_idle and site.has_leases

    async def _go_down(self, step: CurrentStep, steps: Steps) -> None:
        await super()._go_down(step, steps)
        await steps.end_leases(step, steps.leases(step.client), "its leases expire in the meantime")


class ProlongedOutage(Fault):
    """etcd is out of reach for so long that a service with a limited number of retries gives up.

    Refusing connections would hide the attempts, which show whether a service is still backing off.  So each
    call is accepted, and ends as it would without a connection: etcd's clients for Go and Java wait until
    their deadline, and the others fail at once.
    """

    def applies(self, site: Site) -> bool:
        return site.is_idle and site.is_first and site.is_survey

    async def begin(self, step: CurrentStep, steps: Steps, script: Script) -> None:
        step.writes.add(EVERYTHING)
        faults, seconds = steps.server.faults, PROLONGED_OUTAGE * script.limits.fault
        steps.record_incident(step, f"etcd is unavailable for {seconds:g} s", is_outside=True)
        for client in steps.clients:
            await faults.end_outage(faults.begin_outage(outages.REFUSED, client.name))
            client.stop_observing()
            client.offers.clear()
        waiting = {client: list[HeldCall]() for client in steps.clients}
        with trio.move_on_after(seconds):
            while True:
                for client in steps.clients:
                    waiting[client] = client.fail_unconnected_calls(
                        waiting[client], lambda entry: _comes_from(entry, b"grpc-go", b"grpc-java")
                    )
                await trio.sleep(LAZY_SAMPLE_SECONDS)  # this also slows down retries that have no pause
                _record_calls(steps)
        _record_calls(steps)
        for client in steps.clients:
            own, calls = attrs.evolve(step, client=client), steps.history.calls_of(client.name)
            if calls and 0 < (last := calls[-1].at - step.at) < seconds - LINGER_SECONDS:
                steps.record_incident(own, f"has its last failed call {last:.0f} s into the outage")
            if leases := steps.lease_timers.due(steps.leases(client), within=seconds):
                await steps.end_leases(own, leases, "its leases expire in the meantime")
        _note_return(step, steps)


class BreakRenewals(Fault):
    """An actor's lease renewal stream is broken.  If there is no such stream, the next renewal fails."""

    def applies(self, site: Site) -> bool:
        is_new = site.is_idle or (site.is_first and site.is_request)
        return site.has_leases and site.is_live and is_new

    async def begin(self, step: CurrentStep, steps: Steps, script: Script) -> None:
        client = step.client
        if steps.server.faults.break_streams(RENEWAL, errors.NO_LEADER(), client=client.name):
            steps.record_incident(step, 'the stream that renews its leases ends with "no leader"')
        else:
            client.lasting.loses_renewal, step.label = True, ""
        await steps.make(step)

    def end(self, client: Client) -> None:
        client.lasting.loses_renewal = False


class Token(Fault):
    """An actor's auth token expires just before its call, or before an idle service renews its lease."""

    def applies(self, site: Site) -> bool:
        is_call = site.call is not None and site.call != RENEWAL
        return site.has_logged_in and (is_call or (site.is_idle and site.has_leases))

    async def begin(self, step: CurrentStep, steps: Steps, script: Script) -> None:
        await steps.server.control.expire_logins(step.client.name)
        steps.record_incident(step, "its login expires")
        step.client.reaction.expects_retry = step.offer is not None
        await steps.make(step)


class BadMember(Fault):
    """The member that an actor is using loses its leader.  The actor's other addresses still work."""

    def applies(self, site: Site) -> bool:
        is_new = site.is_idle or (site.is_first and site.call is not None and site.call != RENEWAL)
        return site.has_endpoints and site.is_live and is_new

    async def begin(self, step: CurrentStep, steps: Steps, script: Script) -> None:
        client, offer = step.client, step.offer
        endpoint = client.usage.endpoint if offer is None else offer.held.entry.endpoint
        steps.record_incident(step, f"the member at its address {endpoint + 1} has no leader from now on")
        outage = steps.server.faults.begin_outage(outages.CUT_OFF, client.name, endpoint=endpoint)
        client.lasting.begin_bad_member(outage, SILENCE * script.limits.fault)
        # Events are still delivered, as if the member reached its peers occasionally.  Otherwise every wait
        # for a lock would hang, because this fault never ends by itself.
        outage.events = None
        _note_ended_streams(client, steps)
        for each in list(client.offers):
            if refusal := outage.refusal(each.held.entry):
                client.offers.remove(each)
                if not client.lasting.keeps_waiting(each.held):
                    client.refuse(each.held, Refusal(refusal[0], Obstacle.LEADERLESS_MEMBER))
        if offer in client.offers:
            await steps.make(step)

    def end(self, client: Client) -> None:
        client.lasting.end_bad_member()


class StuckMember(BadMember):
    """The member that an actor is using still has a leader, but stops applying entries."""

    def applies(self, site: Site) -> bool:
        return site.call is not None and needs_log(site.call) and super().applies(site)

    async def begin(self, step: CurrentStep, steps: Steps, script: Script) -> None:
        client, offer = step.client, step.offer
        assert offer is not None
        endpoint = client.lasting.stuck_endpoint = offer.held.entry.endpoint
        steps.record_incident(step, f"the member at its address {endpoint + 1} is stuck from now on")
        client.offers.remove(offer)
        client.refuse(offer.held, Refusal(stuck_error(offer.held.call), Obstacle.STUCK_MEMBER))


class Bystander(Fault):
    """Another client writes an unrelated key, which shifts later revisions."""

    def applies(self, site: Site) -> bool:
        return site.call is not None and (site.is_opening or site.call == WATCH)

    async def begin(self, step: CurrentStep, steps: Steps, script: Script) -> None:
        step.writes.add(EVERYTHING)
        if await steps.ledger.write_unrelated(steps.server.faults.watches()):
            steps.record_incident(step, "another client writes an unrelated key", is_outside=True)
        step.label = ""
        await steps.make(step)


class Rewrite(Fault):
    """Another client writes a key that the actor watches or has just read, with the same value and lease."""

    def applies(self, site: Site) -> bool:
        return site.call == WATCH or site.continues_read or (site.is_idle and site.has_watches)

    async def begin(self, step: CurrentStep, steps: Steps, script: Script) -> None:
        watched = step.client.explored_waits if step.offer is None else step.offer.held.call.access.reads
        is_read = step.offer is not None and step.offer.held.call != WATCH
        await _rewrite(step, steps, [KeyRange(steps.last_read(step.client))] if is_read else watched)
        await steps.make(step)


class Delete(Fault):
    """Another client deletes a key that the actor watches, unless it is attached to an actor's lease."""

    def applies(self, site: Site) -> bool:
        return site.call == WATCH or (site.is_idle and site.has_watches)

    async def begin(self, step: CurrentStep, steps: Steps, script: Script) -> None:
        step.writes.add(EVERYTHING)
        watched = step.client.explored_waits if step.offer is None else step.offer.held.call.access.reads
        found = await steps.ledger.read(watched)
        if keys := [key for key, stored in found.items() if not steps.ledger.has_actor_lease(stored)]:
            key = min(keys, key=lambda key: found[key].revision)
            changes = await steps.ledger.delete(key, found[key], steps.server.faults.watches())
            steps.record_incident(step, "another client makes a call", changes, is_outside=True)
        step.label = ""
        await steps.make(step)


class Restore(Fault):
    """etcd is restored from a backup taken at the start of the run, so its revision goes backwards."""

    def applies(self, site: Site) -> bool:
        return site.is_idle and site.is_first

    async def prepare(self, steps: Steps) -> None:
        if not steps.server.is_real_etcd:
            steps.backup = await steps.server.control.back_up()
            for _ in range(_WRITES_AFTER_BACKUP):
                await steps.ledger.write_unrelated(())

    async def _restore(self, steps: Steps) -> int:
        """Restore the backup from the start of the run, and return the server's new revision."""
        if steps.backup is None:
            raise ExploreError("the restore fault can't be injected into a real etcd")
        await steps.server.control.restore_backup(steps.backup)
        steps.ledger.rewind(await steps.server.find_backend())
        await steps.ledger.write_unrelated(())
        return steps.ledger.revision

    async def begin(self, step: CurrentStep, steps: Steps, script: Script) -> None:
        step.writes.add(EVERYTHING)
        leases = [lease for client in steps.clients for lease in steps.leases(client)]
        watched = step.client.explored_waits
        for client in steps.clients:
            client.apply_outage(lambda _held: errors.STOPPED())
            client.stop_observing()
        revision = await self._restore(steps)
        steps.history.add(Rewind(step.client.name, trio.current_time(), revision))
        text = f"etcd is restored from a backup at revision {revision}"
        steps.record_incident(step, text, leases=leases, is_outside=True)
        await _rewrite(step, steps, watched)
        for client in steps.clients:
            client.take_withdrawn()
            client.react_to(step.fault)


CLASSES: dict[str, Fault] = {
    "lost": Lost(),
    "lost.leader-changed": Lost(errors.LEADER_CHANGED, _asks_leader),
    "lost.no-leader": Lost(errors.NO_LEADER, _needs_leader),
    "lost.overloaded": Lost(errors.TOO_MANY_REQUESTS, _is_proposed),
    # There is no "applied.deadline": etcd's Go client silently retries any call after this error, so every Go
    # program would get the same finding.
    "lost.deadline": Lost(errors.TIMEOUT_LEADERLESS, _is_proposed),
    "lost.stopped": Lost(errors.STOPPED, _asks_leader),
    "lost.unanswered": NoResponse(),
    "applied": Applied(),
    "applied.leader-failed": Applied(errors.TIMEOUT_LEADER_FAILED, _is_proposed),
    "applied.connection-lost": Applied(errors.TIMEOUT_CONNECTION_LOST, _is_proposed),
    "applied.stopped": Applied(errors.STOPPED, _is_proposed),
    "late": Late(),
    "expire": Expire(),
    "break-watch": BreakWatch(),
    "compact": Compact(),
    "compact.missed": CompactMissedChange(),
    "stale": Stale(),
    "crash": Crash(),
    "outage": Outage(),
    "outage.refused": RefusedOutage(),
    "outage.silent": SilentOutage(),
    "outage.long": LongOutage(),
    "outage.prolonged": ProlongedOutage(),
    "break-renewals": BreakRenewals(),
    "token": Token(),
    "bad-member": BadMember(),
    "bad-member.stuck": StuckMember(),
    "bystander": Bystander(),
    "bystander.rewrite": Rewrite(),
    "delete": Delete(),
    "restore": Restore(),
}


def faults_for(site: Site, allowed: Collection[str]) -> tuple[str, ...]:
    """Return the forms of the ``allowed`` faults that can be injected at ``site``."""
    if site.kind is Kind.SPIN and not site.is_first:  # faults were already tried on the earlier repetitions
        return ()
    if site.call == LOGIN:  # the other faults are tried on the call that follows
        return ("lost",) if "lost" in allowed else ()
    return tuple(
        name for name, fault in CLASSES.items() if FORMS[name].name in allowed and fault.applies(site)
    )


def _record_calls(steps: Steps) -> None:
    for client in steps.clients:
        steps.record_completed_calls(client)
    steps.flush()


def _note_return(step: CurrentStep, steps: Steps) -> None:
    """Record the end of an outage."""
    steps.record_incident(step, "etcd is back", is_outside=True)
    for client in steps.clients:
        client.take_withdrawn()
        client.note_progress()
        client.react_to((step.fault, step.move.kind), expects_retry=not client.is_service)
        for offer in client.offers:
            offer.since = trio.current_time()


def _stream_error(client: Client) -> StatusError:
    return errors.NO_LEADER() if client.usage.requires_leader else errors.STOPPED()


def _note_ended_streams(client: Client, steps: Steps) -> None:
    if not steps.server.faults.open_streams(OBSERVE, client.name):
        client.stop_observing()


def _has_shown_enough(steps: Steps, first_record: int, seconds: float) -> bool:
    """Return whether an outage can end early, because continuing it would show nothing new.

    That is the case if there are no services, and every actor has exited, has retried many times, or is just
    waiting for an event.
    """
    if steps.history.services:
        return False
    failures = Counter(record.actor for record in steps.history.of(Call, first_record) if record.obstacle)

    def has_shown_enough(client: Client) -> bool:
        if client.actor.ending is not None or failures[client.name] >= FAST_REPEATS:
            return True
        return seconds > TIMER_SECONDS and not failures[client.name] and bool(client.awaited)

    return all(map(has_shown_enough, steps.clients))


async def _rewrite(step: CurrentStep, steps: Steps, watched: Collection[KeyRange]) -> None:
    """Rewrite one of the ``watched`` keys, if any exist, preferring one that isn't the actor's own."""
    step.writes.add(EVERYTHING)
    found, own = await steps.ledger.read(watched), steps.ledger.keys_of(step.client.name)
    if found:
        key = min(found, key=lambda key: (key in own, found[key].revision))
        changes = await steps.ledger.rewrite(key, found[key])
        text = f"another client rewrites {show(key)} with the same value"
        steps.record_incident(step, text, changes, is_outside=True)
    step.label = ""


Target, IdleOutage = Site, ConnectionOutage  # their names in earlier releases
