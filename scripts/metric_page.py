"""Generate the reference page for the metrics, from their definitions in ``rusd.api.metrics``."""

from collections.abc import Iterator, Sequence

from rusd.api.metrics.definitions import HISTOGRAM, METRICS, TOPICS, Metric
from rusd.api.metrics.histograms import HANDLING_SECONDS, RANGE_SECONDS, REQUEST_SECONDS
from rusd.base.histogram import doubling
from rusd.version import ETCD_VERSION
from scripts.markup import Row, code, page, prose, table

INTRODUCTION = f"""\
# Metrics

```sh
curl http://localhost:2379/metrics
```

This lists the server's metrics for Prometheus. Their names, types and labels are the same as in etcd
{ETCD_VERSION}, so etcd's [dashboard and alerts](https://github.com/etcd-io/etcd/tree/main/contrib/mixin)
work.

- `--listen-metrics-urls=http://localhost:2381` also serves the metrics and health checks on that address,
  even while the member waits for a leader.
- `--metrics=extensive` adds histograms of how long calls take, but not for streams such as watches. The
  alert `etcdGRPCRequestsSlow` needs them.

Each member reports its own numbers. A *counter* is reset when the process starts, and then only grows.
A *gauge* is a current value, even if etcd gave it a name that ends in `_total`. A *histogram* is
served as `NAME_bucket`, `NAME_sum` and `NAME_count`, and [its buckets](#buckets) have the extra label `le`.

After a restart, a member replays the log since its last snapshot. The counts of applied requests, such as
`etcd_mvcc_put_total`, include the replayed ones. The counts of puts, deletes, reads and transactions can also
drop when the member installs a snapshot from the leader.

rusd keeps its keys in memory, and has no database file. So [the sizes of the database](#size-and-compaction)
are estimates of etcd's file size, and [`etcd_disk_backend_commit_duration_seconds`](#the-disk) means
something different than in etcd."""

LABELS = {
    "alarm_type": "`NOSPACE` or `CORRUPT`",
    "client_api_version": "the version that the client states, such as `3.5`, or `unknown`",
    "cluster_version": "a version such as `3.7`",
    "code": "the HTTP status of the response",
    "From": "the id of the sending member, in hexadecimal",
    "grpc_code": "the status of the call, such as `OK` or `Unavailable`",
    "grpc_method": "the method, such as `Put`",
    "grpc_service": "the service, such as `etcdserverpb.KV`",
    "grpc_type": "`unary`, `server_stream` or `bidi_stream`",
    "Local": "the id of this member, in hexadecimal",
    "name": "the name of the feature gate, or of the health check, such as `linearizable_read`",
    "op": "the kind of request in the log, such as `Put` or `LeaseGrant`; reads don't go through the log",
    "Reason": "the text of the error",
    "Remote": "the id of the other member, in hexadecimal",
    "server_id": "the id of a member, in hexadecimal",
    "server_version": f"a version such as `{ETCD_VERSION}`",
    "stage": "`ALPHA` or `BETA`",
    "status": "`success` or `error`",
    "success": "`true`, or `false` if the request failed",
    "To": "the id of the receiving member, in hexadecimal",
    "type": "`livez` or `readyz` for a health check; otherwise the kind of request, such as `Put` or `unary`",
    "version": "always `v3`, the version of the API",
}

