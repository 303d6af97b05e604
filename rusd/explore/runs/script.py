"""State shared by the parts of the run loop: the run's instructions and its observations.  Sans-IO."""

from collections.abc import Callable, Mapping, Sequence
from functools import cached_property

import attrs

from rusd.explore.rules.steady_states import SteadyState
from rusd.explore.runs.client import Client
from rusd.explore.runs.limits import LearnedTimings, Limits
from rusd.explore.schedules.names import Series
from rusd.explore.schedules.schedule import Plan
from rusd.explore.waits import GIVING_UP, MIN_RUN_SECONDS, WHOLE_RUN


@attrs.frozen(slots=False)
class Script:
    """The instructions for a run."""

    plan: Plan
    faults: Sequence[str]
    """The names of the enabled faults."""
    limits: Limits
    timings: LearnedTimings
    serial_order: Sequence[str] = ()
    """If given, the actors run one after another in this order instead of concurrently."""
    has_sources: bool = False
    """Whether to record the source line where an actor makes a call or waits, for display in a trace."""
    steady_states: Mapping[str, SteadyState] = attrs.Factory(dict)
    """The steady state of each service, excluding services that exit by themselves."""
    note: Callable[[str], None] = lambda text: None
    """A callback that tells the user what the run is waiting for."""

    @cached_property
    def periodic(self) -> Mapping[Series, float]:
        """The timer-driven moves, each mapped to the longest expected wait for it in seconds."""
        return {
            Series(name, label): seconds
            for name, steady_state in self.steady_states.items()
            for label, seconds in steady_state.periodic_moves().items()
        }

    @property
    def max_seconds(self) -> float:
        """How long the run may go without progress, because it may wait for a call that never comes."""
        patience = self.limits.fault
        return max(WHOLE_RUN * patience, MIN_RUN_SECONDS) + GIVING_UP * patience * len(self.plan.deviations)

    @property
    def longest_idle_seconds(self) -> float:
        """The longest time that a service normally goes between two periodic calls or lease renewals.

        Intervals longer than the user's ``patience`` are ignored, because a fault is not extended that far.
        """
        pauses = [
            each.pause
            for steady_state in self.steady_states.values()
            for each in steady_state.of("read", "write")
        ]
        pauses += [*steady_state.renewal_periods.values() for steady_state in self.steady_states.values()]
        return max((seconds for seconds in pauses if seconds <= self.limits.fault), default=0.0)


@attrs.define
class Observations:
    """What a run observed in addition to its history."""

    timers: dict[str, float]
    """The actors that seemed to be waiting but continued by themselves, mapped to the delay in seconds."""
    sleepers: set[str] = attrs.Factory(set)
    """The actors that slept so long that the others continued without them."""
    has_induced_timeout: bool = False
    """Whether a client timed out while the explorer was holding it or another actor back."""
    withdrawals: dict[str, float] = attrs.Factory(dict)
    """When each busy client abandoned a held call.  That is a timeout, unless the client exits soon."""
    overrun: str = ""
    """Why the run was ended early, without a verdict."""
    unconnected: Client | None = None
    """A service that has never made a call."""
