"""Decides how long to wait for a program's first call, and explains the problem if the call never arrives.

A service that never calls etcd, while another service does, is a *sender*.  It only sends requests to that
other service, like a loop around ``curl``.  Runs don't wait for senders, and faults don't target them.
"""

import json
import math
import re
from collections import Counter, defaultdict
from collections.abc import Callable, Hashable, Iterator, Sequence

import attrs
import trio

from rusd.explore.options import ExploreError, ProgramError, output_lines
from rusd.explore.programs.functions import Ending
from rusd.explore.runs.client import Client
from rusd.explore.runs.limits import LearnedTimings, Limits
from rusd.explore.waits import FALLBACK_SECONDS

_ADDRESS = (
    "Each program must connect to its own address: a function gets it as its argument, and a command in "
    "ETCDCTL_ENDPOINTS and RUSD_ENDPOINT. For an address that is fixed in a file, see --port."
)
_NO_CALL = "The address works, but the explorer needs calls that use keys, leases, locks or elections."
_MAX_FALSE_STARTS = 5
"""How many times a service can fail to start before it is considered broken.  systemd has the same limit."""
_SENDER_SLEEPS = 3
"""The number of separate sleeps it takes to classify a service as a sender.

By contrast, a slow-starting program either stays asleep or stays awake.
"""
_REJECTION = re.compile(r"rejected connection on client endpoint\W*(\{.*\})")


_LAST_CHANCE_SECONDS = 1
"""How long before :attr:`Limits.connect` a silent service counts as a sender, even if it never wakes up."""


@attrs.frozen
class Surroundings:
    """Callbacks that the caller can supply for the startup phase of a run.

    ``has_helpers`` returns whether other processes that a service may be waiting for are running, such as a
    database.  ``on_false_start`` is called as soon as a service fails before its first call.
    """

    has_helpers: Callable[[], bool] = lambda: False
    on_false_start: Callable[[ProgramError], None] = lambda error: None


