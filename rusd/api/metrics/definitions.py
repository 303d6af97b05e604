"""The name, type, labels and meaning of each metric, for ``/metrics`` and for the manual."""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple


class Metric(NamedTuple):
    """The description of a metric.

    ``labels`` has spaces between the names.  ``only`` says when the metric exists, if not always.
    """

    kind: str
    about: str
    labels: str = ""
    only: str = ""


COUNTER, GAUGE, HISTOGRAM = "counter", "gauge", "histogram"

_METHOD = "grpc_method grpc_service grpc_type"

_EXTENSIVE = "with --metrics=extensive"
_CLUSTER = "if there are other members"
_SENT = "once this member has begun to send a snapshot"
_RECEIVED = "once this member has begun to receive a snapshot"

TOPICS: Mapping[str, Mapping[str, Metric]] = {
    "The member and its cluster": {
        "etcd_server_has_leader": Metric(
            GAUGE, "1 if this member knows a leader, and otherwise 0. Without a leader, writes fail."
        ),
        "etcd_server_is_leader": Metric(GAUGE, "1 if this member is the leader, and otherwise 0."),
        "etcd_server_is_learner": Metric(
            GAUGE, "1 if this member is a learner, which has no vote, and otherwise 0."
        ),
        "etcd_server_leader_changes_seen_total": Metric(
            COUNTER, "How often this member has seen a new leader, including the first one."
        ),
        "etcd_server_id": Metric(GAUGE, "Always 1. The label has the id of this member.", "server_id"),
        "etcd_server_version": Metric(
            GAUGE,
            "Always 1. The label has the version of etcd whose API this member serves.",
            "server_version",
        ),
        "etcd_cluster_version": Metric(
            GAUGE, "Always 1. The label has the version that the members have agreed on.", "cluster_version"
        ),
        "etcd_server_feature_enabled": Metric(
            GAUGE, "1 if the feature gate is on, and otherwise 0.", "name stage"
        ),
        "etcd_debugging_server_alarms": Metric(
            GAUGE, "1 for each alarm that is active.", "server_id alarm_type", only="while an alarm is active"
        ),
        "etcd_debugging_auth_revision": Metric(
            GAUGE, "The revision of users and roles, which grows with each change of them."
        ),
        "etcd_server_learner_promote_successes": Metric(
            COUNTER, "Learners that this member has promoted to voters as the leader."
        ),
        "etcd_server_learner_promote_failures": Metric(
            COUNTER,
            "Promotions of learners that this member has refused as the leader.",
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
            "The last result of each check of /livez and /readyz: 1 if good, 0 if bad.",
            "name type",
            only="after the first check",
        ),
        "etcd_server_healthchecks_total": Metric(
            COUNTER,
            "How often each check of /livez and /readyz had each result.",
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
            GAUGE, "Proposals and linearizable reads that wait for their result."
        ),
        "etcd_server_proposals_failed_total": Metric(
            COUNTER, "Proposals that got no result, for example because of a timeout."
        ),
        "etcd_server_apply_duration_seconds": Metric(
            HISTOGRAM, "How long it took to apply requests.", "op success version"
        ),
        "etcd_server_slow_apply_total": Metric(
            COUNTER, "Requests that took longer to apply than --warning-apply-duration."
        ),
        "etcd_server_heartbeat_send_failures_total": Metric(
            COUNTER,
            "Heartbeats that this member sent late as the leader, which points to a slow disk or a busy "
            "processor.",
        ),
        "etcd_server_read_indexes_failed_total": Metric(
            COUNTER, "How often linearizable reads failed because the leader changed."
        ),
        "etcd_server_slow_read_indexes_total": Metric(
            COUNTER, "How often the leader did not confirm linearizable reads in time."
        ),
    },
    "Calls of clients": {
        "grpc_server_started_total": Metric(COUNTER, "gRPC calls that have begun.", _METHOD),
        "grpc_server_handled_total": Metric(
            COUNTER, "gRPC calls that have ended, by their status.", f"grpc_code {_METHOD}"
        ),
        "grpc_server_msg_received_total": Metric(COUNTER, "gRPC messages from clients.", _METHOD),
        "grpc_server_msg_sent_total": Metric(COUNTER, "gRPC messages to clients.", _METHOD),
        "etcd_network_client_grpc_received_bytes_total": Metric(
            COUNTER, "Bytes of gRPC messages from clients."
        ),
        "etcd_network_client_grpc_sent_bytes_total": Metric(COUNTER, "Bytes of gRPC messages to clients."),
        "grpc_server_handling_seconds": Metric(
            HISTOGRAM, "How long the server worked on unary calls.", _METHOD, only=_EXTENSIVE
        ),
        "etcd_server_request_duration_seconds": Metric(
            HISTOGRAM,
            "How long the server worked on unary calls that read or change the replicated state.",
            "success type",
            only=_EXTENSIVE,
        ),
        "etcd_server_range_duration_seconds": Metric(
            HISTOGRAM, "How long the server worked on calls of Range.", "success", only=_EXTENSIVE
        ),
    },
    "Keys": {
        "etcd_debugging_mvcc_keys_total": Metric(GAUGE, "The number of keys."),
        "etcd_debugging_mvcc_current_revision": Metric(GAUGE, "The revision of the last change of a key."),
        "etcd_mvcc_put_total": Metric(COUNTER, "Puts, including those in transactions."),
        "etcd_mvcc_delete_total": Metric(
            COUNTER, "Deletes, including those in transactions. A delete of a range counts once."
        ),
        "etcd_mvcc_range_total": Metric(
            COUNTER, "Reads of a key or a range, including those in transactions."
        ),
        "etcd_mvcc_txn_total": Metric(COUNTER, "Transactions with more than one operation."),
        "etcd_debugging_mvcc_total_put_size_in_bytes": Metric(
            GAUGE, "Bytes of all keys and values that were put since the start."
        ),
        "etcd_mvcc_db_open_read_transactions": Metric(
            GAUGE, "Long reads, hashes and snapshots that are under way."
        ),
        "etcd_mvcc_hash_duration_seconds": Metric(
            HISTOGRAM, "How long hashing the whole state took, for calls of Hash."
        ),
        "etcd_mvcc_hash_rev_duration_seconds": Metric(
            HISTOGRAM, "How long hashing the history of the keys took, for calls of HashKV."
        ),
    },
    "Size and compaction": {
        "etcd_mvcc_db_total_size_in_bytes": Metric(
            GAUGE,
            "The size that etcd's database would have, including freed space. The quota applies to this "
            "size, and only a defragmentation or a restart lowers the value.",
        ),
        "etcd_mvcc_db_total_size_in_use_in_bytes": Metric(
            GAUGE, "The size of the database without the space that compactions have freed."
        ),
        "etcd_server_quota_backend_bytes": Metric(
            GAUGE, "The size of the database at which writes are refused: --quota-backend-bytes."
        ),
        "etcd_debugging_mvcc_compact_revision": Metric(
            GAUGE, "The revision of the last compaction. Older revisions can't be read."
        ),
        "etcd_debugging_mvcc_db_compaction_last": Metric(
            GAUGE,
            "When the last compaction ended, in seconds since 1970, or 0 if there was none since the start.",
        ),
        "etcd_debugging_mvcc_db_compaction_keys_total": Metric(
            COUNTER, "Old versions of keys that compactions have removed."
        ),
        "etcd_debugging_mvcc_db_compaction_pause_duration_milliseconds": Metric(
            HISTOGRAM, "The processor time of each batch of a compaction."
        ),
        "etcd_debugging_mvcc_db_compaction_total_duration_milliseconds": Metric(
            HISTOGRAM, "How long compactions took, including the pauses between their batches."
        ),
        "etcd_disk_defrag_inflight": Metric(GAUGE, "Defragmentations that are under way."),
        "etcd_disk_backend_defrag_duration_seconds": Metric(HISTOGRAM, "How long defragmentations took."),
    },
    "Watches": {
        "etcd_debugging_mvcc_watch_stream_total": Metric(
            GAUGE, "Watch streams that are open. One stream can have many watchers."
        ),
        "etcd_debugging_mvcc_watcher_total": Metric(GAUGE, "Watchers on all streams of this member."),
        "etcd_debugging_mvcc_slow_watcher_total": Metric(
            GAUGE, "Watchers that lag behind, and are catching up from the history."
        ),
        "etcd_debugging_mvcc_events_total": Metric(COUNTER, "Events that were sent to watchers."),
        "etcd_debugging_mvcc_pending_events_total": Metric(GAUGE, "Events that wait to be sent to watchers."),
    },
    "Leases": {
        "etcd_debugging_lease_granted_total": Metric(COUNTER, "Leases that were granted."),
        "etcd_debugging_lease_renewed_total": Metric(
            COUNTER, "Renewals of leases that this member has made as the leader."
        ),
        "etcd_debugging_lease_revoked_total": Metric(
            COUNTER, "Leases that were revoked, including those that expired."
        ),
        "etcd_debugging_server_lease_expired_total": Metric(
            COUNTER, "Expired leases that this member has revoked as the leader."
        ),
        "etcd_debugging_lease_ttl_total": Metric(HISTOGRAM, "The TTLs of granted leases, in seconds."),
    },
    "The disk": {
        "etcd_disk_wal_fsync_duration_seconds": Metric(
            HISTOGRAM, "How long syncs of the write-ahead log took. Each write waits for one."
        ),
        "etcd_disk_wal_write_duration_seconds": Metric(
            HISTOGRAM, "How long writes to the write-ahead log took, without the syncs."
        ),
        "etcd_disk_wal_write_bytes_total": Metric(GAUGE, "Bytes that were written to the write-ahead log."),
        "etcd_disk_backend_commit_duration_seconds": Metric(
            HISTOGRAM,
            "How long syncs of this member's own snapshots took. Unlike etcd, rusd has no database file to "
            "commit, so there are no values before the first snapshot.",
        ),
        "etcd_snap_fsync_duration_seconds": Metric(
            HISTOGRAM, "How long syncs of this member's own snapshots took."
        ),
        "etcd_debugging_snap_save_marshalling_duration_seconds": Metric(
            HISTOGRAM, "The processor time for encoding each of this member's own snapshots."
        ),
        "etcd_debugging_snap_save_total_duration_seconds": Metric(
            HISTOGRAM, "How long writing this member's own snapshots took."
        ),
        "etcd_disk_backend_snapshot_duration_seconds": Metric(
            HISTOGRAM, "How long snapshots for clients took, as for etcdctl snapshot save."
        ),
    },
    "Other members": {
        "etcd_network_known_peers": Metric(
            GAUGE, "1 for each member of the cluster, including this one.", "Local Remote"
        ),
        "etcd_network_active_peers": Metric(
            GAUGE, "1 if the other member is connected, and otherwise 0.", "Local Remote", only=_CLUSTER
        ),
        "etcd_network_disconnected_peers_total": Metric(
            COUNTER, "How often the connection to each member was lost.", "Local Remote", only=_CLUSTER
        ),
        "etcd_network_peer_sent_bytes_total": Metric(
            COUNTER, "Bytes of messages to each member.", "To", only=_CLUSTER
        ),
        "etcd_network_peer_received_bytes_total": Metric(
            COUNTER, "Bytes of messages from each member.", "From", only=_CLUSTER
        ),
        "etcd_network_peer_sent_failures_total": Metric(
            COUNTER, "Messages that could not be sent to each member.", "To", only=_CLUSTER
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
            COUNTER, "Snapshots that this member has sent, and the other has stored.", "To", only=_SENT
        ),
        "etcd_network_snapshot_send_failures": Metric(
            COUNTER, "Snapshots that this member could not send.", "To", only=_SENT
        ),
        "etcd_network_snapshot_send_inflights_total": Metric(
            GAUGE, "Snapshots that this member is sending now.", "To", only=_SENT
        ),
        "etcd_network_snapshot_send_total_duration_seconds": Metric(
            HISTOGRAM, "How long sending snapshots to each member took.", "To", only=_SENT
        ),
        "etcd_network_snapshot_receive_success": Metric(
            COUNTER, "Snapshots that this member has received and stored.", "From", only=_RECEIVED
        ),
        "etcd_network_snapshot_receive_failures": Metric(
            COUNTER, "Snapshots that this member could not receive or store.", "From", only=_RECEIVED
        ),
        "etcd_network_snapshot_receive_inflights_total": Metric(
            GAUGE, "Snapshots that this member is receiving now.", "From", only=_RECEIVED
        ),
        "etcd_network_snapshot_receive_total_duration_seconds": Metric(
            HISTOGRAM, "How long receiving snapshots from each member took.", "From", only=_RECEIVED
        ),
        "etcd_snap_db_save_total_duration_seconds": Metric(
            HISTOGRAM, "How long receiving snapshots from any leader took."
        ),
        "etcd_snap_db_fsync_duration_seconds": Metric(
            HISTOGRAM, "How long syncs of snapshots from the leader took."
        ),
        "etcd_server_snapshot_apply_in_progress_total": Metric(
            GAUGE, "1 while this member installs a snapshot from the leader, and otherwise 0."
        ),
    },
    "The process": {
        "process_cpu_seconds_total": Metric(
            COUNTER, "The processor time of the process, in user and system mode."
        ),
        "process_resident_memory_bytes": Metric(GAUGE, "The physical memory that the process uses."),
        "process_virtual_memory_bytes": Metric(GAUGE, "The size of the address space of the process."),
        "process_virtual_memory_max_bytes": Metric(GAUGE, "The limit on the address space of the process."),
        "process_start_time_seconds": Metric(GAUGE, "When the process started, in seconds since 1970."),
        "process_open_fds": Metric(GAUGE, "How many files and sockets the process has open."),
        "process_max_fds": Metric(GAUGE, "How many files and sockets the process may open."),
        "os_fd_used": Metric(GAUGE, "How many files and sockets are open, as in process_open_fds."),
        "os_fd_limit": Metric(GAUGE, "How many files and sockets may be open, as in process_max_fds."),
        "process_network_receive_bytes_total": Metric(
            COUNTER,
            "Bytes that all processes in the server's network namespace have received.",
            only="on Linux",
        ),
        "process_network_transmit_bytes_total": Metric(
            COUNTER, "Bytes that all processes in the server's network namespace have sent.", only="on Linux"
        ),
        "promhttp_metric_handler_requests_in_flight": Metric(
            GAUGE, "Requests for /metrics that are being answered, which is always 1."
        ),
        "promhttp_metric_handler_requests_total": Metric(
            COUNTER, "Requests for /metrics that were answered.", "code"
        ),
    },
}
"""The metrics of each section of the manual's page."""

METRICS: Mapping[str, Metric] = {name: metric for topic in TOPICS.values() for name, metric in topic.items()}
