"""The names of the rules, and what a rule says about a run."""

from __future__ import annotations

import math

import attrs

RULES = {
    "check": "The data must pass your check after any order of the calls and any fault.",
    "assertion": "An assertion in an actor has failed.",
    "error": "An actor must not fail without a fault.",
    "hang": "An actor must not wait for something that never comes.",
    "waits-for-peer": "Wait with a timeout, or let the peer keep a key with a lease that shows it is alive.",
    "bad-error-path": "Repair the code that handles this error, and keep the token as a test of it.",
    "endless-retry": "After this error, start over: read the keys again, grant a new lease, or log in again.",
    "no-recovery": "When a watch or a lease ends, set it up again in a loop, or exit and be restarted.",
    "missed-events": "Start the watch at the revision of the last read or event plus one.",
    "two-leaders": "Lead only while no older candidate is left, and stop the work when the lease has ended.",
    "applied-twice": "A write that has timed out may have been applied, so check before repeating it.",
    "lost-update": "Write in a transaction that compares the mod revision which was read.",
    "unfenced-write": "Write in a transaction that compares the key which the lease holds.",
    "no-backoff": "Sleep between the attempts, and longer after each failure.",
}
"""The name of each rule, with one sentence of advice."""


@attrs.frozen
class Failure:
    """What went wrong in one run: a ``headline``, and further lines such as a traceback.

    ``kind`` is the name of the rule.  ``place`` tells the failure from others of its kind: it names a line of
    the program, or keys.  ``brief`` is a few words for the table of a service.
    """

    kind: str
    headline: str
    details: tuple[str, ...] = ()
    place: str = ""
    actor: str = ""
    brief: str = ""
    is_warning: bool = False
    expiring_keys: tuple[bytes, ...] = ()
    """The keys that are missing because their leases are never renewed."""

    @property
    def signature(self) -> tuple[str, str]:
        """What is equal for two failures that are the same one."""
        return self.kind, self.place


@attrs.frozen
class Suspicion:
    """A ``failure`` that time may still refute.  The actor has had its chance from ``since`` on.

    A loop counts only up to its ``last`` repetition, because that may have been the final one.
    With ``is_fast``, it has failed so often that a shorter wait is enough.  ``leases`` are those that etcd
    would let expire at ``since``; the run then goes on.  With ``doubt``, the wait would be too long, and that
    text says why.
    """

    failure: Failure | None
    since: float
    is_fast: bool = False
    leases: tuple[int, ...] = ()
    doubt: str = ""
    last: float = math.inf
