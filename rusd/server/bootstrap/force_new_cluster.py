"""``--force-new-cluster``: turns a failed cluster's surviving member into a single-member cluster.

The member keeps its data, and all other members are removed.  For each of them, an entry is written to the
log as if the cluster had agreed to remove it, and the whole log counts as committed.

This breaks the guarantees of consensus: entries that only the other members had are lost.  So it is a last
resort for a cluster whose majority will not come back.

Unlike etcd, rusd keeps the uncommitted tail of the log.  Its entries may have been acknowledged, because a
member learns only later that an entry is committed.
"""

from collections.abc import Iterator, Sequence

from etcdpb import rusd_pb2
from rusd.member.replica.configuration_changes import raft_change
from rusd.raft import (
    Configuration,
    Entry,
    EntryType,
    HardState,
    changed,
    decode_configuration,
    encode_configuration,
)
from rusd.store.state import replacement
lazy from rusd.member.storage.wal import Recovered


def sole_member_entries(member: int, recovered: Recovered) -> tuple[HardState, list[Entry]]:
    """Return a hard state that commits the whole log, and entries that remove all members but ``member``."""
    marker, hard_state = recovered.marker, recovered.hard_state
    index, term = (marker.index, marker.term) if marker else (0, 0)
    if recovered.entries:
        index, term = recovered.entries[-1].index, recovered.entries[-1].term
    configuration = _latest_configuration(
        marker.configuration if marker else Configuration(), recovered.entries
    )
    term = max(hard_state.term, term)
    entries: list[Entry] = []
    last = recovered.entries[-1] if recovered.entries else None
    if last is not None and last.type == EntryType.NORMAL and (grant := replacement.second_half(last.data)):
        index += 1  # finish the permission change as a new leader would, or the role would lose it entirely
        entries.append(Entry(term, index, EntryType.NORMAL, grant))
    for change in _changes(member, configuration):
        index += 1
        configuration = changed(configuration, raft_change(change))
        data = encode_configuration(configuration, change.SerializeToString())
        entries.append(Entry(term, index, EntryType.CONFIGURATION, data))
    return HardState(term=term, vote=hard_state.vote, commit=index), entries


def _latest_configuration(base: Configuration, entries: Sequence[Entry]) -> Configuration:
    """Return the cluster configuration that results from applying ``entries`` on top of ``base``."""
    for entry in reversed(entries):
        if entry.type == EntryType.CONFIGURATION:
            return decode_configuration(entry.data)[0]
    return base


def _changes(member: int, configuration: Configuration) -> Iterator[rusd_pb2.ConfigurationChange]:
    """Yield the changes that remove all other members.

    ``member`` is made a voter first if necessary, because the last voter can't be removed.
    """
    if member in configuration.learners:
        yield _change(rusd_pb2.ConfigurationChange.PROMOTE_LEARNER, member)
    elif member not in configuration.voters:
        yield _change(rusd_pb2.ConfigurationChange.ADD_MEMBER, member)
    for other in sorted(configuration.members - {member}):
        yield _change(rusd_pb2.ConfigurationChange.REMOVE_MEMBER, other)


def _change(kind: rusd_pb2.ConfigurationChange.Type, member: int) -> rusd_pb2.ConfigurationChange:
    return rusd_pb2.ConfigurationChange(type=kind, member=rusd_pb2.Member(id=member))
