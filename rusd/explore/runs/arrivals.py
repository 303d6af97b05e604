"""The time before a program's first call: whether that call will come, and what to say if it doesn't.

A service that makes no call beside one that does is a *sender*.  It only sends requests to that service, as a
loop around ``curl`` does.  No run waits for it, and no fault is aimed at it.
"""

from __future__ import annotations

import json
import math
import re
from collections import Counter, defaultdict
from collections.abc import Callable, Hashable, Sequence

import attrs
import trio

from rusd.explore.options import ExploreError, ProgramError, output_lines
from rusd.explore.programs.functions import Ending
from rusd.explore.runs.party import ActorCalls
from rusd.explore.runs.waiting import LearnedTimings, Limits
from rusd.explore.waits import FALLBACK_SECONDS

_ADDRESS = (
    "Each program must connect to its own address: a function gets it as its argument, and a command in "
    "ETCDCTL_ENDPOINTS and RUSD_ENDPOINT. For an address that is fixed in a file, see --port."
)
_MOST_FALSE_STARTS = 5
"""systemd gives up after so many too."""
_NAPS = 3
"""A sender wakes up again and again.  A program that is slow to start stays asleep, or stays awake."""
_REJECTION = re.compile(r"rejected connection on client endpoint\W*(\{.*\})")


@attrs.frozen
class Surroundings:
    """What the caller of a run adds to its start.

    ``has_helpers`` returns whether other processes run, such as a database, which a service may wait for.
    ``on_false_start`` learns at once that a service has failed before its first call.
    """

    has_helpers: Callable[[], bool] = lambda: False
    on_false_start: Callable[[ProgramError], None] = lambda error: None


