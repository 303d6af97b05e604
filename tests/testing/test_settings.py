"""Settings that a test passes as strings, and values that the command line would reject."""

import copy
import re
import urllib.error
import urllib.request
from typing import Any

import pytest

import rusd
from rusd.config import FLAGS
from rusd.testing import Cluster, Etcd, Member, local_config
from rusd.testing.settings import read_option


def has_gateway(etcd: Member) -> bool:
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    try:
        with opener.open(f"{etcd.url}/v3/kv/range", b'{"key": "YQ=="}', timeout=60):
            return True
    except urllib.error.HTTPError as error:
        error.close()
        return False


def test_a_config_with_feature_gates_can_be_copied() -> None:
    config = local_config(feature_gates={"LeaseCheckpoint": True})
    assert copy.deepcopy(config).feature_gates == {"LeaseCheckpoint": True}


def test_each_setting_can_be_parsed_from_a_string() -> None:
    for flag in FLAGS.values():
        config = local_config(**{flag.attribute: flag.kind.show(flag.default)})
        assert getattr(config, flag.attribute) == flag.default, flag.name


def test_text_takes_effect_in_the_constructor_and_in_configure() -> None:
    with Etcd(enable_grpc_gateway="false", watch_progress_notify_interval="1s") as etcd:
        assert not has_gateway(etcd)
        etcd.configure(enable_grpc_gateway="true", max_request_bytes="1000")
        etcd.restart()
        assert has_gateway(etcd)


@pytest.mark.parametrize("gates", ["FastLeaseKeepAlive=false", {"FastLeaseKeepAlive": "false"}])
def test_a_feature_gate_is_switched_off_by_text(gates: object) -> None:
    assert "FastLeaseKeepAlive" not in local_config(feature_gates=gates).enabled_features


def test_the_arguments_of_a_cluster_can_be_text() -> None:
    with Cluster("1", tls="true", auth="false", client_cert_auth="false") as cluster:
        assert len(cluster) == 1
        assert cluster.urls[0].startswith("https://")
        assert cluster.user is None
        assert not cluster[0].components.inputs.config.trusted_ca_file


@pytest.mark.parametrize(("text", "is_frozen"), [("false", False), ("true", True)])
def test_frozen_time_can_be_text(text: str, is_frozen: bool) -> None:
    with Etcd(frozen_time=text) as etcd:
        before = etcd.lease_clock.monotonic()
        etcd.put("k", "v")
        assert (etcd.lease_clock.monotonic() == before) == is_frozen


def test_an_unparsable_size_is_rejected_by_the_constructor() -> None:
    with pytest.raises(TypeError, match="size must be a whole number, such as 3, not 'five'"):
        Cluster("five")


@pytest.mark.parametrize(
    ("name", "value", "advice"),
    [
        ("max_request_bytes", "1MB", "use a whole number from 0"),
        ("watch_progress_notify_interval", "5", "a string with a unit"),
        ("feature_gates", "LeaseChekpoint=true", "Did you mean LeaseCheckpoint"),
        ("feature_gates", "LeaseCheckpoint", "LeaseCheckpoint=true"),
        ("listen_metrics_urls", "127.0.0.1", "use URLs such as"),
        ("feature_gates", {"LeaseChekpoint": True}, "Did you mean LeaseCheckpoint?"),
        ("feature_gates", {"LeaseCheckpoint": "on"}, "true or false"),
        ("enable_grpc_gateway", "yes", "true or false"),
        ("enable_grpc_gateway", "off", "true or false"),
        ("enable_grpc_gateway", "nope", "true or false"),
        ("enable_grpc_gateway", "", "true or false"),
        ("pre_vote", ["false"], "true or false"),
        ("pre_vote", 5, "true or false"),
        ("auto_compaction_retention", 1, "such as '1'"),
        ("bcrypt_cost", "low", "whole number"),
        ("auth_token_ttl", "", "whole number"),
        ("discovery_fallback", "wait", "exit, proxy"),
        ("max_txn_ops", -1, "from 0"),
        ("max_request_bytes", 1e6, "whole number"),
        ("quota_backend_bytes", 1 << 63, "to 2**63 - 1"),
        ("max_wals", "many", "whole number"),
        ("grpc_keepalive_timeout", float("inf"), "seconds"),
        ("cors", "example.com", "example.com"),
    ],
)
def test_an_invalid_value_fails_startup_and_explains_the_fix(name: str, value: Any, advice: str) -> None:
    pattern = f"^{name}=.* is invalid: .*{re.escape(advice)}"
    with pytest.raises(rusd.StartError, match=pattern), Etcd(**{name: value}):
        pass


@pytest.mark.parametrize("make", [Etcd, Cluster])
@pytest.mark.parametrize("name", ["frozen_time", "client_cert_auth", "tls", "auth"])
def test_a_mistyped_switch_is_never_taken_for_true(make, name: str) -> None:
    with pytest.raises((ValueError, TypeError, rusd.StartError), match=f"{name}.*'nope'"):
        with make(**{"tls": True, name: "nope"}):
            pass


def test_an_invalid_value_from_configure_fails_the_restart() -> None:
    with Etcd() as etcd:
        etcd.configure(feature_gates={"One": True})
        with pytest.raises(rusd.StartError, match="no feature gate One"):
            etcd.restart()


@pytest.mark.parametrize(
    ("option", "name", "value"),
    [
        ("--max-txn-ops=5", "max_txn_ops", "5"),
        ("max_txn_ops = 5", "max_txn_ops", "5"),
        ("auth", "auth", True),
        ("tls = True", "tls", "True"),
        ("name = 1", "name", "1"),
        ('log_level = "debug"', "log_level", "debug"),
        ("cors = ['*']", "cors", ["*"]),
        ("corrupt_check_time = 0.5", "corrupt_check_time", 0.5),
        ("feature-gates = LeaseCheckpoint=true", "feature_gates", "LeaseCheckpoint=true"),
        ("feature_gates = {'LeaseCheckpoint': True}", "feature_gates", {"LeaseCheckpoint": True}),
        ('log-rotation-config-json={"maxsize": 1}', "log_rotation_config_json", '{"maxsize": 1}'),
    ],
)
def test_an_option_is_written_like_a_flag_or_like_the_marker(option: str, name: str, value: object) -> None:
    assert read_option(option) == (name, value)


@pytest.mark.parametrize(
    ("option", "message"),
    [
        ("atuh=true", "Did you mean auth"),
        ("max-request-bytes=1MB", "use a whole number"),
        ("auth-token-ttl", "use a whole number"),
        ("max-learners=two", "use a whole number"),
        ("pre-vote = off", "use true or false"),
        ("auth_token_ttl =", "use a whole number"),
        ("frozen-time=flse", "use true or false"),
        ("pre-vote=false  # a comment", "use true or false"),
        ("pre-vote=false,auth=true", "use true or false"),
    ],
)
def test_an_invalid_option_is_rejected(option: str, message: str) -> None:
    with pytest.raises(ValueError, match=message):
        read_option(option)
