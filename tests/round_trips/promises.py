"""The rows of ``table.txt`` in which rusd needs more round trips than etcd, and why."""

import attrs

from tests.round_trips.measuring import CALLS, Cell, Setup

_WITH_ROOT = tuple(setup for setup in Setup if setup is not Setup.NO_USER)


@attrs.frozen
class Promise:
    """The ``words`` in the section "Round trips" of ``compatibility.md`` that explain some ``kinds``."""

    words: str
    kinds: tuple[str, ...]
    setups: tuple[Setup, ...] = tuple(Setup)
    calls: tuple[int, ...] = CALLS

    def covers(self, cell: Cell) -> bool:
        return cell.kind in self.kinds and cell.setup in self.setups and cell.calls in self.calls


PROMISES = (
    Promise("`STALE_COMPARISON`", ("Txn, only compare",)),
    Promise("`LOST_PLACE`", ("Campaign",)),
    Promise("`FORMER_ADMIN`", ("Compact", "MemberUpdate")),
    Promise("`LeaseTimeToLive`", ("LeaseTimeToLive",)),
    Promise("current permissions", ("LeaseGrant", "LeaseRevoke", "RoleAdd"), _WITH_ROOT),
    Promise("current permissions", ("Defragment", "Hash", "HashKV", "Snapshot"), _WITH_ROOT),
    Promise("current permissions", ("Watch, one stream", "Watch, in turn", "Watch, own streams"), _WITH_ROOT),
    Promise(
        "would be denied", ("denied Range, serializable", "denied Watch, one stream", "denied Watch, in turn")
    ),
    Promise("reads users, roles", ("AuthStatus", "UserList"), calls=(100,)),
)
