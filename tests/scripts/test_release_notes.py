"""The notes of a release, and the check of its tag."""

import shutil
import subprocess
from pathlib import Path

import pytest

from rusd.version import RUSD_VERSION

ROOT = Path(__file__).parents[2]
CHANGELOG = f"# Changelog\n\n## {RUSD_VERSION}\n\n### Fixed\n\n- new\n\n## 0.1.0\n\n- old\n"


def notes(folder: Path, changelog: str, *arguments: str) -> subprocess.CompletedProcess[str]:
    for name in ("scripts/release-notes", "rusd/version.py"):
        (folder / name).parent.mkdir()
        shutil.copy(ROOT / name, folder / name)
    (folder / "CHANGELOG.md").write_text(changelog)
    command = [folder / "scripts/release-notes", *arguments]
    return subprocess.run(command, capture_output=True, text=True, check=False, timeout=100)


@pytest.mark.parametrize("arguments", [(), (f"v{RUSD_VERSION}",)])
def test_the_notes_are_the_section_of_this_version(tmp_path: Path, arguments: tuple[str, ...]) -> None:
    done = notes(tmp_path, CHANGELOG, *arguments)
    assert (done.returncode, done.stdout.strip()) == (0, "### Fixed\n\n- new")


def test_the_tag_of_another_version_is_refused(tmp_path: Path) -> None:
    done = notes(tmp_path, CHANGELOG, "v0.1.0")
    assert done.returncode == 1
    assert f"the tag must be v{RUSD_VERSION}" in done.stderr


def test_a_version_without_a_section_is_refused(tmp_path: Path) -> None:
    done = notes(tmp_path, CHANGELOG.replace(RUSD_VERSION, "Unreleased"))
    assert done.returncode == 1
    assert f"## {RUSD_VERSION}" in done.stderr
