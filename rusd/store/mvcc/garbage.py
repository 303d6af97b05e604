"""Decides what the server does about *garbage*: compacted records that have not been removed yet.

The quota doesn't count garbage, so only these rules limit its memory.  Each level adds to the ones before it.

=============  ==============================  ==========================================================
level          garbage above                   consequence
=============  ==============================  ==========================================================
(little)                                       It is removed in batches, with a pause after each one.
much           ``garbage_bytes``, and a        Compactions that pile up don't pause.  Nor does a
               quarter of the store            snapshot, because later compactions wait for it.  A replay
                                               of the log removes the garbage before it continues.
too much       ``max_garbage_bytes``, and the  The next compaction in the log first removes the earlier
               whole store                     garbage, which delays the writes behind it.
dangerous      twice the quota, and 4 GiB      It counts against the quota, so writes are refused.
=============  ==============================  ==========================================================

The first two thresholds grow with the store, because a compaction also examines the records that it keeps.
The last is reached only if a reader blocks compactions for a long time, such as a very slow follower.
"""

from typing import TYPE_CHECKING  # noqa: TID251

if TYPE_CHECKING:
    from rusd.store.mvcc.store import Store


def is_much(store: Store) -> bool:
    """Return whether removing the garbage should not wait."""
    return store.bytes_compacted > max(store.sizes.garbage_bytes, store.bytes_retained // 4)


def is_too_much(store: Store) -> bool:
    """Return whether writes have to wait until the garbage is removed."""
    return store.bytes_compacted > max(store.sizes.max_garbage_bytes, store.bytes_retained)


def is_dangerous(garbage_bytes: int, quota_bytes: int) -> bool:
    """Return whether the garbage threatens the server's memory."""
    return garbage_bytes > 2 * quota_bytes
