"""A new flag of ``rusd chaos`` must not make a released abbreviation ambiguous."""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.release import RELEASES, released_source

PRINT_MEANINGS = """
import json, re
from chaos.command.flags import make_parser
from rusd.base.arguments import OTHER_NAMES

parser, meanings = make_parser(), {}
parser.print_help = parser.format_usage = str
defaults = vars(parser.parse_args([]))
flags = {*re.findall("--[a-z-]+", parser.format_help()), *OTHER_NAMES}
for short in {flag[:end] for flag in flags for end in range(3, len(flag) + 1)}:
    for word in (short, short + "=7"):
        try:
            options = vars(parser.parse_args([word]))
            meanings[word] = [name for name in defaults if options[name] != defaults[name]]
        except SystemExit as end:
            if not end.code:
                meanings[word] = ["help"]
print(json.dumps(meanings))
"""


def meanings(source: Path) -> dict[str, list[str]]:
    """Return the options that each valid abbreviation sets in the rusd at ``source``."""
    command = [sys.executable, "-c", PRINT_MEANINGS]
    return json.loads(subprocess.check_output(command, cwd=source, stderr=subprocess.DEVNULL, timeout=100))


@pytest.mark.full
def test_every_abbreviation_of_the_last_release_keeps_its_meaning(tmp_path: Path) -> None:
    released, current = meanings(released_source(RELEASES[-1], tmp_path)), meanings(Path(__file__).parents[2])
    assert released["--dur=7"] == ["duration"]
    assert {word: current.get(word) for word in released} == released
