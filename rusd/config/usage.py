"""The ``--help`` text, and "did you mean" suggestions for mistyped commands and flags."""

import textwrap

from rusd.base.guessing import closest
from rusd.base.printable import printable
from rusd.config.config import FLAGS
from rusd.config.flags import DURATION, Flag
from rusd.config.gates import GATES

USAGE = """\
Usage:

  rusd [flags]               Start a server. It accepts etcd's flags.
  rusd --config-file PATH    Start a server using only the settings in a YAML file.
  rusd COMMAND [options]     Run one of the commands that `rusd help` lists.
  rusd -h | --help           Show all server flags.
  rusd -V | --version        Show the version.

A flag can also be set with an environment variable, such as ETCD_DATA_DIR for --data-dir.
"""

COMMANDS = {
    "run": "Run a command, such as your tests, with an in-memory server",
    "explore": "Find races and retry bugs in a program that uses etcd",
    "chaos": "Break a cluster on purpose, and check its responses",
    "cluster": "Start a test cluster whose members your tests can kill",
    "fault-proxy": "Make calls to a real etcd fail when a test asks for it",
    "vendor": "Copy a test helper and a pinned server into your project",
    "learn": "Learn Raft in short lessons",
    "course": "Write your own Raft, and have it graded",
    "lab": "Watch a cluster in a web page, slow it down and break it",
    "completion": "Print a completion script for bash, zsh or fish",
    "version": "Show the version",
    "help": "Show help for a command, as in `rusd help explore`",
}

_COMMAND_LIST = (
    "Commands:\n\n"
    + "".join(f"  rusd {name:13} {summary}\n" for name, summary in COMMANDS.items())
    + f"  {'rusdutl':18} Manage snapshots and data directories, like etcdutl\n"
)

OVERVIEW = (
    f"rusd is an etcd v3 server, with tools to test programs and to learn Raft.\n\n{USAGE}\n{_COMMAND_LIST}"
)

_RUSDUTL_COMMANDS = ("snapshot", "hashkv", "migrate", "wal")
_ETCDCTL_COMMANDS = (
    "alarm auth compaction defrag del elect endpoint get lease lock member put role txn user watch"
)
_MEANINGS = {
    **{word: f"rusd {word}" for word in COMMANDS},
    "proxy": "rusd fault-proxy",
    "rusdutl": "rusdutl --help",
    **{word: f"rusdutl {word}" for word in _RUSDUTL_COMMANDS},
    **{word: f"etcdctl {word}" for word in _ETCDCTL_COMMANDS.split()},
    **dict.fromkeys(("serve", "server", "start"), "rusd"),
}
"""Maps words that users type after ``rusd`` to the command that they probably mean."""

VALUES = {
    "auto-compaction-mode": ("periodic", "revision"),
    "feature-gates": tuple(f"{name}={word}" for name in GATES for word in ("true", "false")),
    "initial-cluster-state": ("new", "existing"),
    "log-format": ("json", "console"),
    "log-level": ("debug", "info", "warn", "error", "panic", "fatal"),
    "metrics": ("basic", "extensive"),
    "tls-max-version": ("TLS1.2", "TLS1.3"),
    "tls-min-version": ("TLS1.2", "TLS1.3"),
}
"""Maps flags to their usual values, for shell completion and "did you mean" suggestions."""

HELP_WIDTH = 100


def full_help() -> str:
    """Return the output of ``--help``.  The commands come last, because the flags fill several screens."""
    return f"{USAGE}\n{flag_help()}\n{_COMMAND_LIST}"


def flag_help() -> str:
    """Return the help text that lists every flag with its default and description."""
    parts: list[str] = []
    for flag in FLAGS.values():
        if flag.heading:
            parts += ["", f"{flag.heading}:"]
        parts.append(f"  --{flag.name} '{flag.kind.show(flag.default)}'")
        lines = textwrap.wrap(explain(flag), HELP_WIDTH - 4, break_on_hyphens=False)
        parts += [f"    {line}" for line in lines]
    return "\n".join([*parts[1:], ""])


def explain(flag: Flag) -> str:
    """Return a flag's description, including the reason if it has no effect."""
    if flag.no_effect:
        return f"{flag.about} [no effect: {flag.no_effect}]"
    return f"{flag.about}; 0 means the default" if flag.zero_is_default else flag.about


def unknown_command(word: str) -> str:
    """Return the error text for an unknown ``rusd WORD``, with the list of commands and the closest match."""
    known = {name: f"rusd --{name}" for name in (*FLAGS, "config-file")} | _MEANINGS
    close = closest(word.partition("=")[0], known)
    hint = " To take a snapshot, use `etcdctl snapshot save`." if close == "snapshot" else ""
    hint += f" Did you mean `{known[close]}`?" if close else ""
    return f'{USAGE}\n{_COMMAND_LIST}\n"{printable(word)}" is not a valid flag or command.{hint}\n'


def unknown_topic(word: str) -> str:
    """Return the error message for ``rusd help WORD`` when there is no such command."""
    known = {name: f"rusd help {name}" for name in COMMANDS} | {"rusdutl": "rusdutl --help"}
    known |= {name: f"rusdutl help {name}" for name in _RUSDUTL_COMMANDS}
    close = closest(word, known)
    hint = f" Did you mean `{known[close]}`?" if close else ""
    return f'{_COMMAND_LIST}\n"{printable(word)}" is not a command.{hint}\n'


def guess_value(name: str, text: str) -> str:
    """Return a suggestion to print after etcd's error for a malformed value, or "" if there is none."""
    if name in FLAGS and FLAGS[name].kind is DURATION and text.isdecimal():
        return f"\nThis flag needs a unit. Did you mean --{name}={text}s?\n"
    if name in FLAGS and (advice := FLAGS[name].advice_on_unit(text)):
        return f"\n{advice}.\n"
    known = VALUES.get(name, ())
    meant = ",".join(closest(part, known) or part for part in text.split(","))
    return f"\nDid you mean --{name}={printable(meant)}?\n" if meant != text else ""


def guess_flag(name: str) -> str:
    """Return a suggestion to print after etcd's error for an unknown flag, or "" if no flag is similar."""
    known = {each: f"`rusd {each}`" for each in COMMANDS}
    known |= {each: f"--{each}" for each in (*FLAGS, "config-file", "help", "version")}
    known |= dict.fromkeys(("members", "nodes", "size"), "`rusd cluster --members`")
    close = closest(name.removeprefix("experimental-"), known)
    return f"\nThere is no flag --{printable(name)}. Did you mean {known[close]}?\n" if close else ""
