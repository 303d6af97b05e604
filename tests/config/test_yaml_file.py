"""The configuration file, which is YAML or JSON and replaces all flags and variables."""

import pytest

from rusd.config import FLAGS, UsageError, parse
from rusd.config.parsing import KINDS
from rusd.config.yaml_file import INVISIBLE, MISPLACED, key_in_file, read_settings

WHOLE = """
name: a
data-dir: /var/lib/a
heartbeat-interval: 50
election-timeout: 500
listen-client-urls: http://127.0.0.1:2379,http://127.0.0.1:22379
advertise-client-urls: http://10.0.0.1:2379
grpc-keepalive-min-time: 2500000000
warning-apply-duration: 250000000
auto-compaction-retention: "1"
pre-vote: false
log-outputs: [stderr]
feature-gates: CompactHashCheck=true
socket-options: {reuse-address: true}
cors: "*"
"""
ALIAS_BOMB = "a0: &a0 x\n" + "".join(f"a{n + 1}: &a{n + 1} [{f'*a{n}, ' * 9}]\n" for n in range(10))


def test_keys_are_flag_names_and_values_have_their_natural_type(ask) -> None:
    config = ask(file=WHOLE).config

    assert (config.name, config.data_dir, config.heartbeat_interval) == ("a", "/var/lib/a", 50)
    assert [url.port for url in config.listen_client_urls] == [22379, 2379]
    assert (config.grpc_keepalive_min_time, config.warning_apply_duration) == (2.5, 0.25)
    assert config.compaction_retention.seconds == 3600
    assert not config.pre_vote
    assert config.log_outputs == ("stderr",)
    assert "CompactHashCheck" in config.enabled_features
    assert config.socket_reuse_address


def test_json_is_yaml(ask) -> None:
    assert ask(file='{"name": "a", "max-txn-ops": 5}').config.max_txn_ops == 5


@pytest.mark.parametrize(
    "content",
    [
        "name:\tnorth",
        "name\t: north\t",
        "name: north\t# comment",
        '{\n\t"name":\t"north"\n}\n',
        '{"name": "north",}',
        '{"name": "north"}\n{"name": "south"}',
        "name: north\r\ndata-dir: a\r\n",
        "name: north\rdata-dir: a\r",
        "name: north".encode("utf-8-sig"),
        "\ufeffname: north\r\n".encode("utf-16-le"),
        "\ufeffname: north\r\n".encode("utf-16-be"),
        "%YAML 1.1\n---\nname: north\n---\n",
        "name: north\n---\nname: south",
        "name: north\n...\nno: [yaml",
        "<<: {name: north}",
        "<<: {<<: {name: north}}",
        "defaults: &defaults {name: north}\n<<: *defaults",
        "<<: {name: south}\nname: north",
        "name: south\n<<: {name: north}",
        "<<: [{name: north}, {name: south}]",
        "name: north\n'<<': {name: south}",
        "a: &a south\nb: &a north\nname: *a",
        "name: south\nname: north",
        "name: north\nName: south",
        "name: !unknown north",
        "name: !!binary bm9ydGg=",
        "name: north\na: !!set {b}\nc: 0x_\n1: d",
    ],
)
def test_a_file_is_read_as_etcd_reads_it(content, ask) -> None:
    """etcd 3.7.4 reads the name "north" from each of these files."""
    assert ask(file=content).config.name == "north"


def test_a_section_can_be_merged_into_another(ask) -> None:
    file = "client-transport-security: &tls {cert-file: c, key-file: k}\npeer-transport-security:\n  <<: *tls"

    assert ask(file=file).config.peer_key_file == "k"


def test_flags_and_variables_are_ignored_if_there_is_a_file(ask) -> None:
    parsed = ask("--max-txn-ops=3", environ={"ETCD_NAME": "b", "ETCD_MAX_REQUEST_BYTES": "x"}, file="name: a")

    assert (parsed.config.name, parsed.config.max_txn_ops) == ("a", 128)
    assert any("will be ignored if provided" in notice.msg for notice in parsed.notices)


