"""The name, type, labels and meaning of each metric, for ``/metrics`` and for the manual."""

from collections.abc import Mapping
from typing import NamedTuple


class Metric(NamedTuple):
    """The description of a metric.

    ``labels`` is a space-separated list of label names.  ``only`` describes when the metric is present, and
    is empty if it always is.  ``about`` must not begin with a number, because scripts search the page for
    text such as ``etcd_server_is_leader 1``, which would then match the HELP line.
    """

    kind: str
    about: str
    labels: str = ""
    only: str = ""


COUNTER, GAUGE, HISTOGRAM = "counter", "gauge", "histogram"

_METHOD = "grpc_method grpc_service grpc_type"

_EXTENSIVE = "with --metrics=extensive"
_CLUSTER = "if there are other members"
_SENT = "once this member has started sending a snapshot"
_RECEIVED = "once this member has started receiving a snapshot"

TOPICS: Mapping[str, Mapping[str, Metric]] = {
    "The member and its cluster": {
        "etcd_server_has_leader": Metric(
            GAUGE, "Whether this member has a leader (1) or not (0). Without a leader, writes fail."
        ),
        "etcd_server_is_leader": Metric(GAUGE, "Whether this member is the leader (1) or not (0)."),
        "etcd_server_is_learner": Metric(
            GAUGE, "Whether this member is a learner (1) or not (0). A learner has no vote."
        ),
        "etcd_server_leader_changes_seen_total": Metric(
            COUNTER,
            "The number of leader changes that this member has seen. The first leader counts too, and so "
            "does a leader that returns after a leaderless period.",
        ),
        "etcd_server_id": Metric(GAUGE, "Always 1. The label holds this member's id.", "server_id"),
        "etcd_server_version": Metric(
            GAUGE,
            "Always 1. The label holds the etcd version whose API this member serves.",
            "server_version",
        ),
        "etcd_cluster_version": Metric(
            GAUGE, "Always 1. The label holds the version that the members have agreed on.", "cluster_version"
        ),
        "etcd_server_feature_enabled": Metric(
            GAUGE, "Whether the feature gate is enabled (1) or not (0).", "name stage"
        ),
        "etcd_debugging_server_alarms": Metric(
            GAUGE,
            "Always 1, for each active alarm. The server_id label identifies the affected member.",
            "server_id alarm_type",
            only="while an alarm is active",
        ),
        "etcd_debugging_auth_revision": Metric(
            GAUGE, "The auth revision, which increases with each change to users or roles."
        ),
        "etcd_server_learner_promote_successes": Metric(
            COUNTER, "Learners that this member has promoted to voters as the leader."
        ),
        "etcd_server_learner_promote_failures": Metric(
            COUNTER,
            "Learner promotions that this member has rejected as the leader.",
            "Reason",
            only="after the first failure",
        ),
    },
    "Health checks": {
        "etcd_server_health_success": Metric(COUNTER, "Requests for /health that found the member healthy."),
        "etcd_server_health_failures": Metric(
            COUNTER, "Requests for /health that found the member unhealthy."
        ),
        "etcd_server_healthcheck": Metric(
            GAUGE,
            "The last result of each /livez and /readyz check: 1 for a pass, 0 for a failure.",
            "name type",
            only="after the first check",
        ),
        "etcd_server_healthchecks_total": Metric(
            COUNTER,
            "How many times each /livez and /readyz check passed or failed.",
            "name status type",
            only="after the first check",
        ),
    },
    "Raft": {
        "etcd_server_proposals_committed_total": Metric(
            GAUGE, "The index of the last log entry that this member knows to be committed."
        ),
        "etcd_server_proposals_applied_total": Metric(
            GAUGE, "The index of the last log entry that this member has applied."
        ),
        "etcd_server_proposals_pending": Metric(
            GAUGE, "Proposals and linearizable reads that are waiting for their result."
        ),
        "etcd_server_proposals_failed_total": Metric(
            COUNTER,
            "Proposals from this member that Raft refused, or that timed out before their entries were "
            "applied here. The latter may still be applied. A request that is applied but fails, for "
            "example because its lease is missing, does not count.",
        ),
        "etcd_server_apply_duration_seconds": Metric(
            HISTOGRAM, "How long it took to apply requests.", "op success version"
        ),
        "etcd_server_slow_apply_total": Metric(
            COUNTER,
            "Requests from the log that took longer to apply than --warning-apply-duration. Slow reads are "
            "logged as slow too, but don't count.",
        ),
        "etcd_server_heartbeat_send_failures_total": Metric(
            COUNTER,
            "Heartbeats that this member sent as the leader more than twice --heartbeat-interval after the "
            "previous one. A delay counts once for each other member. Late heartbeats point to a slow disk "
            "or a busy CPU.",
        ),
        "etcd_server_read_indexes_failed_total": Metric(
            COUNTER,
            "How many times linearizable reads failed because the leader changed. Reads that fail together "
            "count once.",
        ),
        "etcd_server_slow_read_indexes_total": Metric(
            COUNTER,
            "How many times linearizable reads timed out before the leader confirmed them. Reads that wait "
            "together count once. A confirmation that arrives after the timeout counts again.",
        ),
    },
    "Client calls": {
        "grpc_server_started_total": Metric(
            COUNTER,
            "Client gRPC calls that have started, including requests to the JSON gateway. A stream, such as "
            "a watch, is one call.",
            _METHOD,
        ),
        "etcd_server_client_requests_total": Metric(
            COUNTER,
            "Client gRPC calls that have started, by the API version that the client states in the header "
            "client-api-version. The type is unary or stream.",
            "client_api_version type",
        ),
        "grpc_server_handled_total": Metric(
            COUNTER,
            "Client gRPC calls that have completed, by status. Requests to the JSON gateway count too.",
            f"grpc_code {_METHOD}",
        ),
        "grpc_server_msg_received_total": Metric(COUNTER, "gRPC messages from clients.", _METHOD),
        "grpc_server_msg_sent_total": Metric(COUNTER, "gRPC messages to clients.", _METHOD),
        "etcd_network_client_grpc_received_bytes_total": Metric(
            COUNTER, "Bytes of gRPC messages from clients."
        ),
        "etcd_network_client_grpc_sent_bytes_total": Metric(COUNTER, "Bytes of gRPC messages to clients."),
        "grpc_server_handling_seconds": Metric(
            HISTOGRAM,
            "How long unary calls took, from receiving the whole request until the response was ready. "
            "Streams don't count.",
            _METHOD,
            only=_EXTENSIVE,
        ),
        "etcd_server_request_duration_seconds": Metric(
            HISTOGRAM,
            "How long unary calls took, from receiving the whole request until the response was ready. Only "
            "the KV and Auth services and the Alarm, LeaseGrant and LeaseRevoke methods count.",
            "success type",
            only=_EXTENSIVE,
        ),
        "etcd_server_range_duration_seconds": Metric(
            HISTOGRAM,
            "How long Range calls took, including the wait for the leader to confirm a linearizable read.",
            "success",
        ),
    },
    "Keys": {
        "etcd_debugging_mvcc_keys_total": Metric(
            GAUGE, "The number of keys that currently exist. Deleted keys and old versions don't count."
        ),
        "etcd_debugging_mvcc_current_revision": Metric(
            GAUGE,
            "The revision of the last key change that this member has applied, or 1 if there was none.",
        ),
        "etcd_mvcc_put_total": Metric(
            COUNTER,
            "Puts that this member has applied, including those in transactions. Every member applies every "
            "put, regardless of which member the client called.",
        ),
        "etcd_mvcc_delete_total": Metric(
            COUNTER,
            "Deletes that this member has applied, including those in transactions. A range delete counts "
            "once, even if no key is found. When a lease expires or is revoked, each of its keys counts.",
        ),
        "etcd_mvcc_range_total": Metric(
            COUNTER,
            "Reads of a key or a range on this member: Range calls, and reads in transactions. RangeStream "
            "calls don't count.",
        ),
        "etcd_mvcc_txn_total": Metric(
            COUNTER,
            "Transactions that ran more than one operation on this member. The expiry or revocation of a "
            "lease with several keys counts too. For all Txn calls, see grpc_server_started_total.",
        ),
        "etcd_debugging_mvcc_total_put_size_in_bytes": Metric(
            GAUGE,
            "The total size of the keys and values in all puts counted by etcd_mvcc_put_total. Deletes and "
            "compactions don't lower the value.",
        ),
        "etcd_mvcc_db_open_read_transactions": Metric(
            GAUGE,
            "Long reads, large writes, hashes and snapshots that are in progress. A compaction waits for "
            "them if they need revisions that the compaction would remove.",
        ),
        "etcd_mvcc_hash_duration_seconds": Metric(
            HISTOGRAM, "The time taken to hash the whole state for Hash calls."
        ),
        "etcd_mvcc_hash_rev_duration_seconds": Metric(
            HISTOGRAM,
            "The time taken to hash the key history, for HashKV calls and for corruption checks requested "
            "by other members.",
        ),
    },
    "Size and compaction": {
        "etcd_mvcc_db_total_size_in_bytes": Metric(
            GAUGE,
            "An estimate of the size that etcd's database file would have, including freed space. rusd has "
            "no such file, so this is neither rusd's memory usage nor its disk usage. The value is the peak "
            "of etcd_mvcc_db_total_size_in_use_in_bytes since the last defragmentation. A "
            "snapshot from the leader can lower the value too. The quota applies to this size.",
        ),
        "etcd_mvcc_db_total_size_in_use_in_bytes": Metric(
            GAUGE,
            "An estimate of the space that the data would take in etcd's database file. This is neither "
            "rusd's memory usage nor its disk usage. The estimate counts every version of a key that is not "
            "compacted, and leases, users, roles and alarms. So deleting a key frees space only after a "
            "compaction. The value changes in steps of 4096 bytes, and is 20480 without any data.",
        ),
        "etcd_server_quota_backend_bytes": Metric(
            GAUGE,
            "The limit on etcd_mvcc_db_total_size_in_bytes, from --quota-backend-bytes. A put or lease "
            "grant that would reach the limit is rejected, and raises the NOSPACE alarm. A negative value "
            "means no limit.",
        ),
        "etcd_debugging_mvcc_compact_revision": Metric(
            GAUGE,
            "The revision of the last compaction, or -1 if there was none. Older revisions can't be read.",
        ),
        "etcd_debugging_mvcc_db_compaction_last": Metric(
            GAUGE,
            "When the last compaction finished, in seconds since the Unix epoch, or 0 if there has been "
            "none since startup.",
        ),
        "etcd_debugging_mvcc_db_compaction_keys_total": Metric(
            COUNTER,
            "Old versions of keys, and tombstones, that compactions have removed. The count is updated when "
            "a compaction finishes.",
        ),
        "etcd_debugging_mvcc_db_compaction_pause_duration_milliseconds": Metric(
            HISTOGRAM,
            "How long the server worked on each batch of a compaction. Requests are served between the "
            "steps of a batch, and that time does not count.",
        ),
        "etcd_debugging_mvcc_db_compaction_total_duration_milliseconds": Metric(
            HISTOGRAM, "How long compactions took, including the pauses between their batches."
        ),
        "etcd_disk_defrag_inflight": Metric(GAUGE, "Defragmentations that are in progress."),
        "etcd_disk_backend_defrag_duration_seconds": Metric(
            HISTOGRAM,
            "How long successful defragmentations took. Unlike etcd, rusd keeps serving requests during a "
            "defragmentation.",
        ),
    },
    "Watches": {
        "etcd_debugging_mvcc_watch_stream_total": Metric(
            GAUGE, "Open watch streams. One stream can have many watchers."
        ),
        "etcd_debugging_mvcc_watcher_total": Metric(GAUGE, "Watchers on all streams of this member."),
        "etcd_debugging_mvcc_slow_watcher_total": Metric(
            GAUGE,
            "Watchers that are catching up from the history, because they started at an old revision or "
            "their client reads too slowly.",
        ),
        "etcd_debugging_mvcc_events_total": Metric(
            COUNTER,
            "Events that this member has sent to watchers. An event counts once for each watcher that "
            "receives the event.",
        ),
        "etcd_debugging_mvcc_pending_events_total": Metric(
            GAUGE,
            "New revisions waiting to be sent to watchers. A revision counts once for each of its watchers, "
            "even if the revision has many events. Watchers that are catching up from the history don't "
            "count.",
        ),
    },
    "Leases": {
        "etcd_debugging_lease_granted_total": Metric(
            COUNTER, "Leases that were granted, through any member of the cluster."
        ),
        "etcd_debugging_lease_renewed_total": Metric(
            COUNTER, "Successful lease renewals by this member as the leader."
        ),
        "etcd_debugging_lease_revoked_total": Metric(
            COUNTER, "Leases that were revoked through any member of the cluster, or that expired."
        ),
        "etcd_debugging_server_lease_expired_total": Metric(
            COUNTER, "Expired leases that this member has revoked as the leader."
        ),
        "etcd_debugging_lease_ttl_total": Metric(HISTOGRAM, "The TTLs of granted leases, in seconds."),
    },
    "The disk": {
        "etcd_disk_wal_fsync_duration_seconds": Metric(
            HISTOGRAM,
            "The time taken to sync the write-ahead log. Each client write waits for a sync, and writes "
            "that arrive together share one.",
        ),
        "etcd_disk_wal_write_duration_seconds": Metric(
            HISTOGRAM, "How long writes to the write-ahead log took, excluding syncs."
        ),
        "etcd_disk_wal_write_bytes_total": Metric(
            GAUGE,
            "Bytes of records written to the write-ahead log since startup. This is not the size of the log "
            "files.",
        ),
        "etcd_disk_backend_commit_duration_seconds": Metric(
            HISTOGRAM,
            "The time taken to sync this member's own snapshots, as in etcd_snap_fsync_duration_seconds. "
            "Unlike etcd, rusd has no database file to commit, so there are no values before the first "
            "snapshot.",
        ),
        "etcd_snap_fsync_duration_seconds": Metric(
            HISTOGRAM,
            "The time taken to sync this member's own snapshots. A snapshot is synced after every 16 MiB, "
            "and at its end.",
        ),
        "etcd_debugging_snap_save_marshalling_duration_seconds": Metric(
            HISTOGRAM,
            "How long the server spent encoding each of this member's own snapshots, excluding pauses and "
            "disk writes.",
        ),
        "etcd_debugging_snap_save_total_duration_seconds": Metric(
            HISTOGRAM,
            "The time taken to write each of this member's own snapshots, including the pauses in which the "
            "server handles requests.",
        ),
        "etcd_disk_backend_snapshot_duration_seconds": Metric(
            HISTOGRAM,
            "The time taken to create and send each complete snapshot for a client, as for etcdctl snapshot "
            "save.",
        ),
    },
    "Other members": {
        "etcd_network_known_peers": Metric(
            GAUGE, "Always 1, for each member of the cluster, including this one.", "Local Remote"
        ),
        "etcd_network_active_peers": Metric(
            GAUGE,
            "Whether this member can exchange messages with the other in both directions (1) or not (0).",
            "Local Remote",
            only=_CLUSTER,
        ),
        "etcd_network_disconnected_peers_total": Metric(
            COUNTER, "How many times the connection to each member was lost.", "Local Remote", only=_CLUSTER
        ),
        "etcd_network_peer_sent_bytes_total": Metric(
            COUNTER, "Bytes of messages sent to each member, excluding snapshots.", "To", only=_CLUSTER
        ),
        "etcd_network_peer_received_bytes_total": Metric(
            COUNTER,
            "Bytes of messages received from each member, excluding snapshots.",
            "From",
            only="once a member has sent a message",
        ),
        "etcd_network_peer_sent_failures_total": Metric(
            COUNTER,
            "Raft messages to each member that were dropped, because that member was not connected or its "
            "queue was full.",
            "To",
            only=_CLUSTER,
        ),
        "etcd_network_peer_round_trip_time_seconds": Metric(
            HISTOGRAM,
            "How long each member took to answer an empty request, which is sent every 5 seconds.",
            "To",
            only=_CLUSTER,
        ),
    },
    "Snapshots between members": {
        "etcd_network_snapshot_send_success": Metric(
            COUNTER, "Snapshots that this member has sent and the receiver has stored.", "To", only=_SENT
        ),
        "etcd_network_snapshot_send_failures": Metric(
            COUNTER, "Snapshots that this member could not send.", "To", only=_SENT
        ),
        "etcd_network_snapshot_send_inflights_total": Metric(
            GAUGE, "Snapshots that this member is currently sending.", "To", only=_SENT
        ),
        "etcd_network_snapshot_send_total_duration_seconds": Metric(
            HISTOGRAM,
            "The time taken to send a snapshot to each member. Failed attempts don't count.",
            "To",
            only=_SENT,
        ),
        "etcd_network_snapshot_receive_success": Metric(
            COUNTER, "Snapshots that this member has received and stored.", "From", only=_RECEIVED
        ),
        "etcd_network_snapshot_receive_failures": Metric(
            COUNTER, "Snapshots that this member could not receive or store.", "From", only=_RECEIVED
        ),
        "etcd_network_snapshot_receive_inflights_total": Metric(
            GAUGE, "Snapshots that this member is currently receiving.", "From", only=_RECEIVED
        ),
        "etcd_network_snapshot_receive_total_duration_seconds": Metric(
            HISTOGRAM,
            "The time taken to receive and store a snapshot from each member. Failed attempts don't count.",
            "From",
            only=_RECEIVED,
        ),
        "etcd_snap_db_save_total_duration_seconds": Metric(
            HISTOGRAM,
            "The time taken to receive and store a snapshot from any leader. Failed attempts don't count.",
        ),
        "etcd_snap_db_fsync_duration_seconds": Metric(
            HISTOGRAM, "The time taken to sync snapshots received from the leader."
        ),
        "etcd_server_snapshot_apply_in_progress_total": Metric(
            GAUGE, "Whether this member is installing a snapshot from the leader (1) or not (0)."
        ),
    },
    "The process": {
        "process_cpu_seconds_total": Metric(
            COUNTER, "The CPU time used by the process, in user and system mode."
        ),
        "process_resident_memory_bytes": Metric(
            GAUGE,
            "The physical memory that the process uses. rusd keeps all keys and their history in memory.",
        ),
        "process_virtual_memory_bytes": Metric(GAUGE, "The size of the process's address space."),
        "process_virtual_memory_max_bytes": Metric(
            GAUGE, "The limit on the process's address space, or about 1.8e19 if there is none."
        ),
        "process_start_time_seconds": Metric(
            GAUGE, "When the process started, in seconds since the Unix epoch."
        ),
        "process_open_fds": Metric(GAUGE, "How many files and sockets the process has open."),
        "process_max_fds": Metric(GAUGE, "How many files and sockets the process may open."),
        "os_fd_used": Metric(GAUGE, "How many files and sockets are open, as in process_open_fds."),
        "os_fd_limit": Metric(GAUGE, "How many files and sockets may be open, as in process_max_fds."),
        "process_network_receive_bytes_total": Metric(
            COUNTER,
            "Bytes that all processes in the server's network namespace have received over IPv4.",
            only="on Linux",
        ),
        "process_network_transmit_bytes_total": Metric(
            COUNTER,
            "Bytes that all processes in the server's network namespace have sent over IPv4.",
            only="on Linux",
        ),
        "promhttp_metric_handler_requests_in_flight": Metric(
            GAUGE, "Requests for /metrics that are currently being served. This is always 1."
        ),
        "promhttp_metric_handler_requests_total": Metric(
            COUNTER,
            "Requests for /metrics that were served before this one. Only status 200 is counted.",
            "code",
        ),
    },
}
"""The metrics, grouped by their section in the manual."""

METRICS: Mapping[str, Metric] = {name: metric for topic in TOPICS.values() for name, metric in topic.items()}
