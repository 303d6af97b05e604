"""Flags from etcd 3.4 to 3.6 that 3.7 no longer has.  rusd accepts them, because scripts still use them.

An old flag is translated to its replacement if it has one, and always causes a warning.
"""

from collections.abc import Mapping
from typing import Any

from rusd.config.config import FLAGS
from rusd.config.errors import Notice, refusal
from rusd.config.flags import BOOL, STRING, UINT, Kind, one_of

RENAMED: Mapping[str, str] = frozendict(
    {f"experimental-{name}": name for name, flag in FLAGS.items() if flag.was_experimental}
    | {"log-output": "log-outputs"}
)
"""Maps each renamed flag's old name to its current one."""

GATE_FLAGS: Mapping[str, str] = frozendict(
    {
        "experimental-compact-hash-check-enabled": "CompactHashCheck",
        "experimental-enable-lease-checkpoint": "LeaseCheckpoint",
        "experimental-enable-lease-checkpoint-persist": "LeaseCheckpointPersist",
        "experimental-initial-corrupt-check": "InitialCorruptCheck",
        "experimental-stop-grpc-service-on-defrag": "StopGRPCServiceOnDefrag",
        "experimental-txn-mode-write-with-shared-buffer": "TxnModeWriteWithSharedBuffer",
    }
)
"""Maps each old flag to the feature gate that replaced it."""

_NO_V2_API = "rusd has no v2 API, so only v3 clients work"
_NO_V2_PROXY = "rusd has no v2 proxy"
_NO_V2_DISCOVERY = "rusd has no v2 discovery"

WITHOUT_SUCCESSOR: Mapping[str, tuple[Kind[Any], str]] = frozendict(
    {
        "enable-v2": (BOOL, _NO_V2_API),
        "experimental-enable-v2v3": (STRING, _NO_V2_API),
        "proxy": (one_of("off", "readonly", "on"), _NO_V2_PROXY),
        "proxy-failure-wait": (UINT, _NO_V2_PROXY),
        "proxy-refresh-interval": (UINT, _NO_V2_PROXY),
        "proxy-dial-timeout": (UINT, _NO_V2_PROXY),
        "proxy-write-timeout": (UINT, _NO_V2_PROXY),
        "proxy-read-timeout": (UINT, _NO_V2_PROXY),
        "discovery": (STRING, _NO_V2_DISCOVERY),
        "discovery-proxy": (STRING, _NO_V2_DISCOVERY),
        "log-package-levels": (STRING, "--log-level applies to all packages"),
        "next-cluster-version-compatible": (BOOL, "rusd can't be in a cluster with etcd"),
    }
)
"""Maps each old flag that has no replacement to its value type and the reason why it has no effect."""

OLD_KINDS: Mapping[str, Kind[Any]] = frozendict(
    {old: FLAGS[name].kind for old, name in RENAMED.items()}
    | dict.fromkeys((*GATE_FLAGS, "debug"), BOOL)
    | {old: kind for old, (kind, _) in WITHOUT_SUCCESSOR.items()}
)
"""Maps every old flag to its value type."""


def replace_old_flags(values: dict[str, Any], notices: list[Notice]) -> None:
    """Translate the old flags in ``values`` to their replacements, and remove the ones that have none.

    Raises :class:`UsageError` with exit code 1 if a flag is given under both its old and its current name.
    """
    for old, name in RENAMED.items():
        if old not in values:
            continue
        if name in values:
            raise refusal(f"both --{old} and --{name} flags are set. Use only --{name}")
        values[name] = values.pop(old)
        notices.append(_replaced(old, f"--{name}"))
    _convert_flags_to_gates(values, notices)
    if "debug" in values:
        if values.pop("debug"):
            values["log-level"] = "debug"  # as in etcd 3.4, it overrides --log-level
        notices.append(_replaced("debug", "--log-level"))
    for old, (_, reason) in WITHOUT_SUCCESSOR.items():
        if old in values:
            del values[old]
            notices.append(
                Notice("warn", f"--{old} no longer exists in etcd 3.7 and has no effect: {reason}")
            )


def check_new_member(values: Mapping[str, Any]) -> None:
    """Raise :class:`UsageError` if ignoring an old flag would bootstrap a cluster that the user doesn't want.

    An existing member doesn't need this check, because etcd 3.5 also ignores these flags for existing
    members.
    """
    if values.get("proxy", "off") != "off":
        raise refusal(
            f"--proxy={values['proxy']} is not supported: have clients connect to the members directly"
        )
    if values.get("discovery"):
        raise refusal("v2 discovery is not supported: use --discovery-endpoints and --discovery-token")


def _convert_flags_to_gates(values: dict[str, Any], notices: list[Notice]) -> None:
    for name, gate in GATE_FLAGS.items():
        if name not in values:
            continue
        on = values.pop(name)
        gates = values.get("feature-gates", {})
        if gate in gates:
            word = str(gates[gate]).lower()
            raise refusal(
                f"cannot specify both flags: --feature-gates=({gate}={word}) "
                f"and --{name}=({str(on).lower()}), please just use --feature-gates=({gate}={word})"
            )
        values["feature-gates"] = {**gates, gate: on}
        notices.append(_replaced(name, f"--feature-gates={gate}={str(on).lower()}"))


def _replaced(old: str, instead: str) -> Notice:
    return Notice(
        "warn", f"--{old} no longer exists in etcd 3.7 but still works in rusd. Use '{instead}' instead."
    )