def test_the_environment_can_name_the_file() -> None:
    parsed = parse([], {"ETCD_CONFIG_FILE": "x.yml", "ETCD_NAME": "b"}, {"x.yml": "name: a"}.__getitem__)

    assert parsed.config.name == "a"


def test_the_default_cluster_uses_the_name_from_the_file(ask) -> None:
    assert ask(file="name: a").config.initial_cluster == "a=http://localhost:2380"


@pytest.mark.parametrize(
    "text", ["010", "1.10", "5", "0x1F", "1e3", "089", "1_0", "on", "y", "No", "true", "[a]", "{a: b}"]
)
def test_a_string_that_looks_like_another_type_needs_quotes(text, ask, refuse) -> None:
    assert "must be a string, not a" in refuse(file=f"name: {text}").message
    assert ask(file=f"name: '{text}'").config.name == text


@pytest.mark.parametrize(
    "text",
    ["2026-01-01", "2001-12-14 21:59:43.10 -5", "1:30", "1e", "=", "2026-99-99", "<<", "0x_", "_1", "1e999"],
)
def test_dates_and_the_like_are_strings(text, ask) -> None:
    assert ask(file=f"initial-cluster-token: {text}").config.initial_cluster_token == text


@pytest.mark.parametrize(
    "text",
    ["1e4", "10000.0", "0x2710", "0X2710", "0o23420", "+10000", "0b10011100010000", "10_000", "023420"],
)
def test_whole_numbers_may_be_written_in_any_notation(text, ask) -> None:
    assert ask(file=f"snapshot-count: {text}").config.snapshot_count == 10_000


def test_the_type_error_says_what_would_be_right(refuse) -> None:
    assert refuse(file="name: 010").message == (
        "name in the configuration file must be a string, not a number; put it in quotes"
    )
    assert refuse(file="warning-apply-duration: 250ms").message == (
        "warning-apply-duration in the configuration file must be a whole number of nanoseconds, "
        "not a string; 250ms is 250000000"
    )


def test_keys_are_case_insensitive_and_an_empty_string_keeps_the_default(ask, default) -> None:
    file = (
        'Name: a\ncors: ""\ninitial-cluster-state: ""\nlisten-client-urls: ""\nauto-compaction-retention: ""'
    )
    config = ask(file=file).config

    assert config.name == "a"
    assert config.compaction_retention == default.compaction_retention
    assert (config.cors, config.initial_cluster_state) == (("*",), "new")
    assert config.listen_client_urls == default.listen_client_urls


# The keys and values of etcd.conf.yml.sample, which people copy.
SAMPLE = """
name: 'default'
data-dir:
wal-dir:
snapshot-count: 10000
heartbeat-interval: 100
election-timeout: 1000
quota-backend-bytes: 0
listen-peer-urls: http://localhost:2380
listen-client-urls: http://localhost:2379
max-snapshots: 5
max-wals: 5
cors:
initial-advertise-peer-urls: http://localhost:2380
advertise-client-urls: http://localhost:2379
discovery:
discovery-fallback: 'proxy'
discovery-proxy:
discovery-srv:
initial-cluster:
initial-cluster-token: 'etcd-cluster'
initial-cluster-state: 'new'
strict-reconfig-check: false
enable-pprof: true
proxy: 'off'
proxy-failure-wait: 5000
proxy-read-timeout: 0
client-transport-security:
  cert-file:
  key-file:
  client-cert-auth: false
  trusted-ca-file:
  auto-tls: false
peer-transport-security:
  cert-file:
  key-file:
  client-cert-auth: false
  trusted-ca-file:
  auto-tls: false
self-signed-cert-validity: 1
log-level: debug
logger: zap
log-outputs: [stderr]
force-new-cluster: false
auto-compaction-mode: periodic
auto-compaction-retention: "1"
cipher-suites: [
  TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,
  TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384
]
tls-min-version: 'TLS1.2'
tls-max-version: 'TLS1.3'
"""


