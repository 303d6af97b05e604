"""The table of the faults that the explorer can cause.  Sans-IO.

A fault is a row here, and a class in :mod:`rusd.explore.runs.faults`.  Other code decides by the traits in
the row, never by the name.  To add a fault, see docs/internals/architecture.md.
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
    is_default: bool = True
    """Whether it runs without being asked for."""
    is_default_without_check: bool = False
    """Whether the command adds it if there is no check, which might rely on the revisions that it shifts."""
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

    # -- what else it does
    is_outage: bool = False
    """Whether etcd is down for all.  Clients must back off, and a new leader gives leases their full time."""
    is_at_member: bool = False
    """Whether one address keeps failing, so that a retry is hopeless there."""
    times_out_later: bool = False
    """Whether the first request that it meets fails only after seconds.  The recovery begins then."""
    hits_at_renewal: bool = False
    """Whether it counts as a hit only when a later renewal fails."""
    ends_login: bool = False
    """Whether the login expires.  Each method may log in again by itself, so each is promising."""
    rewrites: bool = False
    """Whether it writes a watched key again, which needs such a key.  It is tried before the first event."""
    restores: bool = False
    """Whether the revision goes back, for which the run needs a backup."""

    # -- further forms, which a token names as ``outage.refused``
    other_errors: tuple[str, ...] = ()
    """The forms that differ only in the error that the client gets."""
    variants: Mapping[str, Mapping[str, Any]] = attrs.Factory(dict)
    """The other forms, each with the traits in which it differs from this row."""

    @property
    def times_out(self) -> bool:
        """Whether it only fails one call, with a timeout or with one of its other errors."""
        return self.answer in (Answer.LOST, Answer.APPLIED, Answer.LATE)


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
    FaultKind("outage", "etcd is down for a while", "it makes no call",
              Answer.ERROR, Leases.AT_RISK, ends_watches=True, is_slow=True, hits_all=True,
              family="error", shows_as=("stream", "error"), is_outage=True,
              variants={"refused": {}, "silent": {}, "long": {"shows_as": ("stream", "error", "expire")}}),
    FaultKind("break-renewals", "its renewals fail", "it renews no lease",
              Answer.USUAL, Leases.UNRENEWED, ends_watches=False, is_slow=True, hits_all=False,
              shows_as=("stream", "error"), hits_at_renewal=True),
    FaultKind("token", "its login expires", "it doesn't log in (see --auth)",
              Answer.USUAL, Leases.UNRENEWED, ends_watches=True, is_slow=False, hits_all=False,
              upsets_recovery=True, is_named_in_baseline=True, advice=Advice.LOGIN, ends_login=True),
    FaultKind("bad-member", "its member keeps failing", "it has one address (see --endpoints)",
              Answer.ERROR, Leases.UNRENEWED, ends_watches=True, is_slow=True, hits_all=False,
              shows_as=("stream", "error"), advice=Advice.MEMBER, is_at_member=True, times_out_later=True,
              variants={"stuck": {"leases": Leases.AT_RISK, "times_out_later": False,
                                  "promising": ("put", "txn", "range", "rangestream")}}),
    # A rewrite is promising in the gap between a read and a watch, or between two pages.
    FaultKind("bystander", "another client writes", "it makes no call",
              Answer.USUAL, Leases.KEPT, ends_watches=False, is_slow=False, hits_all=False,
              is_default=False, is_default_without_check=True,
              variants={"rewrite": {"rewrites": True, "upsets_recovery": True,
                                    "promising": ("watch", "range", "rangestream")}}),
    FaultKind("delete", "another client deletes a key", "it watches no key that exists (see --setup)",
              Answer.USUAL, Leases.KEPT, ends_watches=False, is_slow=False, hits_all=False,
              is_default=False),
    FaultKind("restore", "etcd is restored from a backup", "it never becomes idle",
              Answer.ERROR, Leases.AT_RISK, ends_watches=True, is_slow=True, hits_all=True,
              is_default=False, is_named_in_baseline=True, restores=True),
)
# fmt: on

KINDS = {row.name: row for row in _ROWS}

FAULTS = tuple(row.name for row in _ROWS if row.is_default)
"""A tuple with the names of the faults that the explorer causes by default, such as "lost" and "expire".
docs/explore.md#faults explains each.
"""

FORMS = {
    f"{row.name}.{form}".removesuffix("."): attrs.evolve(row, **row.variants.get(form, {}))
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
