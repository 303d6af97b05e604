"""The Python reference explains each public name, and its examples work.

These tests read the pages. tests/test_interface.py checks that the pages match the current docstrings.
"""

import re
from collections import Counter
from pathlib import Path

import pytest

from scripts import reference
from tests.support.installed_pytest import run_pytest
from tests.support.prepare import RUSD_AND_ETCD3GW, python_with

PAGES = {path.name: path.read_text() for path in sorted(reference.FOLDER.glob("*.md"))}

_CODE = re.compile(r"^ *```python\n(.*?)^ *```$", re.M | re.S)


def entries(page: str) -> dict[str, str]:
    """Return the text under each heading that has a name.  A class gets that of its attributes, too."""
    found = re.findall(r"^##+ (?:class )?`(\S+)`\n(.*?)(?=^##+ (?:class )?`|\Z)", PAGES[page], re.M | re.S)
    return dict(found)


@pytest.mark.parametrize("page", PAGES)
def test_each_entry_has_a_description(page: str) -> None:
    lacking = [name for name, text in entries(page).items() if reference.NO_DESCRIPTION in text]
    assert lacking == [], "add docstrings, and run: python -m scripts.reference"


@pytest.mark.parametrize("page", PAGES)
def test_each_entry_has_a_unique_anchor(page: str) -> None:
    anchors = Counter(re.sub("[.`]", "", line.lower()) for line in re.findall("^#+ (.*)", PAGES[page], re.M))
    assert [anchor for anchor, count in anchors.items() if count > 1] == []


@pytest.mark.parametrize("page", PAGES)
def test_no_markup_of_the_docstrings_is_left(page: str) -> None:
    left = r"\b(?:attr|class|data|func|meth|mod):`|``|::$|^(?:Args|Returns|Raises|Attributes|Example):$"
    assert re.findall(left, _CODE.sub("", PAGES[page]), re.M) == []


def test_each_method_of_a_test_server_has_its_arguments_and_an_example() -> None:
    methods = {
        name: text
        for name, text in entries("testing.md").items()
        if name.startswith(("Etcd.", "Member.", "Cluster."))
    }
    assert "Member.hold" in methods
    for name, text in methods.items():
        parameters = _CODE.findall(text)[0].partition("(")[2].rpartition(") -> ")[0]
        for parameter in re.findall(r"(?:^|,)\s*(\**\w+)", parameters):
            assert f"\n- **`{parameter}`** (" in text, f"{name} does not explain {parameter}"
        assert "**Example**" in text, name


@pytest.mark.parametrize(
    ("page", "entry", "text"),
    [
        ("testing.md", "Member.clear_faults", "Drop all planned errors"),  # its docstring is inherited
        ("testing.md", "Cluster", "[`hold`](testing.md#memberhold)"),  # it is explained once
        ("testing.md", "ManualClock", "[`time`](environment.md#clocktime)"),  # its protocol explains it
        ("testing.md", "Held.wait", "- **`timeout`** (`float`, default `10.0`): "),  # from a constant
        ("testing.md", "Member.hold", "**Returns:** A [`Held`]"),  # its text begins with a role
        ("scenarios.md", "Scene.do", "[`Answer`](scenarios.md#class-answer)"),  # it links to its own page
        ("rusd.md", "Environment", "    log_sink,\n    *,\n    threads="),  # without the internal `hooks`
        ("rusd.md", "Server", "- **`client_urls`**: "),  # the constructor sets it
        ("rusd.md", "Config", "- **`grpc_keepalive_timeout`** (`float`, default `20.0` seconds): "),
    ],
)
def test_a_member_is_explained_or_linked(page: str, entry: str, text: str) -> None:
    assert text in entries(page)[entry]


@pytest.mark.long
def test_the_examples_work(tmp_path: Path) -> None:
    project = tmp_path / "project"
    project.mkdir()
    (project / "conftest.py").write_text(_CODE.findall(PAGES["testing.md"])[0])
    blocks = [block for text in PAGES.values() for block in _CODE.findall(text)]
    examples = [block for block in blocks if re.search(r"^(import|from|def test_)", block, re.M)]
    assert len(examples) > 60
    for number, example in enumerate(examples):  # pytest runs a script when it imports it
        (project / f"test_{number}.py").write_text(example)
    result = run_pytest(project, python=str(python_with([*RUSD_AND_ETCD3GW, "grpcio"])))
    assert result.status == pytest.ExitCode.OK, result.output
