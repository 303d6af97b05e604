"""The web page's view of the learner's Raft."""

from collections.abc import Mapping, Sequence
from random import Random
from typing import Any

from rusd.raft import NOBODY, Configuration, Entry, HardState, Log, Node, Progress, Role
from rusd.teaching.course import interface
from rusd.teaching.course.inspection import state_of
from rusd.teaching.course.serving.bridge import Bridge
from rusd.teaching.course.serving.host import is_entry
from rusd.teaching.course.wording import describe, fields
from rusd.teaching.events.requests import describe_entry

READ = b"\xffread"
"""The placeholder data for a displayed entry that represents a read.  No proposal starts with this byte."""

_ROLES = {role.value: role for role in Role}
_TYPES = {
    interface.RequestVote: "vote request",
    interface.RequestVoteReply: "vote",
    interface.AppendEntries: "append",
    interface.AppendEntriesReply: "append answer",
    interface.InstallSnapshot: "snapshot",
    interface.InstallSnapshotReply: "append answer",
}
_LONG_LOG = 1500


class View(Node):
    """A passive node that mirrors the state of a learner's Raft, so that a recorder can observe it.

    The state is read from attributes named as in figure 2.  If an attribute is missing, its value is inferred
    from the Raft's messages and applied entries.  ``ids`` maps the learner's server numbers to server ids.
    """

    def __init__(self, bridge: Bridge, ids: Mapping[int, int]) -> None:
        configuration = Configuration(frozenset(ids.values()))
        super().__init__(bridge.id, Log(), HardState(), configuration, applied=0, random=Random(0))
        self._ids = ids
        self.is_costly = False
        """Whether :meth:`update` is slow, because it has to inspect every entry of a long log."""

    @property
    def ticks_left(self) -> int:
        """Always 0.  The learner's election timer can't be found, because figure 2 gives it no name."""
        return 0

    def update(self, bridge: Bridge) -> None:
        """Copy the current state of the learner's Raft."""
        seen, applied = state_of(bridge.raft), bridge.host.applied
        self.role = _ROLES.get(seen.role or "", bridge.role)
        self.term = bridge.current_term if seen.currentTerm is None else seen.currentTerm
        self.vote = self._ids.get(seen.votedFor or 0, NOBODY)
        is_current = self.term == bridge.current_term
        self.leader_id = self._ids.get(bridge.leader, NOBODY) if is_current else NOBODY
        if seen.log is None:
            self._copy_log(applied, 0)
        else:
            self._copy_log(seen.log, seen.base)
        self.is_costly = len(seen.log or ()) > _LONG_LOG
        self.applied_index = len(applied)
        self.commit_index = max(len(applied), seen.commitIndex or 0)
        self._progress = {}
        if self.role is Role.LEADER and seen.nextIndex and seen.matchIndex:
            for peer in (self._ids.keys() - {bridge.number}) & seen.nextIndex.keys() & seen.matchIndex.keys():
                progress = Progress(seen.nextIndex[peer], max_messages=0, max_bytes=0)
                progress.match = seen.matchIndex[peer]
                self._progress[self._ids[peer]] = progress

    def _copy_log(self, entries: Sequence[interface.Entry], base: int) -> None:
        """Update the log to match ``entries``, which start after index ``base``.

        Entries are compared backwards from the end, stopping at the first match.
        """
        log = self.log
        if not log.base_index <= base <= log.last_index:
            log.reset(base, 0)
        common = min(log.last_index, base + len(entries))
        while common > base and log.slice(common, common)[0] != _shown(common, entries[common - base - 1]):
            common -= 1
        log.truncate(common + 1)
        for index, entry in enumerate(entries[common - base :], common + 1):
            log.append(_shown(index, entry))
        log.persisted_index = log.handed_index = log.last_index  # host.save takes no time
        log.trim(base)


def _shown(index: int, entry: interface.Entry) -> Entry:
    if not is_entry(entry):
        return Entry(0, index)
    command = entry.command
    return Entry(entry.term, index, data=b"" if command is None else READ if command.read else command.data)


def _is_system_entry(entry: interface.Entry) -> bool:
    return entry.command is not None and describe_entry(Entry(0, 0, data=entry.command.data))[1] == "system"


def message_event(message: Any, *, answers_heartbeat: bool) -> dict[str, Any]:
    """Return the viewer event's fields for a message from the learner's Raft."""
    kind = _TYPES.get(type(message), "other")
    event: dict[str, Any] = {
        "name": type(message).__name__,
        "text": describe(message),
        "fields": fields(message),
    }
    if isinstance(message, interface.Message):
        event["term"] = message.term
    match message:
        case interface.AppendEntries(entries=[]):
            kind = "heartbeat"
        case interface.AppendEntries(entries=[interface.Entry(index=int(first)), *more]):
            event["entries"] = [first, first + len(more)]
            event["routine"] = all(is_entry(each) and _is_system_entry(each) for each in message.entries)
        case interface.AppendEntriesReply(success=False) | interface.RequestVoteReply(voteGranted=False):
            event["refused"] = True
        case interface.AppendEntriesReply() if answers_heartbeat:
            kind = "heartbeat answer"
    return event | {"type": kind}
