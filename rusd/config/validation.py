"""Validates a configuration with etcd's checks, in the same order and with the same messages."""

import ipaddress
from typing import Any

import attrs

from rusd.base.logs import FORMATS, parse_level
from rusd.config.config import FLAGS, Config
from rusd.config.errors import EXIT_BAD_FLAG, Notice, UsageError, failed_start, refusal
from rusd.config.flags import DURATION
from rusd.config.initial_cluster import with_name
from rusd.config.urls import Url, format_urls, parse_initial_cluster
from rusd.environment.log_outputs import path_of
lazy from rusd.config.usage import guess_value

MAXIMUM_ELECTION_MS = 50_000
MINIMUM_ELECTION_HEARTBEATS = 5
MINIMUM_PEER_TIMEOUT_SECONDS = 5.0
MINIMUM_PROGRESS_SECONDS = 0.1
RECOMMENDED_REQUEST_BYTES = 10 << 20
RECOMMENDED_QUOTA_BYTES = 8 << 30
BCRYPT_COSTS = range(4, 32)
DEFAULT_BCRYPT_COST = 10

JOURNAL = "systemd/journal"
TLS_VERSIONS = ("TLS1.2", "TLS1.3")

_CORRECTED_FLAGS = [flag for flag in FLAGS.values() if flag.kind is DURATION or flag.zero_is_default]


def validate(config: Config, notices: list[Notice]) -> Config:
    """Check that the settings are consistent, as a server does when it starts.

    A server can still fail to start, because this function reads no files and opens no ports.  It also
    doesn't check ``auth_token``, the members in ``initial_cluster`` or most TLS settings.

    Args:
        config: The settings to check.
        notices: A list that any log messages are appended to.

    Returns:
        The configuration with harmless mistakes corrected.  For example, 0 is replaced by the default value
        where that is what it stands for.  If ``initial_cluster`` was left at its default, the member's own
        name is filled in.  Validating the result again doesn't change it.

    Raises:
        UsageError: The settings are invalid.  If etcd also rejects them, the message starts with etcd's
            wording.

    Example:
        from rusd.config import Config, validate

        config = validate(Config(name="a"), [])
        assert config.initial_cluster == "a=http://localhost:2380"
    """
    _check_supported(config)
    _check_encoding(config)
    _check_logging(config)
    _check_urls(config)
    _check_discovery(config)
    _check_timing(config)
    if config.listen_client_urls and not config.advertise_client_urls:
        raise refusal("--advertise-client-urls is required when --listen-client-urls is set explicitly")
    if config.auto_compaction_mode not in ("periodic", "revision"):
        mode = config.auto_compaction_mode
        raise refusal(f'unknown auto-compaction-mode "{mode}"' if mode else "undefined auto-compaction-mode")
    _check_gates(config)
    if config.compact_hash_check_time <= 0:
        raise refusal(f"--compact-hash-check-time must be >0 (set to {config.compact_hash_check_time:g}s)")
    _check_tls_versions(config)
    _check_start(config)
    _warn(config, notices)
    return with_name(_correct(config, notices))


def _check_supported(config: Config) -> None:
    for name in ("corrupt-check-time", "compact-hash-check-time"):
        value = getattr(config, FLAGS[name].attribute)
        if value < 0:
            raise refusal(f"--{name} must not be negative (set to {DURATION.show(value)})")


def _check_encoding(config: Config) -> None:
    """Check that strings sent to other servers are UTF-8.  Python decodes bad bytes as lone surrogates."""
    for name in (
        "name",
        "initial-cluster",
        "initial-cluster-token",
        "discovery-token",
        "discovery-user",
        "discovery-password",
        "discovery-auth-token",
    ):
        try:
            getattr(config, FLAGS[name].attribute).encode()
        except UnicodeEncodeError:
            raise refusal(f"--{name} must be UTF-8 text") from None


def _check_logging(config: Config) -> None:
    if config.logger not in ("zap", "capnslog"):
        raise refusal(f'unknown logger option "{config.logger}"')
    try:
        parse_level(config.log_level)
    except ValueError as error:  # etcd panics here, with the same exit code as for a bad flag
        guess = guess_value("log-level", config.log_level)
        raise UsageError(EXIT_BAD_FLAG, str(error), stderr=f"panic: {error}\n{guess}") from None
    if config.log_format and config.log_format not in FORMATS:
        raise refusal(f"unknown log format: {config.log_format}, supported values json, console")
    if "default" in config.log_outputs and len(config.log_outputs) > 1:
        raise refusal('multi logoutput for "default" is not supported yet')
    if JOURNAL in config.log_outputs:
        raise refusal(
            f"--log-outputs={JOURNAL} is not supported: use stderr, which systemd also writes to its journal"
        )
    for output in config.log_outputs:
        try:
            path_of(output)
        except ValueError as error:
            raise refusal(f'open sink "{output}": {error}') from None
    if config.enable_log_rotation:
        _check_log_rotation(config)


