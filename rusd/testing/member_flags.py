"""Translates ordinary server flags into settings for the members of ``rusd cluster`` and ``rusd run``."""

import contextlib
from collections.abc import Mapping, Sequence
from fnmatch import fnmatchcase
from pathlib import Path
from typing import Any

from rusd.config import FLAGS, ExitRequest, UsageError, validate
from rusd.config.errors import Notice
from rusd.config.old_flags import WITHOUT_SUCCESSOR, check_new_member
from rusd.config.parsing import CONFIG_FILE, KINDS, VERSION, read_arguments, with_current_names
from rusd.testing.kit import local_config
from rusd.testing.settings import find_unapplied_tls
lazy from rusd.config import yaml_file

_DATA = "the members keep no data after they end"
_PEERS = "rusd connects the members"
_NEW_ONLY = "rusd always creates a new cluster, and --members sets its size"
_PLAIN = "the members serve http; add --tls, or pass an https URL to --listen-client-urls"
_PRINTS = "it does not start a server; pass it to plain `rusd`"

_REFUSED = {
    "data-dir wal-dir": _DATA,
    "listen-peer-urls initial-advertise-peer-urls": _PEERS,
    "initial-cluster initial-cluster-state discovery-srv discovery-endpoints discovery-token": _NEW_ONLY,
}
"""Maps flag patterns to the reason shown to the user.  The tables below have the same format."""

_SINGLE_MEMBER_ONLY = {
    "listen-client-urls": "each member needs its own port, so pass one URL with port 0, or use --members 1",
    "name *-urls": "each member needs its own value, so it works only with --members 1",
}
_WITHOUT_EFFECT = {
    "peer-*": f"{_PEERS}, without TLS",
    "discovery-*": _NEW_ONLY,
    "auto-tls self-signed-cert-validity": "--tls generates the certificates",
    "socket-reuse-port": "rusd reserves the members' ports",
}
_ONLY_FOR_ETCD = {"unsafe-no-fsync": "the members are in memory, and never wait for a disk"}
_ONLY_WITH_TLS = {"*-file client-cert-* cipher-suites tls-*": _PLAIN}

_ALWAYS = {"data-dir": ":memory:", "initial-cluster-state": "new"}
"""Flag values that are accepted and ignored, because they match what members always do."""


def read_settings(
    words: Sequence[str], size: int, *, tls: bool, for_etcd: bool = False
) -> tuple[dict[str, Any], list[str]]:
    """Parse flags into :class:`rusd.Config` fields for a cluster of ``size`` members.

    Return the fields and a list of warnings.  Raises :class:`ValueError` for invalid or unsupported flags.
    If ``for_etcd`` is true, the members are real etcd processes, which judge their own flags.
    """
    notices: list[Notice] = []
    given = _read_flags(words, notices, for_etcd=for_etcd)
    urls = [*value for name, value in given.items() if fnmatchcase(name, "listen-*-urls")]
    has_tls = tls or any(url.is_tls for url in urls)
    fields = {name.replace("-", "_"): value for name, value in given.items()}
    if not has_tls and (name := find_unapplied_tls(fields, tls=tls)):
        raise ValueError(f"--{name.replace('_', '-')} can't be used: {_PLAIN}")
    refused = _REFUSED | (_SINGLE_MEMBER_ONLY if size > 1 else {})
    idle = _WITHOUT_EFFECT | ({} if has_tls else _ONLY_WITH_TLS) | ({} if for_etcd else _ONLY_FOR_ETCD)
    settings = {}
    for name, value in given.items():
        if _ALWAYS.get(name) == value or (_reason(name, _REFUSED) and not value):
            continue
        suits_all_members = name == "listen-client-urls" and len(value) == 1 and value[0].has_any_port
        if not suits_all_members and (reason := _reason(name, refused)):
            raise ValueError(f"--{name} can't be used: {reason}")
        if name != "ready-file" and not FLAGS[name].no_effect and (reason := _reason(name, idle)):
            notices.append(Notice("warn", f"--{name} has no effect: {reason}"))
        else:
            settings[FLAGS[name].attribute] = value
    if given.get("feature-gates", {}).get("SetMemberLocalAddr") and not for_etcd:
        notices.append(Notice("warn", f"feature gate SetMemberLocalAddr has no effect: {_PEERS}"))
    if tls and given.get("cert-file"):
        advice = "clients must trust your own CA, not the one in ca_file and ETCDCTL_CACERT"
        notices.append(Notice("warn", f"--cert-file replaces the certificate that --tls generates: {advice}"))
    if tls and "listen-client-urls" in given and not any(url.is_tls for url in given["listen-client-urls"]):
        raise ValueError("with --tls, --listen-client-urls needs an https URL")
    if settings and not for_etcd:
        with contextlib.suppress(UsageError):  # reported when the member starts
            validate(local_config(**settings | {"name": "member"}), notices)
        settings["explicit"] = frozenset(given)
    warnings = [each for each in notices if each.level == "warn"]
    return settings, [
        ", ".join([each.msg, *(f"{k}={v}" for k, v in each.fields.items())]) for each in warnings
    ]


def _read_flags(words: Sequence[str], notices: list[Notice], *, for_etcd: bool) -> dict[str, Any]:
    """Return the values from the flags or from ``--config-file``, keyed by the flags' current names."""
    try:
        given, rest = read_arguments(words)
    except UsageError as error:
        raise ValueError(f"{error.message}; `rusd --help` lists the flags for members") from None
    except ExitRequest:
        raise ValueError(f"--help can't be used: {_PRINTS}") from None
    if rest:
        raise ValueError(f'"{rest[0]}" is not a flag; for five members, use --members 5')
    if given.pop(VERSION, False):
        raise ValueError(f"--version can't be used: {_PRINTS}")
    try:
        if path := given.pop(CONFIG_FILE, ""):
            notices += [
                Notice("warn", f"--{name} has no effect: --config-file overrides it")
                for name, value in given.items()
                if (name, value) != ("log-level", "error")  # the test helpers always pass this flag
            ]
            given = yaml_file.read_settings(path, lambda name: Path(name).read_bytes(), KINDS, notices)
        check_new_member(given)
        if for_etcd:
            dropped = [name for name in given if name in WITHOUT_SUCCESSOR]
            notices += [Notice("warn", f"--{name} is not passed on: etcd 3.7 lacks it") for name in dropped]
        return with_current_names(given, [] if for_etcd else notices)
    except UsageError as error:
        raise ValueError(error.message) from None


def _reason(name: str, table: Mapping[str, str]) -> str:
    """Return the first reason in ``table`` whose pattern matches the flag ``name``, or ""."""
    found = (why for patterns, why in table.items() for each in patterns.split() if fnmatchcase(name, each))
    return next(found, "")
