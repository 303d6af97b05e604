"""Measures which lines of the server the seeds reach, for ``python -m tests.cluster.seeded --coverage``."""

import io
import subprocess
import sys
from pathlib import Path

import coverage

ROOT = Path(__file__).parents[3]
PACKAGES = ("store", "api/services", "member/replica", "server/background")
FOLDER = ROOT / "build/seeded-coverage"

_SETTINGS = f"""
[run]
data_file = {FOLDER}/data
source = {", ".join(f"{ROOT}/rusd/{package}" for package in PACKAGES)}
concurrency = multiprocessing
"""


def run_measured(arguments: list[str]) -> int:
    """Run the command with ``arguments``, print the coverage of each package, and return the exit status."""
    FOLDER.mkdir(parents=True, exist_ok=True)
    settings = FOLDER / "settings.ini"
    settings.write_text(_SETTINGS)
    measurement = coverage.Coverage(config_file=str(settings))
    measurement.erase()
    # A new process, because this one has imported the server already.
    command = ["-m", "coverage", "run", f"--rcfile={settings}", "-m", "tests.cluster.seeded", *arguments]
    status = subprocess.run([sys.executable, *command], cwd=ROOT, check=False).returncode
    measurement.combine()
    measurement.save()
    for package in PACKAGES:
        share = measurement.report(include=f"{ROOT}/rusd/{package}/*", file=io.StringIO())
        print(f"{share:5.1f} % of the lines in {package}")
    print(
        f"To list the other lines, run: coverage report --rcfile={settings.relative_to(ROOT)} --show-missing"
    )
    return status
