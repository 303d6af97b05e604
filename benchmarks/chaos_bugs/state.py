"""Bugs in the state other than keys.  Most lose a part of a snapshot, or keep what it should replace."""

import pkgutil
from collections.abc import Callable
from typing import Any

from .planting import Bug, bug, replace


def _wrong(name: str, scenario: str, method: str, wrong: Callable[..., Any]) -> Bug:
    """Return a bug that replaces ``method``, which is given by its path below ``rusd``."""
    owner, _, attribute = f"rusd.{method}".rpartition(".")
    return Bug(name, "state", scenario, lambda: replace(pkgutil.resolve_name(owner), attribute, wrong))


def _not_saved(field: str, scenario: str) -> Bug:
    """Return a bug that leaves a field of ``ClusterState`` out of snapshots."""

    def without(right: Any, machine: Any) -> Any:
        state = right(machine)
        state.ClearField(field)
        return state

    name = f"{field.replace('_', '-')}-not-saved"
    return _wrong(name, scenario, "store.state.snapshot._cluster_state", without)


@bug("state", "missed-promotion")
def promotion_not_saved() -> None:
    """A snapshot lists a promoted member as a learner."""
    from rusd.store.state import snapshot
    from rusd.store.state.members import Members

    promoted = set()

    def promote(right: Any, members: Any, member: int) -> None:
        promoted.add(member)
        right(members, member)

    def save(right: Any, machine: Any) -> Any:
        state = right(machine)
        for member in state.members:
            member.is_learner |= member.id in promoted
        return state

    replace(Members, "promote", promote)
    replace(snapshot, "_cluster_state", save)


def _keep_roles(right: Any, auth: Any, state: Any) -> Any:
    former = auth._roles
    changed = right(auth, state)
    auth._roles |= {name: role for name, role in former.items() if name in auth._roles}
    return changed


def _keep_version(right: Any, members: Any, *arguments: Any) -> None:
    right(members, *arguments)
    members.version -= 1


def _nothing(*_: object) -> None:
    pass


_SNAPSHOT = "state-by-snapshot"
BUGS = (
    promotion_not_saved,
    _not_saved("alarms", "state-by-restart"),
    _not_saved("downgrade", "state-by-restart"),
    _not_saved("cluster_version", _SNAPSHOT),
    _not_saved("removed_ids", "missed-members"),
    _wrong("snapshot-keeps-permissions", _SNAPSHOT, "store.auth.store.AuthStore.load", _keep_roles),
    _wrong("snapshot-keeps-tokens", _SNAPSHOT, "server.logins.Logins.password_changed", _nothing),
    _wrong("disabling-keeps-tokens", _SNAPSHOT, "server.logins.Logins.state_replaced", _nothing),
    _wrong("promotion-not-noticed", "missed-promotion", "store.state.members.Members.load", _keep_version),
    _wrong(
        "snapshot-keeps-last-alarm",
        _SNAPSHOT,
        "store.state.alarms.Alarms.load",
        lambda right, alarms, active: right(alarms, list(active) or alarms.active()),
    ),
    _wrong("checkpoint-not-applied", "lease-checkpoint", "store.lease.LeaseStore.checkpoint", _nothing),
)
