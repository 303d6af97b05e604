"""The settings of one run on a cluster that the tool starts, and what follows from them."""

import random
from collections.abc import Callable, Sequence
from pathlib import Path

import attrs

from rusd.testing.process import Program

from ..faults.base import FaultKind, Plan
from ..faults.schedule import Selection, make_schedule, select
from ..history import History
from ..scenarios.base import Scenario
from ..workloads import Workload


@attrs.frozen
class RunSettings:
    """The settings of a run.  Most of them are flags of ``rusd chaos``."""

    server: Program
    nodes: int
    seed: int
    duration: float
    """How long the clients and the random faults run, in seconds."""
    faults: Sequence[FaultKind]
    """The kinds of faults that the schedule is made from, or that the scenario needs."""
    workloads: Sequence[Workload]
    folder: Path
    rate: float = 60.0
    """The approximate number of steps per second across all clients."""
    flags: Sequence[str] = ()
    """The user's flags for every member."""
    stale_reads: bool = False
    """Whether the proxy from :mod:`chaos.clients.stale_reads` is in front of the first member."""
    tls: bool = False
    auth: bool = False
    """``tls`` and ``auth`` secure the cluster as :mod:`chaos.members.security` describes."""
    serve_clients: bool = False
    """Whether the cluster is available to the user's application."""
    application: str = ""
    """The shell command that runs the user's application, from ``--command``."""
    command: str = ""
    """The ``rusd chaos`` command line that repeats this run."""
    revival_seconds: float = 3.0
    """The interval between checks for members that exited without a fault."""
    only: Selection | None = None
    """The subset of the seed's faults to inject, or None for all."""
    echo: bool = True
    """Whether to print the output of ``application``."""
    until: Callable[[History], bool] = lambda _history: False
    """The workloads stop early if this returns true for the recent history."""
    scenario: Scenario | None = None
    """A scenario replaces the workloads and the random faults: see :mod:`chaos.runs.scenario_runner`."""
    port: int = 0
    """The value of ``--port``."""
    own_variables: Sequence[tuple[str, str]] = ()
    """The values of ``--env``."""
    allowed: Sequence[str] = ()
    """The value of ``--allow``."""
    named: Sequence[str] = ()
    """The ``faults`` that ``--faults`` lists by name, rather than through ``all``."""

    @property
    def has_history(self) -> bool:
        """Whether all changes of keys are recorded and checked.  Only a scenario can turn that off."""
        return self.scenario is None or self.scenario.has_history

    @property
    def roles(self) -> list[int]:
        """The member indexes in the seeded random order that a scenario sees as ``scene.members``."""
        name = "" if self.scenario is None else self.scenario.name
        return random.Random(f"roles {self.seed} {name}").sample(range(self.nodes), self.nodes)

    @property
    def schedule(self) -> tuple[Plan, ...]:
        """The faults scheduled for this run."""
        return tuple(self.plans.values())

    @property
    def plans(self) -> dict[int, Plan]:
        """This run's faults, keyed by number.  Raises :class:`ValueError` if ``only`` is invalid."""
        if self.only is not None:
            return select(self.seed, self.nodes, self.duration, self.faults, self.only, named=self.named)
        schedule = make_schedule(self.seed, self.nodes, self.duration, self.faults, self.named)
        return dict(enumerate(schedule, 1))

    @property
    def member_flags(self) -> list[str]:
        """The flags for every member: the user's, and those that the faults and the scenario need.

        The last flag wins.  So ``--snapshot-count`` of the fault ``bit-flip`` comes before the user's flags,
        and ``--quota-backend-bytes`` of the fault ``quota`` comes after them.
        """
        needed = dict.fromkeys(flag for fault in self.faults for flag in fault.flags)
        defaults = [flag for flag in needed if _is_default(flag)]
        if self.scenario is not None:
            defaults += self.scenario.flags
        return [*defaults, *self.flags, *(flag for flag in needed if flag not in defaults)]

    @property
    def overridden(self) -> list[str]:
        """A warning for each of the user's flags that a fault overrides."""
        given = {_name_of(flag) for flag in self.flags}
        return [
            f"the fault {fault.name} overrides your flag with {flag} for the whole run; to keep yours,"
            f" exclude the fault, for example with --faults all,-{fault.name}"
            for fault in self.faults
            for flag in fault.flags
            if _name_of(flag) in given and flag not in self.flags and not _is_default(flag)
        ]


def _name_of(flag: str) -> str:
    return flag.lstrip("-").partition("=")[0]


def _is_default(flag: str) -> bool:
    """Return whether a flag that a fault sets is only a default, which the user may override.

    An example is the snapshot frequency.
    """
    return flag.startswith("--snapshot-")
