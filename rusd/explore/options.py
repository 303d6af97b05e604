"""The explorer's options, their validation, and its exceptions."""

import math
from collections.abc import Iterable, Sequence

import attrs

from rusd.base.guessing import did_you_mean
from rusd.base.printable import printable
from rusd.base.words import last_lines
from rusd.explore.fault_kinds import FAULTS, KINDS
from rusd.explore.rules.failure import RULES
from rusd.explore.waits import PATIENCE_SECONDS

RUNS = 300
"""The default maximum number of schedules in a search."""
DEPTH = 2
"""The default maximum number of deviations in a schedule.  Two allow both a fault and a change of order."""


class ExploreError(Exception):
    """Raised when the explorer can't reach a verdict.

    This happens if, for example, no actor makes a call, a program can't start, an actor never exits, or a
    replayed schedule doesn't match the program.  It is also raised if the search ends before a suspected bug
    is confirmed or refuted.  Under pytest, the test fails with this exception's message.
    """


class ProgramError(ExploreError):
    """Raised when a program can't start or connect.

    The program's ``output`` usually explains why, so it is shown before the advice.
    """

    def __init__(self, headline: str, output: Sequence[str], advice: str = "") -> None:
        super().__init__(headline, output, advice)  # pickling needs all the arguments
        self.headline, self.output, self.advice = printable(headline), output, advice

    def __str__(self) -> str:
        return "\n".join(filter(None, [self.headline, *(f"  {line}" for line in self.output), self.advice]))


def output_lines(name: str, lines: Sequence[str], max_lines: int = 20) -> list[str]:
    """Return a program's last lines of output, formatted for a trace."""
    return [f"{name}  | {printable(line.expandtabs(4))}" for line in last_lines(lines, max_lines)]


class ExploreWarning(UserWarning):
    """A finding that does not fail its test.  pytest shows it in its warnings summary.

    Under pytest, it is also issued if faults were injected but no run with a fault gave a clear result.
    :func:`run_test` does not issue warnings, and returns the findings in :attr:`Coverage.warnings` instead.
    """


@attrs.frozen
class Options:
    """The options for :meth:`rusd.testing.Etcd.explore`.  Raises :class:`ValueError` if any is invalid."""

    faults: tuple[str, ...] = FAULTS
    runs: int = RUNS
    depth: int = DEPTH
    prefix: str | bytes = ""
    skip_equivalent: bool = True
    patience: float = PATIENCE_SECONDS
    time: float | None = None
    first: bool = True
    allow: tuple[str, ...] = ()
    strict: tuple[str, ...] = ()
    auth: bool = False
    endpoints: int = 1
    port: int = 0
    verbose: bool = False

    def __attrs_post_init__(self) -> None:
        for name, value, least in (
            ("runs", self.runs, 1),
            ("depth", self.depth, 0),
            ("endpoints", self.endpoints, 1),
        ):
            if type(value) is not int or value < least:
                raise ValueError(f"{name} must be a whole number of at least {least}, not {value!r}")
        if not isinstance(self.patience, int | float) or not 0 < self.patience < math.inf:
            raise ValueError(f"patience must be a number of seconds above 0, not {self.patience!r}")
        if self.time is not None and (not isinstance(self.time, int | float) or not 0 < self.time < math.inf):
            raise ValueError(f"time must be a number of seconds above 0, not {self.time!r}")
        if type(self.port) is not int or not 0 <= self.port < 1 << 16:
            raise ValueError(f"port must be a number from 1 to 65535, not {self.port!r}")
        if not isinstance(self.prefix, str | bytes):
            raise ValueError(f"prefix must be str or bytes, not {self.prefix!r}")  # noqa: TRY004


def choose_faults(names: str | Iterable[str] | None) -> tuple[str, ...]:
    """Parse fault names from a list or a comma-separated string.  None and "default" mean :data:`FAULTS`."""
    chosen = ["default"] if names is None else _listed("faults", names)
    groups = {"none": (), "default": FAULTS, "all": tuple(KINDS)}
    for name in chosen:
        if name not in KINDS and name not in groups:
            raise ValueError(
                f"there is no fault {name!r}; choose from {', '.join(KINDS)}, or use none, default or all"
                + did_you_mean(name, [*KINDS, *groups])
            )
    wanted = {each for name in chosen for each in groups.get(name, (name,))}
    return tuple(name for name in KINDS if name in wanted)


def choose_rules(option: str, names: bool | str | Iterable[str]) -> tuple[str, ...]:
    """Parse rule names from a list or a comma-separated string.  True means all rules."""
    chosen = list(RULES) * names if isinstance(names, bool) else _listed(option, names)
    for name in chosen:
        if name not in RULES:
            raise ValueError(
                f"there is no rule {name!r}; choose from {', '.join(RULES)}{did_you_mean(name, RULES)}"
            )
    return tuple(chosen)


def _listed(option: str, names: str | Iterable[str]) -> list[str]:
    if not isinstance(names, Iterable):
        raise ValueError(f"{option} must be a list of names, not {names!r}")  # noqa: TRY004
    return [name.strip() for name in names.split(",")] if isinstance(names, str) else list(names)
