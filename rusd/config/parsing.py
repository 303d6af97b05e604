"""Builds a :class:`~rusd.config.Config` from a process's arguments and environment.

The entry point is :func:`parse`.  Settings come either from the command line and ``ETCD_*`` variables, or
from a YAML file alone.  Like all of :mod:`rusd.config`, this does no I/O and doesn't exit.
"""

from collections.abc import Callable, Container, Mapping, Sequence
from typing import Any

import attrs

from rusd.base.values import frozen
from rusd.config.config import FLAGS, Config
from rusd.config.errors import (
    EXIT_BAD_CONFIGURATION,
    EXIT_BAD_FLAG,
    ExitRequest,
    Notice,
    UsageError,
    ignored,
    refusal,
)
from rusd.config.flags import BOOL, STRING, Kind
from rusd.config.gates import GATES, enabled_gates
from rusd.config.old_flags import GATE_FLAGS, OLD_KINDS, RENAMED, check_new_member, replace_old_flags
from rusd.config.urls import Url
from rusd.config.validation import validate
from rusd.version import version_text
lazy from rusd.config.usage import USAGE, full_help, guess_flag, guess_value, unknown_command
lazy from rusd.config.yaml_file import read_settings, with_likely_cause

SUB_COMMANDS = ("gateway", "grpc-proxy")

CONFIG_FILE = "config-file"
VERSION = "version"

IGNORED = frozenset(
    {
        "cluster-active-size",
        "cluster-remove-delay",
        "cluster-sync-interval",
        "config",
        "force",
        "max-result-buffer",
        "max-retry-attempts",
        "peer-election-timeout",
        "peer-heartbeat-interval",
        "retry-interval",
        "snapshot",
        "test.coverprofile",
        "test.outputdir",
        "v",
        "vv",
    }
)
"""Flags that etcd accepts and ignores.  They take any value, or none."""

SECRETS = frozenset({"control-token", "discovery-auth-token", "discovery-password", "discovery-user"})
"""Flags whose values must not be shown."""

HIDDEN = "***"

_NEVER_EMPTY = ("listen-client-urls", "advertise-client-urls", "initial-advertise-peer-urls")
"""URL list flags that fall back to their default when empty, as in etcd."""

KINDS: Mapping[str, Kind[Any]] = frozendict(
    {name: flag.kind for name, flag in FLAGS.items()}
    | dict(OLD_KINDS)
    | dict.fromkeys(IGNORED, Kind("bool", str, str))
    | {CONFIG_FILE: STRING, VERSION: BOOL}
)
"""Maps every accepted command-line flag to its value type."""


@frozen
class Parsed:
    """The result of :func:`parse`.

    Attributes:
        config: The validated configuration.
        notices: Log messages produced while reading the configuration.
    """

    config: Config
    notices: tuple[Notice, ...]

    @property
    def warnings(self) -> tuple[str, ...]:
        """The text of each warning in ``notices``."""
        return tuple(notice.msg for notice in self.notices if notice.level == "warn")


