"""A model of etcd's key-value store, which the checks compare the real store against.

It contains only what clients can see: keys, values, revisions, versions, and which keys belong to a lease.
:meth:`Store.run` executes one transaction and returns the events and results that etcd must produce.  The
rules follow etcd's API documentation.
"""

import zlib
from collections.abc import Iterable, Sequence

import attrs
from sortedcontainers import SortedDict

WHOLE = "\0"
"""Selects all keys when used as both the ``key`` and the ``end`` of a range."""

PUT, DELETE = "PUT", "DELETE"

LONG_VALUE = 8000
"""Values with more characters than this are shortened in the history (see :func:`shortened`)."""


@attrs.frozen
class KeyValue:
    """A key at one revision, as returned by a :class:`Range`.

    Attributes:
        key: The key.
        value: Its value.  Values longer than 8,000 characters are shortened.
        create: The revision that created the key.
        mod: The revision of its last change.
        version: The number of puts since its creation, including the first.
        lease: The id of its lease, or 0.
    """

    key: str
    value: str = ""
    create: int = 0
    mod: int = 0
    version: int = 0
    lease: int = 0


@attrs.frozen
class Event:
    """A change to one key.  For a deletion, ``kv`` holds only the key and the revision."""

    kind: str
    kv: KeyValue
    previous: KeyValue | None = None


# -- requests -----------------------------------------------------------------


@attrs.frozen
class Put:
    """A request that sets a key.  In a scenario, make it with :meth:`Scene.put`.

    Attributes:
        key: The key.
        value: The value.  It must be unique among all puts, because the checks recognise a write by its
            value.
        lease: The id of the key's lease, or 0 for none.
    """

    key: str
    value: str
    lease: int = 0


@attrs.frozen
class Delete:
    """A request that deletes a key, or a range of keys.

    Attributes:
        key: The key, or the start of the range.
        end: The end of the range (exclusive), or "" for one key.  ``Delete("a/", "a0")`` deletes the prefix
            ``a/``.
    """

    key: str
    end: str = ""


@attrs.frozen
class Range:
    """A request that reads a key, or a range of keys.

    Attributes:
        key: The key, or the start of the range.
        end: The end of the range (exclusive), or "" for one key.  ``Range("a/", "a0")`` reads the prefix
            ``a/``.
        serializable: Whether the member answers without asking the leader, so the result may be outdated.
    """

    key: str
    end: str = ""
    serializable: bool = False


@attrs.frozen
class OldRange:
    """Read ``key``, or all keys from ``key`` to ``end`` (exclusive), as they were at ``revision``."""

    key: str
    end: str
    revision: int


@attrs.frozen
class Compare:
    """A condition in a :class:`Txn`.  ``Compare("a", "version", "=", 0)`` is true if ``a`` does not exist.

    Attributes:
        key: The key.
        target: The field of its :class:`KeyValue`: "value", "version", "create", "mod" or "lease".
        relation: One of ``=``, ``!=``, ``>`` and ``<``.  Don't use the last two on a value of more than 8,000
            characters, because the checks know only its beginning and its checksum.
        operand: The right-hand side: a string for "value", otherwise a number.  For a missing key, the
            numbers are 0, and every comparison of the value is false.
    """

    key: str
    target: str
    relation: str
    operand: int | str


Action = Put | Delete | Range


@attrs.frozen
class Txn:
    """A transaction request.

    Attributes:
        compares: The conditions.
        success: The actions to run if all conditions are true.
        failure: The actions to run otherwise.
    """

    compares: tuple[Compare, ...] = ()
    success: tuple[Action, ...] = ()
    failure: tuple[Action, ...] = ()


@attrs.frozen
class Grant:
    """Create a lease that expires after ``ttl`` seconds."""

    lease: int
    ttl: int


@attrs.frozen
class Revoke:
    """A request that ends a lease and deletes its keys.  It fails if the lease does not exist.

    Attributes:
        lease: The id of the lease.
    """

    lease: int


@attrs.frozen
class KeepAlive:
    """A request that renews a lease once.  If the lease no longer exists, the response has ``ttl`` 0.

    Attributes:
        lease: The id of the lease.
    """

    lease: int


@attrs.frozen
class Lock:
    """A request that waits for a lock.  The client holds it as long as the ``key`` in the response exists.

    It waits only until the ``timeout`` of :meth:`Scene.do`.  :class:`Unlock` or the end of the lease releases
    the lock.

    Attributes:
        name: The name of the lock.
        lease: The id of the lease to attach the lock's key to.
    """

    name: str
    lease: int
    is_campaign: bool = False
    """Whether to call ``Campaign`` instead of ``Lock``.  ``name`` is then the name of an election."""

    @property
    def key(self) -> str:
        """The key that the call creates: the name, a slash, and the lease's id in hexadecimal."""
        return f"{self.name}/{self.lease:x}"


@attrs.frozen
class Unlock:
    """A request that releases a lock.

    Attributes:
        key: The ``key`` from the response to :class:`Lock`.
    """

    key: str


@attrs.frozen
class Compact:
    """Delete the history before ``revision``."""

    revision: int


@attrs.frozen
class Allow:
    """Grant ``role`` permission to read and write ``key``.  Only root can do this."""

    role: str
    key: str


@attrs.frozen
class Deny:
    """Revoke ``role``'s permission for ``key``.  Only root can do this."""

    role: str
    key: str


KeyRequest = Put | Delete | Range | Txn
Request = KeyRequest | OldRange | Grant | Revoke | KeepAlive | Lock | Unlock | Compact | Allow | Deny

