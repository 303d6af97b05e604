"""Invariants that hold even while a large entry is applied in steps."""

from __future__ import annotations

from rusd.store.state import StateMachine


def check_leases_exist(state: StateMachine) -> None:
    """Check that each key that a reader can see is attached to the lease that it names.

    ``StateMachine.check`` allows a key without its lease, because data from etcd can have such keys.
    """
    attached = {lease: set(state.leases.attached(lease)) for lease in state.leases.ids()}
    for record in state.store.range(b"\0", b"\0").records:
        if record.lease:
            assert record.lease in attached, (
                f"{record.key!r} can be read, but its lease {record.lease} is gone"
            )
            assert record.key in attached[record.lease], f"lease {record.lease} lacks its key {record.key!r}"
