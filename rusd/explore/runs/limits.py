"""How long a run waits for its programs.  Sans-IO."""

import math
from collections.abc import Hashable

import attrs

from rusd.explore.waits import MAX_CALLS, MIN_CONNECT_SECONDS, PATIENCE_SECONDS


@attrs.frozen
class Limits:
    """The timeouts (in seconds) and limits of one run.  :meth:`.outcome.Mode.limits` chooses them."""

    patience: float
    """How long all threads must be asleep before the run counts as hung."""
    idle: float
    """How long services must be asleep before the user's check runs.  This is usually 0.

    A quarter of this time is enough if all of them are waiting for events.
    """
    without_progress: float
    """How long a run may go without progress before it ends without a verdict."""
    is_patient: bool
    """Whether ``patience`` is the user's full value, not the shorter one used during the search."""
    steps: int = MAX_CALLS
    steady_steps: int = 8
    """How many repeated calls it takes for services to count as idle, once the last actor has exited.

    A poller never stops calling, so the run needs a limit.  With fewer calls, the check may run before the
    poller has reacted to the actors' last write.
    """
    may_shorten_waits: bool = False
    """Whether services may count as idle after fewer repeated calls than :attr:`steady_steps`.

    This applies only while the plan's next deviation doesn't target a call.
    """
    quiet: float = 0.0
    """The minimum time that services that make no calls must be asleep to count as idle.

    This applies even if they are waiting for events.
    """
    connect: float = MIN_CONNECT_SECONDS
    """How long a service has to make its first call, including any restarts."""
    head_start: float = PATIENCE_SECONDS
    """How long the services may sleep without making a first call before the actors start anyway."""
    fault: float = PATIENCE_SECONDS
    """The user's ``patience`` option, never shortened.

    The length of a long-lasting fault, such as an outage, is derived from it.
    """
    chatter: float = math.inf
    """How long services may keep making new calls on their own before they count as idle anyway.

    The time counts only while no actor or fault gives them work.
    """
    silence: float = 0.0
    """The maximum length of a silent outage, which is extended while a client is waiting for a response."""
    observe: float = 0.0
    """How long a control run continues after the services first become idle."""
    expires_orphans_early: bool = True
    """Whether the leases that an actor leaves behind are expired early even without a fault."""


@attrs.define
class LearnedTimings:
    """What earlier runs have revealed about the programs' timing."""

    futile_waits: set[tuple[str, Hashable]] = attrs.Factory(set)
    """The ``(actor, cause)`` pairs where waiting for the actor's next call turned out to be pointless."""
    busy_streak: int = 0
    """The number of consecutive waits that ended with a thread still awake."""
    connects_late: bool = False
    """Whether the services make their first call only after the actors have started."""
    callers: set[str] = attrs.Factory(set)
    """The services that have made a call."""
    senders: dict[str, bool] = attrs.Factory(dict)
    """The services that only send requests to another service, mapped to whether they keep running."""
    has_short_timeouts: bool = False
    """Whether a service's call has ever timed out while the explorer was holding it."""
