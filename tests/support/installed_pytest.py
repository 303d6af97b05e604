"""Run pytest in a subprocess that finds rusd's plugin, as it would in a project that has installed rusd."""

import os
import subprocess
import sys
from configparser import ConfigParser
from pathlib import Path

import attrs

ROOT = Path(__file__).resolve().parents[2]
SECONDS = 600.0  # only a run that hangs takes this long

IGNORE_OLD_DATETIME = "-Wignore::DeprecationWarning:google.protobuf.internal.well_known_types"
"""protobuf 3.20, the oldest that rusd supports, calls the deprecated ``utcfromtimestamp``."""


@attrs.frozen
class Run:
    """The exit status and output of a pytest run."""

    status: int
    output: str


def with_rusd_installed(folder: Path) -> dict[str, str]:
    """Write package metadata to ``folder``, and return the variables that make rusd look installed."""
    entry_points = ConfigParser()
    entry_points.read(ROOT / "setup.cfg")
    package = folder / "rusd-0.dist-info"
    package.mkdir(parents=True, exist_ok=True)
    (package / "METADATA").write_text("Name: rusd\nVersion: 0\n")
    (package / "RECORD").write_text("etcdpb/__init__.py,,\nrusd/__init__.py,,\n")  # pytest reads it
    points = entry_points["options.entry_points"]["pytest11"]
    (package / "entry_points.txt").write_text(f"[pytest11]\n{points.strip()}\n")
    return {"PYTHONPATH": f"{ROOT}{os.pathsep}{folder}", "PYTEST_ADDOPTS": ""}


def _unused_plugins(folder: Path) -> list[str]:
    """Return our plugins that the tests in ``folder`` don't need.  They cost a third of a short run."""
    uses_trio = any("mark.trio" in path.read_text() for path in folder.rglob("*.py"))
    return ["anyio", "hypothesispytest", *([] if uses_trio else ["trio"])]


def run_pytest(folder: Path, *arguments: str, python: str = sys.executable, **variables: str) -> Run:
    """Run the tests in ``folder`` with the interpreter ``python``."""
    own = with_rusd_installed(folder.parent / f"{folder.name}-installed")
    unused = ["cacheprovider", *(_unused_plugins(folder) if python == sys.executable else ())]
    options = [*(f"-pno:{name}" for name in unused), "--color=no", *arguments, IGNORE_OLD_DATETIME]
    done = subprocess.run(
        [python, "-m", "pytest", *options],
        cwd=folder,
        env=os.environ | own | variables,
        capture_output=True,
        text=True,
        timeout=SECONDS,
        check=False,
    )
    return Run(done.returncode, done.stdout + done.stderr)
