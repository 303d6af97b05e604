"""The names of the properties that must always hold.  A :class:`Violation` names the one that failed."""

ELECTION_SAFETY = "election safety"
"""Figure 3: at most one leader can be elected in a given term."""

LOG_MATCHING = "log matching"
"""Figure 3: logs with an entry of the same index and term are identical up to it."""

LEADER_COMPLETENESS = "leader completeness"
"""Figure 3: an entry committed in a term is present in the logs of the leaders of all later terms."""

STATE_MACHINE_SAFETY = "state machine safety"
"""Figure 3: no two servers apply different entries at one index, or reach different states from them."""

QUORUM = "commitment by a durable majority"
"""§5.3, 10.2.1: when an entry is first committed, a majority of the voters has it on stable storage."""

STABLE_STORAGE = "stable storage before responding"
"""Figure 2: the term, vote and entries are durable before any message that depends on them is sent."""

DURABILITY = "durability"
"""A restart recovers all synced data.  An unsynced batch is recovered completely or not at all."""

ACKNOWLEDGED = "acknowledged entries stay"
"""§5.3: entries that a follower acknowledged to a term's leader are not deleted in that term."""

APPLIED = "only committed, durable entries are applied"
"""A server applies only entries that are committed and on its own disk, in order and once each."""

ONE_CHANGE = "one change at a time"
"""4.1: a configuration differs by one server from the newest one known to be committed."""

LEADER_VOTES = "a leader is a voter"
"""4.2: learners and removed servers do not lead."""

LINEARIZABILITY = "linearizability"
"""Each response matches the state of a single store at one instant between request and response."""

READ_INDEX = "a read index is recent"
"""6.4: a read that asks Raft waits for every entry that was committed before the read began.

This is stricter than linearizability, which fails only if a client happens to have seen such an entry.
"""

ONCE = "at most once"
"""A proposal is applied at most once, whatever the network does, and each response matches its request.

It is never applied after an error that promises this.
"""

SERIALIZABLE = "serializable reads"
"""A serializable read returns the store at one revision, and a server's revision never decreases."""

WATCH = "watch"
"""Events are ordered, unique, complete and grouped by revision.  Progress follows the events it covers."""

LEASE = "leases are not shortened"
"""A lease does not expire before its TTL has passed since the last acknowledged renewal."""

CERTAINTY = "a paused leader doubts"
"""A leader that was replaced while its process was paused does not assume that it still leads."""

NO_WORK_LEFT = "an idle server has no work left"
"""A server that goes idle has sent, written and applied everything that it can."""

INVARIANTS = "invariants"
"""The check() method of each component passes, and no assertion fails."""

LEADER_FOUND = "a leader is found"
"""After the faults, all members follow one leader within a bounded number of ticks."""

TERMS_STAY = "terms stay bounded"
"""After the faults, it takes few terms to elect a leader, and the term then stays the same."""

LEADER_STAYS = "no healthy leader is deposed"
"""9.6, 4.2.3: a server that was cut off rejoins without disturbing the leader."""

STEPS_DOWN = "a leader without a quorum steps down"
"""6.2: it does so within two election timeouts, so that its clients look for the new leader."""

GIVES_WAY = "a leader whose entries are lost gives way"
"""If heartbeats reach a majority but entries don't, another server takes over."""

CAUGHT_UP = "every follower catches up"
"""After the faults, every member applies all entries, and all states are equal."""

PROGRESS = "work goes on"
"""After the faults, requests get responses, and watchers receive all events."""


class Violation(AssertionError):  # noqa: N818 - as the paper says "safety"
    """A property did not hold."""

    def __init__(self, what: str, text: str) -> None:
        super().__init__(f"{what}: {text}")
        self.property = what
