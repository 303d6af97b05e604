"""Check what the documentation says about flags and methods against the code."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from etcdpb import health_pb2, rpc_pb2, v3election_pb2, v3lock_pb2
from rusd.config import FLAGS
from scripts.flag_tables import with_tables

DOCS = Path(__file__).resolve().parents[2] / "docs" / "reference"


@pytest.mark.parametrize("name", ["command-line.md", "compatibility.md"])
def test_the_tables_of_flags_are_up_to_date(name: str) -> None:
    text = (DOCS / name).read_text()
    assert text == with_tables(text), "run `python -m scripts.flag_tables`"


def test_every_flag_is_explained() -> None:
    text = (DOCS / "command-line.md").read_text().partition("\n## The flags of the server\n")[2]
    rows = re.findall(r"^\| `--([\w-]+)` \|", text, re.MULTILINE)
    assert sorted(rows) == sorted(FLAGS)


def test_the_page_on_compatibility_lists_all_methods() -> None:
    rows = re.findall(
        r"^\| `([A-Za-z]+)` \| ([^|]+) \|", (DOCS / "compatibility.md").read_text(), re.MULTILINE
    )
    listed = {service: re.findall(r"`(\w+)`", methods) for service, methods in rows}
    files = (rpc_pb2, v3lock_pb2, v3election_pb2, health_pb2)
    services = [service for file in files for service in file.DESCRIPTOR.services_by_name.values()]
    assert listed == {service.name: [method.name for method in service.methods] for service in services}