def parse(
    argv: Sequence[str],
    environ: Mapping[str, str],
    read_file: Callable[[str], str | bytes],
    *,
    exists: Callable[[str], bool] = lambda _path: False,
) -> Parsed:
    """Parse and validate a configuration like the ``rusd`` command, but print nothing and never exit.

    Settings come from the command line together with ``ETCD_*`` variables, or from a YAML file alone.

    Args:
        argv: The command line, without the program name.
        environ: The environment variables, such as ``os.environ``.
        read_file: A function that returns a file's contents, or raises :class:`OSError`.  It is called only
            for the configuration file.
        exists: A function that returns whether a path exists, such as ``os.path.exists``.  It is used to
            check whether the member already has data, which matters only for ``--proxy``, ``--discovery`` and
            ``RUSD_DEFAULT_DATA_DIR``.

    Returns:
        A :class:`Parsed`, with the configuration and the lines to log.

    Raises:
        UsageError: The process must not start.
        ExitRequest: The command line contains ``--version`` or ``--help``.

    Example:
        from pathlib import Path

        from rusd.config import parse

        parsed = parse(["--name=a"], {"ETCD_MAX_TXN_OPS": "10"}, lambda path: Path(path).read_text())
        assert (parsed.config.name, parsed.config.max_txn_ops) == ("a", 10)
    """
    if argv and argv[0] in SUB_COMMANDS:
        raise refusal(f'sub command "{argv[0]}" is not supported')
    given, rest = read_arguments(argv)
    if rest:
        message = f'"{rest[0]}" is not a valid flag'
        if len(rest) == len(argv) and rest[0][:1].isalpha():  # the user probably meant a subcommand
            raise UsageError(EXIT_BAD_CONFIGURATION, message, stderr=unknown_command(rest[0]))
        raise refusal(message)
    if given.pop(VERSION, False):
        raise ExitRequest(version_text() + "\n")
    notices: list[Notice] = []
    path = given.pop(CONFIG_FILE, "") or environ.get(variable_of(CONFIG_FILE), "")
    if not path:
        values = given | read_variables(environ, given, notices)
        values |= _read_default_variables(environ, values, exists)
        return _checked(values, given, notices, exists, from_file=False)
    try:
        return _checked(read_settings(path, read_file, KINDS, notices), (), notices, exists, from_file=True)
    except UsageError as error:
        raise with_likely_cause(error, notices) from None


def _checked(
    values: dict[str, Any],
    on_command_line: Container[str],
    notices: list[Notice],
    exists: Callable[[str], bool],
    *,
    from_file: bool,
) -> Parsed:
    """Build a configuration from ``values`` and validate it.  Raises :class:`UsageError`."""
    _drop_unusable_old_names(values, on_command_line, notices, from_file=from_file)
    config = _merge(values, notices, from_file=from_file)
    if not exists(f"{config.directory}/member"):
        check_new_member(values)
    if config.frozen_time and not config.control:
        raise refusal(
            "--frozen-time needs --control, because leases then expire only when a test calls /advance"
        )
    return Parsed(validate(config, notices), tuple(notices))


# -- the command line ---------------------------------------------------------


def read_arguments(words: Sequence[str]) -> tuple[dict[str, Any], Sequence[str]]:
    """Parse the flags in ``words``.  Return their values, keyed by name, and the remaining arguments.

    The rules match Go's ``flag`` package.  ``-f`` and ``--f`` are the same.  A value is given as ``--f=v`` or
    as the next word; a boolean takes only ``--f=v``.  Parsing stops at ``--`` or at the first word that isn't
    a flag.

    Raises :class:`UsageError` with exit code 2 for an unknown flag or a malformed value, and
    :class:`ExitRequest` for ``--help``.
    """
    values: dict[str, Any] = {}
    position = 0
    while position < len(words):
        word = words[position]
        if len(word) < 2 or not word.startswith("-"):
            break
        position += 1
        if word == "--":
            break
        name, separator, text = word.removeprefix("-").removeprefix("-").partition("=")
        if not name or name.startswith("-"):
            raise _bad_flag(f"bad flag syntax: {word}")
        if name not in KINDS:
            if name in ("help", "h"):
                raise ExitRequest(full_help())
            raise _bad_flag(f"flag provided but not defined: -{name}", guess_flag(name))
        if not separator and KINDS[name].is_boolean:
            text = "true"
        elif not separator:
            if position == len(words):
                raise _bad_flag(f"flag needs an argument: -{name}")
            text = words[position]
            position += 1
        values[name] = _read_value(name, text)
    return values, words[position:]


def without_secrets(words: Sequence[str]) -> list[str]:
    """Return the command line ``words`` with secret values replaced by ``***``, so that it is safe to show.

    The secrets are the values of ``--control-token``, ``--discovery-auth-token``, ``--discovery-password``
    and ``--discovery-user``.  A password inside a URL is not hidden.
    """
    flags = {dashes + name for name in SECRETS for dashes in ("-", "--")}
    shown = []
    for previous, word in zip(["", *words], words, strict=False):
        flag, separator, _ = word.partition("=")
        if previous in flags:
            shown.append(HIDDEN)
        elif separator and flag in flags:
            shown.append(f"{flag}={HIDDEN}")
        else:
            shown.append(word)
    return shown


