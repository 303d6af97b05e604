"""The table of the faults that the explorer can cause.  Sans-IO.

A fault is a row here, and a class in :mod:`rusd.explore.runs.faults` that causes it.  Other code asks the
row, and never decides by the name.  What several faults share is a field of the row.  What only one fault
needs is a method that its own subclass overrides.  To add a fault, see docs/internals/architecture.md.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import Enum, auto
from typing import Any

import attrs

from rusd.explore.rules.failure import Advice


class Answer(Enum):
    """The outcome of the call that a fault strikes."""

    USUAL = auto()
    """The call goes on as without the fault."""
    ERROR = auto()
    """The actor may get an error, so the run lets it sleep before it tries again."""
    LOST = auto()
    """Only this call fails, and is not carried out.  The login of a service is a move too."""
    APPLIED = auto()
    """Only this call fails, but is carried out.  That has found the most bugs, so it is tried first."""
    LATE = auto()
    """Only this call fails, and a later move carries it out."""
    HELD = auto()
    """The call stays held, so the actor notices nothing yet."""


class Leases(Enum):
    """The effect of a fault on leases.  Unless they are kept, a service may have to write its keys again."""

    KEPT = auto()
    """Nothing happens to them."""
    AT_RISK = auto()
    """They may run out or vanish, so the run waits until each is renewed again."""
    UNRENEWED = auto()
    """Their renewals fail.  That hits nothing before the first renewal, so the run also waits for that."""
    EXPIRED = auto()
    """They end at once, so the actor's next writes need a fence.  Renewals are moves too."""


class When(Enum):
    """When the explorer causes a fault without being asked for it."""

    ALWAYS = auto()
    WITHOUT_CHECK = auto()
    """Only in the command, and only without a check, which might rely on the revisions that it shifts."""
    NEVER = auto()


@attrs.frozen
class FaultKind:
    """A row of the table.  The traits without a default decide verdicts, so each row must state them."""

    name: str
    title: str
    """Its row in the table for services."""
    untried: str
    """Why it may have nothing to hit."""
    answer: Answer
    leases: Leases
    ends_watches: bool = attrs.field(kw_only=True)
    """Whether a service may have to open its watches again.  If not, a missing watch is only a warning."""
    is_slow: bool = attrs.field(kw_only=True)
    """Whether it lasts.  Such a fault strikes a call only in runs without another departure."""
    hits_all: bool = attrs.field(kw_only=True)
    """Whether it hits all actors.  Only the services that it hits must show that they have recovered."""

    # -- when it is tried
    by_default: When = When.ALWAYS
    pauses: bool = False
    """Whether the other actors go first afterwards."""
    promising: tuple[str, ...] = ()
    """The methods at which it has found bugs before, and which are therefore tried early."""
    has_fragile_recovery: bool = False
    """Whether services often fail if a second fault strikes their recovery from this one."""
    upsets_recovery: bool = False
    """Whether it is tried early as such a second fault."""

    # -- how it is reported
    family: str = ""
    """Faults of one family usually show the same bug to a check, so that is reported once."""
    shows_as: tuple[str, ...] = ()
    """The ways in which a service notices it, by default its family or name.  Each needs code of its own."""
    is_named_in_baseline: bool = False
    """Whether a missing recovery from it has its own line in a baseline, because it needs its own repair."""
    advice: Advice | None = None
    """The repair for a service that does not recover, if that does not depend on what the service lacks."""

    # -- further forms, which a token names as ``outage.refused``
    other_errors: tuple[str, ...] = ()
    """The forms that differ only in the error that the client gets."""
    variants: Mapping[str, Mapping[str, Any]] = attrs.Factory(dict)
    """The other forms, each with the fields in which it differs from this row."""

    @property
    def times_out(self) -> bool:
        """Whether it only fails one call, with a timeout or with one of its other errors."""
        return self.answer in (Answer.LOST, Answer.APPLIED, Answer.LATE)

    def form(self, name: str) -> FaultKind:
        """Return the row of one of its further forms."""
        return attrs.evolve(self, **self.variants.get(name, {}))

    # -- the usual answers, which the subclasses below change

    @property
    def takes_longest(self) -> bool:
        """Whether a survey tries it after the other faults of the same rank."""
        return False

    @property
    def needs_watched_key(self) -> bool:
        """Whether it shows nothing unless a key exists that the service watches."""
        return False

    def is_promising_at(self, method: str) -> bool:
        """Return whether to try it early at the calls of this method."""
        return method in self.promising

    def threatens_renewals(self, *, is_at_rest: bool) -> bool:
        """Return whether a run must see the next renewal of each lease after this fault."""
        return self.leases is not Leases.KEPT

    def advice_after(self, failed_calls: int) -> Advice | None:
        """Return the repair for a service that does not recover, after the fault has failed so many calls."""
        return self.advice


