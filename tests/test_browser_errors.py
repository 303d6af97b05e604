"""A JavaScript error fails a test of a page, even if its assertions hold."""

from pathlib import Path

import pytest

from tests.support.installed_pytest import run_pytest

TESTS = """
import pytest

@pytest.mark.parametrize("script", ["console.log(1)", "unknown()", "Promise.reject(1)", "console.error(1)"])
def test_page(tab, script):
    tab.set_content(f"<script>{script}</script>")
    assert tab.evaluate("new Promise((done) => setTimeout(() => done(true)))")
"""


@pytest.mark.full
@pytest.mark.usefixtures("browser")  # skips the test if there is none
def test_each_kind_of_error_fails(tmp_path: Path) -> None:
    (folder := tmp_path / "project").mkdir()
    (folder / "test_it.py").write_text(TESTS)
    output = run_pytest(folder, "-p", "tests.support.browser").output
    assert "4 passed, 3 errors" in output, output
