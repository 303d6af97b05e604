"""Invariants of a server and its state."""

from rusd.server.components import Components
from rusd.store.state import StateMachine


def check_leases_exist(state: StateMachine) -> None:
    """Check that each visible key is attached to its lease, even while a large entry is applied in steps.

    ``StateMachine.check`` allows a key without its lease, because data from etcd can have such keys.
    """
    attached = {lease: set(state.leases.attached(lease)) for lease in state.leases.ids()}
    for record in state.store.range(b"\0", b"\0").records:
        if record.lease:
            assert record.lease in attached, (
                f"{record.key!r} can be read, but its lease {record.lease} is gone"
            )
            assert record.key in attached[record.lease], f"lease {record.lease} lacks its key {record.key!r}"


def check_nothing_is_left(components: Components) -> None:
    """Check that a server whose calls have all ended keeps no watcher, pin or counted byte for them."""
    context, services, gateway = components.context, components.services, components.gateway_calls
    while services.watch.queue:  # a stream is closed in slices, which a stopped server has not finished
        services.watch.give_turns()
    left = {
        "calls": context.budget.calls.open,
        "JSON calls": len(gateway.calls.open_calls) if gateway else 0,
        "bytes of connections": context.budget.total if context.budget.exceeds(0) else 0,
        "watch streams": context.hub.stream_count,
        "watchers": context.hub.watcher_count,
        "bytes of watchers": services.watch.budget.total,
        "bytes of backlogs": context.work.sizes.backlog_bytes - services.watch.backlog_room,
        "calls in a lock's queue": services.abandoned_keys.in_flight,
        "defragmentations": services.maintenance.defragmenting,
        "pins": context.machine.store.pins,
    }
    assert not any(left.values()), f"left over: { {name: count for name, count in left.items() if count} }"
