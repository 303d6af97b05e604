"""The known differences between the kit's faults and their twins."""

import enum
from fnmatch import fnmatchcase

import attrs


class Rule(enum.Enum):
    """The only reasons for which a difference may stay.  Any other one could let a wrong program pass."""

    HARDER = "The kit is the harder case for a program."
    ONE_KIND = "The fault says that it affects one kind of call."
    SAVES_A_WAIT = "The kit only saves the client a wait."


@attrs.frozen
class Difference:
    """Lines in which the transcripts of some rows differ.  Each label has the kit's result, and etcd's.

    Labels and results are patterns, with ``*`` for any text and `` | `` between alternatives.
    """

    rows: tuple[str, ...]
    reason: str
    lines: dict[str, tuple[str, str]]
    rule: Rule


NO_LEADER = "Unavailable: no leader"
NO_LEASE = "NotFound: requested lease not found"
LEADERLESS_WRITE = "DeadlineExceeded: context deadline exceeded"
WATCH_ENDED, WATCH_CONTINUES = f"created, {NO_LEADER}", "created, PUT config/last 1"
TWO_EVENTS = "created, PUT config/a 1, PUT config/a 2"
LEADERLESS_MEMBERS = (
    "cut-follower-calls", "cut-leader-calls", "kill-majority-calls", "lose-leader-calls",
    "cluster-lose-leader-calls",
)  # fmt: skip

