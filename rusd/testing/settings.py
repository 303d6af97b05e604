"""Parses the settings that a test passes, and rejects the values that the command line would reject.

:class:`rusd.Config` doesn't validate its values, so it would treat the string "false" as true.
"""

import ast
from collections.abc import Mapping
from typing import Any

import attrs

from rusd.base.guessing import did_you_mean
from rusd.config import FLAGS, Config
from rusd.config.flags import BOOL, DURATION, FEATURE_GATES, INT, STRING, UINT, UINT32, URLS, Kind
from rusd.config.gates import GATES, STAGES

_FLAGS = {flag.attribute: flag for flag in FLAGS.values()}

_ARGUMENTS: Mapping[str, Kind[Any]] = {"tls": BOOL, "auth": BOOL, "size": INT, "members": INT}
"""The ``etcd`` marker's settings that are not fields of :class:`rusd.Config`."""

_FOR_TLS = (
    *("cert_file", "key_file", "auto_tls", "cipher_suites", "tls_min_version", "tls_max_version"),
    *("client_cert_auth", "trusted_ca_file", "client_crl_file"),
    *("client_cert_allowed_hostname", "client_cert_allowed_cn"),
)
"""The settings that say what a client's TLS connection must be like."""

__tracebackhide__ = True  # hide these frames, so that pytest points at the test


def read_setting(name: str, value: Any) -> Any:
    """Convert ``value`` for the :class:`rusd.Config` field ``name``.  Strings are parsed like the flag.

    Raises :class:`ValueError` for a value that the flag rejects.
    """
    flag = _FLAGS.get(name)
    if flag is None or value is flag.default:
        return value
    if flag.kind is STRING:  # Paths and enums stay as they are.
        if isinstance(value, int | float):
            raise ValueError(f"{name}={value!r} is invalid: use a string, such as '{value}'")
        return value
    if flag.kind is URLS and not isinstance(value, str):  # Config checks these
        return value
    if flag.kind is FEATURE_GATES and isinstance(value, Mapping):
        return dict(read_setting(name, ",".join(f"{gate}={state}" for gate, state in value.items())))
    if problem := _why_refused(flag.kind, value):
        raise ValueError(f"{name}={value!r} is invalid: {problem}")
    return flag.kind.read(value) if isinstance(value, str) else value


def find_unapplied_tls(settings: Mapping[str, Any], *, tls: bool | str) -> str:
    """Return the name of a TLS setting that a plain client could ignore, or "".

    The default client URL has no TLS.  A test that names its own URLs gets them, as from etcd.
    """
    if as_bool(tls) or settings.get("listen_client_urls"):
        return ""
    others = (settings.get(name) for name in ("listen_client_http_urls", "listen_metrics_urls"))
    if any("https" in str(urls) or "unixs" in str(urls) for urls in others):
        return ""
    values = {name: read_setting(name, settings[name]) for name in _FOR_TLS if name in settings}
    return next((name for name, value in values.items() if value and value != _FLAGS[name].default), "")


def check_tls(settings: Mapping[str, Any], *, tls: bool | str) -> None:
    """Raise :class:`ValueError` for a TLS setting that would have no effect."""
    if name := find_unapplied_tls(settings, tls=tls):
        raise ValueError(f"{name} needs TLS: add tls=True, or pass an https URL as listen_client_urls")


def read_option(option: str) -> tuple[str, Any]:
    """Parse a ``NAME=VALUE`` line of ``etcd_options`` into a setting for the ``etcd`` marker.

    The name can use dashes or underscores.  The value can use the flag's syntax or be a Python literal.

    Raises :class:`ValueError` for an unknown name or an invalid value.
    """
    written, equals, text = (part.strip() for part in option.partition("="))
    written = written.removeprefix("--")
    name = written.replace("-", "_")
    if name not in _ARGUMENTS and name not in attrs.fields_dict(Config):
        guess = did_you_mean(written, [*(f"--{each}" for each in FLAGS), *_ARGUMENTS])
        raise ValueError(f"etcd has no flag --{written}{guess}")
    kind = _FLAGS[name].kind if name in _FLAGS else _ARGUMENTS.get(name, STRING)
    if not equals and kind is BOOL:
        return name, True
    problem = _why_refused(kind, text)
    literal = _literal(text)
    # Prefer the flag's syntax, so that name=1 stays a string.  Quotes and brackets are never part of a value.
    is_list = isinstance(literal, list) and (kind is not STRING or name not in _FLAGS)
    if isinstance(literal, str) or is_list or (problem and isinstance(literal, int | float | dict)):
        return name, literal
    if problem:
        raise ValueError(f"{text!r} is not a valid value for etcd's --{written} flag: {problem}")
    return name, text


def as_bool(value: Any) -> Any:
    """Convert a string that a boolean flag accepts to a bool.  Return any other value unchanged."""
    try:
        return BOOL.read(value) if isinstance(value, str) else value
    except ValueError:
        return value


def read_size(size: int | str) -> int:
    """Return a cluster size as an integer.  Raises :class:`TypeError` for a non-numeric string."""
    try:
        return INT.read(size) if isinstance(size, str) else size
    except ValueError:
        raise TypeError(f"size must be a whole number, such as 3, not {size!r}") from None


def _literal(text: str) -> Any:
    """Return the value of a Python literal, or None for other text."""
    try:
        return ast.literal_eval(text)
    except ValueError, SyntaxError, TypeError:
        return None


def _why_refused(kind: Kind[Any], value: object) -> str:
    """Return why a flag of this kind would refuse ``value``, or "" if it accepts it."""
    text = str(value)
    try:
        if not isinstance(value, str) and kind is not BOOL:  # BOOL.show() takes anything
            text = kind.show(value)
        kind.read(text)
    except (ValueError, TypeError, ArithmeticError, AttributeError) as error:  # show() can fail in any way
        return _advice(kind, text, error)
    return ""


def _advice(kind: Kind[Any], text: str, error: Exception) -> str:
    """Return advice on how to fix ``text``.  etcd's own message is often just "parse error"."""
    if kind is BOOL:
        return "use true or false"
    if kind is DURATION:
        return "use a number of seconds, or a string with a unit, such as '1.5s' or '100ms'"
    if kind is UINT32:
        return "use a whole number from 0 to 2**32 - 1"
    if kind.go_type.startswith(UINT.go_type):
        return "use a whole number from 0 to 2**64 - 1"
    if kind.go_type.startswith(INT.go_type):
        return "use a whole number from -2**63 to 2**63 - 1"
    if kind is FEATURE_GATES:
        known = [*GATES, *STAGES]
        names = [part.partition("=")[0].strip() for part in text.split(",")]
        if unknown := next((name for name in names if name and name not in known), ""):
            guess = did_you_mean(unknown, known) or f"; use one of: {', '.join(known)}"
            return f"there is no feature gate {unknown}{guess}"
        return "set each gate to true or false, as in 'LeaseCheckpoint=true'"
    if kind is URLS:
        return f"{error}; use URLs such as 'http://127.0.0.1:2379'"
    return str(error)
