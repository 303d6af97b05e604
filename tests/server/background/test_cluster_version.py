"""The cluster version that a leader chooses."""

import pytest

from rusd.server.background.cluster_version import InvalidTargetError, all_run, decide
from rusd.version import downgrade_target, parse_version, storage_version, versions_to_join


@pytest.mark.parametrize(
    ("current", "servers", "wanted"),
    [
        ("", ["3.7.4"], "3.7.0"),
        ("", ["3.7.4", "3.6.1", "3.7.0"], "3.6.0"),
        ("", ["3.7.4", None], "3.0.0"),
        ("", ["3.7.4", "what"], "3.0.0"),
        ("3.0.0", ["3.7.4", "3.7.4"], "3.7.0"),
        ("3.0.0", ["3.7.4", None], None),
        ("3.7.0", ["3.7.4", "3.7.4"], None),
        ("3.7.0", ["3.7.4", "3.6.9"], None),
    ],
)
def test_the_version_is_the_oldest_members_and_only_increases(
    current: str, servers: list[str | None], wanted: str | None
) -> None:
    assert decide(current, servers) == wanted


@pytest.mark.parametrize(
    ("current", "servers", "target", "wanted"),
    [
        ("3.7.0", ["3.7.4", "3.7.4"], "3.6.0", "3.6.0"),
        ("3.6.0", ["3.7.4", "3.6.1"], "3.6.0", None),
        ("3.6.0", ["3.7.4", "3.7.4"], "", "3.7.0"),
        ("3.7.0", ["3.7.4", None], "3.6.0", None),
        ("", ["3.7.4", "3.6.1"], "3.6.0", "3.6.0"),
    ],
)
def test_during_a_downgrade_the_version_is_its_target(
    current: str, servers: list[str | None], target: str, wanted: str | None
) -> None:
    assert decide(current, servers, target) == wanted


@pytest.mark.parametrize(
    ("servers", "target", "what"),
    [
        (["3.7.4"], "3.5.0", "cluster-version"),
        (["3.7.4"], "nonsense", "cluster-version"),
        (["3.7.4", "3.6.1"], "3.6.0", "minimal-server-version"),
    ],
)
def test_a_target_that_is_not_the_previous_minor_version_is_not_used(
    servers: list[str | None], target: str, what: str
) -> None:
    with pytest.raises(InvalidTargetError, match=what):
        decide("3.7.0", servers, target)


def test_a_downgrade_is_done_when_all_members_run_its_version() -> None:
    assert all_run("3.6.0", ["3.6.1", "3.6.13"])
    assert not all_run("3.6.0", ["3.6.1", "3.7.4"])
    assert not all_run("3.6.0", ["3.6.1", None])
    assert not all_run("nonsense", ["3.6.1"])


def test_versions_are_parsed_as_numbers() -> None:
    assert parse_version("3.7.4") == (3, 7, 4)
    assert parse_version("3.8.0-alpha.0") == (3, 8, 0)
    assert parse_version("3.8.0-rc.1+a-b") == (3, 8, 0)
    nonsense = (
        "",
        "3.7",
        "not_decided",
        "3.7.x",
        "3.7.²",
        "9" * 5000 + ".6.0",
        "3.7.0.1",
        "v3.7.0",
        "3.7.0-ä",
    )
    assert [parse_version(text) for text in nonsense] == [None] * len(nonsense)


def test_a_server_joins_clusters_of_3_0_to_3_7_and_those_downgrading_from_the_next_version() -> None:
    assert versions_to_join() == ((3, 0, 0), (3, 7, 0))
    assert versions_to_join(downgrading=True) == ((3, 8, 0), (3, 8, 0))
    assert [downgrade_target(text) for text in ("3.7.0", "3.6.0", "")] == ["3.6.0", "3.5.0", ""]


def test_there_is_a_storage_version_once_the_cluster_version_is_decided() -> None:
    texts = ("", "3.0.0", "3.6.0", "3.7.0")
    assert [storage_version(text) for text in texts] == ["", "", "3.6.0", "3.7.0"]
