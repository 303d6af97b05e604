"""Format versions for members' files and messages, and how members agree on which version to use.

Everything that rusd 0.1.0 writes is format 1.  The tables below list the kinds of content that were added
later, each with the format that introduced it.  These rules are based on the tables:

* Every log segment and snapshot file begins with the format of its content.  A release that doesn't know that
  format refuses the file, and changes nothing.  Files without new content keep their format, so a downgrade
  is possible until the new content is first used.
* Each call between members names the format that the caller *uses*, and the newest one that it *reads*.  An
  older release refuses a caller that uses a format which it does not read.
* New content is proposed only if all members read its format (:class:`FormatAgreement`).
"""

from collections.abc import Callable, Iterable
from typing import Final

from etcdpb import rusd_pb2
from rusd.raft import Entry, EntryType, decode_configuration
from rusd.store.state.proposal import DEEP_TXN, WITH_IDENTITY

FIRST_FORMAT: Final = 1

KINDS: Final[dict[int, int]] = {DEEP_TXN: 2}
"""The format that introduced each newer request kind, keyed by the kind's number in the entry header."""

CHANGES: Final[dict[int, int]] = {}
"""The format that introduced each newer type of ``ConfigurationChange``."""

PARTS: Final[dict[str, int]] = {}
"""The format that introduced each newer ``SnapshotHeader`` field, by name.  Unset fields don't count."""

_NORMAL: Final = EntryType.NORMAL


def newest_format() -> int:
    """Return the newest format that this release can read."""
    return max([FIRST_FORMAT, *KINDS.values(), *CHANGES.values(), *PARTS.values()])


def newest_snapshot_format() -> int:
    """Return the newest snapshot format that this release supports."""
    return max([FIRST_FORMAT, *PARTS.values()])


def format_of_proposal(entry_type: EntryType, data: bytes) -> int:
    """Return the format of an encoded request or ``ConfigurationChange``."""
    if entry_type != _NORMAL:
        return CHANGES.get(rusd_pb2.ConfigurationChange.FromString(data).type, FIRST_FORMAT)
    return KINDS.get(data[0] & ~WITH_IDENTITY, FIRST_FORMAT) if data else FIRST_FORMAT


def format_of_entries(entries: Iterable[Entry]) -> int:
    """Return the newest format among ``entries``."""
    newest = FIRST_FORMAT
    for entry in entries:
        data = entry.data
        if entry.type == _NORMAL:  # runs for every entry written, so avoid function calls
            if data and data[0] & ~WITH_IDENTITY in KINDS:
                newest = max(newest, format_of_proposal(_NORMAL, data))
        elif CHANGES:
            newest = max(newest, format_of_proposal(entry.type, decode_configuration(data)[1]))
    return newest


def format_of_snapshot(header: bytes) -> int:
    """Return the format of the snapshot with this encoded ``SnapshotHeader``."""
    if not PARTS:  # a header can have a million leases
        return FIRST_FORMAT
    fields = rusd_pb2.SnapshotHeader.FromString(header).ListFields()
    return max([FIRST_FORMAT, *[PARTS.get(field.name, FIRST_FORMAT) for field, _ in fields]])


class FormatAgreement:
    """The format that a member uses, and the formats that its connected peers read.

    ``in_use`` starts at the format of the member's log and never decreases.  It increases before a leader
    appends newer content, and when a call arrives from a peer that uses a newer format.  So it covers all
    entries that the member can send.  ``on_raised`` is called with the new value after each increase.
    ``newest`` is the newest format that this member can read.
    """

    def __init__(
        self,
        in_use: int = FIRST_FORMAT,
        *,
        newest: int | None = None,
        on_raised: Callable[[int], None] | None = None,
    ) -> None:
        self.in_use = in_use
        self.newest = newest or newest_format()
        self._on_raised = on_raised
        self._peers_read: dict[int, int] = {}

    def connected(self, peer: int, reads: int) -> None:
        """Record that ``peer`` opened a stream and can read formats up to ``reads``."""
        self._peers_read[peer] = reads

    def disconnected(self, peer: int) -> None:
        """Forget which formats ``peer`` supports, because it may restart with an older release."""
        self._peers_read.pop(peer, None)

    def peers_without(self, version: int, peers: Iterable[int]) -> list[int]:
        """Return the ``peers`` that are not known to support format ``version``, and so prevent its use.

        The result is empty if the format is already in use, even if a member is down.
        """
        if version <= self.in_use:
            return []
        return sorted([peer for peer in peers if self._peers_read.get(peer, FIRST_FORMAT) < version])

    def use(self, version: int) -> None:
        """Use the format ``version`` from now on, unless a newer one is in use."""
        if version > self.in_use:
            self.in_use = version
            if self._on_raised is not None:
                self._on_raised(version)
