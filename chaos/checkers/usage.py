"""Summarize how the user's application used the cluster, and decide whether the run tested it."""

import math
from collections import Counter
from collections.abc import Iterator
from itertools import chain

import attrs

from rusd.base.words import counted

from ..history import FAILED, OK, UNKNOWN, Call, Delivery, End, History, Load, Skew, Traffic
from .responses import ResponseRate


@attrs.frozen
class Usage:
    """A summary of the application's traffic.

    ``outcomes`` counts the recorded calls by outcome.  ``connections`` counts the connections whose calls
    could not be recorded, and ``hidden`` holds their traffic.  The traffic is totalled by reason, because a
    long run may have millions of connections.
    """

    outcomes: Counter[str]
    hidden: tuple[Traffic, ...]
    connections: int = attrs.Factory(lambda self: len(self.hidden), takes_self=True)

    @classmethod
    def of(cls, history: History) -> Usage:
        """Summarize the application's traffic in ``history``."""
        sums: dict[str, Traffic] = {}
        connections = 0
        for one in (one for one in history.each(Traffic) if one.hidden):
            connections += 1
            before = sums.get(one.hidden) or attrs.evolve(one, sent=0, received=0)
            sums[one.hidden] = attrs.evolve(
                before,
                closed=one.closed,
                sent=before.sent + one.sent,
                received=before.received + one.received,
            )
        return cls(Counter(call.outcome for call in history.each(Call)), tuple(sums.values()), connections)

    def __str__(self) -> str:
        texts = []
        if self.outcomes:
            texts.append(f"{counted(self.outcomes.total(), 'call')} ({describe_outcomes(self.outcomes)})")
        if self.hidden:
            why = ", ".join(sorted({one.hidden for one in self.hidden}))
            sent, received = sum(one.sent for one in self.hidden), sum(one.received for one in self.hidden)
            texts.append(
                f"{counted(self.connections, 'connection')} ({why})"
                f" with {counted(sent, 'byte')} sent and {received} received"
            )
        return " and ".join(texts) or "no call"


def describe_outcomes(outcomes: Counter[str]) -> str:
    """Describe the number of requests with each outcome."""
    return ", ".join(f"{outcomes[name]} {name}" for name in (OK, FAILED, UNKNOWN))


def why_untested(history: History) -> str:
    """Return why the success of the user's command would prove nothing, or an empty string.

    The command counts as exposed to a fault if one occurred between its first and last use of the cluster.
    """
    load = next((one for one in history.of(Load) if one.command), None)
    if load is None:
        return ""
    if not any(history.each(Call)) and not any(one.hidden for one in history.each(Traffic)):
        if connections := sum(1 for _ in history.each(Traffic)):
            return (
                f"the command made no call, although it opened {counted(connections, 'connection')}; it must"
                " use the URLs in ETCDCTL_ENDPOINTS, including their scheme"
            )
        return (
            "the command made no call to the cluster; it must connect to the addresses in ETCDCTL_ENDPOINTS"
        )
    if rate := _hardly_answered(history):
        return (
            f"the command got almost no responses: {rate}; make it retry, and make it exit with an error if"
            " a call fails"
        )
    first, last = math.inf, -math.inf
    for begun, ended in chain(
        ((call.invoked, call.ended) for call in history.each(Call)),
        ((one.opened, one.closed) for one in history.each(Traffic) if one.hidden or one.refused),
    ):
        first, last = min(first, begun), max(last, ended)
    if any(fault.begun <= last and fault.ended >= first for fault in history.faults):
        return ""
    if not load.planned:
        return "no fault hit the command, because none was planned; see --faults, --members and --duration"
    return (
        f"no fault hit the command: it used the cluster only from {first - load.begun:.1f} s to"
        f" {last - load.begun:.1f} s after it started, and no fault occurred in that time; make it run for"
        " longer"
    )


def has_kept_its_leases(history: History) -> bool:
    """Return whether the user's command held leases, and none of them can have expired while it ran.

    etcd doesn't report an expiry.  So the command must have revoked each lease, or the lease must still have
    had a key or time left when the command ended.  ``history`` must have no gaps.
    """
    load = next((one for one in history.of(Load) if one.command), None)
    if load is None or not history.of(End):
        return False
    calls = [call for call in history.each(Call) if call.outcome == OK and call.method.startswith("Lease/")]
    grants = [call for call in calls if call.method == "Lease/LeaseGrant"]
    revoked = Counter(call.lease for call in calls if call.method == "Lease/LeaseRevoke" and call.lease)
    held = Counter(call.lease for call in grants)  # an id can be granted again after it has expired
    ended = load.ended + 1  # a client can learn of an expiry before the leader has deleted the keys
    latest: dict[str, tuple[int, int]] = {}  # each key's revision and lease
    for kv in (event.kv for one in history.each(Delivery) if one.at <= ended for event in one.events):
        latest[kv.key] = max(latest.get(kv.key, (0, 0)), (kv.mod, kv.lease))
        if kv.lease:
            held.setdefault(kv.lease, 1)  # TLS hides the grant
    alive = {lease for _, lease in latest.values() if lease}
    if not history.of(Skew):  # a fast clock shortens a TTL
        alive |= {call.lease for call in grants if call.invoked + call.ttl > ended}
    return bool(held) and held <= revoked + Counter(alive)


def _hardly_answered(history: History) -> ResponseRate | None:
    """Return the command's response rate if almost none of its calls were answered, else None."""

    def calls() -> Iterator[Call]:
        return (
            call for call in history.each(Call) if not call.is_stream
        )  # a fault ends even a useful stream

    outcomes = Counter(call.outcome for call in calls())
    rate = ResponseRate(outcomes[OK], outcomes.total())
    if not rate.is_negligible or any(one.hidden for one in history.each(Traffic)):
        return None
    # A command that retries without a delay also gets many errors, but it eventually succeeds.
    has_got_through = max(calls(), key=lambda call: call.invoked).outcome == OK
    return None if has_got_through else rate
