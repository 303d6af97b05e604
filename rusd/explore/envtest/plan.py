"""The faults for an envtest suite, the plan for one run, and the user's choices.  Sans-IO."""

from __future__ import annotations

import enum
import math
import re
import sys
from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Self

import attrs

from rusd.base.guessing import did_you_mean
from rusd.explore.envtest.signature import WriteSignature

PAUSE_SECONDS = 31.0
"""How long a controller gets to finish its work.  The API server gives a request up after 34 s."""

QUIET_SECONDS = 0.2
"""A controller is at rest after this time.  A new informer keeps it waiting for 0.1 s."""

PROMPT_SECONDS = 0.06
"""A test that waits for nothing makes its next write within this time after the answer to its last."""

TestKey = tuple[str, str]
"""The package and the name of a test."""

NEVER = sys.maxsize
_FIRST_STEP = "STEP: bootstrapping test environment"  # of kubebuilder's scaffold


class KubeFault(enum.StrEnum):
    """The fault of a run, as a row: its name, its heading in the table, what it hits, and its outcome.

    The part of the name before the dot is for ``--faults``.  The outcome is what a story says about a write
    that the fault hits.  It is "" for a fault that delays events.  A fault ``upsets_tests`` if it may fail
    a test although the controller is right, and even if the test is made to wait.  Any other fault with an
    outcome ``fails_writes``.
    """

    NONE = ""
    LAG = "lag", "a cache lags", "event", ""
    # Only the controller's own writes come back late, which keeps a loop going.
    ECHO = "lag.echo", "a cache lags", "event", "", True
    RELIST = "relist", "a watch must list again", "list", ""
    LOST = "timeout.lost", "a write times out", "write", "times out, and is not applied"
    APPLIED = "timeout.applied", "a write times out", "write", "times out, but is applied"
    CONFLICT = "conflict", "an update has a conflict", "update", "a bystander has written the object first"
    # An update of the controller waits for the test's update of the same object.  This finds flaky tests.
    RACE = "conflict.test", "an update has a conflict", "update", "is slow, and lands only now", True

    def __new__(cls, name: str, *_row: object) -> Self:
        member = str.__new__(cls, name)
        member._value_ = name
        return member

    def __init__(
        self, name: str, heading: str = "", hits: str = "", outcome: str = "", upsets_tests: bool = False
    ) -> None:
        self.heading, self.hits, self.outcome, self.upsets_tests = heading, hits, outcome, upsets_tests
        self.flag = name.partition(".")[0]
        self.fails_writes = bool(outcome) and not upsets_tests


FLAGS = {fault.flag: fault for fault in KubeFault if fault}
"""The names for ``--faults``, each with one of its faults."""


@attrs.frozen
class Race:
    """A controller's update in a ``phase`` of a ``test``, after so many ``earlier`` ones like it."""

    test: str
    phase: int
    signature: WriteSignature
    earlier: int


@attrs.frozen
class WritePosition:
    """The first write with this ``signature`` that comes after the window of a ``phase`` of a ``test``."""

    test: str
    phase: int
    signature: WriteSignature


@attrs.frozen
class SuitePlan:
    """The interceptor's actions in one run."""

    fault: KubeFault = KubeFault.NONE
    late_resources: frozenset[str] = frozenset()
    """The resources whose events are late."""
    failing: frozenset[WriteSignature] = frozenset()
    """The writes of the controller that fail."""
    polled: frozenset[WritePosition] = frozenset()
    """These writes fail although the test runs, because they are known to be the controller's."""
    dumps_at: WritePosition | None = None
    """The write whose author is wanted.  The test program is ended there, and dumps its goroutines."""
    tests: Mapping[str, int] = attrs.Factory(dict)
    """The tests that meet the fault.  From its write of this number on, a test also waits for late events."""
    pause_after: int = 0
    """After their write of this number, these tests stand still for ``pause_seconds``."""
    pause_seconds: float = 0.0
    dumps_goroutines: bool = False
    """Whether the test program is ended after that pause, so that it prints the stacks of its goroutines."""
    races: Mapping[Race, float] = attrs.Factory(dict)
    """For how many seconds these writes wait for an update of the test, once the test goes on."""
    inputs: Mapping[str, Sequence[WriteSignature]] = attrs.Factory(dict)
    """The writes that each test has made without a fault, in order."""
    timers: Mapping[tuple[str, int], float] = attrs.Factory(dict)
    """For a test and its write of this number: for how many seconds a timer has caused more writes."""
    answered: frozenset[WriteSignature] = frozenset()
    """Those inputs to which a controller has reacted."""
    reactions: frozenset[WriteSignature] = frozenset()
    """The writes that a controller has made without a fault."""

    def pauses_before_next_write(self, test: str) -> bool:
        """Return whether the pause comes at the end of its phase, and not at the start.

        A controller that polls makes its write only after the test has gone on.
        """
        return any((each.test, each.phase) == (test, self.pause_after) for each in self.polled)


@attrs.frozen
class Replay:
    """The token of a finding, as ``lag:pods:./controllers:TestScale``.

    With ``lag+`` in place of ``lag``, the test ``needs_others``, because a later test checks its work.
    """

    fault: KubeFault
    resource: str
    package: str
    test: str
    needs_others: bool = False

    @classmethod
    def from_token(cls, token: str) -> Replay:
        """Raises :class:`ValueError`."""
        try:
            fault, resource, package, test = token.split(":", 3)
            # In tokens of 0.4.0, a line of Ginkgo's set-up can stand before the name.
            test = re.sub(f"^({_FIRST_STEP} )+", "", test)
            return cls(
                KubeFault(fault.removesuffix("+") or "?"), resource, package, test, fault.endswith("+")
            )
        except ValueError:
            raise ValueError(f"--replay needs the token of a finding of --envtest, not {token!r}") from None

    def __str__(self) -> str:
        return f"{self.fault}{'+' if self.needs_others else ''}:{self.resource}:{self.package}:{self.test}"


@attrs.frozen(kw_only=True)
class Settings:
    """The user's flags.  ``repeat_command`` makes a command line of a token."""

    faults: Sequence[str] = tuple(FLAGS)
    jobs: int = 1
    seconds: float = math.inf
    first: bool = False
    allow: Collection[str] = ()
    strict: Collection[str] = ()
    verbose: bool = False
    replay: Replay | None = None
    repeat_command: Callable[[str], str] = str


def choose_faults(names: str | None) -> tuple[str, ...]:
    """Return the faults in the text of ``--faults``.  Raises :class:`ValueError`."""
    chosen = {name.strip() for name in (names or "all").split(",")}
    for name in sorted(chosen - {*FLAGS, "all", "default"}):
        raise ValueError(
            f"--envtest has no fault {name!r}; choose from {', '.join(FLAGS)}{did_you_mean(name, FLAGS)}"
        )
    return tuple(name for name in FLAGS if chosen & {name, "all", "default"})
