"""The configuration file, in YAML (which includes JSON), with flag names as keys.

Each value must have the type that etcd expects: ``name: 010`` is rejected as a number, while ``name: "010"``
is valid.  Durations are given in nanoseconds.  A few groups of flags have their own sections.
"""

import contextlib
from collections.abc import Callable, Iterator, Mapping
from typing import Any

from rusd.base.durations import parse_duration
from rusd.config.config import FLAGS
from rusd.config.errors import Notice, UsageError, ignored, refusal
from rusd.config.flags import BOOL, INT, STRING, Kind
from rusd.config.invisible import describe_invisible
from rusd.config.yaml_document import load

LOADED = (
    "loaded server configuration, other configuration command line flags "
    "and environment variables will be ignored if provided"
)

INVISIBLE = "the configuration file has an invisible character, which YAML does not treat as a space"
MISPLACED = "etcd ignores this key at the top level of the configuration file, but rusd honours it"

_RESPELLED = {"experimental-snapshot-catch-up-entries": "experimental-snapshot-catchup-entries"}

_WITHOUT_EFFECT: dict[str, Kind[Any]] = {
    "skip-client-san-verification": BOOL,
    "max-request-bytes": INT,
    "max-recv-bytes": INT,
}
"""Section keys that are accepted but have no effect."""

# Section → its key → the flag with the same meaning, or "" if it has no effect.
_TLS_KEYS = (
    "cert-file",
    "key-file",
    "client-cert-file",
    "client-key-file",
    "client-cert-auth",
    "trusted-ca-file",
    "auto-tls",
)
_DISCOVERY_KEYS = ("endpoints", "dial-timeout", "request-timeout", "keepalive-time", "keepalive-timeout")
_DISCOVERY_TLS_KEYS = (
    "cert",
    "key",
    "cacert",
    "server-name",
    "insecure-transport",
    "insecure-skip-tls-verify",
)
_SECTIONS: dict[str, dict[str, str]] = {
    "client-transport-security": {
        **{key: key for key in _TLS_KEYS},
        "allowed-hostname": "client-cert-allowed-hostname",
        "allowed-cn": "client-cert-allowed-cn",
        "skip-client-san-verification": "",  # client addresses are never checked
    },
    "peer-transport-security": {
        **{key: f"peer-{key}" for key in _TLS_KEYS},
        "allowed-cn": "peer-cert-allowed-cn",
        "allowed-hostname": "peer-cert-allowed-hostname",
        "skip-client-san-verification": "peer-skip-client-san-verification",
    },
    "socket-options": {"reuse-port": "socket-reuse-port", "reuse-address": "socket-reuse-address"},
    "discovery-config": {"token": "discovery-token"},
    "discovery-config.client": {
        **{key: f"discovery-{key}" for key in _DISCOVERY_KEYS},
        "max-request-bytes": "",
        "max-recv-bytes": "",
    },
    "discovery-config.client.secure": {key: f"discovery-{key}" for key in _DISCOVERY_TLS_KEYS},
    "discovery-config.client.auth": {
        "username": "discovery-user",
        "password": "discovery-password",
        "token": "discovery-auth-token",
    },
}

# Flags that have no top-level key in the file.
_ONLY_FLAGS = {
    *("config-file", "version", "raft-read-timeout", "raft-write-timeout", "discovery-fallback"),
    *(
        name
        for section, keys in _SECTIONS.items()
        if section.startswith("discovery")
        for name in keys.values()
    ),
}

_SECTION_PATHS = {
    name: f"{section}.{key}" for section, keys in _SECTIONS.items() for key, name in keys.items() if name
}
"""Maps flags to their dotted ``section.key`` paths in the file."""

_IGNORED_BY_ETCD = {*_SECTION_PATHS, "client-crl-file", "peer-crl-file"}
"""Top-level keys that etcd ignores.  rusd honours them, because ignoring one could leave a port open."""

