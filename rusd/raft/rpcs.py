"""A constructor for each kind of message, with the field names of figure 2.

Each one takes the sender, the receiver and the sender's term first, and returns a :class:`Message`.
"""

from collections.abc import Sequence

from rusd.raft.messages import Entry, Message, MessageType, Refusal


def request_vote(
    candidate_id: int, to: int, term: int, *, last_log_index: int, last_log_term: int, context: bytes = b""
) -> Message:
    """Ask for a vote (figure 2, RequestVote).  ``context`` is set only in a leadership transfer."""
    return Message(
        type=MessageType.REQUEST_VOTE,
        from_=candidate_id,
        to=to,
        term=term,
        index=last_log_index,
        log_term=last_log_term,
        context=context,
    )


def vote_response(from_: int, to: int, term: int, *, vote_granted: bool, refusal: Refusal | None) -> Message:
    """Grant or refuse a vote (figure 2, RequestVote's results)."""
    kind = MessageType.VOTE_RESPONSE
    return Message(type=kind, from_=from_, to=to, term=term, reject=not vote_granted, refusal=refusal)


def append_entries(
    leader_id: int,
    to: int,
    term: int,
    *,
    prev_log_index: int,
    prev_log_term: int,
    entries: Sequence[Entry],
    leader_commit: int,
) -> Message:
    """Send the entries that follow the one at ``prev_log_index`` (figure 2, AppendEntries)."""
    return Message(
        type=MessageType.APPEND_ENTRIES,
        from_=leader_id,
        to=to,
        term=term,
        index=prev_log_index,
        log_term=prev_log_term,
        entries=entries,
        commit=leader_commit,
    )


def append_accepted(from_: int, to: int, term: int, *, match_index: int) -> Message:
    """Accept an append or a snapshot: the logs match up to ``match_index`` (figure 2, ``success``)."""
    return Message(type=MessageType.APPEND_RESPONSE, from_=from_, to=to, term=term, index=match_index)


def append_rejected(
    from_: int,
    to: int,
    term: int,
    *,
    refusal: Refusal,
    prev_log_index: int = 0,
    hint_index: int = 0,
    hint_term: int = 0,
) -> Message:
    """Reject an append (figure 2, not ``success``).  ``Log.last_at_or_below_term`` explains the hint."""
    return Message(
        type=MessageType.APPEND_RESPONSE,
        from_=from_,
        to=to,
        term=term,
        reject=True,
        refusal=refusal,
        index=prev_log_index,
        reject_hint=hint_index,
        log_term=hint_term,
    )


def heartbeat(leader_id: int, to: int, term: int, *, leader_commit: int, read_round: int) -> Message:
    """Say that the sender still leads.  In figure 2, this is an AppendEntries without entries."""
    kind = MessageType.HEARTBEAT
    return Message(type=kind, from_=leader_id, to=to, term=term, commit=leader_commit, index=read_round)


def heartbeat_response(from_: int, to: int, term: int, *, read_round: int) -> Message:
    """Answer a heartbeat, and return its ``read_round``."""
    return Message(type=MessageType.HEARTBEAT_RESPONSE, from_=from_, to=to, term=term, index=read_round)


# -- beyond figure 2


def request_pre_vote(
    candidate_id: int, to: int, next_term: int, *, last_log_index: int, last_log_term: int
) -> Message:
    """Ask whether the sender would get a vote in ``next_term``, which hasn't begun yet (thesis 9.6)."""
    kind = MessageType.REQUEST_PRE_VOTE
    return Message(
        type=kind, from_=candidate_id, to=to, term=next_term, index=last_log_index, log_term=last_log_term
    )


def pre_vote_response(
    from_: int, to: int, term: int, *, vote_granted: bool, refusal: Refusal | None
) -> Message:
    """Answer a PreVote request.  If the answer is yes, ``term`` is that of the request."""
    kind = MessageType.PRE_VOTE_RESPONSE
    return Message(type=kind, from_=from_, to=to, term=term, reject=not vote_granted, refusal=refusal)


def install_snapshot(leader_id: int, to: int, term: int, *, must_include_index: int) -> Message:
    """Have the caller send a snapshot that includes the entry at ``must_include_index`` (figure 13)."""
    kind = MessageType.INSTALL_SNAPSHOT
    return Message(type=kind, from_=leader_id, to=to, term=term, index=must_include_index)


def read_request(from_: int, to: int, term: int, *, context: bytes) -> Message:
    """Ask the leader to confirm the read that ``context`` identifies (thesis 6.4)."""
    return Message(type=MessageType.READ_INDEX, from_=from_, to=to, term=term, context=context)


def read_response(leader_id: int, to: int, term: int, *, read_index: int, context: bytes) -> Message:
    """Allow a read as soon as the entry at ``read_index`` is applied."""
    kind = MessageType.READ_INDEX_RESPONSE
    return Message(type=kind, from_=leader_id, to=to, term=term, index=read_index, context=context)


def timeout_now(leader_id: int, to: int, term: int) -> Message:
    """Tell the receiver to start an election at once (thesis 3.10)."""
    return Message(type=MessageType.TIMEOUT_NOW, from_=leader_id, to=to, term=term)
