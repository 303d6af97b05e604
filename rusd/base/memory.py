"""The one plan for a server's memory: the size of each pool follows from the memory that the process may use.

The pools are last resorts, and are rarely full together.  ``docs/reference/limits.md`` describes them.
"""

import attrs

from rusd.base.sizes import SIZES, Sizes

_MIB = 1 << 20
_CALL_BYTES = 10 << 10
_DELIVERY_BYTES = 700


def plan_memory(usable_bytes: int, buffered_bytes: int = 0) -> Sizes:
    """Return the sizes for a process that may use ``usable_bytes``, where 0 means unknown.

    ``buffered_bytes`` is the limit for requests and responses if the user has set one.  From 3.5 GiB on, only
    the limits for requests differ from the defaults of :class:`Sizes`.
    """
    usable = max(usable_bytes or 4096 * _MIB, 512 * _MIB)
    # The unit is an eighth of the memory up to 2 GiB, and then rises evenly to 1 GiB at 3.5 GiB.
    unit = min(max(usable // 8, (usable - 1536 * _MIB) // 2), 1024 * _MIB)
    buffered = buffered_bytes or (unit if usable < 4096 * _MIB else min(usable // 4, 4096 * _MIB))
    writes = max(unit, buffered)
    sizes = attrs.evolve(
        SIZES,
        buffered_bytes=buffered,
        open_calls=min(SIZES.open_calls, usable // 3 // _CALL_BYTES),
        peer_bytes=max(unit, 256 * _MIB),
        large_write_bytes=min(writes, max(writes // 2, 2 * writes - 1024 * _MIB)),
        uncommitted_bytes=min(SIZES.uncommitted_bytes, 2 * writes),
        kept_log_bytes=min(SIZES.kept_log_bytes, unit // 2),
        watcher_bytes=min(SIZES.watcher_bytes, unit),
        unsent_bytes=min(SIZES.unsent_bytes, unit // 8),
        unsent_deliveries=min(SIZES.unsent_deliveries, unit // 4 // _DELIVERY_BYTES),
        large_revisions_bytes=unit // 4,
        reserve_bytes=unit // 2,
        backlog_bytes=min(unit, buffered) // 4,
    )
    events = sizes.unsent_bytes + sizes.large_revisions_bytes * 3 // 2 + sizes.reserve_bytes
    assert events <= unit, "the events for paused watchers must fit into one unit"
    assert 3 * unit < usable, "a large request is held encoded, decoded and as a log entry"
    assert sizes.uncommitted_bytes >= min(3 * sizes.large_write_bytes, SIZES.uncommitted_bytes), (
        "the leader would drop the writes that its followers have accepted"
    )
    assert 4 * sizes.backlog_bytes <= sizes.buffered_bytes, "resumed watchers would be disconnected"
    assert sizes.unsent_bytes <= sizes.large_revisions_bytes // 2, "a large revision must not lower a limit"
    assert sizes.min_log_bytes <= sizes.kept_log_bytes, "a slow follower would always need a snapshot"
    return sizes
