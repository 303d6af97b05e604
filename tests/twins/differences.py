"""The known differences between the kit's faults and their twins."""

from __future__ import annotations

import attrs


@attrs.frozen
class Difference:
    """Lines in which the transcripts of some rows differ.  Each label has the kit's result, and etcd's."""

    rows: tuple[str, ...]
    reason: str
    lines: dict[str, tuple[str, str]]


NO_LEADER = "Unavailable: no leader"
NO_LEASE = "NotFound: requested lease not found"
LEADERLESS_WRITE = "DeadlineExceeded: context deadline exceeded"
WATCH_ENDED, WATCH_CONTINUES = f"created, {NO_LEADER}", "created, PUT config/last 1"
TWO_EVENTS = "created, PUT config/a 1, PUT config/a 2"

DIFFERENCES = [
    Difference(
        ("refused-is-no-kill", "cut-off-no-majority-lease", "no-leader-lease"),
        "Leases age during these outages, as if the rest of the cluster kept running.  After a start or an "
        'election, etcd gives each lease its full TTL.  outage("down") and lose_leader() do that too.',
        {"renewal afterwards": (NO_LEASE, "ok"), "lease's key afterwards": ("no key", "alive")},
    ),
    Difference(
        ("silent-abandoned", "pause-abandoned"),
        "etcd gets a write together with its cancellation, and either may win.  The kit always applies the "
        "write, which is the harder case for a program.",
        {"applied": ("all", "some")},
    ),
    Difference(
        ("cut-off-events",),
        "A single server has one copy of the data, so a serializable read is never stale.  Cluster.cut() "
        "produces stale data.",
        {"serializable read": ("new", "old")},
    ),
    Difference(
        ("no-leader",),
        "This outage treats each client as if it required a leader.  etcd lets the calls of other clients "
        'time out, and answers their serializable reads.  outage("cut off") does that too.',
        {
            "read": (NO_LEADER, "Unavailable: request timed out"),
            "write": (NO_LEADER, LEADERLESS_WRITE),
            "serializable read": (NO_LEADER, "old"),
            "new watch": (NO_LEADER, "created"),
        },
    ),
    Difference(
        ("no-leader", "break-watches"),
        'The kit ends each watch with "no leader", and etcd only those that require a leader.',
        {"watch afterwards": (WATCH_ENDED, WATCH_CONTINUES)},
    ),
    Difference(
        ("break-watches",),
        "The kit ends only watch streams.  etcd ends all streams that require a leader.",
        {"session with leader afterwards": ("open", "done")},
    ),
    Difference(
        ("break-renewals",),
        "The kit ends only keep-alive streams.  etcd ends all streams that require a leader.",
        {"watch with leader afterwards": (WATCH_CONTINUES, WATCH_ENDED)},
    ),
    Difference(
        ("fail-no-leader-plain",),
        'fail() can fail any call in any way.  etcd fails a write with "no leader" only if it requires one.',
        {"call": (NO_LEADER, LEADERLESS_WRITE)},
    ),
    Difference(
        ("delay",),
        "The kit drops a call whose client gives up during the delay.  A slow network delays the "
        "cancellation too, so the write is applied.  hold() does that.",
        {"read afterwards": ("old", "new")},
    ),
    Difference(
        ("drop-answer",),
        "The kit drops one response.  A network that loses it also blocks the events on that connection.",
        {"watch": ("created, PUT config/a 1", "created")},
    ),
    Difference(
        ("hold-events-read",),
        "The kit holds only events.  A network that holds them also holds the responses on that connection.",
        {"read": ("1", "no answer")},
    ),
    Difference(
        ("break-watches-up-to-date",),
        "The kit cancels the watch as if it had missed changes.  A real compaction does not disturb a "
        "watch that is up to date.",
        {
            "watch afterwards": (
                f"{TWO_EVENTS}, OutOfRange: mvcc: required revision has been compacted",
                f"{TWO_EVENTS}, PUT config/a 3",
            )
        },
    ),
    Difference(
        ("advance-renewed",),
        "advance() leaves a client no time to renew its lease.  While real time passes, the client keeps it.",
        {
            "key": ("no key", "alive"),
            "watch": (
                "created, PUT config/owner alive, DELETE config/owner, PUT config/last 1",
                "created, PUT config/owner alive, PUT config/last 1",
            ),
            "session": ("done", "open"),
            "renewal": (NO_LEASE, "ok"),
            "write with the lease": (NO_LEASE, "ok"),
        },
    ),
    Difference(
        ("expire-leases-notify-is-early",),
        "notify=True spares the client a wait.  etcd notifies it only at its next renewal, a third of the "
        "TTL after the last one.",
        {"session": ("done", "open")},
    ),
]


def mismatches(row, kit, etcd):
    """Compare the transcripts of the row named ``row``.

    Return a line for each difference that is not listed, and for each listed one that is not there.
    """
    found = {(label, kit.get(label), etcd.get(label)) for label in kit | etcd}
    found = {(label, ours, theirs) for label, ours, theirs in found if ours != theirs}
    known = [difference for difference in DIFFERENCES if row in difference.rows]
    listed = {(label, *results) for difference in known for label, results in difference.lines.items()}
    return [
        f"{problem}: {label}: the kit gives {ours!r}, and etcd {theirs!r}"
        for problem, lines in (("not listed", found - listed), ("listed, but not seen", listed - found))
        for label, ours, theirs in sorted(lines, key=str)
    ]
