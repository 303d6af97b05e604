"""The intended differences between rusd and etcd 3.7.5.

Each row has a reason, and a function that checks whether two responses differ in exactly this way.  The long
test fails if a row never applies, because then the difference no longer exists.

The other bugs in docs/reference/compatibility.md depend on the servers' state.  The runs avoid or excuse each
of them explicitly.
"""

from collections.abc import Callable

import attrs
from google.protobuf.message import Message

from etcdpb import rpc_pb2
from tests.differential.normalise import copy_of, range_responses
from tests.support.client import Answer

FIRST_CHUNK_KEYS = 10


@attrs.frozen
class KnownDifference:
    """One row.  ``applies`` takes the call's name, the request, etcd's response and rusd's."""

    name: str
    reason: str
    applies: Callable[[str, Message | None, Answer, Answer], bool]


def _leases_of_keys_only(_what: str, request: Message | None, etcd: Answer, rusd: Answer) -> bool:
    if not (etcd.ok and rusd.ok):
        return False
    without_leases = copy_of(rusd.message)
    for asked, answered in range_responses(request, without_leases):
        if asked.keys_only and asked.sort_target != rpc_pb2.RangeRequest.VALUE:
            for kv in answered.kvs:
                kv.ClearField("lease")
    return bool(without_leases == etcd.message)


def _sorted_stream(what: str, request: Message | None, etcd: Answer, rusd: Answer) -> bool:
    return (
        what == "KV/RangeStream"
        and isinstance(request, rpc_pb2.RangeRequest)
        and request.sort_target != rpc_pb2.RangeRequest.KEY
        and etcd.ok
        and rusd.ok
        and (request.limit > 0 or rusd.message.count > FIRST_CHUNK_KEYS)
    )


ROWS = (
    KnownDifference(
        "the leases of a range with keys_only",
        "etcd 3.7.5 returns 0 for every lease unless the keys are sorted by value.  That is a regression "
        "(github.com/etcd-io/etcd/issues/22209), because 3.6 returned the leases.",
        _leases_of_keys_only,
    ),
    KnownDifference(
        "a streamed range sorted by anything but the key, with a limit or more than one chunk",
        "etcd 3.7.5 sorts each chunk separately and continues after the last key of the sorted chunk.  So it "
        "leaves some keys out, sends others twice and counts wrongly.  rusd sends what Range returns.",
        _sorted_stream,
    ),
)


def explain(what: str, request: Message | None, etcd: Answer, rusd: Answer) -> KnownDifference | None:
    """Return the row that accounts for a difference, or None."""
    return next((row for row in ROWS if row.applies(what, request, etcd, rusd)), None)
