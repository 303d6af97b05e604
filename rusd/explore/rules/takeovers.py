"""Finds out whether another service took over from one that was cut off.  Sans-IO.

Without a takeover, nothing could have overlapped, so a check that passes proves nothing.

The explorer has no concept of an election.  A service has a *role* if it owns the oldest leased key in a
range that another service has asked about.  That covers a single key that all copies try to create, and a
queue under a prefix.  The other service has taken over once the oldest leased key there is its own.
Each role must be taken over, because nothing shows which of them guards the work.
"""

from __future__ import annotations

import math
from collections.abc import Collection, Mapping, Sequence
from itertools import takewhile
from typing import NamedTuple

from rusd.control.calls import KeyRange
from rusd.control.methods import WATCH
from rusd.explore.history import Call, Change, History, Incident, Record
from rusd.explore.rules.steady_states import is_long_lease
from rusd.explore.waits import SILENCE, STEP_DOWN_SECONDS

type _Claim = tuple[str, KeyRange]  # a rival, and a range that it has asked about


class Takeover(NamedTuple):
    """What became of the roles of the service ``name`` after it was cut off."""

    name: str
    leases: frozenset[int]
    """The leases of its roles.  A standby has none."""
    key: bytes = b""
    """The key of a role that is still vacant, or else of the one that was taken last."""
    successor: str = ""
    """The service that took the last role, or "" if a role is still vacant."""
    at: float = math.inf

    @property
    def is_missing(self) -> bool:
        """Whether the service had a role that no other service has taken."""
        return bool(self.leases) and not self.successor


def find_takeover(history: History) -> Takeover | None:
    """Return what has happened since a fault cut off a service, or None if no fault has done that."""
    cut = next((fault for fault in history.faults if fault.kind.needs_takeover), None)
    if cut is None:
        return None
    records = list(takewhile(lambda it: not (isinstance(it, Incident) and it.ends_cut), history.records))
    position = next(index for index, record in enumerate(records) if record is cut)
    leased: dict[bytes, Change] = {}  # oldest first
    for record in records[:position]:
        _apply(record, leased)
    rivals = set(history.services) - {cut.actor}  # their calls during the cut count, because they may be slow
    vacant = _roles(cut.actor, [it for it in records if isinstance(it, Call) and it.actor in rivals], leased)
    takeover = Takeover(cut.actor, frozenset(leased[key].lease for key in vacant.values()))
    for record in records[position:]:
        _apply(record, leased)
        for (rival, keys), key in vacant.items():
            if (oldest := _oldest(leased, keys)) and oldest.actor == rival:
                vacant = {claim: other for claim, other in vacant.items() if other != key}
                if not vacant:
                    return takeover._replace(key=key, successor=rival, at=record.at)
    return takeover._replace(key=min(vacant.values(), default=b""))


def leader_ttl(ttls: Collection[int]) -> int:
    """Return the TTL that a cut must outlast.  A very long lease is probably not the one for leadership."""
    return max((ttl for ttl in ttls if not is_long_lease(ttl)), default=min(ttls, default=0))


def overlap_seconds(ttl: int, patience: float) -> float:
    """Return how long a cut continues after the takeover, so that a check can notice both copies at work."""
    return max(SILENCE * patience, ttl / 2)


def cut_seconds(ttl: int, patience: float) -> float:
    """Return how long a cut lasts if the successor is quick."""
    return ttl + STEP_DOWN_SECONDS + overlap_seconds(ttl, patience)


def _roles(name: str, calls: Sequence[Call], leased: Mapping[bytes, Change]) -> dict[_Claim, bytes]:
    """Return the key of each role of ``name``, by each claim to it in the rivals' ``calls``.

    Only the keys with the strongest kind of claim are roles: an attempt to write, a watch of that very key,
    or any read.  Example: the copies compete for one key, but also read each other's addresses.
    """
    written = [(each.actor, keys) for each in calls for keys in each.call.access.writes]
    read = [(each.actor, keys) for each in calls for keys in each.call.access.reads]
    watched = [(it.actor, keys) for it in calls if it.call == WATCH for keys in it.call.access.reads]
    oldest = {claim: _oldest(leased, claim[1]) for claim in dict.fromkeys(written + read)}
    wanted = {claim: change.key for claim, change in oldest.items() if change and change.actor == name}
    for claims in (written, [claim for claim in watched if not claim[1].end], read):
        if roles := {wanted[claim] for claim in claims if claim in wanted}:
            return {claim: key for claim, key in wanted.items() if key in roles}
    return {}


def _apply(record: Record, leased: dict[bytes, Change]) -> None:
    for change in record.changes if isinstance(record, Call | Incident) else ():
        if change.is_deletion or not change.lease:
            leased.pop(change.key, None)
        elif change.actor:  # a bystander's rewrite changes no owner
            leased[change.key] = change


def _oldest(leased: Mapping[bytes, Change], keys: KeyRange) -> Change | None:
    return next((change for key, change in leased.items() if keys.contains(key)), None)