def test_etcds_sample_file_is_accepted(ask) -> None:
    parsed = ask(file=SAMPLE)

    assert parsed.config.compaction_retention.seconds == 3600
    assert len(parsed.config.cipher_suites) == 2
    assert parsed.config.tls_max_version == "TLS1.3"


def test_an_empty_file_means_defaults(ask) -> None:
    assert ask(file="# nothing\n").config.name == "default"


def test_client_urls_need_not_be_advertised_in_a_file(ask) -> None:
    config = ask(file="listen-client-urls: http://127.0.0.1:1").config

    assert [str(url) for url in config.advertise_client_urls] == ["http://localhost:2379"]


def test_unknown_keys_cause_warnings(ask) -> None:
    parsed = ask(file="no-such-key: a\nraft-read-timeout: 9s\nsocket-options: {x: 1}\nname:")

    unknown = [notice.fields["key"] for notice in parsed.notices if notice.msg.startswith("unknown key")]
    assert unknown == ["no-such-key", "raft-read-timeout", "socket-options.x"]


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("name: [1", "error converting YAML to JSON: yaml: "),
        ("name: a\ncors: *b", "found undefined alias 'b' in rusd.yml, line 2, column 7"),
        ("- name", "must contain settings like `name: a`, not a list"),
        ("heartbeat-interval: abc", "heartbeat-interval in the configuration file must be a whole number"),
        ("heartbeat-interval: -1", "unexpected error setting up heartbeat-interval: parse error"),
        ("heartbeat-interval: true", "must be a whole number, not a boolean"),
        ("pre-vote: 'yes'", "pre-vote in the configuration file must be true or false, not a string"),
        (
            "log-outputs: stderr",
            "log-outputs in the configuration file must be a list of strings, like [a, b]",
        ),
        ("log-outputs: [a, 1]", "item 2 of log-outputs in the configuration file must be a string, not a"),
        ("peer-transport-security: {allowed-cn: [no]}", "not a boolean; put it in quotes"),
        ("cipher-suites: [[a]]", "item 1 of cipher-suites"),
        (
            "grpc-keepalive-interval: 1.5",
            "whole number of nanoseconds, not a number with a fraction",
        ),
        ("listen-client-urls: foo", "unexpected error setting up listen-client-urls: URL scheme must be"),
        ("name: !!int word", "yaml: cannot decode a value"),
        pytest.param("[" * 200_000, "depth", id="deep lists"),
        pytest.param(
            "a: " + "{a: " * 200 + "}" * 200,
            "exceeded max depth of 100 in rusd.yml, line 1",
            id="deep mappings",
        ),
        pytest.param(ALIAS_BOMB, "document contains excessive aliasing", id="aliases of aliases"),
        ("a: &a [*a]", "anchor 'a' value contains itself"),
        ("<<: 5", "map merge requires map or sequence of maps as the value"),
        ("? [a]\n: b", "invalid map key"),
        ("name: a\n\tdata-dir: b", "in rusd.yml, line 2, column 1"),
        ("socket-options:\n\treuse-port: true", "indent with spaces"),
        (b"# Zo\xeb\nname: a", "rusd.yml is not UTF-8 text"),
        ("name: a".encode("utf-16")[:-1], "rusd.yml is not UTF-8 text"),
        ("name: a".encode("utf-16-le"), "or UTF-16 with a byte order mark"),
        ("name: !!binary a", "yaml: cannot decode a value"),
        ("max-txn-ops: .inf", "must be a whole number"),
        ("max-txn-ops: 1.5", "max-txn-ops in the configuration file must be a whole number, not a number"),
        ("socket-options: 1", "invalid socket-options"),
        (
            "client-transport-security: {skip-client-san-verification: 1}",
            "skip-client-san-verification in the configuration file must be true or false, not a number",
        ),
        ("discovery-config: {token: x}", "both --discovery-token and --discovery-endpoints must be set"),
        ("discovery-config: {client: {auth: a}}", "invalid discovery-config.client.auth"),
        ("discovery-config: {client: {dial-timeout: 2s}}", "2s is 2000000000"),
    ],
)
def test_bad_files_are_refused_with_exit_code_1_in_one_line(text, message, refuse) -> None:
    error = refuse(file=text)

    assert error.exit_code == 1
    assert message in error.message
    assert "\n" not in error.message