class Arrivals:
    """Follows ``parties`` until their first calls.  ``read_log`` returns the log of their server."""

    def __init__(
        self,
        parties: Sequence[ActorCalls],
        limits: Limits,
        timings: LearnedTimings,
        surroundings: Surroundings,
        read_log: Callable[[], str],
    ) -> None:
        self._parties = parties
        self._limits = limits
        self._timings = timings
        self._surroundings = surroundings
        self._read_log = read_log
        self._began = trio.current_time()
        self._connected_at: dict[str, float] = {}
        self._rejected_at: dict[str, float] = {}
        self._ended_at: dict[str, float] = {}
        self._naps: defaultdict[str, set[Hashable]] = defaultdict(set)
        self._false_starts: Counter[str] = Counter()
        self._last_ends: dict[str, tuple[Ending, list[str]]] = {}

    def note_end(self, party: ActorCalls, ending: Ending, *, is_restarted: bool) -> None:
        """Note that a program has ended."""
        name = party.name
        self._ended_at[name] = trio.current_time()
        if party.has_connected:
            return
        self._last_ends[name] = ending, _output(party)
        self._false_starts[name] += ending.error is not None
        is_new = name not in self._timings.callers and name not in self._timings.senders
        if is_restarted and is_new and self._false_starts[name] == 1:
            text = f"{name} has ended with {_how(ending)} before its first call, and is started again"
            self._surroundings.on_false_start(ProgramError(text, _output(party)))

    def is_sender(self, party: ActorCalls) -> bool:
        """Return whether a service only sends requests to another one."""
        self._note_connections()
        timings, name = self._timings, party.name
        if name in timings.callers or name in timings.senders or not party.is_service:
            return name in timings.senders
        first_call = min(self._connected_at.values(), default=math.inf)
        since = max(first_call, self._ended_at.get(name, self._began))
        is_alive = party.life.is_live or (since < math.inf and party.actor.has_daemons())
        is_done = not is_alive and party.actor.ending is not None and party.actor.ending.error is None
        if (
            since < math.inf
            and (is_done or (is_alive and self._has_waited(party, since)))
            and not self._rejection(party)
        ):
            timings.senders[name] = party.life.is_live
        return name in timings.senders

    def may_come(self, party: ActorCalls, *, is_pending: bool) -> bool:
        """Return whether to wait for the first call of a service, which ``is_pending`` between two lives."""
        if trio.current_time() - self._began >= self._limits.connect or self._is_rejected(party):
            return False
        if party.life.is_live or party.actor.has_daemons():
            return True
        if is_pending:
            return not self._is_hopeless(party)
        is_done = party.actor.ending is not None and party.actor.ending.error is None
        return is_done and any(
            each.is_service and each.life.is_live for each in self._parties
        )  # a sender, maybe

    def describe_wait(self, party: ActorCalls) -> str:
        """Return a note about the wait for the first call of a service."""
        text = f"waiting for the first call of {party.name}"
        if party.name not in self._last_ends:
            return text
        ending, _ = self._last_ends[party.name]
        return ": ".join([f"{text}, which has ended with {_how(ending)}", *ending.last_lines[-1:]])

    def find_rejected(self) -> ActorCalls | None:
        """Return a program that can't connect, because only it or only the server uses TLS."""
        return next(filter(self._is_rejected, self._parties), None)

    def check(self, prefix: str | bytes, unconnected: ActorCalls | None, *, has_failed: bool) -> None:
        """Raise :class:`ExploreError` if a run without faults had no call to explore, or lacked a program."""
        self._check_handshakes()
        failed = [
            (party, ending)
            for party in self._parties
            if (ending := party.actor.ending) and ending.error is not None and not party.usage.has_called
        ]
        for party, ending in failed:
            if not ending.has_started:
                raise ProgramError(f"{party.name} has failed: {ending.summary}", _output(party))
        if unconnected is not None:
            raise self._explain(unconnected, f"the service {unconnected.name} has never connected")
        if any(party.usage.has_called for party in self._parties):
            return
        # An actor may have failed so early that the others had no time for a call.
        if failed and has_failed:
            whose = "; ".join(f"{party.name} has failed: {ending.summary}" for party, ending in failed)
            output = [line for party, _ in failed for line in _output(party)]
            raise ProgramError(f"no actor has made a call, and {whose}", output)
        keys = f" for a key with the prefix {prefix!r}" if prefix else ""
        raise ExploreError(f"no actor has made a call{keys}. {_ADDRESS}")

    def check_time_up(self) -> None:
        """Raise :class:`ExploreError` if the output of a service may say why the first run is not over."""
        self._check_handshakes()
        for party in self._parties:
            if (
                party.is_service
                and not (party.has_connected or self.is_sender(party))
                and party.actor.output.text
            ):
                text = f"the time was up before the first call of the service {party.name}"
                raise self._explain(party, text)

    def _explain(self, party: ActorCalls, text: str) -> ProgramError:
        """Return the error for a service without a call.  The address matters only if it has not failed."""
        ending, output = self._last_ends.get(party.name, (None, _output(party)))
        if ending is None:
            return ProgramError(text, output, _ADDRESS)
        starts = self._false_starts[party.name]
        text += f", and has ended {f'{starts} times ' * (starts > 1)}with {_how(ending)}"
        if ending.error is None:
            return ProgramError(text, output, _ADDRESS)
        return ProgramError(text, output, "If it only needs more time, raise --patience." * (starts > 1))

    def _note_connections(self) -> None:
        for party in self._parties:
            if party.has_connected and party.is_service and party.name not in self._connected_at:
                self._connected_at[party.name] = trio.current_time()
                self._timings.callers.add(party.name)
                self._timings.senders.pop(party.name, None)

    def _has_waited(self, party: ActorCalls, since: float) -> bool:
        """Return whether a service has run without a call for too long to be still starting."""
        now, patience, naps = trio.current_time(), self._limits.head_start, self._naps[party.name]
        if now - since >= patience / 2 and len(naps) < _NAPS and (look := party.actor.look()) is not None:
            naps.add(look)
        is_last_chance = now - self._began >= self._limits.connect - 1
        is_restless = len(naps) >= _NAPS or not party.actor.can_crash  # a thread can't be looked at
        return now - since >= patience and (is_restless or is_last_chance)

    def _is_hopeless(self, party: ActorCalls) -> bool:
        """Return whether a service keeps failing, and nothing is under way that it may be waiting for."""
        now, patience = trio.current_time(), self._limits.head_start
        if party.name in self._timings.callers or self._surroundings.has_helpers():
            return False
        return now - self._began >= patience / 3 and all(
            self._false_starts[each.name] >= _MOST_FALSE_STARTS
            or (
                each is not party
                and not each.life.is_live
                and each.name in self._ended_at
                and not each.is_service
            )
            or now - self._connected_at.get(each.name, now) >= patience
            for each in self._parties
        )

    # -- TLS

    def _rejection(self, party: ActorCalls) -> str:
        return "" if party.has_connected else describe_rejection(self._read_log(), party.name)

    def _is_rejected(self, party: ActorCalls) -> bool:
        now = trio.current_time()
        if party.name in self._timings.callers or not self._rejection(party):
            return False
        return now - self._rejected_at.setdefault(party.name, now) >= FALLBACK_SECONDS

    def _check_handshakes(self) -> None:
        for party in self._parties:
            if text := self._rejection(party):
                raise ProgramError(f"{party.name} {text}", _output(party))


def describe_rejection(log: str, client: str) -> str:
    """Return why the server with this ``log`` has rejected a handshake of ``client``, or ""."""
    for found in _REJECTION.findall(log):
        fields = json.loads(found)
        if fields.get("remote-addr", "").rpartition("@")[0].partition("#")[0] != client:
            continue
        if fields.get("protocol") == "tls":
            return "speaks TLS, which the server does only with --tls (in Python: tls=True)"
        if "does not look like a TLS handshake" in (error := fields.get("error", "")):
            return "connects without TLS. Give it the https:// address, or leave out --tls"
        if error.startswith(("tls:", "remote error: tls:")):
            return f"fails in the TLS handshake ({error}). It must trust the certificate in ETCDCTL_CACERT"
    return ""


def _how(ending: Ending) -> str:
    return ending.summary or "exit status 0"


def _output(party: ActorCalls) -> list[str]:
    """Return what a program has printed in its last life, and the traceback of a function."""
    details = party.actor.ending.details if party.actor.ending else ()
    return output_lines(party.name, [*party.actor.output.last_lines(), *details])
