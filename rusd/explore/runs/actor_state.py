"""The state of one actor in a run, apart from its held calls.  Sans-IO."""

import math
from collections.abc import Hashable

import attrs

from rusd.control.holds import HeldCall
from rusd.control.leaderless import requires_leader
from rusd.control.methods import LOGIN, WATCH
from rusd.explore.waits import LINGER_SECONDS


@attrs.define
class Incarnation:
    """Whether an actor is running, and what it left behind when it last exited."""

    is_live: bool = False
    """True from the actor's start until the run notices its exit."""
    was_crashed: bool = False
    gave_up: bool = False
    """Whether the actor failed or was restarted after a fault."""
    orphans: list[int] = attrs.Factory(list)
    """Leases that the actor has left behind."""


@attrs.define
class Reaction:
    """What an actor last received from the server, which determines how long to wait for its next call."""

    is_blocked: bool = False
    """Whether the actor was seen to be quiet, and has received nothing from the server since."""
    woken_at: float = 0.0
    cause: Hashable = None
    """What the actor is reacting to, as a value that is the same in every run.  None during startup."""
    awaits_timeout: bool = False
    """Whether one of the actor's requests is left without a response until it times out."""
    expects_retry: bool = False
    """Whether the last move failed, in which case the actor may sleep before it retries."""
    has_repeated: bool = False
    """Whether the last move was a steady-state call with no fault."""
    answered_at: float = -math.inf
    """When the actor's last call was released."""
    has_slept: bool = False
    """Whether all threads have been seen asleep since :attr:`answered_at`.

    This is also true if some thread never sleeps.
    """

    def pause(self, now: float) -> float:
        """Return how many seconds the actor paused before a call that arrives at the time ``now``.

        Return 0 if the actor stayed awake and the gap was short, so that a busy machine doesn't look like a
        pause.  Example: a shell script starts etcdctl again immediately.
        """
        seconds = now - self.answered_at
        has_paused = self.has_slept or seconds >= LINGER_SECONDS
        return seconds if has_paused else 0.0


@attrs.define
class Usage:
    """How an actor has used etcd so far, which determines the faults that can be injected into it."""

    has_endpoints: bool
    """Whether the actor has more than one etcd address."""
    has_connected: bool = False
    """Whether the actor has made any call."""
    has_called: bool = False
    """Whether the actor has made an explored call (one that is held for the scheduler)."""
    has_steps: bool = False
    """Whether the run has executed any of this actor's moves."""
    has_logged_in: bool = False
    requires_leader: bool = False
    """Whether the actor's watches ask to be cancelled if their member has no leader."""
    endpoint: int = 0
    """The index of the address that received the actor's last call."""

    def note(self, held: HeldCall) -> None:
        """Update the fields from an incoming call."""
        self.has_connected, self.endpoint = True, held.entry.endpoint
        self.has_logged_in |= held.call == LOGIN
        if held.call == WATCH:
            self.requires_leader = requires_leader(held.entry.source)
