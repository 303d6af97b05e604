"""The names of the rules, and what a rule says about a run."""

from __future__ import annotations

import math
from enum import StrEnum
from typing import Literal

import attrs

from rusd.control.calls import KeyRange

RULES = {
    "check": "The data must pass your check after any order of the calls and any fault.",
    "assertion": "An assertion in an actor has failed.",
    "error": "An actor must not fail without a fault.",
    "hang": "An actor must not wait for something that never comes.",
    "waits-for-peer": "Wait with a timeout, or let the peer keep a key with a lease that shows it is alive.",
    "bad-error-path": "Repair the code that handles this error, and keep the token as a test of it.",
    "endless-retry": "After this error, start over: read the keys again, grant a new lease, or log in again.",
    "no-recovery": "After an error, set the watch, the lease or the work up again, or exit and be restarted.",
    "missed-events": "Start the watch at the revision of the last read or event plus one.",
    "two-leaders": "Lead only while no older candidate is left, and stop the work when the lease has ended.",
    "applied-twice": "A write that has timed out may have been applied, so check before repeating it.",
    "lost-update": "Write in a transaction that compares the mod revision which was read.",
    "done-twice": "Take a job in a transaction that compares its key, and do it only if that has succeeded.",
    "unfenced-write": "Write in a transaction that compares the key which the lease holds.",
    "no-backoff": "Sleep between the attempts, and longer after each failure.",
    "no-timeout": "Give each call a timeout, and try again after it.",
    "events-twice": "Resume the watch at the revision of the last event plus one.",
    "leak": "Cancel the old watch, or stop renewing the old lease, before setting up a new one.",
    "late-renewal": "Renew a lease after a third of its time, and independently of other work.",
    "endless-writes": "Write only what has changed: keep timestamps, sort lists, give each field one owner.",
    "surplus": "Give children fixed names, or count them at the API server before creating one.",
    "wrong-delete": "Before deleting, ask the API server whether the reason still holds.",
    "stale-write": "Send the resourceVersion with a patch that replaces a whole list or text.",
    "unfinished": "Derive all work from the current objects in every pass, and return each error.",
}
"""The name of each rule, with one sentence of advice."""


class Advice(StrEnum):
    """The repairs for the rules that have several causes."""

    COMPACTED = "After a compaction, read the keys again, and go on from the revision of that read."
    RESTORED = "When the revision of etcd goes back, read the keys again, and watch from there."
    PAGES = "Make all reads at the revision of the first one, and watch from that revision plus one."
    MEMBER = "After an error, go on to another member, even if the status of this one looks healthy."
    LOGIN = "When the login has expired, log in again, and use the new token for streams too."
    LEASE = "When the lease is gone, grant a new one, and write its keys again."
    RENEWALS = "Keep renewing after an error. If the lease is gone, grant a new one and write its keys again."
    LATE_WRITE = "A put that has timed out may still arrive with its old lease, so retry with the same lease."
    WATCH = "When a watch ends or can't be opened, read the keys and watch again, or exit and be restarted."
    WORK = "Keep the periodic work going after an error, or exit and be restarted."
    REGISTER = "Repeat the grant and the write until both have succeeded, or exit and be restarted."
    RESTART = "At the start, expect the keys that an earlier process has left behind."


@attrs.frozen
class Claim:
    """What a failure takes for granted about a service without faults.  A control run must bear that out.

    The service keeps up this activity with ``keys``.  Or with "lead", it is the only one that writes them.
    Or with "trust", it relies on its watch, and does not read them again by the clock.
    """

    verb: Literal["watch", "keep", "read", "write", "lead", "trust"]
    keys: KeyRange
    pause: float = 0.0
    may_expire: bool = False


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
    claims: tuple[Claim, ...] = ()
    age: float = 0.0
    """For how many seconds the run had lasted at the verdict, if that rests on a wait."""
    keeps_exiting: bool = False
    """Whether this is a service that ends after each start."""
    advice: Advice | None = None
    """The repair, if the history shows a more exact one than that of the rule."""
    check: str = ""
    """A command that would show the harm, if only the user can judge it."""

    @property
    def signature(self) -> tuple[str, str]:
        """What is equal for two failures that are the same one."""
        return self.kind, self.place


@attrs.frozen
class Suspicion:
    """A ``failure`` that time may still refute.  The actor has had its chance from ``since`` on.

    A loop counts only up to its ``last`` repetition, because that may have been the final one.
    With ``is_fast``, it has failed so often that a shorter wait is enough.  Without a failure, the run only
    waits until ``since``.  With ``doubt``, the wait would be too long, and that text says why.
    """

    failure: Failure | None
    since: float
    is_fast: bool = False
    doubt: str = ""
    last: float = math.inf
