"""Handles actors that have been blocked for the full ``patience`` timeout."""

from collections.abc import Sequence

import trio

from rusd.control.methods import RENEWAL
from rusd.explore.history import Wait
from rusd.explore.runs.client import Client
from rusd.explore.runs.steps import Steps


async def blocking_leases(steps: Steps, actors: Sequence[Client], *, has_waited_long: bool) -> list[int]:
    """Return the leases that etcd would expire next, among those that block the stuck actors.

    These leases have a key that the actors are waiting for, and no running client renews them.  Example: an
    actor waits for a lock whose holder never renews its lease.  That is not a hang, because etcd would expire
    the lease.
    """
    accesses = [offer.held.call.access for client in actors for offer in client.offers]
    polled = [keys for access in accesses for keys in (*access.reads, *access.writes)]
    found = await steps.ledger.read([*polled, *(keys for client in actors for keys in client.awaited)])
    renewed = _leases_with_renewals(steps)
    leases = [each.lease for each in sorted(found.values()) if each.lease and each.lease not in renewed]
    in_use = {
        lease for client in steps.clients if client.incarnation.is_live for lease in steps.leases(client)
    }
    if abandoned := [lease for lease in dict.fromkeys(leases) if lease not in in_use]:
        return abandoned
    # A live actor may just not have sent its first renewal yet, which a short wait can't rule out.
    return leases[:1] if has_waited_long else []


def _leases_with_renewals(steps: Steps) -> set[int]:
    """Return the leases renewed by clients that are still running."""
    ended = {client.name for client in steps.clients if not client.incarnation.is_live}
    calls = [entry.call for entry in steps.server.faults.timeline if entry.client not in ended]
    return {call.request.ID for call in calls if call is not None and call == RENEWAL}


async def record_wait(steps: Steps, client: Client, source: str) -> None:
    """Record what a stuck actor is waiting for.  ``source`` is the source line where it is blocked."""
    accesses = [offer.held.call.access for offer in client.offers]
    polled = [*access.reads for access in accesses]
    wanted = [*client.queues, *(keys for access in accesses for keys in access.writes)]
    found = list(await steps.ledger.read([*client.awaited, *polled, *wanted]))
    now, is_polling = trio.current_time(), bool(accesses)
    steps.history.add(Wait(client.name, now, client.awaited, polled, wanted, found, is_polling, source))
