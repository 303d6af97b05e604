"""Which settings are refused, corrected or warned about."""

import pytest

from rusd.base.logs import make_logger
from rusd.config import FLAGS, Config, Notice, Parsed, UsageError, validate, without_secrets
from rusd.config.old_flags import RENAMED

ADVERTISE = "--advertise-client-urls=http://127.0.0.1:2379"


def messages(parsed: Parsed) -> list[str]:
    return [notice.msg for notice in parsed.notices]


@pytest.mark.parametrize("old", RENAMED)
def test_an_experimental_flag_works_with_a_warning_but_not_together_with_its_current_name(
    old, ask, refuse
) -> None:
    name = RENAMED[old]
    default = FLAGS[name].kind.show(FLAGS[name].default)

    parsed = ask(f"--{old}={default}")

    assert parsed.config.explicit == {name}
    warning = f"--{old} no longer exists in etcd 3.7 but still works in rusd. Use '--{name}' instead."
    assert warning in parsed.warnings
    error = refuse(f"--{old}={default}", f"--{name}={default}")
    assert error.message == f"both --{old} and --{name} flags are set. Use only --{name}"


@pytest.mark.parametrize(
    ("argv", "message"),
    [
        (
            ["--listen-client-urls=http://foo:80", "--advertise-client-urls=http://foo:80"],
            "expected IP in URL for binding (http://foo:80)",
        ),
        (["--listen-peer-urls=http://foo:80"], "expected IP in URL for binding (http://foo:80)"),
        (
            ["--listen-client-urls=http://127.0.0.1:2379"],
            "--advertise-client-urls is required when --listen-client-urls is set explicitly",
        ),
        (
            ["--advertise-client-urls=http://:80"],
            '--advertise-client-urls "http://:80" must be in the format "host:port", '
            '"unix:/path/to/socket" or "unixs:/path/to/socket" (unexpected empty host (http://:80))',
        ),
        (
            ["--initial-advertise-peer-urls=http://:80"],
            '--initial-advertise-peer-urls "http://:80" must be "host:port" '
            "(unexpected empty host (http://:80))",
        ),
        (["--heartbeat-interval=0"], "--heartbeat-interval must be >0 (set to 0ms)"),
        (["--election-timeout=0"], "--election-timeout must be >0 (set to 0ms)"),
        (
            ["--election-timeout=499"],
            "--election-timeout[499ms] should be at least as 5 times as --heartbeat-interval[100ms]",
        ),
        (
            ["--election-timeout=50001"],
            "--election-timeout[50001ms] is too long, and should be set less than 50000ms",
        ),
        (["--name=M\udcfcller"], "--name must be UTF-8 text"),  # Latin-1, as Python reads it
        (["--auto-compaction-mode=x"], 'unknown auto-compaction-mode "x"'),
        (["--auto-compaction-mode="], "undefined auto-compaction-mode"),
        (
            ["--auto-compaction-retention=x"],
            'error parsing CompactionRetention: time: invalid duration "x"',
        ),
        (
            ["--auto-compaction-retention=9999999"],
            'error parsing CompactionRetention: time: invalid duration "9999999h"',
        ),
        (
            ["--auto-compaction-retention=-1"],
            'error parsing CompactionRetention: time: missing unit in duration "-1"',
        ),
        (["--auto-compaction-retention=-1h"], 'error parsing CompactionRetention: negative duration "-1h"'),
        (["--compact-hash-check-time=0s"], "--compact-hash-check-time must be >0 (set to 0s)"),
        (
            ["--feature-gates=LeaseCheckpointPersist=true"],
            "enabling feature gate LeaseCheckpointPersist requires enabling feature gate LeaseCheckpoint",
        ),
        (
            ["--feature-gates=CompactHashCheck=true", "--experimental-compact-hash-check-enabled=false"],
            "cannot specify both flags: --feature-gates=(CompactHashCheck=true) and "
            "--experimental-compact-hash-check-enabled=(false), "
            "please just use --feature-gates=(CompactHashCheck=true)",
        ),
        (["--tls-min-version=TLS1.1"], 'unexpected TLS version "TLS1.1" (must be one of: TLS1.2, TLS1.3)'),
        (
            ["--tls-min-version=TLS1.3", "--tls-max-version=TLS1.2"],
            "min version (TLS1.3) is greater than max version (TLS1.2)",
        ),
        (["--logger=logrus"], 'unknown logger option "logrus"'),
        (
            ["--cipher-suites=X", "--tls-min-version=TLS1.3"],
            "cipher suites cannot be configured when only TLS1.3 is enabled",
        ),
        (["--log-format=xml"], "unknown log format: xml, supported values json, console"),
        (["--log-outputs=default,stderr"], 'multi logoutput for "default" is not supported yet'),
        (
            ["--enable-log-rotation"],
            "--log-outputs requires a single file path when --log-rotate-config-json is defined; "
            "for example: --log-outputs=etcd.log",
        ),
        (
            ["--enable-log-rotation", "--log-outputs=a.log", '--log-rotation-config-json={"maxsize": true}'],
            "invalid log rotation config: maxsize must be a whole number",
        ),
        (
            ["--log-outputs=systemd/journal"],
            "--log-outputs=systemd/journal is not supported: use stderr, which systemd also writes to its "
            "journal",
        ),
        (["--corrupt-check-time=-1s"], "--corrupt-check-time must not be negative (set to -1s)"),
        (
            ["--initial-cluster=default=http://1.1.1.1:0,b=http://1.1.1.2:1"],
            "port 0 in a peer URL works only in a single-member cluster, because other members could not "
            "find the port",
        ),
        (
            ["--listen-peer-urls=http://127.0.0.1:0", "--initial-cluster-state=existing"],
            "port 0 in a peer URL works only in a single-member cluster, because other members could not "
            "find the port",
        ),
        (
            ["--data-dir=:memory:", "--initial-cluster=default=http://1.1.1.1:1,b=http://1.1.1.2:1"],
            "--data-dir=:memory: works only in a single-member cluster, because other members would rely on "
            "this member's data",
        ),
    ],
)
def test_invalid_settings_are_refused_in_one_line_with_exit_code_1(argv, message, refuse) -> None:
    error = refuse(*argv)

    assert (error.exit_code, error.message, error.stderr) == (1, message, "")
    assert error.notices[-1].fields == {"error": message}


