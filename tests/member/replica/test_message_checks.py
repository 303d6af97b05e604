"""The limits of the checks that messages from other members pass before Raft handles them."""

import random

import pytest

from rusd.member.replica.message_checks import ConfirmedEntries, problem_with
from rusd.raft import (
    Configuration,
    Entry,
    HardState,
    InvariantViolation,
    Log,
    Message,
    MessageType,
    Node,
    Snapshot,
)

VOTERS = Configuration(frozenset({1, 2}))


def message(kind=MessageType.APPEND_ENTRIES, term=5, **fields):
    return Message(type=kind, from_=1, to=2, term=term, **fields)


def heartbeat(term, commit):
    return message(MessageType.HEARTBEAT, term, commit=commit)


def install(index, term):
    return message(MessageType.INSTALL_SNAPSHOT, snapshot=Snapshot(index, term, VOTERS))


def append(*terms):
    return message(index=7, log_term=3, entries=[Entry(term, index) for index, term in enumerate(terms, 8)])


@pytest.mark.parametrize(
    ("valid", "invalid"),
    [
        (message(term=1), message(term=0)),
        (message(term=2**62 - 1), message(term=2**62)),
        (install(1, 1), install(0, 1)),
        (install(1, 1), install(1, 0)),
        (install(1, 5), install(1, 6)),
        (append(3), append(2)),
        (append(4, 4), append(4, 3)),
        (append(4, 5), append(4, 6)),
    ],
)
def test_a_message_is_valid_up_to_each_limit(valid, invalid):
    assert problem_with(valid, 2) is None
    assert problem_with(invalid, 2)


@pytest.mark.parametrize(
    ("earlier", "last", "commit"),
    [
        ([], heartbeat(4, 9), 9),  # Raft ignores an old leader
        ([], heartbeat(5, 2), 2),
        ([], heartbeat(5, 4), 2),  # entries of an earlier term may have been replaced
        ([], heartbeat(5, 5), None),
        ([], message(index=4, log_term=5), 0),
        ([heartbeat(5, 4)], message(index=4, log_term=5), None),
        ([heartbeat(5, 4), heartbeat(5, 2)], message(index=4, log_term=5), None),
        ([heartbeat(5, 4)], message(index=2, log_term=5), None),
        ([heartbeat(5, 4)], message(index=4, log_term=3), 0),
        ([heartbeat(5, 3)], message(index=4, log_term=5), 0),
        ([heartbeat(5, 4)], message(term=6, index=4, log_term=5), 0),
        ([heartbeat(5, 4)], message(MessageType.REQUEST_VOTE, index=4, log_term=5), 0),
    ],
)
def test_a_member_stops_only_if_it_lacks_an_entry_that_it_confirmed_to_this_leader(earlier, last, commit):
    """``commit`` is the commit index that is passed on to Raft, or None if the member must stop."""
    log = Log([Entry(3, index) for index in range(1, 5)])
    confirmed = ConfirmedEntries(Node(2, log, HardState(5, 0, 2), VOTERS, applied=0, random=random.Random(1)))
    for each in earlier:
        confirmed.checked(each)
    if commit is None:
        with pytest.raises(InvariantViolation, match="has lost entries"):
            confirmed.checked(last)
    else:
        assert confirmed.checked(last) == last.replace(commit=commit)