def _check_log_rotation(config: Config) -> None:
    files = set(config.log_outputs) - {"default", "stderr", "stdout"}
    if len(files) > 1 or (not files and len(config.log_outputs) == 1):
        raise refusal(
            "--log-outputs requires a single file path when --log-rotate-config-json is defined; "
            "for example: --log-outputs=etcd.log"
        )
    try:
        config.log_rotation  # noqa: B018 - it raises the error
    except ValueError as error:
        raise refusal(str(error)) from None


def _check_urls(config: Config) -> None:
    for url in (
        *config.listen_peer_urls,
        *config.listen_client_urls,
        *config.listen_client_http_urls,
        *config.listen_metrics_urls,
    ):
        _check_listener(url)
    if not config.listen_client_urls:
        raise refusal("--listen-client-urls must name at least one address")
    advertised = format_urls(config.initial_advertise_peer_urls)
    _check_hosts(
        config.initial_advertise_peer_urls,
        f'--initial-advertise-peer-urls "{advertised}" must be "host:port"',
    )
    advertised = format_urls(config.advertise_client_urls)
    _check_hosts(
        config.advertise_client_urls,
        f'--advertise-client-urls "{advertised}" must be in the format '
        '"host:port", "unix:/path/to/socket" or "unixs:/path/to/socket"',
    )


def _check_listener(url: Url) -> None:
    if not url.is_unix and url.host != "localhost":
        try:
            ipaddress.ip_address(url.host)
        except ValueError:
            raise refusal(f"expected IP in URL for binding ({url})") from None


def _check_hosts(urls: tuple[Url, ...], form: str) -> None:
    for url in urls:
        if not url.host:
            raise refusal(f"{form} (unexpected empty host ({url}))")


def _check_discovery(config: Config) -> None:
    if config.discovery or config.discovery_proxy:
        raise refusal("v2 discovery is not supported: use --discovery-endpoints and --discovery-token")
    is_listed = config.initial_cluster not in ("", FLAGS["initial-cluster"].default)
    if sum(map(bool, (is_listed, config.discovery_srv, config.discovery_endpoints))) > 1:
        raise refusal(
            "multiple discovery or bootstrap flags are set. "
            'Choose one of "initial-cluster", "discovery-endpoints" or "discovery-srv"'
        )
    if bool(config.discovery_token) != bool(config.discovery_endpoints):
        raise refusal("both --discovery-token and --discovery-endpoints must be set")
    if not all(endpoint.strip() for endpoint in config.discovery_endpoints):
        raise refusal("--discovery-endpoints must not contain empty endpoints")


def _check_timing(config: Config) -> None:
    heartbeat, election = config.heartbeat_interval, config.election_timeout
    if heartbeat == 0:
        raise refusal("--heartbeat-interval must be >0 (set to 0ms)")
    if election == 0:
        raise refusal("--election-timeout must be >0 (set to 0ms)")
    if MINIMUM_ELECTION_HEARTBEATS * heartbeat > election:
        raise refusal(
            f"--election-timeout[{election}ms] should be at least as 5 times as "
            f"--heartbeat-interval[{heartbeat}ms]"
        )
    if election > MAXIMUM_ELECTION_MS:
        raise refusal(
            f"--election-timeout[{election}ms] is too long, "
            f"and should be set less than {MAXIMUM_ELECTION_MS}ms"
        )


def _check_gates(config: Config) -> None:
    on = config.enabled_features
    if "LeaseCheckpointPersist" in on and "LeaseCheckpoint" not in on:
        raise refusal(
            "enabling feature gate LeaseCheckpointPersist requires enabling feature gate LeaseCheckpoint"
        )


def _check_tls_versions(config: Config) -> None:
    low, high = config.tls_min_version, config.tls_max_version
    for version in (low, high):
        if version and version not in TLS_VERSIONS:
            raise refusal(f'unexpected TLS version "{version}" (must be one of: TLS1.2, TLS1.3)')
    if low and high and low > high:
        raise refusal(f"min version ({low}) is greater than max version ({high})")
    if low == "TLS1.3" and config.cipher_suites:
        raise refusal("cipher suites cannot be configured when only TLS1.3 is enabled")


def _check_start(config: Config) -> None:
    """Run the checks that etcd performs during startup, rather than during flag validation."""
    try:
        _ = config.compaction_retention
    except ValueError as error:
        raise failed_start(str(error)) from None
    _check_cluster(config)