class Arrivals:
    """Tracks each client until its first call.  ``read_log`` returns the server's log."""

    def __init__(
        self,
        clients: Sequence[Client],
        limits: Limits,
        timings: LearnedTimings,
        surroundings: Surroundings,
        read_log: Callable[[], str],
    ) -> None:
        self._clients = clients
        self._limits = limits
        self._timings = timings
        self._surroundings = surroundings
        self._read_log = read_log
        self._began = trio.current_time()
        self._connected_at: dict[str, float] = {}
        self._rejected_at: dict[str, float] = {}
        self._ended_at: dict[str, float] = {}
        self._sleeps: defaultdict[str, set[Hashable]] = defaultdict(set)
        self._false_starts: Counter[str] = Counter()
        self._last_ends: dict[str, tuple[Ending, list[str]]] = {}

    def note_end(self, client: Client, ending: Ending, *, is_restarted: bool) -> None:
        """Record that a program exited."""
        name = client.name
        self._ended_at[name] = trio.current_time()
        if client.has_connected:
            return
        self._last_ends[name] = ending, _output(client)
        self._false_starts[name] += ending.error is not None
        is_new = name not in self._timings.callers and name not in self._timings.senders
        if is_restarted and is_new and self._false_starts[name] == 1:
            text = f"{name} ended with {_how(ending)} before its first call, and will be restarted"
            self._surroundings.on_false_start(ProgramError(text, _output(client)))

    def is_sender(self, client: Client) -> bool:
        """Return whether a service only sends requests to another service, and never calls etcd."""
        self.note_connections()
        timings, name = self._timings, client.name
        if name in timings.callers or name in timings.senders or not client.is_service:
            return name in timings.senders
        first_call = min(self._connected_at.values(), default=math.inf)
        since = max(first_call, self._ended_at.get(name, self._began))
        if since == math.inf:  # no service has made a call yet, so there is none to send requests to
            return False
        is_alive = client.incarnation.is_live or client.actor.has_daemons()
        makes_no_call = self._has_waited(client, since) if is_alive else _has_succeeded(client)
        if makes_no_call and not self._rejection(client):
            timings.senders[name] = client.incarnation.is_live
        return name in timings.senders

    def may_still_call(self, client: Client, *, is_pending: bool) -> bool:
        """Return whether a service may still make its first call.

        ``is_pending`` says whether the service has exited and is waiting to be restarted.
        """
        if trio.current_time() - self._began >= self._limits.connect or self._is_rejected(client):
            return False
        if client.incarnation.is_live or client.actor.has_daemons():
            return True
        if is_pending:
            return not self._is_hopeless(client)
        # It may turn out to be a sender, once another service has made a call.
        return _has_succeeded(client) and any(
            each.is_service and each.incarnation.is_live for each in self._clients
        )

    def describe_wait(self, client: Client) -> str:
        """Return a progress message saying that the run is waiting for a service's first call."""
        text = f"waiting for {client.name} to make its first call"
        if client.name not in self._last_ends:
            return text
        ending, _ = self._last_ends[client.name]
        return ": ".join([f"{text}; it ended with {_how(ending)}", *ending.last_lines[-1:]])

    def find_rejected(self) -> Client | None:
        """Return a program that can't connect because its TLS settings don't match the server's, or None."""
        return next(filter(self._is_rejected, self._clients), None)

    def check(self, prefix: str | bytes, unconnected: Client | None, *, has_failed: bool) -> None:
        """Raise :class:`ExploreError` if a fault-free run explored no calls, or a program never connected."""
        self._check_handshakes()
        failed = list(self._failed_without_call())
        for client, ending in failed:
            if not ending.has_started:
                raise ProgramError(f"{client.name} failed: {ending.summary}", _output(client))
        if unconnected is not None:
            raise self._explain(unconnected, f"the service {describe_absence(unconnected)}")
        if any(client.usage.has_called for client in self._clients):
            return
        # An actor may have failed before the others had time to make a call.
        if failed and has_failed:
            whose = "; ".join(f"{client.name} failed: {ending.summary}" for client, ending in failed)
            output = [*_output(client) for client, _ in failed]
            raise ProgramError(f"no actor made a call, and {whose}", output)
        keys = f" for a key with the prefix {prefix!r}" if prefix else ""
        have_connected = all(client.has_opened_connection for client in self._clients)
        raise ExploreError(f"no actor made a call{keys}. {_NO_CALL if have_connected else _ADDRESS}")

    def _failed_without_call(self) -> Iterator[tuple[Client, Ending]]:
        for client in self._clients:
            ending = client.actor.ending
            if ending is not None and ending.error is not None and not client.usage.has_called:
                yield client, ending

    def check_time_up(self) -> None:
        """Raise :class:`ExploreError` if a service's output may explain why the first run ran out of time."""
        self._check_handshakes()
        for client in self._clients:
            is_missing = client.is_service and not (client.has_connected or self.is_sender(client))
            if is_missing and client.actor.output.text:
                text = f"time ran out before the service {client.name} made its first call"
                raise self._explain(client, text)

    def _explain(self, client: Client, text: str) -> ProgramError:
        """Build the error for a service that never made a call.

        The error suggests checking the service's etcd address only if the service did not exit with an error.
        """
        ending, output = self._last_ends.get(client.name, (None, _output(client)))
        hint = _NO_CALL if client.has_opened_connection else _ADDRESS
        if ending is None:
            return ProgramError(text, output, hint)
        starts = self._false_starts[client.name]
        text += f", and ended {f'{starts} times ' if starts > 1 else ''}with {_how(ending)}"
        if ending.error is None:
            return ProgramError(text, output, hint)
        advice = "If it only needs more time, raise --patience." if starts > 1 else ""
        advice = _NO_CALL if client.has_opened_connection else advice
        return ProgramError(text, output, advice)

    def note_connections(self) -> None:
        """Record which services have made their first call."""
        for client in self._clients:
            if client.has_connected and client.is_service and client.name not in self._connected_at:
                self._connected_at[client.name] = trio.current_time()
                self._timings.callers.add(client.name)
                self._timings.senders.pop(client.name, None)

    def _has_waited(self, client: Client, since: float) -> bool:
        """Return whether a service has gone without a call for too long to still be starting up."""
        now, patience, sleeps = trio.current_time(), self._limits.head_start, self._sleeps[client.name]
        # Sleeps don't count at first, because an ordinary startup has short ones too.
        if (
            now - since >= patience / 2
            and len(sleeps) < _SENDER_SLEEPS
            and (sample := client.actor.sample()) is not None
        ):
            sleeps.add(sample)
        is_last_chance = now - self._began >= self._limits.connect - _LAST_CHANCE_SECONDS
        # A thread can't be sampled.
        keeps_waking = len(sleeps) >= _SENDER_SLEEPS or not client.actor.can_crash
        return now - since >= patience and (keeps_waking or is_last_chance)

    def _is_hopeless(self, client: Client) -> bool:
        """Return whether there is no point in restarting a service that keeps failing before its first call.

        That is the case once no other program or helper process could still provide something that the
        service needs.
        """
        now, patience = trio.current_time(), self._limits.head_start
        if client.name in self._timings.callers or self._surroundings.has_helpers():
            return False
        # The service gets some time, because it may be waiting for something outside the run.
        return now - self._began >= patience / 3 and all(map(self._has_nothing_to_set_up, self._clients))

    def _has_nothing_to_set_up(self, client: Client) -> bool:
        """Return whether a program is no longer expected to set up anything that another service needs.

        Example: one service creates a key that the other needs in order to start.  This is no longer expected
        once the program keeps failing, has finished, or has had enough time since its first call.
        """
        if self._false_starts[client.name] >= _MAX_FALSE_STARTS:
            return True
        if not client.is_service and not client.incarnation.is_live and client.name in self._ended_at:
            return True
        now = trio.current_time()
        return now - self._connected_at.get(client.name, now) >= self._limits.head_start

    # -- TLS

    def _rejection(self, client: Client) -> str:
        return "" if client.has_connected else describe_rejection(self._read_log(), client.name)

    def _is_rejected(self, client: Client) -> bool:
        now = trio.current_time()
        if client.name in self._timings.callers or not self._rejection(client):
            return False
        return now - self._rejected_at.setdefault(client.name, now) >= FALLBACK_SECONDS

    def _check_handshakes(self) -> None:
        for client in self._clients:
            if text := self._rejection(client):
                raise ProgramError(f"{client.name} {text}", _output(client))