def _read_value(name: str, text: str) -> object:
    try:
        return KINDS[name].read(text)
    except ValueError as error:
        if KINDS[name].is_boolean:
            raise _bad_flag(f'invalid boolean value "{text}" for -{name}: {error}') from None
        raise _bad_flag(
            f'invalid value "{text}" for flag -{name}: {error}', guess_value(name, text)
        ) from None


def _bad_flag(message: str, last_lines: str = "") -> UsageError:
    return UsageError(EXIT_BAD_FLAG, message, stderr=f"{message}\n{USAGE}{last_lines}")


# -- the environment ----------------------------------------------------------

PREFIX = "ETCD_"
DEFAULT_PREFIX = "RUSD_DEFAULT_"
VERSION_VARIABLE = "ETCD_VERSION"  # names a version in build scripts; it must not mean --version

CONFLICT = (
    "conflicting environment variable is shadowed by corresponding command-line flag "
    "(either unset environment variable or disable flag))"
)


def variable_of(name: str) -> str:
    """Return a flag's environment variable name, such as ``ETCD_DATA_DIR`` for ``data-dir``."""
    return PREFIX + name.upper().replace("-", "_")


def read_variables(
    environ: Mapping[str, str], given: Container[str], notices: list[Notice]
) -> dict[str, Any]:
    """Parse the ``ETCD_*`` variables, and return their values by flag name.  An empty one counts as unset.

    Raises :class:`UsageError` with exit code 1 if a value is malformed, or if the same flag was also
    ``given`` on the command line.
    """
    values: dict[str, Any] = {}
    variables = {variable_of(name): name for name in sorted(KINDS)}
    for variable, name in variables.items():
        text = environ.get(variable, "")
        if not text or variable == VERSION_VARIABLE:
            continue
        if name in given:
            notice = Notice("fatal", CONFLICT, {"environment_variable": variable})
            raise UsageError(EXIT_BAD_CONFIGURATION, f"{CONFLICT}: {variable}", notices=[notice])
        try:
            values[name] = KINDS[name].read(text)
        except ValueError as error:
            message = _invalid_variable(variable, name, text, error)
            if name in FLAGS:
                raise refusal(message) from None
            notices.append(ignored(variable, message))
            continue
        fields = {"variable_name": variable, "variable_value": HIDDEN if name in SECRETS else text}
        notices.append(Notice("info", "recognized and used environment variable", fields))
    if environ.get(VERSION_VARIABLE):
        fields = {"key": VERSION_VARIABLE, "value": environ[VERSION_VARIABLE]}
        notices.append(Notice("warn", "cannot set special environment variable", fields))
    for variable, text in environ.items():
        if variable.startswith(PREFIX) and variable not in variables:
            fields = {"environment_variable": f"{variable}={text}"}
            notices.append(Notice("warn", "unrecognized environment variable", fields))
    return values


def _invalid_variable(variable: str, name: str, text: str, error: ValueError) -> str:
    """Return etcd's error for a malformed value of the flag ``name``, plus a hint if one applies."""
    message = f'invalid value "{text}" for {variable}: {error}'
    advice = FLAGS[name].advice_on_unit(text) if name in FLAGS else ""
    return f"{message}; {advice}" if advice else message


def _read_default_variables(
    environ: Mapping[str, str], given: Mapping[str, Any], exists: Callable[[str], bool]
) -> dict[str, Any]:
    """Return the values of variables like ``RUSD_DEFAULT_DATA_DIR``, for the flags that are not ``given``.

    The container image sets its defaults this way, because an ``ETCD_*`` variable would conflict with its
    flag.
    """
    values: dict[str, Any] = {}
    for name, flag in FLAGS.items():
        variable = DEFAULT_PREFIX + variable_of(name).removeprefix(PREFIX)
        if name not in given and (text := environ.get(variable)):
            try:
                values[name] = flag.kind.read(text)
            except ValueError as error:
                raise refusal(_invalid_variable(variable, name, text, error)) from None
    if _advertised(given.get("listen-client-urls", ())):  # a default can't know which port will be chosen
        values.pop("advertise-client-urls", None)
    # A volume from etcd's image keeps its data in etcd's default directory.  Don't mistake it for empty.
    usual = Config(name=(values | dict(given)).get("name", "default")).directory
    if "data-dir" in values and exists(f"{usual}/member") and not exists(f"{values['data-dir']}/member"):
        values["data-dir"] = usual
    return values


