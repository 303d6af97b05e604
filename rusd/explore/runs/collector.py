"""Collects what happened since the programs were last sampled: calls, responses, timeouts and exits."""

import math

import trio

from rusd.control.methods import QUEUEING, RENEWAL
from rusd.explore.programs.functions import Ending
from rusd.explore.runs.client import Client, Offer
from rusd.explore.runs.lifecycle import Lifecycle
from rusd.explore.runs.outage_faults import end_cut_if_due
from rusd.explore.runs.quiet import Quiet
from rusd.explore.runs.run_limit import RunLimit, has_written
from rusd.explore.runs.script import Observations, Script
from rusd.explore.runs.steps import CurrentStep, Steps
from rusd.explore.schedules.equivalence import actor_span
from rusd.explore.schedules.keys import span
from rusd.explore.waits import BUSY_SECONDS, LINGER_SECONDS, PAUSE_SECONDS, TIMER_SECONDS


class EventCollector:
    """Polls the clients for new calls, responses and exits.

    If a client continues without waiting for the explorer, for example after a timeout, that is recorded in
    ``seen``.
    """

    def __init__(
        self, steps: Steps, script: Script, seen: Observations, lifecycle: Lifecycle, quiet: Quiet
    ) -> None:
        self.limit = RunLimit(script)
        self._steps = steps
        self._script = script
        self._seen = seen
        self._lifecycle = lifecycle
        self._quiet = quiet
        self._passed_over: set[str] = set()  # asleep while others moved

    def take(self, client: Client, step: CurrentStep | None, *, is_settling: bool) -> bool:
        """Process what a client did during ``step``.  Return whether the server is still busy with it."""
        if client.lasting.cut is not None:
            self.limit.note_progress()  # the cut has its own limit, which grows with the TTL
            end_cut_if_due(client, self._steps)
        self._take_completed_calls(client, step)
        self._take_withdrawn_calls(client)
        self._sample_for_held_calls(client)
        was_waiting = client.reaction.is_blocked and not client.offers
        new = self._take_calls(client, step)
        ending = client.actor.ending if client.incarnation.is_live else None
        # A renewal doesn't mean that the client has resumed, because its library sends it in the background.
        if ending is not None or any(offer.held.call != RENEWAL for offer in new):
            self._note_activity(client, was_waiting=was_waiting, is_late_call=bool(new) and not is_settling)
        if ending is not None:
            self._note_end(client, ending)
        elif trio.current_time() > self._seen.withdrawals.get(client.name, math.inf) + LINGER_SECONDS:
            self._note_timeout(client)
        self._lifecycle.restart_if_due(client)
        # The program's connections may still be open after it exits.
        return ending is not None or self._has_call_in_progress(client)

    def note_absent_actors(self, mover: Client) -> None:
        """Record which actors miss this step even though they are not waiting for anything in etcd.

        These actors have no held call, and are not waiting for a watch event or a lock.  ``mover`` is the
        client that makes the step.
        """
        for client in self._steps.clients:
            if client is mover or client.is_service or not client.incarnation.is_live:
                continue
            if client.offers or client.awaited:
                continue
            if client.is_in_sleep():
                self._seen.sleepers.add(client.name)
            else:  # it may be waiting for the others; only a call from it would prove otherwise
                self._passed_over.add(client.name)

    def _has_call_in_progress(self, client: Client) -> bool:
        working = [entry for entry in client.unanswered if not entry.is_waiting]
        if self._steps.server.is_real_etcd:  # etcd doesn't reveal whether a lock call is queued
            return any(entry.call not in QUEUEING for entry in working)
        return bool(working)

    def _take_completed_calls(self, client: Client, step: CurrentStep | None) -> None:
        """Record completed calls, and wake the client if it acquired a lock."""
        if not client.is_service and any(map(has_written, client.background)):
            self.limit.note_progress()
        for entry in self._steps.record_completed_calls(client, step.entry if step else None):
            if entry.gave_up and client.incarnation.is_live and not client.incarnation.was_crashed:
                self._note_timer(client)
            client.wake()
            client.note_progress()
            if step is not None and entry.call is not None:
                step.writes |= {actor_span(client.name), *map(span, entry.call.access.writes)}

    def _take_withdrawn_calls(self, client: Client) -> None:
        for offer in client.take_withdrawn():
            has_timed_out = _has_timed_out(client, offer)
            if has_timed_out and _was_awaited(offer):
                self._note_timeout(client)
            elif has_timed_out:  # unless the program is exiting, which is noticed later
                self._seen.withdrawals.setdefault(client.name, trio.current_time())
            client.wake()

    def _note_timeout(self, client: Client) -> None:
        self._seen.has_induced_timeout = True
        self._script.timings.has_short_timeouts |= client.is_service

    def _sample_for_held_calls(self, client: Client) -> None:
        """Record whether a client sleeps while its calls are held, as it would if it waited for them."""
        offers = [each for each in client.offers if each.kept_working is not False and not _is_new(each)]
        if offers and client.actor.ending is None:
            # If some thread never sleeps, a sample doesn't show whether another one waits.
            is_awake = self._quiet.seconds_since_asleep < BUSY_SECONDS and client.actor.sample() is None
            for offer in offers:
                offer.kept_working = is_awake

    def _take_calls(self, client: Client, step: CurrentStep | None) -> list[Offer]:
        """Return the new explored calls.  Other calls are treated as part of the current step."""
        new, passed = client.take_calls()
        if step is not None:  # the actual effects of calls outside the prefix are not tracked
            step.writes |= {span(keys) for call in passed for keys in call.access.writes}
            step.reads |= {span(keys) for call in passed for keys in call.access.reads}
        if any(call.startswith("KV/") for call in passed):
            self._quiet.note_progress()
        for call in (*passed, *(offer.held.call for offer in new)):
            if any(each.incarnation.is_live and not each.is_service for each in self._steps.clients):
                self.limit.note_call(client, call)  # also a service's, because an actor may wait for its work
        return new

    def _note_activity(self, client: Client, *, was_waiting: bool, is_late_call: bool) -> None:
        """Record that a client made a call or exited.

        Also record if it continued without the event that it seemed to be waiting for, or if its call came
        only after the others had moved on without it.
        """
        if was_waiting and client.awaited and not client.gets_unheld_events:
            self._note_timer(client)
        # The others moved without this client, so the search misses the orders where it goes first.
        if is_late_call and client.name in self._passed_over:
            self._seen.sleepers.add(client.name)
        self._passed_over.discard(client.name)
        client.reaction.is_blocked = False

    def _note_timer(self, client: Client) -> None:
        """Record that an actor continued without the event it seemed to be waiting for.

        Example: it waits for an event, but only for 50 ms.  Later runs wait for that timer, plus a margin.
        """
        seconds = trio.current_time() - client.reaction.woken_at
        if seconds > TIMER_SECONDS:
            self._seen.has_induced_timeout |= self._was_kept_waiting(client)
        elif not any(each.is_slow for each in self._script.plan.deviations):
            # The margin keeps a late timer from firing after the wait, which would make the runs differ.
            self._seen.timers.setdefault(client.name, round(min(1.5 * seconds + 0.01, TIMER_SECONDS), 3))

    def _was_kept_waiting(self, client: Client) -> bool:
        """Return whether the explorer may have caused an actor's timeout by delaying its event."""
        if client.is_service:
            return False
        others = [each for each in self._steps.clients if each.incarnation.is_live and each is not client]
        could_move = any(each.offers or not each.reaction.is_blocked for each in others)
        return could_move or client.events.pending > 0

    def _note_end(self, client: Client, ending: Ending) -> None:
        self._seen.withdrawals.pop(client.name, None)
        if ending.error is not None:  # it may have stopped waiting without withdrawing its call
            self._seen.has_induced_timeout |= any(
                _was_held_long(each) and _was_awaited(each) for each in client.offers
            )
        self._quiet.note_progress()
        self._lifecycle.note_end(client, ending)


def _has_timed_out(client: Client, withdrawn: Offer) -> bool:
    """Return whether a client cancelled a call because the explorer held it too long."""
    return withdrawn.held.call != RENEWAL and (client.reaction.is_blocked or _was_held_long(withdrawn))


def _was_awaited(offer: Offer) -> bool:
    """Return whether a client may have waited in vain for a held call.

    It has not if it was busy all the time, for example printing a stack trace before it exits.
    """
    has_expired = trio.current_time() > offer.deadline - TIMER_SECONDS  # the client's timer started earlier
    return has_expired or not (offer.kept_working or _is_new(offer))


def _is_new(offer: Offer) -> bool:
    return _age(offer) < PAUSE_SECONDS


def _was_held_long(offer: Offer) -> bool:
    return _age(offer) > TIMER_SECONDS


def _age(offer: Offer) -> float:
    return trio.current_time() - offer.since
