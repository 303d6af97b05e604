"""The parts of the page that need no browser, tested by Node."""

import subprocess
from pathlib import Path

import pytest

from tests.support.tools import program


@pytest.mark.full
def test_the_scripts_without_a_browser() -> None:
    tests = sorted(map(str, Path(__file__).parent.glob("*.test.js")))
    done = subprocess.run(
        [program("node"), "--test", *tests], capture_output=True, text=True, timeout=100, check=False
    )
    assert done.returncode == 0, done.stdout