@pytest.mark.parametrize("level", ["INFO", "Info", "WARN", "warning", "WARNING", "", "panic", "dpanic"])
def test_log_levels_are_accepted_as_etcd_accepts_them(level, ask) -> None:
    assert ask(f"--log-level={level}").config.log_level == level


def test_an_unknown_log_level_panics_as_in_go(refuse) -> None:
    error = refuse("--log-level=loud")

    assert (error.exit_code, error.stderr) == (2, 'panic: unrecognized level: "loud"\n')


def test_listening_on_port_0_needs_no_advertised_url(ask) -> None:
    config = ask("--listen-client-urls=http://127.0.0.1:0").config

    assert config.advertise_client_urls == config.listen_client_urls


@pytest.mark.parametrize(
    ("mode", "text", "seconds", "revisions"),
    [
        ("periodic", "0", 0, 0),
        ("periodic", "", 0, 0),
        ("periodic", "2", 7200, 0),
        ("periodic", "90s", 90, 0),
        ("revision", "1000", 0, 1000),
        ("revision", "1us", 0, 1000),
    ],
)
def test_retention_is_hours_or_a_duration_or_a_number_of_revisions(
    mode, text, seconds, revisions, ask
) -> None:
    config = ask(f"--auto-compaction-mode={mode}", f"--auto-compaction-retention={text}").config

    assert config.compaction_retention == (seconds, revisions)


def test_zero_means_the_default_where_it_does_in_etcd(ask) -> None:
    names = [name for name, flag in FLAGS.items() if flag.zero_is_default]
    zeros = [f"--{name}=0{'s' if FLAGS[name].kind.go_type == 'time.Duration' else ''}" for name in names]

    config = ask(*zeros).config

    assert len(names) == 12
    for name in names:
        assert getattr(config, FLAGS[name].attribute) == FLAGS[name].default != 0


def test_a_configuration_built_in_code_is_validated_too() -> None:
    with pytest.raises(UsageError, match="--heartbeat-interval must be >0"):
        validate(Config(heartbeat_interval=0), [])

    assert validate(Config(quota_backend_bytes=0), []).quota_bytes == 2 << 30


def test_no_log_output_means_the_default(ask) -> None:
    assert ask("--log-outputs=").config.log_outputs == ("default",)


