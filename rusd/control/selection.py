"""Call filters, which choose the calls that a fault or hold affects, and search the call log."""

from collections.abc import Collection, Iterable
from difflib import get_close_matches
from fnmatch import fnmatchcase

import attrs

from rusd.base.values import frozen
from rusd.control.arguments import Text, WrongTypeError, checked_count, encoded
from rusd.control.calls import CallLog, KeyRange, SeenCall, show
from rusd.control.methods import METHODS, RANGES, has_one_response

_QUEUE_WRITES = ("Lock/Lock", "Lock/Unlock", "Election/Campaign", "Election/Proclaim", "Election/Resign")
_KINDS = {
    "read": frozenset((*RANGES, "KV/Txn", "Election/Leader")),
    "write": frozenset(("KV/Put", "KV/DeleteRange", "KV/Txn", "Lease/LeaseRevoke", *_QUEUE_WRITES)),
}
"""The methods whose calls can count as a "read" or as a "write"."""

_WITH_KEYS = (_KINDS["read"] | _KINDS["write"] | {"Watch/Watch", "Election/Observe"}) - {"Lease/LeaseRevoke"}


@frozen
class Selection:
    """A filter for calls to ``methods`` that touch ``keys`` and come from ``client``.

    The first ``skip`` matches are ignored.  ``method`` is the name or pattern that the test passed.  Create
    instances with :func:`select`.
    """

    method: str
    methods: frozenset[str]
    keys: KeyRange | None = None
    client: str | None = None
    skip: int = 0
    watch: int | None = None  # the id of the only watch to break

    def matches(self, call: SeenCall) -> bool:
        """Return whether ``call`` matches the filter.  The caller is responsible for applying ``skip``."""
        if call not in self.methods or self.client not in (None, call.client):
            return False
        if self.method in _KINDS and call.access.kind != self.method:
            return False
        return self.keys is None or any(map(self.keys.overlaps, (*call.access.reads, *call.access.writes)))

    def covers(self, client: str, keys: KeyRange) -> bool:
        """Return whether a watch or event on ``keys`` that belongs to ``client`` matches the filter."""
        return self.client in (None, client) and (self.keys is None or self.keys.overlaps(keys))

    def among(self, calls: Iterable[SeenCall]) -> list[SeenCall]:
        """Return the matching ``calls``, without the first ``skip``."""
        return [call for call in calls if self.matches(call)][self.skip :]

    def may_match_forgotten(self, log: CallLog) -> bool:
        """Return whether ``log`` may have evicted a matching call of this test."""
        return any(
            self.keys is None or any(self.keys.overlaps(KeyRange(*each)) for each in calls.ranges.copy())
            for (method, client, kind), calls in log.forgotten.items()
            if method in self.methods and self.client in (None, client)
            if self.method not in _KINDS or self.method == kind
        )

    def without_streams(self, reason: str) -> Selection:
        """Return a copy with only single-response methods.  Raises :class:`ValueError` if there are none."""
        unary = frozenset(filter(has_one_response, self.methods))
        if not unary:
            streams = ", ".join(sorted(self.methods))
            raise ValueError(f"{reason} needs a call with a single response, but {streams} is a stream")
        return attrs.evolve(self, methods=unary)

    @property
    def details(self) -> str:
        """A description of the filters, for example `` of jobs/* by worker``."""
        return "".join(
            (
                "" if self.keys is None else f" of {self.keys}",
                "" if self.client is None else f" by {show(self.client.encode())}",
                "" if self.watch is None else f" with the id {self.watch}",
                f" (skipping {self.skip})" if self.skip else "",
            )
        )

    def __str__(self) -> str:
        return self.method + self.details


def select(
    method: str,
    *,
    key: Text | None = None,
    prefix: Text | None = None,
    client: str | None = None,
    skip: int = 0,
    clients: Collection[str] = (),
) -> Selection:
    """Build a call filter from a test's arguments.  ``clients`` are the valid client names.

    For an invalid argument, raises a :class:`ValueError` that suggests valid values.
    """
    methods = _methods(method)
    keys = _keys(key, prefix)
    if keys is not None and methods.isdisjoint(_WITH_KEYS):
        raise ValueError(
            f"{method} calls have no keys; key and prefix work only with {', '.join(sorted(_WITH_KEYS))}"
        )
    if client is not None and (not isinstance(client, str) or client not in clients):
        known = f"; the known clients are: {', '.join(map(repr, sorted(clients)))}" if clients else ""
        raise ValueError(f"no client is named {client!r}; use address_for() to name a client{known}")
    return Selection(method, methods, keys, client, checked_count("skip", skip, least=0))


def _methods(method: object) -> frozenset[str]:
    if not isinstance(method, str):
        raise WrongTypeError(f'method must be a string such as "KV/Put", "read" or "write", not {method!r}')
    found = _KINDS.get(method) or frozenset(name for name in METHODS if fnmatchcase(name, method))
    if not found:
        similar = ", ".join(get_close_matches(method, [*METHODS, *_KINDS], n=3, cutoff=0.3) or METHODS)
        raise ValueError(
            f'etcd has no method {method!r}; similar ones are: {similar}. "read", "write" and patterns like '
            '"KV/*" select several methods'
        )
    return found


def _keys(key: Text | None, prefix: Text | None) -> KeyRange | None:
    if key is None:
        return None if prefix is None else KeyRange.of_prefix(encoded("prefix", prefix))
    if prefix is not None:
        raise ValueError("pass either key or prefix, not both")
    if not (wanted := encoded("key", key)):
        raise ValueError('key must not be empty; prefix="" selects all keys')
    return KeyRange(wanted)
