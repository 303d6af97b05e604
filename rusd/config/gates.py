"""Feature gates, which toggle experimental features: ``--feature-gates=Name=true,Other=false``."""

from collections.abc import Mapping

from rusd.base.values import frozen


@frozen
class Gate:
    """One of etcd 3.7's feature gates.  If it has no effect in rusd, ``no_effect`` says why."""

    default: bool
    stage: str
    no_effect: str = ""
    about: str = ""


GATES: Mapping[str, Gate] = frozendict(
    {
        "CompactHashCheck": Gate(
            False,
            "ALPHA",
            about="the leader periodically compares the hashes from the members' compactions, to detect "
            "corruption; see --compact-hash-check-time",
        ),
        "FastLeaseKeepAlive": Gate(
            True,
            "BETA",
            "renewals never wait for other requests",
            about="renew a lease without waiting until earlier requests are applied",
        ),
        "InitialCorruptCheck": Gate(
            False,
            "ALPHA",
            about="a member that restarts compares its data with the others before it serves clients, and "
            "exits if it differs",
        ),
        "LeaseCheckpoint": Gate(
            False,
            "ALPHA",
            about="record the remaining time of long leases every five minutes, so that a new leader "
            "doesn't reset them to their full TTL",
        ),
        "LeaseCheckpointPersist": Gate(
            False,
            "ALPHA",
            "lease checkpoints are always stored",
            about="store lease checkpoints on disk; it requires the LeaseCheckpoint gate",
        ),
        "PriorityRequest": Gate(
            False,
            "ALPHA",
            "requests are applied in log order",
            about="prioritize some requests, such as revoking a lease, when the server is overloaded",
        ),
        "SetMemberLocalAddr": Gate(
            False,
            "ALPHA",
            about="connect to the other members from the first IP address in --initial-advertise-peer-urls "
            "that is not a loopback address",
        ),
        "StopGRPCServiceOnDefrag": Gate(
            False,
            "ALPHA",
            "defragmentation never interrupts the service",
            about="tell clients to use another member during a defragmentation",
        ),
        "TxnModeWriteWithSharedBuffer": Gate(
            True,
            "BETA",
            "it tunes etcd's database, which rusd doesn't use",
            about="check a write transaction without copying the read buffer",
        ),
    }
)

STAGES: Mapping[str, str] = frozendict({"AllAlpha": "ALPHA", "AllBeta": "BETA"})
"""Names that toggle all alpha or all beta gates, except those that are set individually."""

_WORDS = {
    **dict.fromkeys(("1", "t", "T", "true", "TRUE", "True"), True),
    **dict.fromkeys(("0", "f", "F", "false", "FALSE", "False"), False),
}


def parse_bool(text: str) -> bool:
    """Parse a boolean like Go's ``strconv.ParseBool``.  Raises :class:`ValueError`."""
    if text not in _WORDS:
        raise ValueError(f'strconv.ParseBool: parsing "{text}": invalid syntax')
    return _WORDS[text]


def parse_gates(text: str) -> Mapping[str, bool]:
    """Parse ``--feature-gates``.  Raises :class:`ValueError` for an unknown gate or an invalid value."""
    given: dict[str, bool] = {}
    for part in filter(None, (part.strip() for part in text.split(","))):
        name, separator, word = (piece.strip() for piece in part.partition("="))
        if not separator:
            raise ValueError(f"missing bool value for {name}")
        if name not in GATES and name not in STAGES:
            raise ValueError(f"unrecognized feature gate: {name}")
        try:
            given[name] = parse_bool(word)
        except ValueError as error:
            raise ValueError(f"invalid value of {name}={word}, err: {error}") from None
    return frozendict(given)


def format_gates(given: Mapping[str, bool]) -> str:
    """Format gates as a ``--feature-gates`` value, sorted by name."""
    return ",".join(f"{name}={str(on).lower()}" for name, on in sorted(given.items()))


def enabled_gates(given: Mapping[str, bool]) -> frozenset[str]:
    """Return the names of the enabled gates, after applying the overrides in ``given`` to the defaults."""
    stages = {STAGES[name]: on for name, on in given.items() if name in STAGES}
    return frozenset(
        name for name, gate in GATES.items() if given.get(name, stages.get(gate.stage, gate.default))
    )
