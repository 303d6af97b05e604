import shlex
from collections.abc import Callable
from pathlib import Path

import pytest

from rusd.teaching.course.command import main


@pytest.fixture
def course(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> Callable[[str], tuple[int, str]]:
    """Run a command line in an empty folder, and return its exit status and output."""
    monkeypatch.chdir(tmp_path)

    def run(line: str) -> tuple[int, str]:
        try:
            status = main(shlex.split(line))
        except SystemExit as end:
            status = int(end.code or 0)
        return status, "".join(capsys.readouterr())

    return run
