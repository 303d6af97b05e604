"""Check what the documentation says about flags against the code."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from rusd.config import FLAGS
from scripts.flag_tables import with_tables

DOCS = Path(__file__).resolve().parents[2] / "docs" / "reference"


@pytest.mark.parametrize("name", ["command-line.md", "compatibility.md"])
def test_the_tables_of_flags_are_up_to_date(name: str) -> None:
    text = (DOCS / name).read_text()
    assert text == with_tables(text), "run `python -m scripts.flag_tables`"


def test_every_flag_is_listed() -> None:
    text = (DOCS / "command-line.md").read_text().partition("\n## The flags of the server\n")[2]
    assert set(FLAGS) <= set(re.findall(r"[|,] `--([\w-]+)[`=]", text))