class OutageKind(FaultKind):
    """The row of ``outage``."""

    @property
    def takes_longest(self) -> bool:
        """It lasts seconds, and mostly shows what a broken watch or a lost lease shows at once."""
        return True


class TokenKind(FaultKind):
    """The row of ``token``."""

    def is_promising_at(self, method: str) -> bool:
        """Each method needs its own new login.  Example: a library has that for reads, but not locks."""
        return True

    def threatens_renewals(self, *, is_at_rest: bool) -> bool:
        """At a call, the service logs in again before it renews.  So only an idle service is at risk."""
        return is_at_rest


class BadMemberKind(FaultKind):
    """The row of ``bad-member``."""

    def advice_after(self, failed_calls: int) -> Advice | None:
        """A service that gives up at the first error needs a retry, before it needs another address."""
        return self.advice if failed_calls > 1 else None


class BystanderKind(FaultKind):
    """The row of ``bystander``, whose only further form writes a watched key again."""

    def form(self, name: str) -> FaultKind:
        return RewriteKind(**attrs.asdict(super().form(name), recurse=False))


class RewriteKind(FaultKind):
    """The row of ``bystander.rewrite``."""

    @property
    def needs_watched_key(self) -> bool:
        """It writes a key again with the same value, so it can't create one."""
        return True


_TIMES_OUT = "a call times out"

