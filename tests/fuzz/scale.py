"""The sizes with which the fuzz targets run rusd."""

from contextlib import AbstractContextManager, nullcontext
from typing import Final

from rusd.base.sizes import SIZES, Sizes
from rusd.rpc.grpc.bounds import BOUNDS, Bounds
from tests.support.scale import short_sorted_lists

TINY: Final = Sizes(
    batch_bytes=200,
    batch_revisions=2,
    catch_up_steps=2,
    chunk_records=3,
    compaction_records=2,
    hash_records=2,
    large_bytes=400,
    large_records=1,
    lease_shards=3,
    leaving_at_once=1,
    many_leased_keys=2,
    page=1,
    part_bytes=40,
    pull_bytes=100,
    sample_every=2,
    slice_bytes=300,
    slice_revisions=2,
    sort_run=4,
    spread_from_leases=3,
    spread_per_second=2,
    turn_records=2,
)

STATE_SCALES: Final = (
    SIZES,
    TINY,
    Sizes(
        catch_up_steps=1,
        chunk_records=2,
        large_records=2,
        page=2,
        part_bytes=1,
        pull_bytes=1,
        sample_every=2,
        sort_run=3,
        turn_records=5,
    ),
    Sizes(large_bytes=2000, large_records=4, page=5, part_bytes=3000, turn_records=40),
)
"""For the state and the services: unchanged, as small as possible, and in between."""

CALL_SCALES: Final = (
    BOUNDS,
    Bounds(grain_bytes=400, stream_bytes=100),
    Bounds(lingering_streams=2, lingering_bytes=100),
    Bounds(grain_bytes=2000, stream_bytes=2000, lingering_streams=1),
)
"""For the gRPC engine."""


def sorted_lists_for(sizes: Sizes) -> AbstractContextManager[None]:
    """Make the index's sorted lists tiny too, if ``sizes`` is :data:`TINY`."""
    return short_sorted_lists(4) if sizes is TINY else nullcontext()
