"""The flags and their defaults match etcd 3.7.5's, as listed in ``flags.txt``."""

from pathlib import Path

import attrs
import pytest

from rusd.config import FLAGS, Config, ExitRequest, parse
from rusd.config.old_flags import GATE_FLAGS, RENAMED
from rusd.config.parsing import KINDS
from rusd.version import ETCD_VERSION

RUSDS_OWN = {
    "client-cert-allowed-cn",
    "control",
    "control-token",
    "discovery-auth-token",
    "discovery-server-name",
    "end-with-parent",
    "frozen-time",
    "max-watch-bytes",
    "max-buffered-bytes",
    "ready-file",
}


def etcds_flags() -> dict[str, tuple[str, str]]:
    """Return each flag's type and default, by name."""
    rows = (Path(__file__).parent / "flags.txt").read_text().splitlines()
    split = [row.split(" ", 2) for row in rows if row and not row.startswith("#")]
    return {row[0]: (row[1], row[2] if len(row) > 2 else "") for row in split}


def test_the_flags_are_etcds_and_rusds_own() -> None:
    assert set(FLAGS) == set(etcds_flags()) | RUSDS_OWN


@pytest.mark.parametrize("name", etcds_flags())
def test_type_and_default_are_etcds(name: str) -> None:
    kind = FLAGS[name].kind

    assert (kind.go_type, kind.show(FLAGS[name].default)) == etcds_flags()[name]


def test_each_flag_is_a_field_and_each_field_a_flag() -> None:
    fields = {field.name for field in attrs.fields(Config)} - {"explicit", "discovery", "discovery_proxy"}

    assert fields == {flag.attribute for flag in FLAGS.values()}


@pytest.mark.parametrize("name", FLAGS)
def test_a_formatted_default_parses_back_to_itself(name: str) -> None:
    flag = FLAGS[name]

    assert flag.kind.read(flag.kind.show(flag.default)) == flag.default


def test_the_23_experimental_flags_of_etcd_3_6_are_still_accepted() -> None:
    old = {*RENAMED, *GATE_FLAGS} - {"log-output", "experimental-backend-bbolt-freelist-type"}  # of 3.4

    assert len(old) == 23
    assert all(name.startswith("experimental-") for name in old)
    assert old <= set(KINDS)


@pytest.mark.parametrize("word", ["-h", "-help", "--help", "--h"])
def test_help_lists_every_flag_with_its_default(word: str) -> None:
    with pytest.raises(ExitRequest) as caught:
        parse([word], {}, str)

    assert caught.value.output.startswith("Usage:")
    assert "\nMember:\n" in caught.value.output
    for name, (_, default) in etcds_flags().items():
        assert f"  --{name} '{default}'\n" in caught.value.output
    assert "\n\nOnly in rusd:\n" in caught.value.output


@pytest.mark.parametrize("argv", [["--version"], ["--name=a", "-version"]])
def test_the_version_is_etcds_with_rusds_in_the_third_line(argv: list[str]) -> None:
    with pytest.raises(ExitRequest) as caught:
        parse(argv, {}, str)

    lines = caught.value.output.splitlines()
    assert lines[0] == f"etcd Version: {ETCD_VERSION}"
    assert [line.partition(": ")[0] for line in lines] == [
        "etcd Version",
        "Git SHA",
        "Go Version",
        "Go OS/Arch",
    ]
    assert "rusd " in lines[2]
