"""The files that ship with rusd for ``rusd vendor``, in an installed package or in a checkout."""

import re
import textwrap
from pathlib import Path

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[1]
"""The folder that contains the package ``rusd``."""

LOCKED = re.findall(r"^\w.*(?:\n .*)*", (HERE / "requirements.lock").read_text(), re.MULTILINE)
"""The lock file's entries, each with its hashes.  ``scripts/lock`` writes that file."""

LOCKED_PIP = next(entry for entry in LOCKED if entry.startswith("pip="))
"""The entry for pip, which is downloaded only if Python has none."""

LOCKED_LIBRARIES = [entry for entry in LOCKED if not entry.startswith(("pip=", "setuptools="))]
"""The entries that rusd needs at runtime.  setuptools only builds rusd from a git commit."""


def filled(template: str, **values: str) -> str:
    """Render a file from ``templates``, replacing each ``@name@`` with its value at the same indentation."""
    text = (HERE / "templates" / template).read_text()
    return re.sub(
        r"(^ +)?@(\w+)@",
        lambda found: textwrap.indent(values[found[2]], found[1] or ""),
        text,
        flags=re.MULTILINE,
    )


def go_sources() -> list[Path]:
    """Return the Go package's source files, excluding tests."""
    folder = HERE / "rusdtest" if (HERE / "rusdtest").exists() else ROOT / "rusdtest"
    return sorted(path for path in folder.glob("[a-z]*.go") if not path.name.endswith("_test.go"))
