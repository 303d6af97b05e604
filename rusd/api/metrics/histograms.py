"""The histograms exported at ``/metrics``, most of which measure latency."""

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from functools import cache

from rusd.api.metrics.definitions import METRICS
from rusd.base.histogram import Histogram, doubling
from rusd.rpc.grpc import HandlerKind, Method, Registry
from rusd.store.state import RequestKind
lazy from rusd.api.metrics.page import MetricSources

OPERATIONS = {
    RequestKind.COMPACT: "Compaction",
    RequestKind.CLUSTER_VERSION: "ClusterVersionSet",
    RequestKind.MEMBER_ATTRIBUTES: "ClusterMemberAttrSet",
    RequestKind.DOWNGRADE: "DowngradeInfoSet",
    RequestKind.TOKEN_GRANT: "Authenticate",
}
"""etcd's names for request types, where they differ from rusd's."""

HANDLING_SECONDS = (0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 5, 10)
REQUEST_SECONDS = doubling(0.001, 14)
RANGE_SECONDS = doubling(0.0001, 20)

CALL_SECONDS = sorted({*HANDLING_SECONDS, *REQUEST_SECONDS, *RANGE_SECONDS})
"""The bucket bounds of the three histograms above, combined so that each call is recorded only once."""

_RANGE = "/etcdserverpb.KV/Range"

Histograms = Iterator[tuple[str, str, Mapping[str, Histogram]]]
"""For each metric: its name, its description, and its histograms keyed by labels."""

_Values = Iterator[tuple[str, Mapping[str, Histogram]]]


def time_calls(registry: Registry, *, is_extensive: bool) -> None:
    """Have the durations of Range calls recorded, or of all unary calls if ``is_extensive`` is true."""
    for method in registry.methods.values():
        if method.path == _RANGE or (is_extensive and method_kind(method) == "unary"):
            method.counts.seconds = (Histogram(CALL_SECONDS), Histogram(CALL_SECONDS))


def histograms(sources: MetricSources) -> Histograms:
    """Yield all of the server's histograms."""
    for name, values in _values(sources):
        yield name, METRICS[name].about, values


def _values(sources: MetricSources) -> _Values:
    for name, histogram in _single(sources):
        yield f"etcd_{name}", {"": histogram}
    yield (
        "etcd_server_apply_duration_seconds",
        {
            _apply_labels(kind, succeeded): histogram
            for (kind, succeeded), histogram in sources.apply_seconds.items()
        },
    )
    yield from _peers(sources)
    yield from _calls(sources.registry, is_extensive=sources.config.metrics == "extensive")


def _single(sources: MetricSources) -> Iterator[tuple[str, Histogram]]:
    """Yield the unlabelled histograms.  Their names all start with ``etcd_``."""
    replica, maintenance, compactor = sources.context.replica, sources.services.maintenance, sources.compactor
    snapshotter, transfers = sources.snapshotter, sources.transfers
    received = Histogram(doubling(0.1, 10))
    for counts in transfers.received.values():
        received.add(counts.seconds)
    yield "disk_wal_fsync_duration_seconds", replica.log_sync_seconds
    yield "disk_wal_write_duration_seconds", replica.log_write_seconds
    yield "debugging_lease_ttl_total", sources.context.lessor.granted
    yield "mvcc_hash_duration_seconds", maintenance.hash_seconds
    yield "mvcc_hash_rev_duration_seconds", maintenance.hash_kv_seconds
    yield "debugging_mvcc_db_compaction_pause_duration_milliseconds", compactor.batch_ms
    yield "debugging_mvcc_db_compaction_total_duration_milliseconds", compactor.total_ms
    yield "disk_backend_defrag_duration_seconds", maintenance.defragment_seconds
    yield "disk_backend_snapshot_duration_seconds", maintenance.snapshots.seconds
    # rusd's on-disk database consists of a snapshot plus the log entries that follow it.
    yield "disk_backend_commit_duration_seconds", snapshotter.sync_seconds
    yield "snap_fsync_duration_seconds", snapshotter.sync_seconds
    yield "debugging_snap_save_marshalling_duration_seconds", snapshotter.encoding_seconds
    yield "debugging_snap_save_total_duration_seconds", snapshotter.saving_seconds
    yield "snap_db_fsync_duration_seconds", transfers.sync_seconds
    yield "snap_db_save_total_duration_seconds", received


def _peers(sources: MetricSources) -> _Values:
    channels, transfers = sources.network.channels, sources.transfers
    yield (
        "etcd_network_peer_round_trip_time_seconds",
        {f'To="{peer:x}"': channel.round_trip_seconds for peer, channel in channels.items()},
    )
    yield (
        "etcd_network_snapshot_send_total_duration_seconds",
        {f'To="{peer:x}"': counts.seconds for peer, counts in transfers.sent.items()},
    )
    yield (
        "etcd_network_snapshot_receive_total_duration_seconds",
        {f'From="{peer:x}"': counts.seconds for peer, counts in transfers.received.items()},
    )


def _calls(registry: Registry, *, is_extensive: bool) -> _Values:
    """Yield the durations of unary calls as three metrics with different buckets."""
    handling: defaultdict[str, Histogram] = defaultdict(lambda: Histogram(HANDLING_SECONDS))
    requests: dict[str, Histogram] = {}
    ranges: dict[str, Histogram] = {}
    for method in registry.methods.values():
        for succeeded, histogram in zip(("false", "true"), method.counts.seconds or (), strict=False):
            handling[method_labels(method.path, "unary")].add(histogram)
            success, request = f'success="{succeeded}"', _request_type(method.path)
            if request and any(histogram.counts):
                requests[f'{success},type="{request}"'] = _with_limits(REQUEST_SECONDS, histogram)
            if method.path == _RANGE:
                ranges[success] = _with_limits(RANGE_SECONDS, histogram)
    if is_extensive:
        yield "grpc_server_handling_seconds", handling
        yield "etcd_server_request_duration_seconds", requests
    yield "etcd_server_range_duration_seconds", ranges


def _with_limits(limits: Sequence[float], histogram: Histogram) -> Histogram:
    copy = Histogram(limits)
    copy.add(histogram)
    return copy


def _request_type(path: str) -> str:
    """Return etcd's name for a method's request type, or "" if it doesn't involve the replicated state."""
    service, method = path.removeprefix("/etcdserverpb.").split("/")[-2:]
    if service == "Auth":
        return _with_auth(method)
    if service == "KV":
        return "Compaction" if method == "Compact" else method
    return method if method in ("Alarm", "LeaseGrant", "LeaseRevoke") else ""


def _apply_labels(kind: RequestKind, succeeded: bool) -> str:
    operation = OPERATIONS.get(kind) or kind.name.title().replace("_", "")  # DELETE_RANGE is DeleteRange
    return f'op="{_with_auth(operation)}",success="{str(succeeded).lower()}",version="v3"'


def _with_auth(operation: str) -> str:
    return f"Auth{operation}" if operation.startswith(("User", "Role")) else operation


def method_kind(method: Method) -> str:
    """Return the value of the ``grpc_type`` label."""
    if method.kind in (HandlerKind.INLINE, HandlerKind.TASK):
        return "unary"
    return "server_stream" if method.single_request else "bidi_stream"


@cache
def method_labels(path: str, kind: str) -> str:
    """Return the labels for a gRPC method.  ``kind`` comes from :func:`method_kind`."""
    _, service, method = path.split("/")
    return f'grpc_method="{method}",grpc_service="{service}",grpc_type="{kind}"'