def _check_cluster(config: Config) -> None:
    """Check that a member of a multi-member cluster has fixed peer ports and persistent storage."""
    try:
        members = parse_initial_cluster(config.initial_cluster)
    except ValueError:
        return  # only a new member needs this setting, and it reports the error later
    listed = [*urls for urls in members.values()]
    if len(members) < 2 and config.initial_cluster_state == "new" and not config.uses_discovery:
        return
    peer_urls = (*config.listen_peer_urls, *config.initial_advertise_peer_urls, *listed)
    if any(url.has_any_port for url in peer_urls):
        raise refusal(
            "port 0 in a peer URL works only in a single-member cluster, because other members could not "
            "find the port"
        )
    if config.in_memory:
        raise refusal(
            "--data-dir=:memory: works only in a single-member cluster, because other members would rely on "
            "this member's data"
        )


def _warn(config: Config, notices: list[Notice]) -> None:
    if config.name == "default":
        notices.append(
            Notice(
                "warn",
                "it isn't recommended to use default name, please set a value for --name. "
                "Note that etcd might run into issue when multiple members have the same default name",
                {"name": config.name},
            )
        )
    if config.max_request_bytes > RECOMMENDED_REQUEST_BYTES:
        fields = {
            "max_request_bytes": config.max_request_bytes,
            "recommended_request_bytes": RECOMMENDED_REQUEST_BYTES,
        }
        notices.append(Notice("warn", "exceeded recommended request limit", fields))
    if config.quota_backend_bytes > RECOMMENDED_QUOTA_BYTES:
        fields = {
            "quota_size_bytes": config.quota_backend_bytes,
            "quota_maximum_size_bytes": RECOMMENDED_QUOTA_BYTES,
        }
        notices.append(Notice("warn", "quota exceeds the maximum value", fields))
    if config.unsafe_no_fsync:
        notices.append(Notice("warn", "fsync is off: a machine crash loses acknowledged writes"))
    if config.bootstrap_defrag_threshold_megabytes:
        reason = "rusd keeps no free pages that could be reclaimed"
        notices.append(Notice("info", "Skipping defragmentation", {"reason": reason}))


def _correct(config: Config, notices: list[Notice]) -> Config:
    """Return ``config`` with defaults filled in for zero or empty values, and out-of-range values fixed."""
    changes: dict[str, Any] = {}
    for setting in _CORRECTED_FLAGS:
        value = getattr(config, setting.attribute)
        if setting.kind is DURATION and value < 0 and setting.name != "watch-progress-notify-interval":
            value = changes[setting.attribute] = 0.0
        if setting.zero_is_default and value == 0:
            changes[setting.attribute] = setting.default
    if config.logger == "capnslog":  # etcd 3.4's default
        changes["logger"] = "zap"
        notices.append(Notice("warn", "--logger=capnslog is removed in v3.5; using zap's log format instead"))
    if not config.log_format:
        changes["log_format"] = FLAGS["log-format"].default
    if config.in_memory and config.wal_dir:
        changes["wal_dir"] = ""  # there are no directories
    if config.uses_discovery:
        changes["initial_cluster"] = ""
    if not config.log_outputs:
        changes["log_outputs"] = FLAGS["log-outputs"].default
    if changes:
        config, changes = attrs.evolve(config, **changes), {}
    if config.bcrypt_cost not in BCRYPT_COSTS:
        changes["bcrypt_cost"] = DEFAULT_BCRYPT_COST
        fields: dict[str, object] = {
            "min_cost": BCRYPT_COSTS[0],
            "max_cost": BCRYPT_COSTS[-1],
            "default_cost": DEFAULT_BCRYPT_COST,
            "given_cost": config.bcrypt_cost,
        }
        notices.append(Notice("warn", "use default bcrypt cost instead of the invalid given cost", fields))
    if config.watch_progress_notify_interval < MINIMUM_PROGRESS_SECONDS:
        changes["watch_progress_notify_interval"] = MINIMUM_PROGRESS_SECONDS
        fields = {"minimum_duration_value": "100ms"}
        notices.append(Notice("warn", "adjusting watch progress notify interval to minimum period", fields))
    for name in ("raft_read_timeout", "raft_write_timeout"):
        if getattr(config, name) < MINIMUM_PEER_TIMEOUT_SECONDS:
            changes[name] = MINIMUM_PEER_TIMEOUT_SECONDS
            flag = name.replace("_", "-")
            notices.append(Notice("info", f"{flag} increased to minimum value: 5s"))
    return attrs.evolve(config, **changes) if changes else config