# -- from given values to a configuration -------------------------------------


def _drop_unusable_old_names(
    values: dict[str, Any], on_command_line: Container[str], notices: list[Notice], *, from_file: bool
) -> None:
    """Remove old flag names from ``values`` if they would prevent startup.

    Flags on the command line are kept.  etcd 3.7 ignores the old names in files and variables, so a template
    for several versions may have a setting under both names, or an old default that is no longer valid.
    """
    names = [old for old in (*RENAMED, *GATE_FLAGS) if old in values and old not in on_command_line]
    for old, value in [(old, values.pop(old)) for old in names]:
        try:
            validate(_merge(values | {old: value}, [], from_file=from_file), [])
        except UsageError as error:
            notices.append(ignored(old, error.message))
        else:
            values[old] = value


def with_current_names(given: Mapping[str, Any], notices: list[Notice]) -> dict[str, Any]:
    """Return ``given`` with old flag names translated to current ones, and warn about flags with no effect.

    Raises :class:`UsageError` with exit code 1 if a flag is given under both its old and its current name.
    """
    values = dict(given)
    for name in sorted(IGNORED & values.keys()):
        del values[name]
        notices.append(Notice("warn", f'flag "-{name}" is no longer supported - ignoring.'))
    for name in _NEVER_EMPTY:
        if values.get(name) == ():
            values[name] = FLAGS[name].default
    replace_old_flags(values, notices)
    _warn_about_flags(values, notices)
    return values


def _merge(given: Mapping[str, Any], notices: list[Notice], *, from_file: bool) -> Config:
    """Build an unvalidated configuration from the ``given`` values.  Raises :class:`UsageError`."""
    values = with_current_names(given, notices)
    fields = {FLAGS[name].attribute: value for name, value in values.items()}
    if not from_file and "listen-client-urls" in values and "advertise-client-urls" not in values:
        fields["advertise_client_urls"] = _advertised(values["listen-client-urls"])
    if not from_file and values.get("discovery-srv-name"):
        # Without a domain, don't fall back to bootstrapping a single-member cluster.
        fields.setdefault("initial_cluster", "")
    config = Config(**fields, explicit=frozenset(values))
    if config.data_dir:
        return config
    notices.append(Notice("warn", "'data-dir' was empty; using default", {"data_dir": config.directory}))
    return attrs.evolve(config, data_dir=config.directory)


def _warn_about_flags(values: Mapping[str, Any], notices: list[Notice]) -> None:
    for name in values:
        flag = FLAGS[name]
        if flag.deprecated:
            notices.append(Notice("warn", flag.deprecated))
        if flag.no_effect:
            notices.append(Notice("warn", f"--{name} has no effect: {flag.no_effect}"))
    gates = values.get("feature-gates", {})
    changed = enabled_gates(gates) ^ enabled_gates({})  # including through AllAlpha or AllBeta
    for name, gate in GATES.items():
        if gate.no_effect and (name in gates or name in changed):
            notices.append(Notice("warn", f"feature gate {name} has no effect: {gate.no_effect}"))
    if values.get("metrics") == "extensive":
        notices.append(Notice("warn", "--metrics=extensive has no histograms for streams, such as watches"))
    if values.get("enable-pprof"):
        notices.append(Notice("warn", "--enable-pprof serves no profiles, only /debug/tasks"))


def _advertised(listen: tuple[Url, ...]) -> tuple[Url, ...]:
    """Return the URLs to advertise when only ``--listen-client-urls`` was given on the command line.

    etcd then has no advertised URLs, and refuses to start.  But with port 0 the user can't know what to
    advertise, so the listen URLs are advertised, with their actual ports filled in later
    (:func:`rusd.config.with_ports`).
    """
    return listen if any(url.has_any_port for url in listen) else ()