def test_an_in_memory_server_has_no_wal_directory(ask) -> None:
    assert ask("--data-dir=:memory:", "--wal-dir=x").config.wal_dir == ""
    assert ask("--data-dir=y", "--wal-dir=x").config.wal_dir == "x"


def test_a_negative_quota_means_no_limit(ask, default) -> None:
    assert ask("--quota-backend-bytes=-1").config.quota_bytes is None
    assert default.quota_bytes == 2 << 30


@pytest.mark.parametrize(
    ("word", "attribute", "value", "said"),
    [
        ("--bcrypt-cost=3", "bcrypt_cost", 10, "use default bcrypt cost"),
        ("--bcrypt-cost=32", "bcrypt_cost", 10, "use default bcrypt cost"),
        ("--watch-progress-notify-interval=99ms", "watch_progress_notify_interval", 0.1, "adjusting watch"),
        ("--raft-read-timeout=1s", "raft_read_timeout", 5.0, "raft-read-timeout increased to minimum"),
    ],
)
def test_harmless_out_of_range_values_are_corrected(word, attribute, value, said, ask) -> None:
    parsed = ask("--name=a", "--data-dir=d", word)

    assert getattr(parsed.config, attribute) == value
    assert any(msg.startswith(said) for msg in messages(parsed))
    assert validate(parsed.config, []) == parsed.config


def test_the_default_is_valid_and_warns_about_its_name_and_directory(ask) -> None:
    parsed = ask()

    assert len(parsed.warnings) == 2
    assert "default name" in parsed.warnings[1]
    assert parsed.config.data_dir == "default.etcd"
    assert validate(Config(), []) == Config()


def test_a_fully_specified_configuration_logs_nothing(ask) -> None:
    assert ask("--name=a", "--data-dir=:memory:").notices == ()
    assert ask("--name=a", "--data-dir=:memory:").config.in_memory


@pytest.mark.parametrize(
    ("word", "said"),
    [
        ("--max-snapshots=5", "--max-snapshots is deprecated in 3.6 and will be decommissioned in 3.8."),
        (
            "--v2-deprecation=write-only",
            "--v2-deprecation is deprecated and scheduled for removal in v3.8. "
            "The default value is enforced, ignoring user input.",
        ),
        ("--max-request-bytes=10485761", "exceeded recommended request limit"),
        ("--quota-backend-bytes=8589934593", "quota exceeds the maximum value"),
        ("--unsafe-no-fsync", "fsync is off"),
        ("--experimental-initial-corrupt-check", "Use '--feature-gates=InitialCorruptCheck=true' instead."),
    ],
)
def test_questionable_values_cause_warnings(word, said, ask) -> None:
    assert any(said in warning for warning in ask(word).warnings)


@pytest.mark.parametrize(
    ("text", "enabled"),
    [
        ("", {"FastLeaseKeepAlive", "TxnModeWriteWithSharedBuffer"}),
        ("AllBeta=false", set()),
        ("PriorityRequest=true,AllBeta=false", {"PriorityRequest"}),
        ("CompactHashCheck=true, TxnModeWriteWithSharedBuffer=f", {"CompactHashCheck", "FastLeaseKeepAlive"}),
        (
            "AllAlpha=true,LeaseCheckpoint=false,LeaseCheckpointPersist=false,SetMemberLocalAddr=false",
            {
                "CompactHashCheck",
                "FastLeaseKeepAlive",
                "InitialCorruptCheck",
                "PriorityRequest",
                "StopGRPCServiceOnDefrag",
                "TxnModeWriteWithSharedBuffer",
            },
        ),
    ],
)
def test_gates_are_set_by_name_or_by_stage(text, enabled, ask) -> None:
    assert ask(f"--feature-gates={text}").config.enabled_features == enabled


def test_old_flags_set_feature_gates(ask) -> None:
    config = ask("--experimental-stop-grpc-service-on-defrag").config

    assert "StopGRPCServiceOnDefrag" in config.enabled_features


def test_a_gate_without_effect_is_accepted_with_a_warning(ask) -> None:
    warnings = ask("--feature-gates=PriorityRequest=true").warnings

    assert any(warning.startswith("feature gate PriorityRequest has no effect: ") for warning in warnings)


