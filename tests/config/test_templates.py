"""Templates often cover several etcd versions, and leave values empty.  etcd 3.7.4 accepts all of these."""

import attrs
import pytest

from rusd.config import Config, Parsed, UsageError, validate


def settings(parsed: Parsed) -> Config:
    return attrs.evolve(parsed.config, explicit=frozenset())


def ignored(parsed: Parsed) -> list[object]:
    return [notice.fields["setting"] for notice in parsed.notices if "setting" in notice.fields]


@pytest.mark.parametrize(
    "line",
    [
        "log-format: ''",
        "max-concurrent-streams: 0",
        "snapshot-count: 0",
        "snapshot-catchup-entries: 0",
        "self-signed-cert-validity: 0",
        "compaction-sleep-interval: -1",
        "corrupt-check-time: 0",
    ],
)
def test_an_empty_value_in_a_file_means_the_default(line, ask) -> None:
    assert settings(ask(file=line)) == settings(ask())


@pytest.mark.parametrize(
    "flags",
    [
        "--log-format=",
        "--max-concurrent-streams=0",
        "--initial-advertise-peer-urls=",
        "--listen-client-urls= --advertise-client-urls=",
        "--raft-read-timeout=-1s",
    ],
)
def test_an_empty_flag_value_means_the_default(flags, ask) -> None:
    assert settings(ask(*flags.split())) == settings(ask())


def test_an_embedded_server_still_needs_an_address() -> None:
    with pytest.raises(UsageError, match="must name at least one address"):
        validate(Config(listen_client_urls=()), [])


def test_a_negative_duration_disables_the_feature_or_becomes_the_minimum(ask) -> None:
    config = ask("--grpc-keepalive-interval=-1s", "--watch-progress-notify-interval=-1s").config
    assert (config.grpc_keepalive_interval, config.watch_progress_notify_interval) == (0, 0.1)


@pytest.mark.parametrize(
    "line",
    [
        "v2-deprecation: never",
        "experimental-compact-hash-check-time: 0",
        "proxy: off",
        "experimental-enable-lease-checkpoint-persist: true",
        "experimental-watch-progress-notify-interval: 5s",
        "experimental-initial-corrupt-check: 'true'",
        "peer-client-cert-auth: 'false'",
        "snapshot: 10000",
    ],
)
def test_a_key_that_etcd_does_not_read_never_prevents_startup(line, ask) -> None:
    parsed = ask(file=line)
    assert settings(parsed) == settings(ask())
    assert ignored(parsed) == [line.partition(":")[0]]


@pytest.mark.parametrize(
    "environ", [{"ETCD_EXPERIMENTAL_COMPACT_HASH_CHECK_TIME": "0s"}, {"ETCD_EXPERIMENTAL_MEMORY_MLOCK": "no"}]
)
def test_a_variable_that_etcd_does_not_read_never_prevents_startup(environ, ask) -> None:
    parsed = ask(environ=environ)
    assert settings(parsed) == settings(ask())
    assert len(ignored(parsed)) == 1


def test_the_current_name_wins_and_other_old_names_still_work(ask) -> None:
    old = {
        "experimental-compaction-batch-limit": "1",
        "experimental-initial-corrupt-check": "true",
        "experimental-enable-lease-checkpoint": "true",
        "experimental-enable-lease-checkpoint-persist": "true",
    }
    new = {"compaction-batch-limit": "2", "feature-gates": "InitialCorruptCheck=false"}

    def variables(values: dict[str, str]) -> dict[str, str]:
        return {"ETCD_" + name.upper().replace("-", "_"): value for name, value in values.items()}

    for parsed in (
        ask(file="\n".join(f"{name}: {value}" for name, value in (old | new).items())),
        ask(environ=variables(old | new)),
        ask(*(f"--{name}={value}" for name, value in new.items()), environ=variables(old)),
    ):
        assert parsed.config.compaction_batch_limit == 2
        assert parsed.config.feature_gates == {
            "InitialCorruptCheck": False,
            "LeaseCheckpoint": True,
            "LeaseCheckpointPersist": True,
        }
        assert ignored(parsed) == list(old)[:2]


def test_a_section_wins_over_a_top_level_key_unless_it_is_empty(ask) -> None:
    section = "client-transport-security: {trusted-ca-file: ca, key-file: key, cert-file: ''}"
    config = ask(file=f"trusted-ca-file: ''\nkey-file: other\ncert-file: cert\n{section}").config
    assert (config.trusted_ca_file, config.key_file, config.cert_file) == ("ca", "key", "cert")
