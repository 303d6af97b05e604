"""The configuration of one server: a field for each of etcd's flags, and for rusd's own."""

from __future__ import annotations

from collections.abc import Mapping
from types import MappingProxyType
from typing import NamedTuple

import attrs

from rusd.base.durations import NANOSECONDS_PER_SECOND, parse_duration
from rusd.base.values import frozen
from rusd.config.flags import (
    BOOL,
    DURATION,
    FEATURE_GATES,
    HOSTS,
    INT,
    INT64,
    ORIGINS,
    STRING,
    STRINGS,
    UINT,
    UINT32,
    UINT64,
    UNIQUE_STRINGS,
    URLS,
    Flag,
    as_strings,
    describe,
    flag,
    flags_of,
    one_of,
)
from rusd.config.gates import GATES, enabled_gates
from rusd.config.urls import Url, as_urls
from rusd.environment.log_rotation import LogRotation

IN_MEMORY = ":memory:"
"""The value of ``data_dir`` with which a server keeps its data only in memory."""
ROTATION_DEFAULT = '{"maxsize": 100, "maxage": 0, "maxbackups": 0, "localtime": false, "compress": false}'

NO_BBOLT = "rusd doesn't store its data in bbolt"
NO_TRACING = "rusd sends no traces"

_PEER_URLS = (Url("http", "localhost", 2380),)
_CLIENT_URLS = (Url("http", "localhost", 2379),)


class Retention(NamedTuple):
    """How much history automatic compaction keeps.  Both fields are 0 when it is off."""

    seconds: float = 0.0
    revisions: int = 0