@pytest.mark.parametrize("name", [name for name, flag in FLAGS.items() if flag.kind.go_type == "[]string"])
@pytest.mark.parametrize(
    ("text", "items"),
    [
        ('["Example, Inc.", " b"]', ("Example, Inc.", " b")),
        ('[""]', ("",)),  # an empty list of allowed names would admit every certificate
        ("[a, null]", ("a", "")),
        ("[]", ()),
    ],
)
def test_the_items_of_a_list_stay_as_they_are(name, text, items) -> None:
    file = text
    for key in reversed(key_in_file(name).split(".")):
        file = f"{{{key}: {file}}}"

    assert read_settings("rusd.yml", lambda _: file, KINDS, []) == {name: items}


def test_a_null_item_keeps_the_item_of_the_default(ask) -> None:
    assert ask(file="log-outputs:\n  -\n").config.log_outputs == ("default",)
    assert ask(file="peer-transport-security: {allowed-cn: [null]}").config.peer_cert_allowed_cn == ("",)


def test_empty_sections_are_accepted(ask) -> None:
    client = 'client-transport-security: {cert-file: "", auto-tls: false}'
    peer = "peer-transport-security: {allowed-cn: []}"

    assert ask(file=f"{client}\n{peer}").config.cert_file == ""


def test_address_verification_of_certificates_can_be_skipped(ask) -> None:
    """Client addresses are never verified, so this key changes nothing for clients."""
    key = "skip-client-san-verification: true"
    config = ask(file=f"client-transport-security: {{{key}}}\npeer-transport-security: {{{key}}}").config

    assert config.peer_skip_client_san_verification


def test_the_security_sections_set_the_tls_flags(ask) -> None:
    keys = "cert-file: c, key-file: k, client-cert-auth: true, trusted-ca-file: t, allowed-cn: [x]"
    config = ask(file=f"client-transport-security: {{{keys}}}\npeer-transport-security: {{{keys}}}").config

    assert (config.cert_file, config.key_file, config.trusted_ca_file) == ("c", "k", "t")
    assert (config.peer_cert_file, config.peer_key_file, config.peer_trusted_ca_file) == ("c", "k", "t")
    assert config.client_cert_auth
    assert config.peer_client_cert_auth
    assert config.client_cert_allowed_cn == config.peer_cert_allowed_cn == ("x",)


DISCOVERY = """
discovery-config:
  token: t
  client:
    endpoints: [127.0.0.1:1, http://127.0.0.1:2]
    dial-timeout: 1000000000
    request-timeout: 3000000000
    keepalive-time: 20000000000
    keepalive-timeout: 4000000000
    max-recv-bytes: 0
    secure: {cert: c, key: k, cacert: a, server-name: s, insecure-transport: false,
             insecure-skip-tls-verify: true}
    auth: {username: u, password: p, token: x}
"""


def test_the_discovery_section_sets_the_discovery_flags(ask) -> None:
    flags = (
        "token=t endpoints=127.0.0.1:1,http://127.0.0.1:2 dial-timeout=1s request-timeout=3s "
        "keepalive-time=20s keepalive-timeout=4s cert=c key=k cacert=a server-name=s "
        "insecure-transport=false insecure-skip-tls-verify=true user=u password=p auth-token=x"
    )

    assert ask(file=DISCOVERY).config == ask(*(f"--discovery-{flag}" for flag in flags.split())).config


