"""Checks of messages from other members, before Raft handles the messages.

If a message breaks the rules of Raft, :mod:`rusd.raft` raises an error that stops this server, as in etcd.
Without the checks in this module, a faulty or malicious peer could stop the server with a single message.

:class:`ConfirmedEntries` checks this member instead: whether it still has the entries that it acknowledged.
"""

from typing import Final

from rusd.raft import EntryType, InvariantViolation, Message, MessageType, Node, decode_configuration

_MAX_TERM: Final = 1 << 62
"""The highest accepted term.  No real cluster gets this far.

Terms are stored in 64 bits, and every election needs a higher term.  If this member accepted a term close to
the limit, there could be no more elections.
"""


def problem_with(message: Message, receiver: int) -> str | None:
    """Return a description of what is wrong with ``message``, or None if it is valid.

    ``receiver`` is this member's id.
    """
    if message.to != receiver:
        return f"it is addressed to {message.to:x}"
    if message.from_ in (0, receiver):
        return f"its sender is {message.from_:x}"
    if not 0 < message.term < _MAX_TERM:
        return f"its term is {message.term}"
    if message.type is MessageType.INSTALL_SNAPSHOT:
        return _problem_with_snapshot(message)
    return _problem_with_entries(message) if message.entries else None


def _problem_with_snapshot(message: Message) -> str | None:
    snapshot = message.snapshot
    if snapshot is None or snapshot.index < 1 or not 0 < snapshot.term <= message.term:
        return "it contains no valid snapshot"
    return None


def _problem_with_entries(message: Message) -> str | None:
    index, term = message.index, message.log_term
    for entry in message.entries:
        index += 1
        if entry.index != index:
            return f"it has entry {entry.index} where entry {index} should be"
        if not term <= entry.term <= message.term:
            return f"its entry {index} has term {entry.term}"
        term = entry.term
        if entry.type == EntryType.CONFIGURATION:
            try:
                decode_configuration(entry.data)
            except ValueError as error:
                return f"its entry {index} is not a valid configuration: {error}"
    return None


class ConfirmedEntries:
    """Detects that ``node`` lost entries that it had acknowledged to the leader.

    Raft assumes that this never happens.  But it can happen with ``--unsafe-no-fsync``, with a disk that only
    pretends to sync, or if damage to the last batch looks like a torn write.  The leader never sends
    confirmed entries again, so the member has to stop.
    """

    def __init__(self, node: Node) -> None:
        self._node = node
        # The leader of this term knows that this member has the entries up to this index.
        self._term = 0
        self._index = 0

    def checked(self, message: Message) -> Message:
        """Return the message to pass to Raft.  Raises :class:`InvariantViolation` if entries were lost."""
        node = self._node
        if message.type is MessageType.HEARTBEAT:
            if message.commit <= node.commit_index or message.term < node.term:
                return message
            # The commit index of a heartbeat is at most the last index that this member has confirmed.
            self._term, self._index = message.term, message.commit
            if message.commit > node.log.last_index:
                raise self._lost(message)
            if node.log.last_term != message.term:
                # A lost batch may have replaced older entries, which are back now, and must not be committed.
                # The leader's next append compares the logs, and also has the commit index.
                return message.replace(commit=node.commit_index)
        elif (
            node.commit_index <= message.index <= self._index
            and message.type is MessageType.APPEND_ENTRIES
            and message.term == self._term == node.term
            and not node.log.holds(message.index, message.log_term)
        ):
            raise self._lost(message)
        return message

    def _lost(self, message: Message) -> InvariantViolation:
        return InvariantViolation(
            f"member {self._node.id:x} has lost entries: it had confirmed entry {self._index} to the leader "
            f"{message.from_:x}, but does not have it any more; its disk has lost synced data, its files "
            "were replaced by older ones, or it ran with --unsafe-no-fsync; remove this member from the "
            "cluster and add it again with an empty data directory"
        )