_UNCHECKED = {*_IGNORED_BY_ETCD, "v2-deprecation"}
"""Keys whose values etcd doesn't validate.  rusd uses a valid value, and ignores an invalid one."""


def key_in_file(name: str) -> str:
    """Return a flag's key in the configuration file, or "" if etcd has that flag but no key for it.

    Dots separate the sections, as in ``socket-options.reuse-port``.
    """
    return _SECTION_PATHS.get(name, "" if name in _ONLY_FLAGS | _IGNORED_BY_ETCD else name)


def read_settings(
    path: str, read_file: Callable[[str], str | bytes], kinds: Mapping[str, Kind[Any]], notices: list[Notice]
) -> dict[str, Any]:
    """Return the settings in the file ``path``, by flag name.  ``kinds`` maps each known flag to its type.

    ``read_file`` may raise :class:`OSError`.  Raises :class:`UsageError` with exit code 1.
    """
    try:
        content = read_file(path)
        advice = describe_invisible(content, path)
    except OSError as error:
        raise refusal(f"open {path}: {(error.strerror or str(error)).lower()}") from None
    except UnicodeDecodeError:
        raise refusal(f"error converting YAML to JSON: yaml: {path} is not UTF-8 text") from None
    if advice:
        notices.append(Notice("warn", INVISIBLE, {"advice": advice}))
    values: dict[str, Any] = {}
    keys: dict[str, str] = {}  # flag name -> the key that supplied its value
    entries = _entries(_load(path, content), kinds, notices)
    for key, name, value in sorted(entries, key=lambda entry: entry[0] != entry[1]):  # the sections win
        would_erase = key != name and name in values
        if value == "" and (kinds[name] is not STRING or would_erase):  # treated as unset, like `cors: ""`
            continue
        try:
            values[name], keys[name] = _read(key, kinds[name], value), key
        except UsageError as error:
            if name in FLAGS and key not in _UNCHECKED:
                raise
            notices.append(ignored(key, error.message))
    notices += [
        _misplaced(key)
        for key in keys.values()
        if key in _IGNORED_BY_ETCD and values[key] != FLAGS[key].default
    ]
    if values.get("self-signed-cert-validity") == 0:  # 0 means the default, but only in a file
        del values["self-signed-cert-validity"]
    notices.append(Notice("info", LOADED, {"path": path}))
    return values


def with_likely_cause(error: UsageError, notices: list[Notice]) -> UsageError:
    """Return ``error``, extended with any warning about invisible characters in ``notices``."""
    advice = next((notice.fields["advice"] for notice in notices if notice.msg == INVISIBLE), None)
    if advice is None:
        return error
    message = f"{error.message}; {advice}"
    if not error.notices:
        return UsageError(error.exit_code, message, stderr=f"{error.stderr}{advice}\n")
    return refusal(message, level=error.notices[-1].level, log=error.notices[-1].msg)


def _load(path: str, content: str | bytes) -> dict[Any, Any]:
    try:
        document = load(content, path)
    except ValueError as error:
        raise refusal(f"error converting YAML to JSON: yaml: {error}") from None
    if document is None:
        return {}
    if not isinstance(document, dict):
        raise refusal(
            f"the configuration file must contain settings like `name: a`, not {_type_name(document)}"
        )
    return document


def _entries(
    document: dict[Any, Any], kinds: Mapping[str, Kind[Any]], notices: list[Notice]
) -> Iterator[tuple[str, str, object]]:
    """Yield the key, the flag name and the value of each setting in the file."""
    for key, value in _in_lower_case(document):
        name = _RESPELLED.get(key, key)
        if value is None:
            continue
        if name in _SECTIONS:
            yield from _section_entries(name, value, notices)
        elif name in kinds and name not in _ONLY_FLAGS:
            yield name, name, value
        else:
            notices.append(_unknown(name))