def test_a_discovery_key_outside_its_section_is_ignored_as_in_etcd_but_logged(ask) -> None:
    parsed = ask(file="discovery-user: u")

    assert parsed.config.discovery_user == ""
    assert parsed.notices[0].fields == {
        "key": "discovery-user",
        "use": "discovery-config.client.auth.username",
    }


def test_a_file_that_cannot_be_read_is_refused() -> None:
    def missing(path: str) -> str:
        raise FileNotFoundError(2, "No such file or directory", path)

    def binary(path: str) -> str:
        return b"\xff".decode()

    with pytest.raises(UsageError) as caught:
        parse(["--config-file=/nonexist"], {}, missing)
    assert caught.value.message == "open /nonexist: no such file or directory"

    with pytest.raises(UsageError) as caught:
        parse(["--config-file=x"], {}, binary)
    assert "not UTF-8" in caught.value.message


def fields_of(parsed, message: str) -> list[dict[str, object]]:
    return [notice.fields for notice in parsed.notices if notice.msg == message]


@pytest.mark.parametrize(
    ("line", "use"),
    [
        ("trusted-ca-file: ca.crt", "client-transport-security.trusted-ca-file"),
        ("peer-cert-allowed-cn: [a]", "peer-transport-security.allowed-cn"),
        ("socket-reuse-port: true", "socket-options.reuse-port"),
        ("client-crl-file: a.crl", "--client-crl-file without a configuration file"),
    ],
)
def test_a_key_that_only_rusd_honours_causes_a_warning(ask, line: str, use: str) -> None:
    parsed, key = ask(file=line), line.partition(":")[0]
    assert getattr(parsed.config, key.replace("-", "_"))
    assert fields_of(parsed, MISPLACED) == [{"key": key, "use": use}]


@pytest.mark.parametrize(
    "file", [WHOLE, "client-cert-auth: false", "auto-tls: true\nclient-transport-security: {auto-tls: true}"]
)
def test_a_file_that_means_the_same_to_etcd_causes_no_such_warning(ask, file: str) -> None:
    assert not fields_of(ask(file=file), MISPLACED)


@pytest.mark.parametrize(
    ("file", "advice"),
    [
        ("name:\xa0a", "line 1, column 6 has a non-breaking space (U+00A0)"),
        ("name: a\r\npre-vote: true\xa0", "line 2, column 15 has a non-breaking space"),
        ("name: a\ndata-dir:\xa0b\nmax-txn-ops: 5".encode("utf-16"), "line 2, column 10 has a non-breaking"),
        (b"name: a\xa0", "line 1, column 8 has a non-breaking space (the byte A0"),
        (
            "initial-cluster-state: new\u200b",
            "column 27 has an invisible character (U+200B ZERO WIDTH SPACE)",
        ),
        ("log-level: info\u202f", "U+202F"),
    ],
)
def test_an_error_names_an_invisible_character(refuse, file: str | bytes, advice: str) -> None:
    error = refuse(file=file)
    assert advice in error.message
    assert advice in (error.stderr or error.notices[-1].fields["error"])


@pytest.mark.parametrize("file", ["client-transport-security:\n\xa0\xa0auto-tls: true", "\ndata-dir: a\xa0"])
def test_an_invisible_character_that_etcd_tolerates_causes_a_warning(ask, file: str) -> None:
    (fields,) = fields_of(ask(file=file), INVISIBLE)
    assert "rusd.yml, line 2" in str(fields["advice"])


def test_comments_tabs_and_a_byte_order_mark_do_not_count_as_invisible_characters(ask) -> None:
    assert not fields_of(ask(file="\ufeff# a\xa0b\nname:\tZoë # \u200b".encode()), INVISIBLE)
