"""The ``rusd completion`` command.  The script is self-contained, so pressing Tab doesn't start Python."""

import re
import sys
from collections.abc import Callable, Mapping, Sequence

from rusd.base.arguments import Parser, completion_script, describe_completion, offer
from rusd.config import FLAGS
from rusd.config.usage import COMMANDS, VALUES


def main(arguments: Sequence[str], parsers: Callable[[], Mapping[str, Parser]]) -> int:
    """Print the completion script, and return the exit status.

    ``parsers`` is a function that returns the subcommands' argument parsers by name.
    """
    shell = make_parser().parse_args(arguments).shell
    sys.stdout.write(completion_script(_whole_parser(parsers()), shell))
    return 0


def make_parser() -> Parser:
    """Return the argument parser for ``rusd completion``."""
    parser = Parser(prog="rusd completion")
    describe_completion(parser, "rusd")
    return parser


def _whole_parser(parsers: Mapping[str, Parser]) -> Parser:
    """Return a parser that describes all of rusd's flags and subcommands, for generating completions.

    It is never used for parsing, because the server parses its flags by Go's rules.
    """
    whole = Parser(prog="rusd")
    add = whole.add_argument
    add("-V", "--version", action="store_true", help="show the version")
    add("--config-file", metavar="FILE", help="read all settings from this YAML file")
    for name, flag in FLAGS.items():
        about = flag.about.replace("%", "%%")
        if flag.kind.is_boolean:
            add(f"--{name}", action="store_true", help=about)
        else:
            is_file = re.search(r"-(file|cert|cacert|key)$", name)
            metavar = "FOLDER" if name.endswith("-dir") else "FILE" if is_file else "VALUE"
            add(f"--{name}", metavar=metavar, choices=VALUES.get(name), help=about)
    commands = whole.add_subparsers()
    for name, summary in COMMANDS.items():
        parents = [parsers[name]] if name in parsers else []
        command = commands.add_parser(name, help=summary, parents=parents, add_help=False)
        if name == "help":
            offer(command.add_argument("command", nargs="?"), parsers.keys)
    return whole
