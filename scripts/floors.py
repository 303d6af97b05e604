"""Sum up a JSON report of coverage.py by package, and compare it with :data:`FLOORS`.

usage: floors.py REPORT
"""

import json
import sys
from collections import Counter, defaultdict
from collections.abc import Mapping
from pathlib import Path

FLOORS = {"rusd/raft": 99, "rusd/store": 97, "rusd/member": 90, "rusd/api": 88}
"""The percentage of branches that ``scripts/coverage --floors`` must reach."""

COUNTS = ("covered_lines", "num_statements", "covered_branches", "num_branches")


def count_by_package(report: Path) -> dict[str, Counter[str]]:
    """Return the :data:`COUNTS` of ``chaos``, of each package in ``rusd``, and of rusd's own modules."""
    totals: dict[str, Counter[str]] = defaultdict(Counter)
    for name, file in json.loads(report.read_text())["files"].items():
        folders = Path(name).parent.parts
        package = "/".join(folders[:2]) if folders[0] == "rusd" else folders[0]
        totals[package].update({count: file["summary"][count] for count in COUNTS})
    return dict(totals)


def percent(part: int, whole: int) -> float:
    """Return the share, rounded down to one decimal, so that no failure is shown as equal to its floor."""
    return 1000 * part // whole / 10 if whole else 100.0


def check(report: Path, floors: Mapping[str, float]) -> list[str]:
    """Print the table, and return a message for each floor that is not reached."""
    totals = count_by_package(report)
    failures = [f"{package} has a floor, but was not measured" for package in floors if package not in totals]
    print(f"{'covered, in %':18}{'lines':>7}{'branches':>10}{'floor':>7}")
    for package, counts in sorted(totals.items()):
        lines = percent(counts["covered_lines"], counts["num_statements"])
        branches = percent(counts["covered_branches"], counts["num_branches"])
        print(f"{package:18}{lines:7}{branches:10}{floors.get(package, ''):>7}".rstrip())
        if branches < floors.get(package, 0):
            failures.append(
                f"The tests take {branches} % of the branches in {package}, but its floor is "
                f"{floors[package]} %. List the others with: "
                f".venv/bin/coverage report -m --include '{package}/*'"
            )
    return failures


if __name__ == "__main__":
    sys.exit("\n".join(check(Path(sys.argv[1]), FLOORS)) or 0)