@frozen(kw_only=True)
class Config:
    """All settings of a server.  ``Config()`` has etcd's defaults.

    Each field is a flag with underscores for dashes: ``data_dir`` is ``--data-dir``.  ``rusd --help``
    explains them.  Durations are in seconds, except ``heartbeat_interval`` and ``election_timeout``,
    which are in milliseconds, and ``auto_compaction_retention``, which is text, as in the flags.

    A field of URLs or strings takes one, several with commas between them, or a sequence::

        Config(listen_client_urls="http://127.0.0.1:0")
        Config(listen_client_urls=["http://127.0.0.1:2379", "http://10.0.0.1:2379"])

    Raises :class:`ValueError` for text that isn't a URL.  Other checks run when a server starts.
    """

    name: str = flag(STRING, "default", "name of this member", heading="Member")
    data_dir: str = flag(STRING, "", "data directory (default: <name>.etcd); :memory: stores nothing on disk")
    wal_dir: str = flag(STRING, "", "directory of the write-ahead log (default: in the data directory)")
    snapshot_count: int = flag(UINT64, 10000, "requests between two snapshots", zero_is_default=True)
    heartbeat_interval: int = flag(UINT, 100, "milliseconds between heartbeats")
    election_timeout: int = flag(UINT, 1000, "milliseconds without a heartbeat until an election")
    initial_election_tick_advance: bool = flag(BOOL, True, "hold the first election sooner")
    listen_peer_urls: tuple[Url, ...] = attrs.field(
        default=_PEER_URLS, converter=as_urls, metadata=describe(URLS, "where to listen for peers")
    )
    listen_client_urls: tuple[Url, ...] = attrs.field(
        default=_CLIENT_URLS, converter=as_urls, metadata=describe(URLS, "where to listen for clients")
    )
    listen_client_http_urls: tuple[Url, ...] = attrs.field(
        default=(),
        converter=as_urls,
        metadata=describe(URLS, "where to listen for HTTP only; --listen-client-urls then serve gRPC only"),
    )
    max_snapshots: int = flag(
        UINT,
        5,
        "snapshot files to keep",
        no_effect="rusd always keeps two snapshots",
        deprecated="--max-snapshots is deprecated in 3.6 and will be decommissioned in 3.8.",
    )
    max_wals: int = flag(UINT, 5, "log files to keep", no_effect="rusd keeps the log files that it needs")
    quota_backend_bytes: int = flag(
        INT64,
        2 << 30,
        "data size at which writes are refused (alarm NOSPACE); negative: no limit",
        zero_is_default=True,
    )
    backend_bbolt_freelist_type: str = flag(STRING, "map", "array or map", no_effect=NO_BBOLT)
    backend_batch_interval: float = flag(
        DURATION, 0.1, "longest time between commits", zero_is_default=True, no_effect=NO_BBOLT
    )
    backend_batch_limit: int = flag(
        INT, 10000, "most operations per commit", zero_is_default=True, no_effect=NO_BBOLT
    )
    max_txn_ops: int = flag(UINT, 128, "most operations per transaction")
    max_request_bytes: int = flag(UINT, 1572864, "largest request")
    max_concurrent_streams: int = flag(
        UINT32, 4294967295, "most open calls per connection", zero_is_default=True
    )
    grpc_keepalive_min_time: float = flag(
        DURATION,
        5.0,
        "disconnect clients that ping more often",
    )
    grpc_keepalive_interval: float = flag(DURATION, 7200.0, "how often to ping quiet clients; 0: never")
    grpc_keepalive_timeout: float = flag(DURATION, 20.0, "disconnect if a ping takes longer; 0: never")
    socket_reuse_port: bool = flag(BOOL, False, "share ports with other processes (SO_REUSEPORT)")
    socket_reuse_address: bool = flag(
        BOOL, False, "reuse recently closed ports (SO_REUSEADDR)", no_effect="rusd always sets SO_REUSEADDR"
    )
    raft_read_timeout: float = flag(
        DURATION, 5.0, "reconnect to a peer that sends nothing this long, at least 5s"
    )
    raft_write_timeout: float = flag(
        DURATION,
        5.0,
        "reconnect to a peer that reads nothing this long, at least 5s",
    )
    feature_gates: Mapping[str, bool] = flag(
        FEATURE_GATES,
        MappingProxyType({}),
        f"switch features on trial: Name=true,Other=false (there are {', '.join(GATES)})",
    )
    memory_mlock: bool = flag(
        BOOL,
        False,
        "lock the data in memory",
        no_effect="switch swap off for the process instead",
        was_experimental=True,
    )
    enable_grpc_gateway: bool = flag(BOOL, True, "serve the JSON gateway under /v3/")

    initial_advertise_peer_urls: tuple[Url, ...] = attrs.field(
        default=_PEER_URLS,
        converter=as_urls,
        metadata=describe(URLS, "where peers reach this member", heading="Clustering"),
    )
    advertise_client_urls: tuple[Url, ...] = attrs.field(
        default=_CLIENT_URLS,
        converter=as_urls,
        metadata=describe(URLS, "where clients reach this member"),
    )
    initial_cluster: str = flag(
        STRING,
        f"default={_PEER_URLS[0]}",
        "the first members: name=url,other=url; repeat a name for several URLs",
    )
    initial_cluster_state: str = flag(one_of("new", "existing"), "new", "new, or existing to join a cluster")
    initial_cluster_token: str = flag(
        STRING, "etcd-cluster", "any text; keeps clusters with equal URLs apart"
    )
    force_new_cluster: bool = flag(BOOL, False, "restart as the only member, keeping the data (unsafe)")
    strict_reconfig_check: bool = flag(BOOL, True, "refuse member changes that could cost the quorum")
    pre_vote: bool = flag(BOOL, True, "start only elections that can be won")
    max_learners: int = flag(INT, 1, "most learners")
    auto_compaction_mode: str = flag(STRING, "periodic", "periodic or revision")
    auto_compaction_retention: str = flag(
        STRING,
        "0",
        "history to keep: hours or a duration like 30m, or revisions in that mode; 0: everything",
    )
    v2_deprecation: str = flag(
        one_of(
            "write-only",
            "write-only-skip-check",
            "write-only-drop-data",
            "gone",
            error='invalid value "{}"',
        ),
        "write-only",
        "handling of etcd 2's data",
        no_effect="rusd never has data of etcd's v2 API",
        deprecated="--v2-deprecation is deprecated and scheduled for removal in v3.8. "
        "The default value is enforced, ignoring user input.",
    )

    discovery_srv: str = flag(STRING, "", "DNS domain with SRV records of the members", heading="Discovery")
    discovery_srv_name: str = flag(STRING, "", "suffix of the SRV names")
    discovery_token: str = flag(STRING, "", "name of the cluster at the discovery service")
    discovery_endpoints: tuple[str, ...] = attrs.field(
        default=(), converter=as_strings, metadata=describe(UNIQUE_STRINGS, "addresses of that service")
    )
    discovery_dial_timeout: float = flag(DURATION, 2.0, "limit for connecting", zero_is_default=True)
    discovery_request_timeout: float = flag(DURATION, 5.0, "limit for a request", zero_is_default=True)
    discovery_keepalive_time: float = flag(DURATION, 2.0, "time between pings, at least 10s")
    discovery_keepalive_timeout: float = flag(DURATION, 6.0, "limit for a ping")
    discovery_insecure_transport: bool = flag(BOOL, True, "no TLS by default")
    discovery_insecure_skip_tls_verify: bool = flag(BOOL, False, "accept any certificate")
    discovery_cert: str = flag(STRING, "", "client certificate")
    discovery_key: str = flag(STRING, "", "its private key")
    discovery_cacert: str = flag(STRING, "", "CA of the service")
    discovery_user: str = flag(STRING, "", "user, or user:password")
    discovery_password: str = flag(STRING, "", "password")
    discovery_fallback: str = flag(one_of("exit", "proxy"), "exit", "only exit")

    cert_file: str = flag(STRING, "", "certificate for clients", heading="Security")
    key_file: str = flag(STRING, "", "its private key")
    client_cert_auth: bool = flag(BOOL, False, "require certificates from clients")
    trusted_ca_file: str = flag(STRING, "", "CA of clients")
    client_cert_file: str = flag(STRING, "", "certificate for calling the own client port")
    client_key_file: str = flag(STRING, "", "its private key")
    client_crl_file: str = flag(STRING, "", "revoked client certificates")
    client_cert_allowed_hostname: tuple[str, ...] = attrs.field(
        default=(),
        converter=as_strings,
        metadata=describe(STRINGS, "host names accepted in client certificates"),
    )
    auto_tls: bool = flag(BOOL, False, "generate a certificate for clients")
    peer_cert_file: str = flag(STRING, "", "certificate for peers")
    peer_key_file: str = flag(STRING, "", "its private key")
    peer_client_cert_auth: bool = flag(BOOL, False, "require certificates from peers")
    peer_trusted_ca_file: str = flag(STRING, "", "CA of peers")
    peer_client_cert_file: str = flag(STRING, "", "certificate for calling peers")
    peer_client_key_file: str = flag(STRING, "", "its private key")
    peer_crl_file: str = flag(STRING, "", "revoked peer certificates")
    peer_cert_allowed_cn: tuple[str, ...] = attrs.field(
        default=(),
        converter=as_strings,
        metadata=describe(STRINGS, "common names accepted in peer certificates"),
    )
    peer_cert_allowed_hostname: tuple[str, ...] = attrs.field(
        default=(),
        converter=as_strings,
        metadata=describe(STRINGS, "host names accepted in peer certificates"),
    )
    peer_auto_tls: bool = flag(BOOL, False, "generate a certificate for peers")
    peer_skip_client_san_verification: bool = flag(
        BOOL,
        False,
        "don't compare a peer's certificate with its address",
        was_experimental=True,
    )
    self_signed_cert_validity: int = flag(UINT, 1, "years until generated certificates expire")
    cipher_suites: tuple[str, ...] = attrs.field(
        default=(),
        converter=as_strings,
        metadata=describe(STRINGS, "TLS ciphers, by Go's names"),
    )
    tls_min_version: str = flag(STRING, "TLS1.2", "TLS1.2 or TLS1.3")
    tls_max_version: str = flag(STRING, "", "TLS1.2 or TLS1.3; empty: the newest")
    cors: tuple[str, ...] = attrs.field(
        default=("*",),
        converter=as_strings,
        metadata=describe(ORIGINS, "web origins allowed to use the HTTP API"),
    )
    host_whitelist: tuple[str, ...] = attrs.field(
        default=("*",),
        converter=as_strings,
        metadata=describe(HOSTS, "host names accepted for HTTP"),
    )

    auth_token: str = flag(
        STRING,
        "simple",
        "simple, or jwt with options",
        heading="Access control",
    )
    bcrypt_cost: int = flag(UINT, 10, "cost of password hashes, 4 to 31")
    auth_token_ttl: int = flag(UINT, 300, "seconds until an unused token expires")

    enable_pprof: bool = flag(
        BOOL,
        False,
        "serve the tree of tasks at /debug/tasks",
        heading="Monitoring and logging",
    )
    metrics: str = flag(STRING, "basic", "basic, or extensive for histograms of calls")
    listen_metrics_urls: tuple[Url, ...] = attrs.field(
        default=(),
        converter=as_urls,
        metadata=describe(URLS, "more addresses for /metrics, /health, /livez and /readyz"),
    )
    logger: str = flag(STRING, "zap", "only zap")
    log_outputs: tuple[str, ...] = attrs.field(
        default=("default",),
        converter=as_strings,
        metadata=describe(UNIQUE_STRINGS, "stderr (default), stdout, or files to append to"),
    )
    log_level: str = flag(STRING, "info", "debug, info, warn, error, panic or fatal")
    log_format: str = flag(STRING, "json", "json or console")
    enable_log_rotation: bool = flag(
        BOOL,
        False,
        "replace full log files",
    )
    log_rotation_config_json: str = flag(
        STRING,
        ROTATION_DEFAULT,
        "MB per file, and days and files to keep (0: no limit)",
    )
    warning_apply_duration: float = flag(
        DURATION, 0.1, "log requests that take longer to apply", was_experimental=True
    )
    warning_unary_request_duration: float = flag(
        DURATION,
        0.3,
        "log calls that take longer",
        zero_is_default=True,
        was_experimental=True,
    )
    enable_distributed_tracing: bool = flag(
        BOOL, False, "send traces to OpenTelemetry", refused=NO_TRACING, was_experimental=True
    )
    distributed_tracing_address: str = flag(
        STRING, "localhost:4317", "collector", no_effect=NO_TRACING, was_experimental=True
    )
    distributed_tracing_service_name: str = flag(
        STRING, "etcd", "service name in traces", no_effect=NO_TRACING, was_experimental=True
    )
    distributed_tracing_instance_id: str = flag(
        STRING, "", "member id in traces", no_effect=NO_TRACING, was_experimental=True
    )
    distributed_tracing_sampling_rate: int = flag(
        INT, 0, "traces per million calls", no_effect=NO_TRACING, was_experimental=True
    )

    corrupt_check_time: float = flag(
        DURATION,
        0.0,
        "how often members compare their data; 0: never",
        was_experimental=True,
        heading="Integrity and tuning",
    )
    compact_hash_check_time: float = flag(
        DURATION,
        60.0,
        "how often members compare hashes of compactions (feature gate CompactHashCheck)",
        was_experimental=True,
    )
    compaction_batch_limit: int = flag(
        INT, 1000, "revisions removed per batch", zero_is_default=True, was_experimental=True
    )
    compaction_sleep_interval: float = flag(
        DURATION, 0.01, "pause between these batches", zero_is_default=True, was_experimental=True
    )
    watch_progress_notify_interval: float = flag(
        DURATION,
        600.0,
        "time between progress notifications, at least 100ms",
        zero_is_default=True,
        was_experimental=True,
    )
    bootstrap_defrag_threshold_megabytes: int = flag(
        UINT,
        0,
        "defragment at start to free this much",
        no_effect="there is no file to defragment",
        was_experimental=True,
    )
    snapshot_catchup_entries: int = flag(
        UINT64, 5000, "log entries kept for slow members", zero_is_default=True, was_experimental=True
    )
    downgrade_check_time: float = flag(
        DURATION, 5.0, "how often to check a downgrade's progress", was_experimental=True
    )
    unsafe_no_fsync: bool = flag(
        BOOL, False, "don't sync; a machine crash loses acknowledged writes (unsafe)"
    )

    ready_file: str = flag(
        STRING,
        "",
        "gets ids and addresses as JSON once clients are served; - for standard output",
        heading="Only in rusd",
    )
    control: str = flag(
        STRING,
        "",
        "address of an HTTP API for injecting faults, like 127.0.0.1:0 (unsafe)",
    )
    control_token: str = flag(STRING, "", "token for --control (default: random, and logged)")
    frozen_time: bool = flag(BOOL, False, "leases age only by /advance of --control")
    end_with_parent: bool = flag(BOOL, False, "end when the parent process has ended, as with --ready-file=-")
    max_watch_bytes: int = flag(
        UINT,
        536870912,
        "memory for all watchers (768 bytes and the keys of each); above it, the client with the most is "
        "refused; 0: no limit",
    )
    # etcd has the following only in its configuration file.
    client_cert_allowed_cn: tuple[str, ...] = attrs.field(
        default=(),
        converter=as_strings,
        metadata=describe(STRINGS, "common names accepted in client certificates"),
    )
    discovery_server_name: str = flag(STRING, "", "name in the discovery service's certificate")
    discovery_auth_token: str = flag(STRING, "", "token in place of --discovery-user")

    discovery: str = ""
    discovery_proxy: str = ""
    """These two must be empty.  They were for the discovery of etcd 2, which etcd 3.7 has dropped."""

    explicit: frozenset[str] = frozenset()
    """The names of the flags that were given, rather than left at their default."""

    @property
    def directory(self) -> str:
        """The data directory, with the default filled in."""
        return self.data_dir or f"{self.name}.etcd"

    @property
    def log_rotation(self) -> LogRotation | None:
        """When to start a new log file, or None for never.  Raises :class:`ValueError`."""
        return LogRotation.from_json(self.log_rotation_config_json) if self.enable_log_rotation else None

    @property
    def in_memory(self) -> bool:
        """Whether nothing is written to disk."""
        return self.data_dir == IN_MEMORY

    @property
    def uses_discovery(self) -> bool:
        """Whether a new member finds the others by DNS or by another etcd."""
        return bool(self.discovery_srv or self.discovery_endpoints)

    @property
    def election_ticks(self) -> int:
        """The election timeout in heartbeat intervals."""
        return self.election_timeout // self.heartbeat_interval

    @property
    def quota_bytes(self) -> int | None:
        """The size of the data at which writes are refused, or None for no limit."""
        return None if self.quota_backend_bytes < 0 else self.quota_backend_bytes

    @property
    def enabled_features(self) -> frozenset[str]:
        """The names of the feature gates that are on."""
        return enabled_gates(self.feature_gates)

    @property
    def compaction_retention(self) -> Retention:
        """The meaning of ``auto_compaction_retention`` in this ``auto_compaction_mode``.

        Raises :class:`ValueError` if it is neither a number nor a duration.
        """
        text = self.auto_compaction_retention or "0"
        by_revision = self.auto_compaction_mode == "revision"
        if text.isascii() and text.removeprefix("+").isdigit():
            text += "ns" if by_revision else "h"
        try:
            nanoseconds = parse_duration(text)
        except ValueError as error:
            raise ValueError(f"error parsing CompactionRetention: {error}") from None
        if nanoseconds < 0:
            raise ValueError(f'error parsing CompactionRetention: negative duration "{text}"')
        # In revision mode etcd takes a duration as a number of nanoseconds: 1us keeps 1000 revisions.
        return (
            Retention(revisions=nanoseconds)
            if by_revision
            else Retention(seconds=nanoseconds / NANOSECONDS_PER_SECOND)
        )


FLAGS: Mapping[str, Flag] = MappingProxyType(flags_of(Config))
"""Every flag that is a setting, by name, in the order of ``--help``."""