BUCKETS: dict[str, Sequence[float]] = {
    "etcd_debugging_lease_ttl_total": doubling(1, 24),
    "etcd_debugging_mvcc_db_compaction_pause_duration_milliseconds": doubling(1, 13),
    "etcd_debugging_mvcc_db_compaction_total_duration_milliseconds": doubling(100, 14),
    "etcd_debugging_snap_save_marshalling_duration_seconds": doubling(0.001, 14),
    "etcd_debugging_snap_save_total_duration_seconds": doubling(0.001, 14),
    "etcd_disk_backend_commit_duration_seconds": doubling(0.001, 14),
    "etcd_disk_backend_defrag_duration_seconds": doubling(0.1, 13),
    "etcd_disk_backend_snapshot_duration_seconds": doubling(0.01, 17),
    "etcd_disk_wal_fsync_duration_seconds": doubling(0.001, 14),
    "etcd_disk_wal_write_duration_seconds": doubling(0.001, 14),
    "etcd_mvcc_hash_duration_seconds": doubling(0.01, 15),
    "etcd_mvcc_hash_rev_duration_seconds": doubling(0.01, 15),
    "etcd_network_peer_round_trip_time_seconds": doubling(0.0001, 16),
    "etcd_network_snapshot_receive_total_duration_seconds": doubling(0.1, 10),
    "etcd_network_snapshot_send_total_duration_seconds": doubling(0.1, 10),
    "etcd_server_apply_duration_seconds": doubling(0.0001, 20),
    "etcd_server_range_duration_seconds": RANGE_SECONDS,
    "etcd_server_request_duration_seconds": REQUEST_SECONDS,
    "etcd_snap_db_fsync_duration_seconds": doubling(0.001, 14),
    "etcd_snap_db_save_total_duration_seconds": doubling(0.1, 10),
    "etcd_snap_fsync_duration_seconds": doubling(0.001, 14),
    "grpc_server_handling_seconds": HANDLING_SECONDS,
}
"""The upper bounds of each histogram's buckets.  The tests compare them with those in ``/metrics``."""

MISSING = (
    (code("go_*", "etcd_server_go_version"), "rusd is not written in Go."),
    (code("etcd_debugging_disk_backend_commit_*"), "rusd does not use bbolt, etcd's database."),
    (
        code("etcd_debugging_mvcc_index_compaction_pause_duration_milliseconds"),
        "A compaction does not pause the index.",
    ),
    (code("etcd_debugging_server_watch_send_loop_*"), "rusd has no such loop."),
    (code("etcd_debugging_store_*"), "They describe etcd's v2 store."),
    (code("etcd_grpc_proxy_*"), "Only `etcd grpc-proxy` uses them."),
    (code("etcd_server_request_duration_seconds"), "It needs `--metrics=extensive`."),
)
"""The metrics that a new etcd server has and a new rusd server doesn't.  A test checks the list."""


def metric_page() -> str:
    """Return the page.  Raises :class:`KeyError` if a label or a histogram is not explained."""
    return page("the definitions of the metrics", _parts())


def _parts() -> Iterator[str]:
    yield INTRODUCTION
    for topic, metrics in TOPICS.items():
        yield f"## {topic}"
        yield table(
            ("metric", "type", "labels", "meaning"),
            map(_row, metrics, metrics.values(), strict=False),
            "metrics",
        )
    labels = sorted({label for metric in METRICS.values() for label in metric.labels.split()}, key=str.lower)
    yield "## Labels"
    yield table(("label", "value"), [(code(label), LABELS[label]) for label in labels], "terms")
    yield "## Buckets"
    yield "A bucket counts the values up to its limit. Each histogram has one more, with the limit `+Inf`."
    histograms = sorted(name for name, metric in METRICS.items() if metric.kind == HISTOGRAM)
    yield table(("histogram", "limits"), [(code(it), _limits(BUCKETS[it])) for it in histograms], "terms")
    yield "## Which metrics exist"
    yield "A new etcd server has 131 metrics. A new rusd server has 84 of them. These are missing:"
    yield table(("missing", "reason"), MISSING, "terms")


def _row(name: str, metric: Metric) -> Row:
    only = f" Only {metric.only}." if metric.only else ""
    return code(name), metric.kind, code(*metric.labels.split()), prose(metric.about + only)


def _limits(limits: Sequence[float]) -> str:
    texts = [f"{limit:.10g}" for limit in limits]
    if list(limits) != doubling(limits[0], len(limits)):
        return ", ".join(texts)
    return f"{texts[0]}, {texts[1]}, and so on, doubling up to {texts[-1]}"
