"""A server's configuration, with one field for each etcd flag and each rusd-specific flag."""

from collections.abc import Mapping
from typing import NamedTuple

import attrs

from rusd.base.durations import NANOSECONDS_PER_SECOND, parse_duration
from rusd.base.go_json import read_struct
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
"""The string ``":memory:"``.  Use it as ``data_dir`` to keep all of a server's data in memory."""
ROTATION_DEFAULT = '{"maxsize": 100, "maxage": 0, "maxbackups": 0, "localtime": false, "compress": false}'

NO_BBOLT = "rusd doesn't use bbolt, which is etcd's database"
NO_TRACING = "rusd doesn't send traces"

_PEER_URLS = (Url("http", "localhost", 2380),)
_CLIENT_URLS = (Url("http", "localhost", 2379),)


class Retention(NamedTuple):
    """The amount of history that automatic compaction keeps.  Both fields are 0 if it is off.

    Attributes:
        seconds: With ``--auto-compaction-mode=periodic``, how long history is kept.
        revisions: With ``--auto-compaction-mode=revision``, the number of revisions to keep.
    """

    seconds: float = 0.0
    revisions: int = 0


@frozen(kw_only=True)
class Config:
    """A server's settings.  ``Config()`` uses etcd's defaults.  Fields are passed as keyword arguments, and
    instances are immutable.  ``attrs.evolve(config, name="a")`` returns a modified copy.

    Each field is named after a flag, with underscores instead of dashes: ``data_dir`` is ``--data-dir``.
    Durations are in seconds, except ``heartbeat_interval`` and ``election_timeout``, which are in
    milliseconds, and ``auto_compaction_retention``, which is a string, as in the flags.  Fields that hold a
    list of URLs or strings accept a single value, a comma-separated string, or a sequence.  ``feature_gates``
    takes only a mapping, such as ``{"LeaseCheckpoint": True}``.

    Some fields work differently from their flags:

    * ``advertise_client_urls`` stays ``http://localhost:2379`` unless you set it.  It follows
      ``listen_client_urls`` only if that field uses port 0, in which case only the port is copied.
    * ``ready_file``, ``end_with_parent`` and ``control_token`` are for the ``rusd`` command, and
      :func:`~rusd.serve` ignores them.  It rejects ``control`` and ``frozen_time``.

    Raises:
        ValueError: A string isn't a valid URL.  Other checks run when a server starts.

    Example:
        from rusd import Config

        one = Config(data_dir=":memory:", listen_client_urls="http://127.0.0.1:0")
        two = Config(listen_client_urls=["http://127.0.0.1:2379", "http://127.0.0.1:2479"])
        assert two.listen_client_urls[1].port == 2479
    """

    name: str = flag(STRING, "default", "the name of this member in its cluster", heading="Member")
    data_dir: str = flag(
        STRING,
        "",
        "the data directory (default: <name>.etcd); with :memory:, the data is lost when the server exits, "
        "and the cluster can have only one member",
    )
    wal_dir: str = flag(
        STRING, "", "a separate directory for the write-ahead log (default: inside the data directory)"
    )
    snapshot_count: int = flag(
        UINT64,
        10000,
        "take a snapshot once more than this many Raft log entries, such as writes and lease grants, have "
        "been applied since the last snapshot; the log on disk is then truncated; with 10000 or more, rusd "
        "counts each put or delete of a transaction, and also waits until the log has grown by 16 MiB and by "
        "half the size of the data, not counting large values that the snapshot would write again; with any "
        "count, rusd takes a snapshot once the log has grown by 64 MiB and by twice the size of the data",
        zero_is_default=True,
    )
    heartbeat_interval: int = flag(
        UINT, 100, "the time between the leader's heartbeats, in milliseconds", unit="milliseconds"
    )
    election_timeout: int = flag(
        UINT,
        1000,
        "start an election after this many milliseconds without a heartbeat, randomized up to twice as "
        "long; it must be at least 5 times --heartbeat-interval, and at most 50000; it also sets the "
        "request timeout (5s plus twice this value) and the minimum lease TTL (1.5 times this value, "
        "rounded up)",
        unit="milliseconds",
    )
    initial_election_tick_advance: bool = flag(
        BOOL, True, "at startup, hold the first election without waiting for a full election timeout"
    )
    listen_peer_urls: tuple[Url, ...] = attrs.field(
        default=_PEER_URLS,
        converter=as_urls,
        metadata=describe(
            URLS,
            "the URLs on which this member listens for the other members (its peers); the host must be an "
            "IP address or localhost; port 0 picks a free port, but only in a single-member cluster",
        ),
    )
    listen_client_urls: tuple[Url, ...] = attrs.field(
        default=_CLIENT_URLS,
        converter=as_urls,
        metadata=describe(
            URLS,
            "the URLs on which this member listens for clients; the host must be an IP address or "
            "localhost; in rusd, port 0 picks a free port, which is reported in the ready file and the log",
        ),
    )
    listen_client_http_urls: tuple[Url, ...] = attrs.field(
        default=(),
        converter=as_urls,
        metadata=describe(
            URLS, "separate URLs for HTTP clients; with this flag, --listen-client-urls serves only gRPC"
        ),
    )
    max_snapshots: int = flag(
        UINT,
        5,
        "how many snapshot files to keep",
        no_effect="rusd always keeps two snapshots",
        deprecated="--max-snapshots is deprecated in 3.6 and will be decommissioned in 3.8.",
    )
    max_wals: int = flag(
        UINT,
        5,
        "how many write-ahead log files to keep",
        no_effect="rusd keeps the log files that it needs",
    )
    quota_backend_bytes: int = flag(
        INT64,
        2 << 30,
        "when the data, including its history, reaches this many bytes, raise the NOSPACE alarm and reject "
        "puts and new leases; to recover, compact, defragment and disarm the alarm; a negative number means "
        "no limit",
        zero_is_default=True,
        unit="bytes",
    )
    backend_bbolt_freelist_type: str = flag(
        STRING,
        "map",
        "how etcd's database tracks free pages: array or map",
        no_effect=NO_BBOLT,
        was_experimental=True,
    )
    backend_batch_interval: float = flag(
        DURATION,
        0.1,
        "the maximum time between commits of etcd's database",
        zero_is_default=True,
        no_effect=NO_BBOLT,
    )
    backend_batch_limit: int = flag(
        INT,
        10000,
        "the maximum number of operations in one commit of etcd's database",
        zero_is_default=True,
        no_effect=NO_BBOLT,
    )
    max_txn_ops: int = flag(
        UINT,
        128,
        "the maximum number of comparisons in a transaction, and of operations in each of its two branches; "
        "a nested transaction shares this limit with the transactions that enclose it",
    )
    max_request_bytes: int = flag(
        UINT,
        1572864,
        "the maximum size of a write request, in bytes; a read-only gRPC request may be 512 KiB larger",
        unit="bytes",
    )
    max_concurrent_streams: int = flag(
        UINT32,
        4294967295,
        "how many calls one connection may have open at the same time",
        zero_is_default=True,
    )
    grpc_keepalive_min_time: float = flag(
        DURATION,
        5.0,
        "disconnect a client that keeps sending pings less than this far apart; for a client without open "
        "calls, the minimum interval is always 2h; 0 means 5m",
    )
    grpc_keepalive_interval: float = flag(
        DURATION, 7200.0, "ping a client that has been silent for this long; 0 disables pings"
    )
    grpc_keepalive_timeout: float = flag(
        DURATION,
        20.0,
        "disconnect a client that doesn't answer a ping within this time; 0 disables pings",
    )
    socket_reuse_port: bool = flag(BOOL, False, "let other processes listen on the same ports (SO_REUSEPORT)")
    socket_reuse_address: bool = flag(
        BOOL,
        False,
        "allow listening on a port that was closed a moment ago (SO_REUSEADDR)",
        no_effect="rusd always sets SO_REUSEADDR",
    )
    raft_read_timeout: float = flag(
        DURATION,
        5.0,
        "reconnect to a peer that has sent nothing for this long; a value below 5s counts as 5s",
    )
    raft_write_timeout: float = flag(
        DURATION,
        5.0,
        "reconnect to a peer that has read nothing for this long; a value below 5s counts as 5s",
    )
    feature_gates: Mapping[str, bool] = flag(
        FEATURE_GATES,
        frozendict(),
        "enable or disable optional features, in the form Name=true,Other=false; the names are "
        f"{', '.join(GATES)}",
    )
    memory_mlock: bool = flag(
        BOOL,
        False,
        "keep the data from being swapped to disk",
        no_effect="disable swap for the process instead",
        was_experimental=True,
    )
    enable_grpc_gateway: bool = flag(BOOL, True, "also serve the API as JSON over HTTP, under /v3/")

    initial_advertise_peer_urls: tuple[Url, ...] = attrs.field(
        default=_PEER_URLS,
        converter=as_urls,
        metadata=describe(
            URLS,
            "the URLs that the other members use to reach this member; the cluster stores them when the "
            "member first starts, so use `etcdctl member update` to change them later",
            heading="Clustering",
        ),
    )
    advertise_client_urls: tuple[Url, ...] = attrs.field(
        default=_CLIENT_URLS,
        converter=as_urls,
        metadata=describe(
            URLS,
            "the client URLs that this member publishes in the member list; required if "
            "--listen-client-urls is set as a flag or an environment variable, unless one of its ports is "
            "0; optional in a configuration file and in Python",
        ),
    )
    initial_cluster: str = flag(
        STRING,
        f"default={_PEER_URLS[0]}",
        "all members of the cluster, including this one, in the form name=url,other=url; repeat a name if "
        "its member has several URLs; ignored if the member already has data; without this flag, the member "
        "forms a single-member cluster, and needs a --name if --initial-advertise-peer-urls is set",
    )
    initial_cluster_state: str = flag(
        one_of("new", "existing"),
        "new",
        '"new" creates a cluster; "existing" joins a running cluster, after `etcdctl member add`; ignored '
        "if the member already has data",
    )
    initial_cluster_token: str = flag(
        STRING,
        "etcd-cluster",
        "any string, which must be the same on all members; it distinguishes clusters that have the same "
        "URLs; it is used only when a new cluster is created",
    )
    force_new_cluster: bool = flag(
        BOOL,
        False,
        "keep the data, but remove all other members from the cluster (unsafe); this happens at every "
        "startup while the flag is set, so remove the flag afterwards",
    )
    strict_reconfig_check: bool = flag(
        BOOL,
        True,
        "refuse to add, promote or remove a member if too few healthy members would be left for a quorum",
    )
    pre_vote: bool = flag(
        BOOL, True, "before starting an election, ask the other members whether they would vote for this one"
    )
    max_learners: int = flag(
        INT,
        1,
        "how many learners (non-voting members) the cluster may have; the leader's value decides whether "
        "one can be added; a new member refuses to join a cluster that has more learners than its own value "
        "allows",
    )
    auto_compaction_mode: str = flag(
        STRING,
        "periodic",
        'with "periodic", --auto-compaction-retention is a duration, and the leader compacts once per '
        'period, but at least hourly after the first compaction; with "revision", the retention is a number '
        "of revisions, and the leader compacts every 5 minutes",
    )
    auto_compaction_retention: str = flag(
        STRING,
        "0",
        "how much history to keep; in periodic mode, a number of hours or a duration such as 30m; in "
        "revision mode, a number of revisions; 0 keeps everything",
    )
    v2_deprecation: str = flag(
        one_of(
            "not-yet",
            "write-only",
            "write-only-skip-check",
            "write-only-drop-data",
            "gone",
            error='invalid value "{}"',
        ),
        "write-only",
        "what to do with data in the etcd v2 format",
        no_effect="rusd never stores etcd v2 data",
        deprecated="--v2-deprecation is deprecated and scheduled for removal in v3.8. "
        "The default value is enforced, ignoring user input.",
    )

    discovery_srv: str = flag(
        STRING,
        "",
        "at first startup, look up the members in the DNS SRV records `_etcd-server-ssl._tcp` (https) and "
        "`_etcd-server._tcp` (http) of this domain; it can't be used with --initial-cluster or "
        "--discovery-endpoints",
        heading="Discovery",
    )
    discovery_srv_name: str = flag(
        STRING,
        "",
        "a suffix for the SRV record names, so that one domain can list several clusters; with `a`, the "
        "names are `_etcd-server-ssl-a._tcp` and `_etcd-server-a._tcp`",
    )
    discovery_token: str = flag(
        STRING,
        "",
        "the name of this cluster at the discovery service; it is required with --discovery-endpoints",
    )
    discovery_endpoints: tuple[str, ...] = attrs.field(
        default=(),
        converter=as_strings,
        metadata=describe(
            UNIQUE_STRINGS,
            "the addresses of the discovery service, which is another etcd cluster, as host:port or as "
            "URLs; a member uses the service only at first startup; this flag can't be used with "
            "--initial-cluster or --discovery-srv",
        ),
    )
    discovery_dial_timeout: float = flag(
        DURATION, 2.0, "how long to wait for a connection to the discovery service", zero_is_default=True
    )
    discovery_request_timeout: float = flag(
        DURATION, 5.0, "how long to wait for a response from the discovery service", zero_is_default=True
    )
    discovery_keepalive_time: float = flag(
        DURATION,
        2.0,
        "the time between pings to the discovery service; gRPC pings at most every 10s, so the default acts "
        "as 10s; 0 disables pings",
    )
    discovery_keepalive_timeout: float = flag(
        DURATION, 6.0, "how long to wait for the discovery service to answer a ping; 0 disables pings"
    )
    discovery_insecure_transport: bool = flag(
        BOOL,
        True,
        "connect without TLS if an address in --discovery-endpoints is a plain host:port or a unix: socket; "
        "any discovery TLS flag, such as --discovery-cacert, overrides this",
    )
    discovery_insecure_skip_tls_verify: bool = flag(
        BOOL, False, "accept any certificate from the discovery service (unsafe)"
    )
    discovery_cert: str = flag(STRING, "", "the client certificate to present to the discovery service")
    discovery_key: str = flag(STRING, "", "the private key for --discovery-cert")
    discovery_cacert: str = flag(
        STRING,
        "",
        "the CA certificate for verifying the discovery service's certificate (default: the system's CAs)",
    )
    discovery_user: str = flag(
        STRING, "", "the credentials for the discovery service, in the form user or user:password"
    )
    discovery_password: str = flag(STRING, "", "the password for --discovery-user")
    discovery_fallback: str = flag(
        one_of("exit", "proxy"),
        "exit",
        "what to do if discovery fails",
        no_effect="rusd always exits, because it has no v2 proxy",
    )

    cert_file: str = flag(
        STRING,
        "",
        "the certificate that this member presents to clients on https URLs, as a PEM file; it is also used "
        "for --listen-metrics-urls; if the file changes, new connections use it without a restart",
        heading="Security",
    )
    key_file: str = flag(STRING, "", "the private key for --cert-file")
    client_cert_auth: bool = flag(
        BOOL,
        False,
        "require every client on an https URL to present a certificate signed by a CA in --trusted-ca-file; "
        "without that file, rusd trusts the system's CAs; if access control is enabled, a gRPC call without "
        "a token uses the certificate's common name as its user name",
    )
    trusted_ca_file: str = flag(
        STRING,
        "",
        "the CA certificate for verifying client certificates; with this flag, every client on an https URL "
        "must present a certificate, even without --client-cert-auth",
    )
    client_cert_file: str = flag(
        STRING,
        "",
        "the certificate that etcd presents when it calls its own client port (default: same as "
        "--cert-file); rusd never uses it, because it makes no such calls",
    )
    client_key_file: str = flag(STRING, "", "the private key for --client-cert-file")
    client_crl_file: str = flag(
        STRING,
        "",
        "a certificate revocation list (CRL) file; client certificates on the list are rejected; it "
        "requires --trusted-ca-file or --client-cert-auth, because otherwise no certificate is checked",
    )
    client_cert_allowed_hostname: tuple[str, ...] = attrs.field(
        default=(),
        converter=as_strings,
        metadata=describe(
            STRINGS,
            "accept only client certificates for one of these host names; it requires --trusted-ca-file or "
            "--client-cert-auth, because otherwise every client is accepted; it can't be used with "
            "--client-cert-allowed-cn",
        ),
    )
    auto_tls: bool = flag(
        BOOL,
        False,
        "generate a self-signed certificate for the https client URLs, unless --cert-file is set; it is "
        "stored in `fixtures/client` in the data directory; a member that uses it doesn't verify client "
        "certificates, even with --client-cert-auth or --trusted-ca-file",
    )
    peer_cert_file: str = flag(STRING, "", "the certificate that this member presents to the other members")
    peer_key_file: str = flag(STRING, "", "the private key for --peer-cert-file")
    peer_client_cert_auth: bool = flag(
        BOOL,
        False,
        "require every member that connects to an https URL to present a certificate signed by a CA in "
        "--peer-trusted-ca-file; without that file, rusd trusts the system's CAs",
    )
    peer_trusted_ca_file: str = flag(
        STRING,
        "",
        "the CA certificate for verifying members' certificates; with this flag, every member that connects "
        "to an https URL must present a certificate, even without --peer-client-cert-auth; the CA is also "
        "used to verify the members that this one connects to",
    )
    peer_client_cert_file: str = flag(
        STRING,
        "",
        "a separate certificate for the connections that this member opens to the others (default: same as "
        "--peer-cert-file)",
    )
    peer_client_key_file: str = flag(STRING, "", "the private key for --peer-client-cert-file")
    peer_crl_file: str = flag(
        STRING,
        "",
        "a certificate revocation list (CRL) file; a member that connects with a certificate on the list is "
        "rejected; it requires --peer-trusted-ca-file or --peer-client-cert-auth",
    )
    peer_cert_allowed_cn: tuple[str, ...] = attrs.field(
        default=(),
        converter=as_strings,
        metadata=describe(
            STRINGS,
            "accept only members whose certificate has one of these common names; members that connect to "
            "this one are checked only with --peer-trusted-ca-file or --peer-client-cert-auth; it can't be "
            "used with --peer-cert-allowed-hostname",
        ),
    )
    peer_cert_allowed_hostname: tuple[str, ...] = attrs.field(
        default=(),
        converter=as_strings,
        metadata=describe(
            STRINGS,
            "accept only members whose certificate is for one of these host names; members that connect to "
            "this one are checked only with --peer-trusted-ca-file or --peer-client-cert-auth",
        ),
    )
    peer_auto_tls: bool = flag(
        BOOL,
        False,
        "generate a self-signed certificate for the https peer URLs, unless --peer-cert-file is set; it is "
        "stored in `fixtures/peer` in the data directory; a member that uses it doesn't verify other "
        "members' certificates, even with --peer-client-cert-auth or --peer-trusted-ca-file",
    )
    peer_skip_client_san_verification: bool = flag(
        BOOL,
        False,
        "don't check that a member's certificate is valid for the address that it connects from",
        was_experimental=True,
    )
    self_signed_cert_validity: int = flag(
        UINT,
        1,
        "how many years a certificate generated by --auto-tls or --peer-auto-tls is valid; at least 1; the "
        "certificate is never renewed, so delete its files to get a new one at the next startup",
        unit="years",
    )
    cipher_suites: tuple[str, ...] = attrs.field(
        default=(),
        converter=as_strings,
        metadata=describe(
            STRINGS,
            "the allowed TLS 1.2 cipher suites for clients and members, using Go's names; with an https "
            "client URL, the list must include TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256 or "
            "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256; it can't be used with --tls-min-version=TLS1.3",
        ),
    )
    tls_min_version: str = flag(STRING, "TLS1.2", "the minimum TLS version: TLS1.2 or TLS1.3")
    tls_max_version: str = flag(STRING, "", "the maximum TLS version: TLS1.2 or TLS1.3 (default: no limit)")
    cors: tuple[str, ...] = attrs.field(
        default=("*",),
        converter=as_strings,
        metadata=describe(
            ORIGINS,
            "the origins of the web pages that may read HTTP API responses and open WebSockets; other pages "
            "can still write; each origin needs a port, as in http://localhost:3000, but pages on port 80 "
            "or 443 can't read HTTP API responses, although they can open WebSockets; * allows all origins",
        ),
    )
    host_whitelist: tuple[str, ...] = attrs.field(
        default=("*",),
        converter=as_strings,
        metadata=describe(
            HOSTS,
            "on the client URLs, serve a non-TLS HTTP request only if its Host header has one of these "
            "names; omit the port; * allows all hosts; gRPC calls are not checked; --control also accepts "
            "these names, in addition to localhost and IP addresses",
        ),
    )

    auth_token: str = flag(
        STRING,
        "simple",
        'the kind of token that a client gets when it logs in: "simple", or "jwt" with options, as in '
        "jwt,sign-method=RS256,priv-key=jwt.key,ttl=10m; the default ttl is 5m; with pub-key=FILE instead "
        "of priv-key, the member verifies tokens but can't issue them; with an empty value, no client can "
        "log in with a password",
        heading="Access control",
    )
    bcrypt_cost: int = flag(
        UINT,
        10,
        "the cost of hashing a password, from 4 to 31; each step doubles the time; any other number is "
        "treated as 10",
    )
    auth_token_ttl: int = flag(
        UINT,
        300,
        "a simple token expires when it has not been used for this many seconds; 0 means the default",
        unit="seconds",
    )

    enable_pprof: bool = flag(
        BOOL,
        False,
        "show the server's running tasks at /debug/tasks on the client URLs; --control also enables this; "
        "unlike etcd, rusd doesn't serve profiles",
        heading="Monitoring and logging",
    )
    metrics: str = flag(
        STRING,
        "basic",
        '"basic" or "extensive", which adds latency histograms for calls, except for streams such as '
        'watches; any other value is treated as "basic"',
    )
    listen_metrics_urls: tuple[Url, ...] = attrs.field(
        default=(),
        converter=as_urls,
        metadata=describe(URLS, "additional URLs that serve only /metrics, /health, /livez and /readyz"),
    )
    logger: str = flag(STRING, "zap", "etcd's logging library; zap is the only choice")
    log_outputs: tuple[str, ...] = attrs.field(
        default=("default",),
        converter=as_strings,
        metadata=describe(
            UNIQUE_STRINGS,
            'where to write the log: "stderr", "stdout", file paths or file: URLs; "default" means '
            '"stderr", and must be the only item; systemd/journal is not supported',
        ),
    )
    log_level: str = flag(STRING, "info", "the minimum log level: debug, info, warn, error, panic or fatal")
    log_format: str = flag(STRING, "json", 'the log format: "json" or "console", which is easier to read')
    enable_log_rotation: bool = flag(
        BOOL,
        False,
        "start a new log file when the current one is full; --log-outputs must name exactly one file",
    )
    log_rotation_config_json: str = flag(
        STRING,
        ROTATION_DEFAULT,
        'the settings for --enable-log-rotation; "maxsize" is the size of a full log file in MiB; "maxage" '
        'is how many days to keep old files, and "maxbackups" is how many old files to keep, where 0 means '
        'no limit; "localtime" uses local time instead of UTC in their names; "compress" compresses them '
        "with gzip",
    )
    warning_apply_duration: float = flag(
        DURATION,
        0.1,
        "log a warning if applying a write, or serving a request that reads keys, takes longer than this; "
        "with 0, every such request is logged",
        was_experimental=True,
    )
    warning_unary_request_duration: float = flag(
        DURATION,
        0.3,
        "log a warning if a call takes longer than this from start to finish; streams such as watches don't "
        "count",
        zero_is_default=True,
        was_experimental=True,
    )
    enable_distributed_tracing: bool = flag(
        BOOL, False, "send traces to OpenTelemetry", no_effect=NO_TRACING, was_experimental=True
    )
    distributed_tracing_address: str = flag(
        STRING,
        "localhost:4317",
        "the address of the trace collector",
        no_effect=NO_TRACING,
        was_experimental=True,
    )
    distributed_tracing_service_name: str = flag(
        STRING, "etcd", "the service name in traces", no_effect=NO_TRACING, was_experimental=True
    )
    distributed_tracing_instance_id: str = flag(
        STRING, "", "the id of this member in traces", no_effect=NO_TRACING, was_experimental=True
    )
    distributed_tracing_sampling_rate: int = flag(
        INT, 0, "how many calls to trace per million", no_effect=NO_TRACING, was_experimental=True
    )

    corrupt_check_time: float = flag(
        DURATION,
        0.0,
        "how often the leader compares the data of all members; it raises the CORRUPT alarm if they differ; "
        "0 means never",
        was_experimental=True,
        heading="Integrity and tuning",
    )
    compact_hash_check_time: float = flag(
        DURATION,
        60.0,
        "how often the leader compares the hashes from the members' last compactions; it raises the CORRUPT "
        "alarm if they differ; this requires the CompactHashCheck feature gate; the value must be greater "
        "than 0",
        was_experimental=True,
    )
    compaction_batch_limit: int = flag(
        INT,
        1000,
        "how many revisions a compaction examines in one batch",
        zero_is_default=True,
        was_experimental=True,
    )
    compaction_sleep_interval: float = flag(
        DURATION,
        0.01,
        "the pause between compaction batches",
        zero_is_default=True,
        was_experimental=True,
    )
    watch_progress_notify_interval: float = flag(
        DURATION,
        600.0,
        "the time between progress notifications, for watchers that ask for them and have had no events; up "
        "to 10 percent of random jitter is added; a value below 100ms counts as 100ms",
        zero_is_default=True,
        was_experimental=True,
    )
    bootstrap_defrag_threshold_megabytes: int = flag(
        UINT,
        0,
        "defragment at startup if that would free at least this many MB",
        no_effect="there is no file to defragment",
        was_experimental=True,
    )
    snapshot_catchup_entries: int = flag(
        UINT64,
        5000,
        "how many Raft log entries to keep in memory, up to 16 MiB, so that a member can catch up without a "
        "snapshot; the leader keeps more for a slow member that is still responding; unlike in etcd, this "
        "doesn't depend on when snapshots are taken",
        zero_is_default=True,
        was_experimental=True,
    )
    downgrade_check_time: float = flag(
        DURATION,
        5.0,
        "during a downgrade, how often to check whether all members run the older version; 0 means never",
        was_experimental=True,
    )
    unsafe_no_fsync: bool = flag(
        BOOL,
        False,
        "don't wait until writes are on disk; a machine crash then loses acknowledged writes (unsafe)",
    )

    ready_file: str = flag(
        STRING,
        "",
        'once clients can connect, write the ids and addresses to this file as JSON; "-" means standard '
        "output",
        heading="Only in rusd",
    )
    control: str = flag(
        STRING,
        "",
        "serve an HTTP API through which tests inject faults, at an address such as 127.0.0.1:0; "
        "the log and the ready file have the URL of its timeline page (unsafe)",
    )
    control_token: str = flag(
        STRING,
        "",
        'the token that requests to --control must send, in the header "Authorization: Bearer TOKEN" '
        "(default: a random one, which is written to the ready file, or else to standard error)",
    )
    frozen_time: bool = flag(
        BOOL,
        False,
        "freeze the lease clock; a test advances it with the control API's /advance command, so this flag "
        "requires --control",
    )
    end_with_parent: bool = flag(
        BOOL,
        False,
        "exit when the parent process exits; this is always on if --ready-file is standard output",
    )
    max_watch_bytes: int = flag(
        UINT,
        536870912,
        "how many bytes of memory all watchers together may use; 0 means no limit; the default is lower "
        "with less than 2.5 GiB of memory; a watcher counts as 768 "
        "bytes, plus its key and range end; if a new watcher doesn't fit, the server finds the connection "
        "whose watchers use the most, and closes that connection's largest watch stream with "
        "RESOURCE_EXHAUSTED; but if the new watcher belongs to that stream, only the new watcher is "
        "cancelled; both errors name this flag",
        unit="bytes",
    )
    max_buffered_bytes: int = flag(
        UINT,
        0,
        "how many bytes of requests and responses the server may hold for all clients together; above that, "
        "it closes the connections that hold the most; 0 means between 64 MiB and 4 GiB, depending on the "
        "memory that the process may use",
        unit="bytes",
    )
    client_cert_allowed_cn: tuple[str, ...] = attrs.field(
        default=(),
        converter=as_strings,
        metadata=describe(
            STRINGS,
            "accept only client certificates with one of these common names; it requires --trusted-ca-file "
            "or --client-cert-auth, because otherwise every client is accepted; etcd has this setting only "
            "in its configuration file",
        ),
    )
    discovery_server_name: str = flag(
        STRING,
        "",
        "the host name that the discovery service's certificate must be valid for; etcd has this setting "
        "only in its configuration file",
    )
    discovery_auth_token: str = flag(
        STRING,
        "",
        "a token for the discovery service; it is ignored if --discovery-user and a password are given; "
        "etcd has this setting only in its configuration file",
    )

    discovery: str = ""
    """Must be empty.  It configured v2 discovery, which etcd 3.7 no longer supports."""
    discovery_proxy: str = ""
    """Must be empty, like ``discovery``."""

    explicit: frozenset[str] = frozenset()
    """The names of the flags that were given, such as ``"snapshot-count"``.

    :func:`~rusd.config.parse` fills in this field.  Arguments passed to ``Config(...)`` are not included.
    """

    @property
    def directory(self) -> str:
        """The data directory, with the default filled in."""
        return self.data_dir or f"{self.name}.etcd"

    @property
    def log_rotation(self) -> LogRotation | None:
        """The parsed ``log_rotation_config_json``, or None if ``enable_log_rotation`` is false.

        Raises :class:`ValueError` if the JSON is malformed.
        """
        if not self.enable_log_rotation:
            return None
        fields = {field.name: type(field.default) for field in attrs.fields(LogRotation)}
        try:
            options = read_struct(self.log_rotation_config_json, fields)
        except (ValueError, TypeError) as error:
            problem = "invalid" if isinstance(error, TypeError) else "improperly formatted"
            raise ValueError(f"{problem} log rotation config: {error}") from None
        # 0 is each option's default, and a negative limit would delete all old files.
        return LogRotation(**{name: value for name, value in options.items() if value > 0})

    @property
    def in_memory(self) -> bool:
        """Whether ``data_dir`` is ``:memory:``, meaning that no data is written to disk."""
        return self.data_dir == IN_MEMORY

    @property
    def uses_discovery(self) -> bool:
        """Whether a new member discovers its peers through DNS or another etcd cluster."""
        return bool(self.discovery_srv or self.discovery_endpoints)

    @property
    def election_ticks(self) -> int:
        """The election timeout in heartbeat intervals."""
        return self.election_timeout // self.heartbeat_interval

    @property
    def quota_bytes(self) -> int | None:
        """The storage quota in bytes, or None for no limit.  Writes are rejected once the data reaches this
        size.
        """
        return None if self.quota_backend_bytes < 0 else self.quota_backend_bytes

    @property
    def enabled_features(self) -> frozenset[str]:
        """The names of the enabled feature gates."""
        return enabled_gates(self.feature_gates)

    @property
    def compaction_retention(self) -> Retention:
        """The parsed ``auto_compaction_retention``, interpreted according to ``auto_compaction_mode``.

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


FLAGS: Mapping[str, Flag] = frozendict(flags_of(Config))
"""All configuration flags, keyed by name (without the leading ``--``), in ``--help`` order.

Each value has a ``name``, a ``default``, help text in ``about``, and an ``attribute`` that names its field in
:class:`Config`.  For example, ``FLAGS["data-dir"].attribute`` is ``"data_dir"``.
"""
