"""Generate the reference pages for the flags, commands and metrics, from their definitions in the code.

usage: python -m scripts.flag_tables
"""

from pathlib import Path

from scripts.command_page import command_page
from scripts.control_page import control_page
from scripts.metric_page import metric_page
from scripts.server_page import server_page

DOCS = Path(__file__).resolve().parent.parent / "docs" / "reference"

PAGES = {
    "server-flags.md": server_page,
    "commands.md": command_page,
    "control-api.md": control_page,
    "metrics.md": metric_page,
}
"""For each page, the function that returns its text."""


def main() -> None:
    """Regenerate all pages."""
    for name, make in PAGES.items():
        path, text = DOCS / name, make()
        if not path.exists() or path.read_text() != text:
            path.write_text(text)
            print(f"updated docs/reference/{name}")


if __name__ == "__main__":
    main()
