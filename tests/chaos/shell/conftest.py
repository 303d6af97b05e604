from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.chaos.shell.harness import (
    Shell,
)


@pytest.fixture
def shell(tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[Shell]:
    shell = Shell(tmp_path / "with space")
    if getattr(request, "param", "") == "macos":
        shell.imitate_macos()
    yield shell
    for folder in {file.parent for file in shell.home.rglob("size")}:
        shell.run("cluster.sh", "down", CHAOS_DIR=str(folder))
