"""Generate the reference page for the server's flags, from their definitions in ``rusd.config``."""

from collections.abc import Iterator, Mapping

from rusd.config import FLAGS
from rusd.config.flags import DURATION, Flag
from rusd.config.gates import GATES, STAGES
from rusd.config.old_flags import GATE_FLAGS, RENAMED, WITHOUT_SUCCESSOR
from rusd.config.parsing import IGNORED
from rusd.config.usage import explain
from rusd.config.yaml_file import key_in_file
from rusd.version import ETCD_VERSION
from scripts.markup import Row, code, flag_table, page, prose, split_default, table

INTRODUCTION = f"""\
# Flags of the server

    rusd --data-dir example.etcd

The server accepts the flags of etcd {ETCD_VERSION}, with the same defaults. `rusd --help` lists them too.
[The other commands](commands.md) have their own page.

- A duration needs a unit, as in `100ms`, `5s` or `1h30m`, unless its default is a plain number.
- A boolean flag without a value means true. For false, you need an equals sign: `--pre-vote=false`.
- The items of a list are separated by commas.
- A URL needs a port, and has no path. It can also name a unix socket: `unix:///run/etcd.sock`.
- rusd accepts a flag that has no effect, and logs a warning.
  [Some others work differently](compatibility.md#flags) than in etcd.

The exit status is 2 for an unknown flag or a malformed value, and 1 if the server can't start or has a fatal
error. [Signals](../service.md#signals) have their own table."""

GENERAL = (
    (
        "`--config-file`",
        "none",
        "read all settings from [this YAML or JSON file](configuration-file.md), and ignore the other flags "
        "and their variables",
    ),
    (
        "`--version`, `-V`",
        "`false`",
        "print the versions of etcd's API and of rusd, and exit; `-V` must be the only flag",
    ),
    ("`--help`, `-h`", "`false`", "list all flags and commands, and exit"),
)
"""The flags that are not settings, and therefore have no definition."""

GUIDES = {
    "Clustering": "[Run a cluster](../start.md#run-a-cluster) shows how these flags work together.",
    "Discovery": "With [discovery](../start.md#discovery), new members find each other automatically.",
    "Security": "[TLS](../tls.md) shows how these flags work together.",
    "Access control": "[Access control](../access-control.md) explains users, roles and tokens.",
    "Monitoring and logging": "[The metrics](metrics.md) have their own page.",
    "Only in rusd": "[Tests in other languages](../testing/other-languages.md) explains `--control`.",
}

VARIABLES = (
    (
        "`ETCD_DATA_DIR` and so on",
        "each flag has such a variable, in capitals and with underscores; setting both a flag and its "
        "variable is an error, as in etcd; an empty variable counts as unset",
    ),
    (
        "`RUSD_DEFAULT_DATA_DIR` and so on",
        "sets a flag unless the flag or its variable `ETCD_…` is also set; it is ignored with a "
        "configuration file",
    ),
    ("`SSL_CERT_FILE`, `SSL_CERT_DIR`", "the certificate authorities to trust if no flag names one"),
    ("`NOTIFY_SOCKET`", "systemd sets this, and the server uses it to report that it is ready"),
    ("`GOFAIL_FAILPOINTS`, `GOFAIL_HTTP`", "set [crash points](../testing/crash-points.md), as for etcd"),
)


def server_page() -> str:
    """Return the page."""
    return page("the definitions of the flags", _parts())


def _parts() -> Iterator[str]:
    yield INTRODUCTION
    yield flag_table(GENERAL)
    for heading, flags in _sections().items():
        yield from (f"## {heading}", GUIDES.get(heading, ""), flag_table(map(_row, flags)))

    yield "## Feature gates"
    yield (
        "A feature gate is a switch for an optional feature, as in `--feature-gates=LeaseCheckpoint=true`."
    )
    yield flag_table(_gate_rows(), "gate")

    yield "## Environment variables"
    yield table(("variable", "meaning"), VARIABLES, "terms")

    yield "## Keys in the configuration file"
    yield (
        "In [the configuration file](configuration-file.md), a flag's key is its name, except for these "
        "flags.\nA dot stands for a section: `socket-options.reuse-port` is `reuse-port` in the section "
        "`socket-options`."
    )
    yield table(("flag", "in the file"), _key_rows(), "terms")

    yield "## Flags of older versions of etcd"
    yield (
        "rusd [still accepts](compatibility.md#flags-of-etcd-34-to-36) these flags, with a warning. But a "
        "member without data\nrefuses `--discovery`, and `--proxy` unless it is `off`, because it would "
        "start a separate cluster."
    )
    yield table(("old flag", "meaning in rusd"), sorted(_old_rows()), "terms")
    ignored = code(*(f"--{name}" for name in sorted(IGNORED)))
    yield f"Like etcd, rusd also accepts and ignores these flags: {ignored}."


def _sections() -> Mapping[str, list[Flag]]:
    """Return the flags of each section of ``rusd --help``."""
    found: dict[str, list[Flag]] = {}
    for flag in FLAGS.values():
        if flag.heading:
            found[flag.heading] = []
        found[next(reversed(found))].append(flag)
    return found


def _row(flag: Flag) -> Row:
    about, default = split_default(flag.about if flag.no_effect else explain(flag))
    default = default or code(flag.kind.show(flag.default)) or "none"
    return code(f"--{flag.name}"), default, _meaning(about, flag.no_effect)


def _meaning(about: str, no_effect: str) -> str:
    return prose(f"{about}; **no effect:** {no_effect}" if no_effect else about)


def _gate_rows() -> Iterator[Row]:
    for name, gate in GATES.items():
        yield code(name), code(str(gate.default).lower()), _meaning(gate.about, gate.no_effect)
    for name, stage in STAGES.items():
        gates = code(*(each for each, gate in GATES.items() if gate.stage == stage))
        yield code(name), "none", f"set all of these gates that are not set by name: {gates}"


def _key_rows() -> Iterator[Row]:
    """Yield the flags whose key or value is written differently in the file."""
    for name, flag in FLAGS.items():
        key = key_in_file(name)
        if not key and name.endswith("-crl-file"):
            yield (
                code(f"--{name}"),
                f"{code(name)}; etcd ignores this key, and rusd honours it with a warning",
            )
        elif not key:
            yield code(f"--{name}"), "no key; it works only as a flag or a variable"
        elif flag.kind is DURATION:
            yield code(f"--{name}"), f"{code(key)}, in nanoseconds"
        elif flag.kind.go_type == "[]string":
            yield code(f"--{name}"), f"{code(key)}, as a list such as `[a, b]`"
        elif key != name:
            yield code(f"--{name}"), code(key)


def _old_rows() -> Iterator[Row]:
    for old, name in RENAMED.items():
        yield code(f"--{old}"), f"the same as `--{name}`"
    for old, gate in GATE_FLAGS.items():
        yield code(f"--{old}"), f"the same as the feature gate `{gate}`"
    yield "`--debug`", "the same as `--log-level=debug`"
    for old, (_, reason) in WITHOUT_SUCCESSOR.items():
        yield code(f"--{old}"), f"**no effect:** {prose(reason)}"
