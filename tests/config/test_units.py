"""A number that is written with a unit is refused, and the error names the unit of its flag."""

import pytest

from tests.config.conftest import Refuse


@pytest.mark.parametrize(
    ("name", "text", "advice"),
    [
        ("election-timeout", "1s", "a number of milliseconds, without a unit; 1s is 1000"),
        ("election-timeout", "1.5s", "a number of milliseconds, without a unit; 1.5s is 1500"),
        ("election-timeout", "2 seconds", "a number of milliseconds, without a unit"),
        ("heartbeat-interval", "100ms", "a number of milliseconds, without a unit; 100ms is 100"),
        ("heartbeat-interval", "500us", "a number of milliseconds, without a unit"),
        ("auth-token-ttl", "5m", "a number of seconds, without a unit; 5m is 300"),
        ("self-signed-cert-validity", "10y", "a number of years, without a unit"),
        ("quota-backend-bytes", "8GB", "a number of bytes, without a unit"),
        ("max-request-bytes", "10m", "a number of bytes, without a unit"),
        ("max-watch-bytes", "1Gi", "a number of bytes, without a unit"),
    ],
)
def test_the_unit_is_named_wherever_the_value_comes_from(
    refuse: Refuse, name: str, text: str, advice: str
) -> None:
    variable, advice = name.upper().replace("-", "_"), f"--{name} takes {advice}"
    error = refuse(f"--{name}={text}")
    assert error.message == f'invalid value "{text}" for flag -{name}: parse error'
    assert error.stderr.endswith(f"\n{advice}.\n")
    for prefix in ("ETCD_", "RUSD_DEFAULT_"):
        assert refuse(environ={prefix + variable: text}).message.endswith(f": parse error; {advice}")
    assert refuse(file=f"{name}: {text}").message.endswith(f"not a string; {advice}")


@pytest.mark.parametrize("setting", ["max-txn-ops: 1k", "election-timeout: '1000'", "election-timeout: soon"])
def test_other_mistakes_get_no_advice_about_units(refuse: Refuse, setting: str) -> None:
    assert refuse(file=setting).message.endswith("must be a whole number, not a string")