def test_defragmentation_at_startup_is_skipped_with_the_message_that_etcds_tests_wait_for(ask) -> None:
    assert "Skipping defragmentation" in messages(ask("--bootstrap-defrag-threshold-megabytes=200"))
    assert "Skipping defragmentation" not in messages(ask())


def test_a_notice_can_be_logged() -> None:
    class Lines(list[str]):
        write = list.append

    class Clock:
        monotonic = time = staticmethod(lambda: 0.0)

    lines = Lines()
    Notice("warn", "said", {"data_dir": "x"}).write(make_logger(lines, Clock()))  # type: ignore[arg-type]

    assert '"level":"warn"' in lines[0]
    assert lines[0].endswith('"msg":"said","data-dir":"x"}')


def test_too_much_nesting_in_the_rotation_config_is_refused(refuse) -> None:
    error = refuse(
        "--enable-log-rotation", "--log-outputs=a.log", f"--log-rotation-config-json={'[' * 100_000}"
    )

    assert error.message.startswith("improperly formatted log rotation config")


TOKEN = ["--discovery-token=t", "--discovery-endpoints=127.0.0.1:1"]


@pytest.mark.parametrize(
    ("flags", "message"),
    [
        (
            ["--discovery-srv=a.test", "--initial-cluster=a=http://a:1"],
            "multiple discovery or bootstrap flags",
        ),
        ([*TOKEN, "--initial-cluster=a=http://a:1"], "multiple discovery or bootstrap flags"),
        ([*TOKEN, "--discovery-srv=a.test"], "multiple discovery or bootstrap flags"),
        (TOKEN[:1], "both --discovery-token and --discovery-endpoints must be set"),
        (TOKEN[1:], "both --discovery-token and --discovery-endpoints must be set"),
        ([TOKEN[0], f"{TOKEN[1]},"], "--discovery-endpoints must not contain empty endpoints"),
        ([*TOKEN, "--data-dir=:memory:"], "--data-dir=:memory: works only in a single-member cluster"),
        (["--discovery-srv=a.test", "--listen-peer-urls=http://127.0.0.1:0"], "port 0 in a peer URL"),
    ],
)
def test_discovery_that_cannot_work_is_refused(flags, message, refuse) -> None:
    error = refuse(*flags)

    assert error.exit_code == 1
    assert error.message.startswith(message)


@pytest.mark.parametrize("flags", [TOKEN, ["--discovery-srv=a.test"], ["--discovery-srv-name=a"]])
def test_discovery_replaces_the_default_initial_cluster(flags, ask) -> None:
    config = ask("--name=a", *flags).config

    assert config.initial_cluster == ""
    assert validate(config, []) == config


def test_the_v2_discovery_fields_must_be_empty() -> None:
    assert validate(Config(discovery="", discovery_proxy=""), []) == Config()
    for config in (Config(discovery="http://a"), Config(discovery_proxy="http://a")):
        with pytest.raises(UsageError, match="use --discovery-endpoints"):
            validate(config, [])


def test_the_discovery_credentials_are_not_logged(ask) -> None:
    assert "secret" not in str(
        without_secrets(["--discovery-password", "secret", "--discovery-user=a:secret"])
    )
    assert "secret" not in str(ask(environ={"ETCD_DISCOVERY_PASSWORD": "secret"}).notices)


@pytest.mark.parametrize(
    ("url", "reason"),
    [
        ("file:a", "open : no such file or directory"),
        ("file://h/a", "file URLs must leave host empty or use localhost: got {}"),
        ("file://localhost:1/a", "ports not allowed with file URLs: got {}"),
        ("file://u@localhost/a", "user and password not allowed with file URLs: got {}"),
        ("file:///a?x=1", "query parameters not allowed with file URLs: got {}"),
        ("file:///a#x", "fragments not allowed with file URLs: got {}"),
        ("file:///a%zz", 'can\'t parse "{0}" as a URL: parse "{0}": invalid URL escape "%zz"'),
        ("tcp://localhost:1", 'no sink found for scheme "tcp"'),
    ],
)
def test_a_log_output_that_is_not_a_local_file_is_refused_with_etcds_message(url, reason, refuse) -> None:
    error = refuse(f"--log-outputs={url}")
    assert (error.exit_code, error.message) == (1, f'open sink "{url}": {reason.format(url)}')
