"""The table of the faults that the explorer can cause.  Sans-IO.

A new fault is a row here, and a class in :mod:`rusd.explore.runs.faults`.
"""

from __future__ import annotations

import attrs


@attrs.frozen
class FaultKind:
    """A kind of fault.

    ``title``         its row in the table for services
    ``untried``       why it may have nothing to hit
    ``family``        faults of one family usually show the same bug
    ``variants``      further forms, which a token names as ``outage.refused``
    ``is_default``    whether it runs without being asked for
    ``pauses``        whether the other actors go first afterwards
    ``fails_call``    whether the actor gets an error, so that it may sleep before it tries again
    ``is_slow``       whether it lasts.  Such a fault strikes a call only in runs without another departure
    ``ends_watches``  whether a service may have to open its watches again
    ``ends_leases``   whether a service may have to write its leased keys again
    ``times_out``     whether it only fails one call, with a timeout or with the error of a variant
    """

    name: str
    title: str
    untried: str
    family: str = ""
    variants: tuple[str, ...] = ()
    is_default: bool = True
    pauses: bool = False
    fails_call: bool = True
    is_slow: bool = False
    ends_watches: bool = False
    ends_leases: bool = False
    times_out: bool = False


_TIMES_OUT = "a call times out"
_NO_WATCH = "it watches nothing"

_ROWS = (
    FaultKind(
        "lost",
        _TIMES_OUT,
        "it only watches",
        "error",
        variants=("leader-changed", "no-leader", "overloaded", "deadline", "stopped"),
        times_out=True,
    ),
    FaultKind(
        "applied",
        _TIMES_OUT,
        "it writes nothing",
        "error",
        variants=("leader-failed", "connection-lost", "stopped"),
        times_out=True,
    ),
    FaultKind("late", _TIMES_OUT, "it writes nothing", "error", times_out=True),
    FaultKind("expire", "its lease expires", "it has no lease", pauses=True, ends_leases=True),
    FaultKind("break-watch", "its watch breaks", _NO_WATCH, pauses=True, ends_watches=True),
    FaultKind("compact", "its history is compacted", _NO_WATCH, ends_watches=True),
    FaultKind("stale", "a read is out of date", "it makes no serializable read of changed keys"),
    FaultKind("crash", "it is killed", "a thread can't be killed (see processes=True)", "error", pauses=True),
    FaultKind(
        "outage",
        "etcd is down for a while",
        "it makes no call",
        "error",
        variants=("refused", "silent", "long"),
        is_slow=True,
        ends_watches=True,
        ends_leases=True,
    ),
    FaultKind(
        "break-renewals",
        "its renewals fail",
        "it renews no lease",
        fails_call=False,
        is_slow=True,
        ends_leases=True,
    ),
    FaultKind(
        "token",
        "its login expires",
        "it doesn't log in (see --auth)",
        fails_call=False,
        ends_watches=True,
        ends_leases=True,
    ),
    FaultKind(
        "bad-member",
        "its member keeps failing",
        "it has one address (see --endpoints)",
        variants=("stuck",),
        is_slow=True,
        ends_watches=True,
        ends_leases=True,
    ),
    FaultKind(
        "bystander",
        "another client writes",
        "it makes no call",
        variants=("rewrite",),
        is_default=False,
        fails_call=False,
    ),
    FaultKind(
        "delete",
        "another client deletes a key",
        "it watches no key that exists (see --setup)",
        is_default=False,
        fails_call=False,
    ),
    FaultKind(
        "restore",
        "etcd is restored from a backup",
        "it never becomes idle",
        is_default=False,
        is_slow=True,
        ends_watches=True,
        ends_leases=True,
    ),
)

KINDS = {row.name: row for row in _ROWS}

FAULTS = tuple(row.name for row in _ROWS if row.is_default)
"""The names of the faults that the explorer causes by default."""

FORMS = {
    form: row for row in _ROWS for form in (row.name, *(f"{row.name}.{variant}" for variant in row.variants))
}
"""The kind of each fault that a token can name."""

OTHER_ERRORS = frozenset(form for form, row in FORMS.items() if row.times_out and form != row.name)
"""The forms that differ from their kind only in the error that the client gets."""

FORMER_NAMES = {"bad-member.partitioned": "bad-member"}
"""The faults that the tokens of earlier releases can name, with their names of today."""

REWRITE = "bystander.rewrite"
"""The form in which another client writes an existing key again."""
