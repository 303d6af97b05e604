"""What a seed chooses before its run: the cluster, the step sizes and the clients."""

import random
from functools import partial
from typing import Any

import attrs

from rusd.base.sizes import SIZES, Sizes
from rusd.store.auth.signed_tokens import SignedTokens
from rusd.store.mvcc.page_counts import PageCounts

MIN_SPREAD_PER_SECOND = 5

_SMALL_SIZES = {
    "page": (2, 5, 16),
    "turn_records": (16, 40, 100),
    "apply_records": (8, 14, 30),
    "sort_run": (8, 32),
    "sample_every": (2, 4),
    "large_records": (3, 20),
    "large_bytes": (500, 10_000),
    "part_bytes": (4000, 30_000),
    "stream_keys": (10, 25),
    "publish_at_once": (2, 10, 30),
    "slice_revisions": (1, 5),
    "chunk_records": (30, 70),
    "compaction_records": (20, 37, 90),
    "garbage_bytes": (0, 20_000),
    "max_garbage_bytes": (0, 50_000),
    "hash_records": (30, 70),
    "short_log_bytes": (0, 5000),
    "snapshot_sync_bytes": (5000, 50_000),
    "received_batch_bytes": (5000, 50_000),
    "backup_records": (7, 30),
    "many_leased_keys": (3, 20),
    "lease_shards": (2, 5),
    "spread_from_leases": (2, 6),
    "spread_per_second": (MIN_SPREAD_PER_SECOND, 20),
    "renewals_at_once": (1, 2, 5),
    "fragment_bytes": (300, 3000, 20_000),
    "pull_bytes": (500, 8000),
    "pump_microseconds": (100, 1500),
    "long_publication": (5, 60),
    "many_events": (2, 10, 30),
    "batch_revisions": (2, 10),
    "queued_responses": (1, 8),
    "batch_deliveries": (4, 30),
    "batch_bytes": (500, 8000),
    "backlog_bytes": (5000, 100_000),
    "catch_up_steps": (20, 70),
    "excerpts_bytes": (3000, 50_000),
    "leaving_at_once": (1, 2),
    "piece_bytes": (300, 5000),
}
"""The choices for each field of ``Sizes``.  A job on a few hundred keys then takes tens of steps."""

_SMALL_CONSTANTS = (
    {"store.mvcc.requests._AT_ONCE": 16},
    {"store.mvcc.history._CHUNK_BITS": 4, "store.mvcc.history._CHUNK_MASK": 15},
    {"store.mvcc.space._CHUNK_BITS": 4, "store.mvcc.space._CHUNK_MASK": 15, "store.mvcc.space._TOTAL": 16},
    {"store.mvcc.store._FEW_KEYS": 2},
    {"store.mvcc.store.PageCounts": partial(PageCounts, 1)},
    {"store.mvcc.hashing.REMEMBERED_HASHES": 2},
    {"store.auth.signed_tokens.SignedTokens": partial(SignedTokens, remembered=1)},
    {"store.watch.stream.CONGESTED_ANSWERS": 1},
    {"store.watch.stream.MAX_PROGRESS_MARKS": 1},
    {"member.replica.transfers.NEAR_ENTRIES": 10},
    {"server.background.leases.MAX_REVOKES_IN_FLIGHT": 1},
)
"""The thresholds and cache sizes that are not in ``Sizes``, by their path in ``rusd``."""

_ALWAYS_SMALL = (
    "apply_records",  # a large budget would let so many writes through that the run would be slow
    "sample_every",  # it must not exceed sort_run
)

_FEATURE_GATES = ("LeaseCheckpoint", "CompactHashCheck", "InitialCorruptCheck")

_OPTIONAL_CLIENTS = (
    "write",
    "delete",
    "lease",
    "read",
    "stream",
    "stream",
    "watch",
    "watch",
    "hash",
    "backup",
    "backup",
    "defragment",
    "defragment",
    "compact",
    "single",
    "single",
    "ask",
    "inspect",
    "paginate",
    "reuse",
)
_RARE_CLIENTS = ("account", "alarm", "elect", "misuse", "replace")
_SESSION_CLIENTS = ("session", "renew", "renew")


@attrs.frozen
class Plan:
    """One seed's choices."""

    members: int
    keys: int
    value_bytes: int
    sizes: Sizes
    constants: dict[str, Any]
    settings: dict[str, Any]
    """Fields of :class:`rusd.Config`."""
    uses_access_control: bool
    changes_permissions: bool
    changes_members: bool
    signs_tokens: bool
    uses_locks: bool
    rotates_leader: bool
    """Whether each member must lead after the load, and let a lease expire."""
    computes_slowly: bool
    """Whether a fault can make a member take simulated time for each slice of applying entries."""
    keeps_history: bool
    """Whether compactions advance slowly, so that a stalled reader is checked instead of being cancelled."""
    clients: list[str]
    """The jobs of the clients that pause between calls, change members, read slowly, and cancel."""
    steady_clients: list[str]
    """The jobs of the clients that call one member without a pause, so that their jobs always overlap."""
    stalled_clients: list[str]
    """The jobs of the clients that stop reading until the load has ended.  Each member has such a watcher."""

    @property
    def drops_unsent_events(self) -> bool:
        """Whether the limit on unsent events is small enough to be reached."""
        return self.sizes.unsent_bytes != SIZES.unsent_bytes

    @property
    def snapshots_by_size(self) -> bool:
        """Whether the size of the log decides when a snapshot is due, and that size is small."""
        return self.sizes.min_log_bytes != SIZES.min_log_bytes

    @property
    def is_saturated(self) -> bool:
        """Whether writes arrive as fast as a member can apply them."""
        return "bulk" in self.steady_clients

    def __str__(self) -> str:
        usual = attrs.asdict(SIZES)
        sizes = [f"{name}={size}" for name, size in attrs.asdict(self.sizes).items() if size != usual[name]]
        return (
            f"{self.members} members, {self.keys} keys, {self.settings}; small {list(self.constants)}; "
            f"{', '.join(name for name, value in attrs.asdict(self).items() if value is True)}; "
            f"clients {self.clients}, steady {self.steady_clients}, stalled {self.stalled_clients}; "
            f"Sizes({', '.join(sizes)})"
        )


