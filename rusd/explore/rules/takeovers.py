"""Finds out whether another service took over from one that was cut off.  Sans-IO.

Without a takeover, nothing could have overlapped, so a check that passes proves nothing.

The explorer has no concept of an election.  A rival *wants* a service's leased key if that is the oldest one
in a range that the rival has asked about.  That covers a single key that all copies try to create, and a
queue under a prefix.  The rival has taken it over once the oldest leased key in that range is its own.

Nothing shows which key guards the work, so the cut waits for all of them.  But some are never taken, such as
a member's address, or the key of a waiter in the middle of a queue.  A rival that only reads a range may be
listing its peers.  So if its key has another pattern, as ``svc/member-b`` has after ``svc/leader``, the cut
still waits for the wanted key itself to be taken.
"""

import math
from collections.abc import Collection, Mapping, Sequence
from itertools import takewhile
from typing import NamedTuple

from rusd.control.calls import KeyRange
from rusd.explore.history import Call, Change, History, Incident, Record
from rusd.explore.rules.steady_states import is_long_lease
from rusd.explore.schedules.keys import pattern
from rusd.explore.waits import SILENCE, STEP_DOWN_SECONDS


class _Claim(NamedTuple):
    """A rival has asked about the range ``keys``, whose oldest leased key is ``key``."""

    rival: str
    keys: KeyRange
    key: bytes
    is_contest: bool
    """Whether the rival tried to write, or read this very key although it has none of its own beside it."""


class Takeover(NamedTuple):
    """What became of the wanted keys of the service ``name`` after it was cut off."""

    name: str
    leases: frozenset[int]
    """The leases of the keys that most likely guard the work."""
    has_vacancy: bool = False
    """Whether one of the keys has not been taken."""
    missing: bytes = b""
    """A vacant key because of which the run proves nothing: it is contested, or it has not even expired."""
    has_expired: bool = True
    """Whether the missing key has expired."""
    key: bytes = b""
    """The key that was taken last, by ``successor`` at the time ``at``."""
    successor: str = ""
    at: float = -math.inf

    @property
    def is_holder(self) -> bool:
        """Whether the service had a key that another one would take, unlike a standby."""
        return bool(self.successor or self.missing)


def find_takeover(history: History) -> Takeover | None:
    """Return what has happened since a fault cut off a service, or None if no fault has done that."""
    if (cut := history.cut) is None:
        return None
    records = list(takewhile(lambda it: not (isinstance(it, Incident) and it.ends_cut), history.records))
    position = next(index for index, record in enumerate(records) if record is cut)
    leased: dict[bytes, Change] = {}  # oldest first
    for record in records[:position]:
        _apply(record, leased)
    rivals = set(history.services) - {cut.actor}  # their calls during the cut count, because they may be slow
    calls = [each for each in records if isinstance(each, Call) and each.actor in rivals]
    claims = _claims(cut.actor, calls, leased)
    contested = {claim.key for claim in claims if claim.is_contest}
    vacant = {claim.key for claim in claims}
    likely = (contested | {claim.key for claim in claims if not claim.keys.end}) or vacant
    takeover = Takeover(cut.actor, frozenset(leased[key].lease for key in likely))
    claims = [claim for claim in claims if claim.is_contest or claim.key not in contested]
    replaced: set[bytes] = set()
    for record in records[position:]:
        _apply(record, leased)
        for rival, keys, key, is_contest in claims:
            owner = leased.get(key) or _oldest(leased, keys)
            if key not in vacant or owner is None or owner.actor != rival:
                continue
            is_certain = is_contest or pattern(owner.key) == pattern(key)
            if is_certain:
                vacant.remove(key)
            if is_certain or key not in replaced:
                replaced.add(key)
                takeover = takeover._replace(key=key, successor=rival, at=record.at)
    unexpired = {key for key in vacant if key in leased and leased[key].actor == cut.actor}
    missing = min(unexpired or vacant & contested, default=b"")
    return takeover._replace(has_vacancy=bool(vacant), missing=missing, has_expired=not unexpired)


def leader_ttl(ttls: Collection[int]) -> int:
    """Return the TTL that a cut must outlast.  A very long lease is probably not the one for leadership."""
    return max((ttl for ttl in ttls if not is_long_lease(ttl)), default=min(ttls, default=0))


def overlap_seconds(ttl: int, patience: float) -> float:
    """Return how long a cut continues after the takeover, so that a check can notice both copies at work."""
    return max(SILENCE * patience, ttl / 2)


def cut_seconds(ttl: int, patience: float) -> float:
    """Return how long a cut lasts if the successor is quick."""
    return ttl + STEP_DOWN_SECONDS + overlap_seconds(ttl, patience)


def _claims(name: str, calls: Sequence[Call], leased: Mapping[bytes, Change]) -> list[_Claim]:
    """Return the claims to the keys of the service ``name`` in its rivals' ``calls``."""
    written = {(each.actor, keys) for each in calls for keys in each.call.access.writes}
    read = {(each.actor, keys) for each in calls for keys in each.call.access.reads}
    folders = {(change.actor, _folder(key)) for key, change in leased.items() if _folder(key)}
    claims = []
    for rival, keys in written | read:
        if (oldest := _oldest(leased, keys)) and oldest.actor == name:
            has_counterpart = (rival, _folder(oldest.key)) in folders
            is_contest = (rival, keys) in written or not (keys.end or has_counterpart)
            claims.append(_Claim(rival, keys, oldest.key, is_contest))
    return claims


def _folder(key: bytes) -> bytes:
    return key.rpartition(b"/")[0]


def _apply(record: Record, leased: dict[bytes, Change]) -> None:
    for change in record.changes if isinstance(record, Call | Incident) else ():
        if change.is_deletion or not change.lease:
            leased.pop(change.key, None)
        elif change.actor:  # a bystander's rewrite changes no owner
            leased[change.key] = change


def _oldest(leased: Mapping[bytes, Change], keys: KeyRange) -> Change | None:
    return next((change for key, change in leased.items() if keys.contains(key)), None)
