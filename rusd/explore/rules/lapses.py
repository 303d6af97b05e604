"""The ``late-renewal`` rule: when there is no fault, a service must renew its lease before it expires."""

from collections.abc import Iterator

from rusd.control.calls import KeyRange
from rusd.control.methods import RENEWAL
from rusd.explore.history import Call, History
from rusd.explore.rules.failure import Failure
from rusd.explore.rules.steady_states import lapses_of, listed, ttls_of


def late_renewals(history: History) -> Iterator[Failure]:
    """Yield a warning for each service that tried to renew a lease after it had expired along with its keys.

    The attempt shows that the keys were not meant to expire.
    """
    for name in history.services:
        own = [record for record in history.records if record.actor == name]
        calls = [record for record in own if isinstance(record, Call)]
        renewed_at = {call.call.request.ID: call.at for call in calls if call.call == RENEWAL}
        if lost := [change for at, change in lapses_of(own) if renewed_at.get(change.lease, at) > at]:
            keys = listed(KeyRange(each.key) for each in lost)
            brief = f"renews the lease on {keys} only after it has expired"
            detail = f"The lease lasts {ttls_of(calls)[lost[0].lease]} s."
            yield Failure.of("late-renewal", name, brief, detail, is_warning=True)