def choose_plan(chance: random.Random) -> Plan:
    """Choose a plan.  Each seed omits some kinds of call, because one kind can hide another's bug."""
    sizes = {name: chance.choice(small) for name, small in _SMALL_SIZES.items()}
    for name in chance.sample([name for name in sizes if name not in _ALWAYS_SMALL], 6):
        del sizes[name]  # it keeps its default
    if chance.random() < 0.25:
        sizes |= {"unsent_bytes": chance.choice((500, 20_000)), "unsent_deliveries": chance.choice((3, 30))}
        sizes["large_revisions_bytes"] = chance.choice((10_000, 100_000))
        sizes["buffered_revisions"] = chance.choice((0, 3, 20))
        sizes["reserve_bytes"] = chance.choice((5000, 50_000, SIZES.reserve_bytes))
    value_bytes = chance.choice((10, 200, 2000, 2000))
    sizes["slice_bytes"] = (value_bytes + 40) * chance.choice((15, 60))
    steady = ["bulk"] * (8 if chance.random() < 0.22 else 0) + ["hash"] * (3 if chance.random() < 0.25 else 0)
    if "bulk" in steady:  # otherwise the history would grow faster than the jobs can read it
        for name in {"slice_bytes", "chunk_records", "compaction_records", "hash_records"} & sizes.keys():
            sizes[name] *= 3
    snapshot_count = chance.choice((1, 10, 40, 10_000))
    if snapshot_count == 10_000 and chance.random() < 0.5:  # the rules for the default count, at a small size
        sizes |= {"usual_snapshot_count": 40, "min_log_bytes": chance.choice((5000, 100_000))}
        snapshot_count = 40
    clients = ["put", "compact", *(job for job in _OPTIONAL_CLIENTS if chance.random() < 0.5)]
    clients += [job for job in _RARE_CLIENTS if chance.random() < 0.25]
    clients += _SESSION_CLIENTS * (chance.random() < 0.5)
    sizes["lease_checkpoint_seconds"] = 1
    changes_members = chance.random() < 0.2
    clients += ["downgrade"] * (not changes_members and chance.random() < 0.2)  # it keeps new members out
    uses_access_control = chance.random() < 0.45
    clients += ["account", "reuse"] * (uses_access_control and chance.random() < 0.5)
    changes_permissions = uses_access_control and chance.random() < 0.6
    keeps_history = "bulk" not in steady and chance.random() < 0.4
    mode, retention = chance.choice((("periodic", "2s"), ("revision", "30")))
    gates = {gate: chance.random() < 0.4 for gate in _FEATURE_GATES}
    clients += ["revive"] * (gates["LeaseCheckpoint"] and chance.random() < 0.6)
    constants = dict(item for each in _SMALL_CONSTANTS if chance.random() < 0.4 for item in each.items())
    constants["server.background.auto_compaction.RevisionSchedule.interval"] = 1.0
    return Plan(
        members=chance.choices((1, 3, 5), (20, 75, 5))[0],
        keys=chance.randint(150, 300),
        value_bytes=value_bytes,
        sizes=Sizes(**sizes),
        constants=constants,
        settings={
            "snapshot_count": snapshot_count,
            "snapshot_catchup_entries": chance.choice((2, 5, 20)),
            "compaction_batch_limit": chance.choice((50, 130, 1000)),
            "compaction_sleep_interval": chance.choice((0.01, 0.04)),
            "feature_gates": gates,
            "strict_reconfig_check": chance.random() < 0.3,
            "quota_backend_bytes": chance.choice((0, 100_000_000)),  # with this, a Txn's cost is added up
            "downgrade_check_time": 0.5,
            "compact_hash_check_time": 1.0,
            "corrupt_check_time": chance.choice((0.0, 0.0, 0.0, 2.0)),
            "auto_compaction_mode": mode,
            "auto_compaction_retention": retention if not keeps_history and chance.random() < 0.4 else "0",
        },
        uses_access_control=uses_access_control,
        changes_permissions=changes_permissions,
        # Each change of an account makes all signed tokens stale, so a long job might never finish.
        signs_tokens=uses_access_control and not changes_permissions and "account" not in clients,
        changes_members=changes_members,
        uses_locks=chance.random() < 0.25,
        rotates_leader=chance.random() < 0.6,
        computes_slowly=chance.random() < (0.8 if "revive" in clients else 0.35),
        keeps_history=keeps_history,
        clients=clients,
        steady_clients=steady,
        stalled_clients=[job for job in ("stream", "watch", "backup") if chance.random() < 0.4],
    )
