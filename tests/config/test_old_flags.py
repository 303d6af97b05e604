"""Setups that were written for etcd 3.4 and 3.5 start, with a warning for each flag that 3.7 has dropped."""

import attrs
import pytest

from rusd.config import parse
from rusd.config.parsing import variable_of

# From the sources of all releases of 3.4 and 3.5, apart from the flags that 3.6 also has.  Each has a value
# in YAML, and the current flag with the same effect.
DROPPED = [
    ("enable-v2", "true", ""),
    ("experimental-enable-v2v3", "'/v2'", ""),
    ("proxy", "'off'", ""),
    ("proxy-failure-wait", "5000", ""),
    ("proxy-refresh-interval", "30000", ""),
    ("proxy-dial-timeout", "1000", ""),
    ("proxy-write-timeout", "5000", ""),
    ("proxy-read-timeout", "0", ""),
    ("discovery-proxy", "'http://proxy'", ""),
    ("log-package-levels", "'etcdserver=DEBUG'", ""),
    ("next-cluster-version-compatible", "true", ""),
    ("debug", "false", ""),
    ("debug", "true", "--log-level=debug"),
    ("log-output", "[stdout]", "--log-outputs=stdout"),
    ("experimental-backend-bbolt-freelist-type", "'array'", "--backend-bbolt-freelist-type=array"),
    ("experimental-enable-distributed-tracing", "true", "--enable-distributed-tracing"),
    ("logger", "'capnslog'", "--logger=zap"),
    ("v2-deprecation", "'not-yet'", "--v2-deprecation=not-yet"),
]


@pytest.mark.parametrize(("name", "value", "current"), DROPPED)
def test_an_old_setting_warns_and_has_the_effect_of_its_successor(name, value, current, ask) -> None:
    text, expected = value.strip("'[]"), attrs.evolve(ask(*current.split()).config, explicit=frozenset())
    for parsed in (
        ask(f"--{name}={text}"),
        ask(environ={variable_of(name): text}),
        ask(file=f"{name}: {value}"),
    ):
        assert attrs.evolve(parsed.config, explicit=frozenset()) == expected
        assert any(warning.startswith(f"--{name}") for warning in parsed.warnings)


def test_the_warning_says_that_there_is_no_v2_api(ask) -> None:
    assert any("rusd has no v2 API" in warning for warning in ask("--enable-v2").warnings)


def test_the_old_defaults_of_discovery_are_accepted(ask) -> None:
    assert not ask("--discovery=", "--discovery-fallback", "proxy").config.uses_discovery


@pytest.mark.parametrize(
    ("name", "text"), [("proxy", "on"), ("proxy", "readonly"), ("discovery", "http://a")]
)
def test_a_value_that_would_bootstrap_an_unwanted_cluster_is_refused_for_a_new_member(
    name, text, refuse
) -> None:
    for error in (
        refuse(f"--{name}={text}"),
        refuse(environ={variable_of(name): text}),
        refuse(file=f"{name}: '{text}'"),
    ):
        assert error.exit_code == 1
        assert name in error.message
    parsed = parse([f"--{name}={text}"], {}, str, exists=lambda path: path == "default.etcd/member")
    assert any(warning.startswith(f"--{name}") for warning in parsed.warnings)


@pytest.mark.parametrize(
    ("flag", "warning"),
    [
        ("--feature-gates=AllAlpha=true", "feature gate PriorityRequest has no effect"),
        ("--feature-gates=AllBeta=false", "feature gate FastLeaseKeepAlive has no effect"),
        ("--metrics=extensive", "--metrics=extensive"),
        ("--enable-pprof", "--enable-pprof"),
    ],
)
def test_a_partly_supported_flag_logs_a_warning(flag, warning, ask) -> None:
    assert any(each.startswith(warning) for each in ask(flag).warnings)
    assert not any(each.startswith(warning) for each in ask("--feature-gates=AllAlpha=false").warnings)