Result = None | int | tuple[KeyValue, ...]
"""The result of one action: None for a Put, the number of deleted keys, or the keys that were read."""


@attrs.frozen
class Answer:
    """The response to a successful request.

    Attributes:
        revision: The revision in the response header.
        succeeded: For a :class:`Txn`, whether all conditions were true.  Otherwise it is True.
        results: One item for a :class:`Put`, :class:`Delete` or :class:`Range`, or one for each action that a
            :class:`Txn` executed.  The item is None for a put, the number of deleted keys for a delete,
            and a tuple of :class:`KeyValue` for a range.
        ttl: For a :class:`KeepAlive`, the lease's remaining time in seconds.
        key: For a :class:`Lock`, the key that holds the lock.
    """

    revision: int
    succeeded: bool = True
    results: tuple[Result, ...] = ()
    ttl: int = 0
    key: str = ""


def shortened(value: str) -> str:
    """Abbreviate a long value to its prefix, length and checksum, which is enough to identify it."""
    if len(value) <= LONG_VALUE:
        return value
    return f"{value[:40]}…{len(value)}:{zlib.crc32(value.encode()):08x}"


def as_txn(request: KeyRequest) -> Txn:
    """Return ``request`` as a transaction."""
    return request if isinstance(request, Txn) else Txn(success=(request,))


def deletes(request: KeyRequest) -> bool:
    """Return whether ``request`` may delete keys."""
    txn = as_txn(request)
    return any(isinstance(action, Delete) for action in txn.success + txn.failure)


def puts(request: KeyRequest) -> Iterable[Put]:
    """Return every Put that ``request`` may execute."""
    txn = as_txn(request)
    return (action for action in txn.success + txn.failure if isinstance(action, Put))


def in_range(key: str, start: str, end: str) -> bool:
    """Return whether ``key`` is in the range from ``start`` to ``end``, as etcd defines it."""
    if not end:
        return key == start
    return key >= start and (end == WHOLE or key < end)


def prefix_end(prefix: str) -> str:
    """Return the ``end`` of the range of all keys that begin with ``prefix``."""
    return prefix[:-1] + chr(ord(prefix[-1]) + 1)


# -- the store --------------------------------------------------------------------


@attrs.frozen
class Step:
    """The effect of one transaction, and its results."""

    events: tuple[Event, ...]
    succeeded: bool
    results: tuple[Result, ...]


class Store:
    """All keys at one revision."""

    def __init__(self, keys: Iterable[KeyValue] = ()) -> None:
        self.keys: SortedDict[str, KeyValue] = SortedDict({kv.key: kv for kv in keys})

    def run(self, txn: Txn, revision: int) -> Step:
        """Execute ``txn``, recording any changes at ``revision``.

        :meth:`undo` reverts the changes.
        """
        succeeded = all(self._holds(compare) for compare in txn.compares)
        events: list[Event] = []
        results = tuple(
            self._act(action, revision, events) for action in (txn.success if succeeded else txn.failure)
        )
        return Step(tuple(events), succeeded, results)

    def apply(self, events: Sequence[Event]) -> None:
        """Apply changes that a watcher has received."""
        for event in events:
            if event.kind == PUT:
                self.keys[event.kv.key] = event.kv
            else:
                self.keys.pop(event.kv.key, None)

    def undo(self, events: Sequence[Event]) -> None:
        """Revert the changes made by the last :meth:`run`."""
        for event in reversed(events):
            if event.previous is None:
                del self.keys[event.kv.key]
            else:
                self.keys[event.kv.key] = event.previous

    def select(self, key: str, end: str) -> list[KeyValue]:
        """Return the keys in a range, in order."""
        if not end:
            found = self.keys.get(key)
            return [] if found is None else [found]
        last = None if end == WHOLE else end
        return [self.keys[one] for one in self.keys.irange(key, last, (True, False))]

    def attached(self, lease: int) -> list[str]:
        """Return the names of the keys attached to ``lease``, in order."""
        return [key for key, kv in self.keys.items() if kv.lease == lease]

    def _holds(self, compare: Compare) -> bool:
        found = self.keys.get(compare.key)
        if found is None:
            if compare.target == "value":
                return False  # in etcd, a comparison with the value of a missing key is always false
            found = KeyValue(compare.key)
        actual = getattr(found, compare.target)
        match compare.relation:
            case "=":
                return bool(actual == compare.operand)
            case "!=":
                return bool(actual != compare.operand)
            case ">":
                return bool(actual > compare.operand)
            case "<":
                return bool(actual < compare.operand)
        raise ValueError(f"no such relation: {compare.relation!r}")

    def _act(self, action: Action, revision: int, events: list[Event]) -> Result:
        match action:
            case Range():
                return tuple(self.select(action.key, action.end))
            case Put():
                self._put(action, revision, events)
                return None
            case Delete():
                doomed = self.select(action.key, action.end)
                for kv in doomed:
                    del self.keys[kv.key]
                    events.append(Event(DELETE, KeyValue(kv.key, mod=revision), kv))
                return len(doomed)

    def _put(self, put: Put, revision: int, events: list[Event]) -> None:
        before = self.keys.get(put.key)
        kv = KeyValue(
            put.key,
            put.value,
            create=revision if before is None else before.create,
            mod=revision,
            version=1 if before is None else before.version + 1,
            lease=put.lease,
        )
        self.keys[put.key] = kv
        events.append(Event(PUT, kv, before))