# fmt: off
_ROWS = (
    FaultKind("lost", _TIMES_OUT, "it only watches",
              Answer.LOST, Leases.KEPT, ends_watches=False, is_slow=False, hits_all=False,
              family="error", upsets_recovery=True,
              other_errors=("leader-changed", "no-leader", "overloaded", "deadline", "stopped")),
    FaultKind("applied", _TIMES_OUT, "it writes nothing",
              Answer.APPLIED, Leases.KEPT, ends_watches=False, is_slow=False, hits_all=False,
              family="error", promising=("txn",),
              other_errors=("leader-failed", "connection-lost", "stopped")),
    FaultKind("late", _TIMES_OUT, "it writes nothing",
              Answer.LATE, Leases.KEPT, ends_watches=False, is_slow=False, hits_all=False, family="error"),
    # It is promising at a write of a former leader, or with a lease that is gone.
    FaultKind("expire", "its lease expires", "it has no lease",
              Answer.HELD, Leases.EXPIRED, ends_watches=False, is_slow=False, hits_all=False,
              pauses=True, promising=("put", "txn"), has_fragile_recovery=True),
    FaultKind("break-watch", "its watch breaks", "it watches nothing",
              Answer.ERROR, Leases.KEPT, ends_watches=True, is_slow=False, hits_all=False,
              pauses=True, has_fragile_recovery=True, shows_as=("stream",)),
    FaultKind("compact", "its history is compacted", "it watches nothing",
              Answer.ERROR, Leases.KEPT, ends_watches=True, is_slow=False, hits_all=False,
              has_fragile_recovery=True, is_named_in_baseline=True, advice=Advice.COMPACTED),
    FaultKind("stale", "a read is out of date", "it makes no serializable read of changed keys",
              Answer.ERROR, Leases.KEPT, ends_watches=False, is_slow=False, hits_all=False),
    FaultKind("crash", "it is killed", "a thread can't be killed (see processes=True)",
              Answer.ERROR, Leases.KEPT, ends_watches=False, is_slow=False, hits_all=False,
              pauses=True, family="error"),
    OutageKind("outage", "etcd is down for a while", "it makes no call",
              Answer.ERROR, Leases.AT_RISK, ends_watches=True, is_slow=True, hits_all=True,
              family="error", shows_as=("stream", "error"),
              variants={"refused": {}, "silent": {}, "long": {"shows_as": ("stream", "error", "expire")}}),
    FaultKind("break-renewals", "its renewals fail", "it renews no lease",
              Answer.USUAL, Leases.UNRENEWED, ends_watches=False, is_slow=True, hits_all=False,
              shows_as=("stream", "error")),
    TokenKind("token", "its login expires", "it doesn't log in (see --auth)",
              Answer.USUAL, Leases.UNRENEWED, ends_watches=True, is_slow=False, hits_all=False,
              upsets_recovery=True, is_named_in_baseline=True, advice=Advice.LOGIN),
    BadMemberKind("bad-member", "its member keeps failing", "it has one address (see --endpoints)",
              Answer.ERROR, Leases.UNRENEWED, ends_watches=True, is_slow=True, hits_all=False,
              shows_as=("stream", "error"), advice=Advice.MEMBER,
              variants={"stuck": {"leases": Leases.AT_RISK,
                                  "promising": ("put", "txn", "range", "rangestream")}}),
    # A rewrite is promising in the gap between a read and a watch, or between two pages.
    BystanderKind("bystander", "another client writes", "it makes no call",
              Answer.USUAL, Leases.KEPT, ends_watches=False, is_slow=False, hits_all=False,
              by_default=When.WITHOUT_CHECK,
              variants={"rewrite": {"upsets_recovery": True,
                                    "promising": ("watch", "range", "rangestream")}}),
    FaultKind("delete", "another client deletes a key", "it watches no key that exists (see --setup)",
              Answer.USUAL, Leases.KEPT, ends_watches=False, is_slow=False, hits_all=False,
              by_default=When.NEVER),
    FaultKind("restore", "etcd is restored from a backup", "it never becomes idle",
              Answer.ERROR, Leases.AT_RISK, ends_watches=True, is_slow=True, hits_all=True,
              by_default=When.NEVER, is_named_in_baseline=True),
)
# fmt: on

KINDS = {row.name: row for row in _ROWS}

FAULTS = tuple(row.name for row in _ROWS if row.by_default is When.ALWAYS)
"""A tuple with the names of the faults that the explorer causes by default, such as "lost" and "expire".
docs/explore.md#faults explains each.
"""

FORMS = {
    f"{row.name}.{form}" if form else row.name: row.form(form) if form else row
    for row in _ROWS
    for form in ("", *row.other_errors, *row.variants)
}
"""The row of each fault that a token can name.  Its ``name`` is that of the kind."""

OTHER_ERRORS = frozenset(f"{row.name}.{form}" for row in _ROWS for form in row.other_errors)
"""The forms that differ from their kind only in the error that the client gets."""

FORMER_NAMES = {"bad-member.partitioned": "bad-member"}
"""The faults that the tokens of earlier releases can name, with their names of today."""

_NO_FAULT = FaultKind(
    "", "", "", Answer.USUAL, Leases.KEPT, ends_watches=False, is_slow=False, hits_all=False
)


def traits_of(fault: str) -> FaultKind:
    """Return the row of a fault.  For "", which means no fault, that is a row without any trait."""
    return FORMS[fault] if fault else _NO_FAULT