def describe_absence(client: Client) -> str:
    """Return a message describing a program that never made a call."""
    if client.has_opened_connection:
        return f"{client.name} connected but made no call to the v3 API"
    return f"{client.name} has never connected"


def describe_rejection(log: str, client: str) -> str:
    """Search the server's ``log`` for a rejected handshake from ``client``, and return the reason or ""."""
    for found in _REJECTION.findall(log):
        fields = json.loads(found)
        if fields.get("remote-addr", "").rpartition("@")[0].partition("#")[0] != client:
            continue
        if fields.get("protocol") == "tls":
            return "uses TLS, but the server supports that only with --tls (in Python: tls=True)"
        if "does not look like a TLS handshake" in (error := fields.get("error", "")):
            return "connects without TLS. Give it the https:// address, or omit --tls"
        if error.startswith(("tls:", "remote error: tls:")):
            return f"fails the TLS handshake ({error}). It must trust the certificate in ETCDCTL_CACERT"
    return ""


def _has_succeeded(client: Client) -> bool:
    return client.actor.ending is not None and client.actor.ending.error is None


def _how(ending: Ending) -> str:
    return ending.summary or "exit status 0"


def _output(client: Client) -> list[str]:
    """Return a program's output since its last start, plus the traceback if it is a function."""
    details = client.actor.ending.details if client.actor.ending else ()
    return output_lines(client.name, [*client.actor.output.last_lines(), *details])