def _section_entries(
    section: str, content: object, notices: list[Notice]
) -> Iterator[tuple[str, str, object]]:
    if not isinstance(content, dict):
        raise refusal(f"invalid {section}")
    for key, value in _in_lower_case(content):
        path, name = f"{section}.{key}", _SECTIONS[section].get(key)
        if name is None and path not in _SECTIONS:
            notices.append(_unknown(path))
        elif value is None:
            continue
        elif name is None:
            yield from _section_entries(path, value, notices)
        elif name:
            yield path, name, value
        else:
            _read(path, _WITHOUT_EFFECT[key], value)


def _unknown(path: str) -> Notice:
    """Return the warning for an unknown key.  If it is a flag's name, suggest the correct key."""
    use = {"use": _SECTION_PATHS[path]} if path in _SECTION_PATHS else {}
    return Notice("warn", "unknown key in configuration file", {"key": path, **use})


def _misplaced(key: str) -> Notice:
    """Return the warning for a key in :data:`_IGNORED_BY_ETCD`, with an alternative that works in etcd."""
    use = _SECTION_PATHS.get(key, f"--{key} without a configuration file")
    return Notice("warn", MISPLACED, {"key": key, "use": use})


def _in_lower_case(mapping: dict[Any, Any]) -> list[tuple[str, object]]:
    """Return the entries in the order etcd applies them, with keys lowercased because etcd ignores case."""
    return [(str(key).lower(), mapping[key]) for key in sorted(mapping, key=str)]


def _read(key: str, kind: Kind[Any], value: object) -> object:
    if isinstance(value, list) and kind.go_type == "[]string":
        return _read_list(key, value)
    try:
        return kind.read(_flag_text(key, kind, value))
    except ValueError as error:
        raise refusal(f"unexpected error setting up {key}: {error}") from None


def _read_list(key: str, items: list[object]) -> tuple[str, ...]:
    """Return the items of a list.  As in etcd, ``null`` keeps the default's item, or else is ""."""
    defaults = dict(enumerate(FLAGS[key].default if key in FLAGS else ()))
    return tuple(
        defaults.get(index, "") if item is None else _flag_text(f"item {index + 1} of {key}", STRING, item)
        for index, item in enumerate(items)
    )


def _flag_text(key: str, kind: Kind[Any], value: object) -> str:
    """Convert a YAML value to its command-line form.  Raises :class:`UsageError` if it has the wrong type."""
    if isinstance(value, float) and value.is_integer():
        value = int(value)
    match value, kind.go_type:
        case (str(), "string"):
            return value
        case (bool(), "bool"):
            return "true" if value else "false"
        case (bool(), _):
            pass
        case (int(), "time.Duration"):
            return f"{value}ns"
        case (int(), "int" | "int64" | "uint" | "uint32" | "uint64"):
            return str(value)
    raise _wrong_type(key, kind, value)


def _wrong_type(key: str, kind: Kind[Any], value: object) -> UsageError:
    wanted = {
        "string": "a string",
        "bool": "true or false",
        "[]string": "a list of strings, like [a, b]",
        "time.Duration": "a whole number of nanoseconds",
    }.get(kind.go_type, "a whole number")
    message = f"{key} in the configuration file must be {wanted}, not {_type_name(value)}"
    if kind.go_type == "string" and not isinstance(value, list | dict):
        message += "; put it in quotes"
    elif kind.go_type == "time.Duration" and isinstance(value, str):
        with contextlib.suppress(ValueError):
            message += f"; {value} is {parse_duration(value)}"
    elif key in FLAGS and isinstance(value, str) and (advice := FLAGS[key].advice_on_unit(value)):
        message += f"; {advice}"
    return refusal(message)


def _type_name(value: object) -> str:
    match value:
        case bool():
            return "a boolean"
        case int():
            return "a number"
        case float():
            return "a number with a fraction"
        case list():
            return "a list"
        case dict():
            return "a mapping"
    return "a string"