DIFFERENCES = [
    Difference(
        ("no-leader-calls",),
        'A call that would time out on etcd fails at once with "no leader".',
        {
            "* by gRPC | * by JSON": ("UNAVAILABLE: no leader", "*request timed out* | DEADLINE_EXCEEDED: *"),
            "Cluster/Member*": ("UNAVAILABLE: no leader", "no answer"),
            "Election/Observe by *": ("UNAVAILABLE: no leader", "ends"),
            "Maintenance/MoveLeader by *": ("UNAVAILABLE: no leader", "FAILED_PRECONDITION: not leader"),
        },
        rule=Rule.SAVES_A_WAIT,
    ),
    Difference(
        ("no-leader-calls",),
        'As in "cut off", the server can\'t hash or copy its old state.  Its error for a new member leaves '
        "the outcome open, whereas etcd may refuse the member at once.",
        {
            "Maintenance/Hash by * | Maintenance/Snapshot by *": ("UNAVAILABLE: no leader", "ok*"),
            "Cluster/MemberAdd by *": (
                "UNAVAILABLE: no leader",
                "no answer | UNAVAILABLE: unhealthy cluster",
            ),
        },
        rule=Rule.HARDER,
    ),
    Difference(
        ("no-leader-calls", "cut-off-calls"),
        "The kit ends a stream that requires a leader at once.  etcd does so a few seconds later.",
        {"open Watch/Watch progress by leader": ("UNAVAILABLE: no leader", "ok stale")},
        rule=Rule.SAVES_A_WAIT,
    ),
    Difference(
        ("cut-off-calls",),
        "Once the data has changed, the server can't hash or copy its old state, so these calls time out.",
        {"Maintenance/Hash by * | Maintenance/Snapshot by *": ("UNAVAILABLE: request timed out", "ok*")},
        rule=Rule.HARDER,
    ),
    Difference(
        ("no-leader-calls", "cut-off-calls"),
        "A watch from an old revision gets even the old events only after the outage.",
        {
            "Watch/Watch history by gRPC | Watch/Watch history by JSON": ("ok stale", "ok stale, ok old"),
            "Watch/Watch history by *, afterwards": ("ok old, ok new, ok last", "ok new, ok last"),
        },
        rule=Rule.HARDER,
    ),
    Difference(
        LEADERLESS_MEMBERS,
        "etcd lets a change of the members wait until its client gives up.  rusd fails it after 7 s, and the "
        "error leaves the outcome open.",
        {"Cluster/Member*": ("UNAVAILABLE: request timed out | DEADLINE_EXCEEDED: *", "no answer")},
        rule=Rule.SAVES_A_WAIT,
    ),
    Difference(
        ("lose-leader-calls",),
        "With its peers down, etcd refuses a new member at once.  With the kit, the outcome stays open.",
        {"Cluster/MemberAdd by *": ("*request timed out", "UNAVAILABLE: unhealthy cluster")},
        rule=Rule.HARDER,
    ),
    Difference(
        ("refused-is-no-kill", "cut-off-no-majority-lease", "no-leader-lease"),
        "Leases age during these outages, as if the rest of the cluster kept running.  After a start or an "
        'election, etcd gives each lease its full TTL.  outage("down") and lose_leader() do that too.',
        {"renewal afterwards": (NO_LEASE, "ok"), "lease's key afterwards": ("no key", "alive")},
        rule=Rule.HARDER,
    ),
    Difference(
        ("silent-abandoned", "pause-abandoned"),
        "etcd gets a write together with its cancellation, and either may win.  The kit always applies the "
        "write, which is the harder case for a program.",
        {"applied": ("all", "some")},
        rule=Rule.HARDER,
    ),
    Difference(
        ("break-watches",),
        'The kit ends each watch with "no leader", and etcd only those that require a leader.',
        {"watch afterwards": (WATCH_ENDED, WATCH_CONTINUES)},
        rule=Rule.ONE_KIND,
    ),
    Difference(
        ("break-watches",),
        "The kit ends only watch streams.  etcd ends all streams that require a leader.",
        {"session with leader afterwards": ("open", "done")},
        rule=Rule.ONE_KIND,
    ),
    Difference(
        ("break-renewals",),
        "The kit ends only keep-alive streams.  etcd ends all streams that require a leader.",
        {"watch with leader afterwards": (WATCH_CONTINUES, WATCH_ENDED)},
        rule=Rule.ONE_KIND,
    ),
    Difference(
        ("fail-no-leader-plain",),
        'fail() can fail any call in any way.  etcd fails a write with "no leader" only if it requires one.',
        {"call": (NO_LEADER, LEADERLESS_WRITE)},
        rule=Rule.ONE_KIND,
    ),
    Difference(
        ("drop-answer",),
        "The kit drops one response.  A network that loses it also blocks the events on that connection.",
        {"watch": ("created, PUT config/a 1", "created")},
        rule=Rule.ONE_KIND,
    ),
    Difference(
        ("hold-events-read",),
        "The kit holds only events.  A network that holds them also holds the responses on that connection.",
        {"read": ("1", "no answer")},
        rule=Rule.ONE_KIND,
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
        rule=Rule.HARDER,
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
        rule=Rule.HARDER,
    ),
    Difference(
        ("expire-leases-notify-is-early",),
        "notify=True spares the client a wait.  etcd notifies it only at its next renewal, a third of the "
        "TTL after the last one.",
        {"session": ("done", "open")},
        rule=Rule.SAVES_A_WAIT,
    ),
]


def mismatches(row, kit, etcd):
    """Compare the transcripts of the row named ``row``.

    Return a description of each difference that is not listed, and of each listed one that is not there.  The
    keys are their labels.
    """
    found = [(label, kit.get(label, ""), etcd.get(label, "")) for label in kit | etcd]
    found = [(label, ours, theirs) for label, ours, theirs in found if ours != theirs]
    known = [difference for difference in DIFFERENCES if row in difference.rows]
    listed = [(label, *results) for difference in known for label, results in difference.lines.items()]
    unlisted = [line for line in found if not any(_matches(line, patterns) for patterns in listed)]
    unseen = [patterns for patterns in listed if not any(_matches(line, patterns) for line in found)]
    return {
        (problem, label): f"{problem}: {label}: the kit gives {ours!r}, and etcd {theirs!r}"
        for problem, lines in (("not listed", unlisted), ("listed, but not seen", unseen))
        for label, ours, theirs in lines
    }


def _matches(line, patterns):
    return all(
        any(fnmatchcase(text, each) for each in pattern.split(" | "))
        for text, pattern in zip(line, patterns, strict=True)
    )
