"""Chapter 4: which replicas belong to the cluster, and how that changes (thesis 4).

Each change adds or removes only one replica.  So every majority of the old configuration
shares a voter with every majority of the new one, and the two configurations cannot elect
different leaders for the same term.  The more complex method of §6, joint consensus, is
therefore not needed.  Instead, there are three rules:

1. A configuration is in effect as soon as its entry is appended, before it is committed.
   If the entry is deleted again, the previous configuration returns.
2. Only one change is under way at a time.
3. A leader changes the configuration only after it has committed an entry of its own term.

Rule 1 is in :meth:`Membership.append_entries` and :meth:`Membership.delete_from`, rules 2
and 3 are in :meth:`Membership.may_change_configuration`.  A leader that removes itself steps
down in :meth:`Membership.committed_changed`.

A configuration entry contains the whole new configuration, not only the difference.  So the
last configuration entry in the log is enough to know the current configuration.

Next: ``reads``.
"""

import struct
from collections.abc import Sequence
from enum import Enum

from rusd.base.compiling import mypyc_attr
from rusd.base.values import frozen
from rusd.raft.errors import ChangeRefused, NotLeader
from rusd.raft.messages import Configuration, Entry, EntryType, HardState, Reason
from rusd.raft.replication import Replication
from rusd.raft.state import NOBODY, Role

# -- changes ------------------------------------------------------------------


class ChangeKind(Enum):
    """The possible changes of a configuration.

    Attributes:
        ADD_VOTER: Add a voter, or turn a learner into a voter.
        ADD_LEARNER: Add a learner.
        REMOVE: Remove a voter or a learner.
        DEMOTE: Turn a voter into a learner.
    """

    ADD_VOTER = "add voter"
    ADD_LEARNER = "add learner"
    REMOVE = "remove"
    DEMOTE = "demote"


@frozen
class Change:
    """One change of the configuration.

    Attributes:
        kind: The kind of change.
        member: The id of the replica that it is about.
    """

    kind: ChangeKind
    member: int


def changed(configuration: Configuration, change: Change) -> Configuration:
    """Return the configuration that results from ``change``.

    Raises :class:`ChangeRefused` if the change would have no effect, add a voter as a learner, demote a
    replica that is not a voter, or leave no voter.  The id 0 is refused too.
    """
    voters, learners, member = configuration.voters, configuration.learners, change.member
    if member == NOBODY:
        raise ChangeRefused("a member's id must not be 0")
    if change.kind is ChangeKind.REMOVE:
        if member not in configuration.members:
            raise ChangeRefused(f"{member:x} is not a member")
        if voters == {member}:
            raise ChangeRefused("the last voter cannot be removed")
        return Configuration(voters - {member}, learners - {member})
    if change.kind is ChangeKind.DEMOTE:
        if member not in voters or voters == {member}:
            raise ChangeRefused(f"{member:x} is not one of several voters")
        return Configuration(voters - {member}, learners | {member})
    if member in voters:
        raise ChangeRefused(f"{member:x} is already a voter")
    if change.kind is ChangeKind.ADD_VOTER:
        return Configuration(voters | {member}, learners - {member})
    if member in learners:
        raise ChangeRefused(f"{member:x} is already a learner")
    return Configuration(voters, learners | {member})


# -- configuration entries ------------------------------------------------------

_COUNTS = struct.Struct(">II")


def encode_configuration(configuration: Configuration, context: bytes = b"") -> bytes:
    """Return the data of a configuration entry.

    The data consists of the following parts, in this order.  All numbers are big-endian:

    * the number of voters and the number of learners, with 32 bits each
    * the ids of the voters in ascending order, with 64 bits each
    * the ids of the learners, in the same format
    * ``context``, which is arbitrary data from the caller
    """
    voters, learners = sorted(configuration.voters), sorted(configuration.learners)
    ids = struct.pack(f">{len(voters) + len(learners)}Q", *voters, *learners)
    return _COUNTS.pack(len(voters), len(learners)) + ids + context


def decode_configuration(data: bytes) -> tuple[Configuration, bytes]:
    """Return the configuration and the ``context`` that :func:`encode_configuration` has encoded.

    Raises :class:`ValueError` if ``data`` is too short, the ids are not in ascending order,
    an id is 0, or a replica is both voter and learner.
    """
    if len(data) < _COUNTS.size:
        raise ValueError("configuration entry too short")
    voters, learners = _COUNTS.unpack_from(data)
    end = _COUNTS.size + 8 * (voters + learners)
    if len(data) < end:
        raise ValueError("configuration entry too short")
    ids = struct.unpack_from(f">{voters + learners}Q", data, _COUNTS.size)
    configuration = Configuration(frozenset(ids[:voters]), frozenset(ids[voters:]))
    in_order = (*sorted(configuration.voters), *sorted(configuration.learners))
    if ids != in_order or NOBODY in ids or configuration.voters & configuration.learners:
        raise ValueError(
            "configuration entry with bad ids: they must be ascending, above 0, and either voter or learner"
        )
    return configuration, data[end:]


FOUNDING_TERM = 1
"""The term of the entries that :func:`bootstrap` creates, which is 1.

A cluster that starts with these entries has no leader in this term.
"""


def bootstrap(members: Sequence[tuple[int, bytes]]) -> tuple[HardState, list[Entry]]:
    """Return the initial hard state and log of a new cluster.

    ``members`` contains the id of each voter, and the ``context`` for its configuration
    entry.  The log begins with one configuration entry for each member.  As in etcd, these
    entries have term 1 and are already committed, so the first leader has term 2.  All
    initial members must start with the same entries, so ``members`` must be the same list
    on all of them.  The caller has to write the hard state and the entries to disk before
    it creates the node.

    Raises :class:`ValueError` if ``members`` is empty or has an id twice, and :class:`ChangeRefused` if an id
    is 0.

    Example:
        import random

        from rusd.raft import Configuration, Log, Node, bootstrap

        hard_state, entries = bootstrap([(1, b"host-1"), (2, b"host-2"), (3, b"host-3")])
        # Write hard_state and entries, and sync.
        node = Node(1, Log(entries), hard_state, Configuration(), applied=0, random=random.Random())
        assert node.configuration.voters == {1, 2, 3}
    """
    if not members or len({member for member, _ in members}) != len(members):
        raise ValueError("a new cluster needs at least one member, and no id may appear twice")
    entries: list[Entry] = []
    configuration = Configuration()
    for index, (member, context) in enumerate(members, 1):
        configuration = changed(configuration, Change(ChangeKind.ADD_VOTER, member))
        data = encode_configuration(configuration, context)
        entries.append(Entry(FOUNDING_TERM, index, EntryType.CONFIGURATION, data))
    return HardState(term=FOUNDING_TERM, vote=NOBODY, commit=len(entries)), entries


# -- the configuration in effect --------------------------------------------------


@mypyc_attr(allow_interpreted_subclasses=True)
class Membership(Replication):
    """Adds changes of the configuration, which are read from the log's entries, committed or not."""

    @property
    def configuration_index(self) -> int:
        """The log index of the entry with the configuration in effect.

        If this entry is no longer in memory, the result is the log's base index.
        """
        return self._configurations[-1][0]

    def configurations_after(self, index: int) -> list[int]:
        """Return the log indexes, in ascending order, of all configurations above ``index``."""
        return [position for position, _ in self._configurations if position > index]

    def configuration_at(self, index: int) -> Configuration:
        """Return the configuration that was in effect at ``index``, for example for a snapshot.

        Raises :class:`LookupError` if ``index`` is below the log's base index.
        """
        for position, configuration in reversed(self._configurations):
            if position <= index:
                return configuration
        raise LookupError(f"the configuration at {index} is no longer known")

    def configuration_changed(self) -> None:
        """React to a new configuration: a leader starts replicating to new members, and stops for others."""
        if self.role is Role.LEADER:
            peers = self.configuration.members - {self.id}
            self._progress = {peer: self._progress.get(peer) or self._new_progress() for peer in peers}

    # -- the rules --------------------------------------------------------------

    def propose_configuration(self, change: Change, data: bytes = b"") -> tuple[int, int]:
        """Append the configuration that results from ``change``.  Return the (term, index) of its entry.

        The new configuration is in effect at once.  ``data`` can be any bytes.  They are stored in the same
        entry, and :func:`decode_configuration` returns them.

        Raises the same exceptions as :meth:`propose`.  Also raises :class:`ChangeRefused`
        if ``change`` is impossible, an earlier change is not committed, or the leader has
        not committed an entry of its own term yet.

        Example:
            import random

            from rusd.raft import Change, ChangeKind, Configuration, HardState, Log, Node

            voters = Configuration(voters=frozenset({1}))
            node = Node(1, Log(), HardState(), voters, applied=0, random=random.Random())
            node.campaign()
            while not node.may_change_configuration():
                ready = node.ready()
                if ready.must_sync:
                    node.persisted(*ready.mark)
            node.propose_configuration(Change(ChangeKind.ADD_LEARNER, 2))
            assert node.configuration.learners == {2}
            assert not node.may_change_configuration()  # until this change is committed
        """
        if self.role is not Role.LEADER:
            raise NotLeader(self.leader_id)
        if not self.may_change_configuration():
            raise ChangeRefused("an earlier change, or the leader's first entry, is not committed yet")
        encoded = encode_configuration(changed(self.configuration, change), data)
        self._admit(len(encoded))
        entry = Entry(self.term, self.log.last_index + 1, EntryType.CONFIGURATION, encoded)
        self.append_entries([entry])
        return entry.term, entry.index

    def may_change_configuration(self) -> bool:
        """Return whether the leader may append a new configuration now (thesis 4.1).

        There are two conditions:

        * The latest configuration must be committed.  Otherwise two changes would be under
          way at the same time.  Then a majority of the oldest configuration and a majority
          of the newest one might have no voter in common, and elect different leaders.
        * The leader must have committed an entry of its own term.  Until then, a change by
          an earlier leader may still be under way without this leader's knowledge.

        The second condition is missing in the thesis.  Ongaro added it in 2015 on the
        raft-dev mailing list ("bug in single-server membership changes").
        """
        latest, _ = self._configurations[-1]
        return latest <= self.commit_index and self.has_committed_in_own_term()

    def has_committed_in_own_term(self) -> bool:
        """Return whether an entry of the current term is committed.

        It is enough to check the last committed entry, because terms never decrease along
        the log.
        """
        return self.log.term(self.commit_index) == self.term

    def may_campaign(self) -> bool:
        return super().may_campaign() and self.is_electable()

    def is_electable(self) -> bool:
        """Return whether this replica may become leader (thesis 4.2.2).

        Voters may become leader.  A replica that is being removed may also become leader
        until its removal is committed, because sometimes no other replica can win.

        Example: A is the leader of a cluster of A and B.  A appends an entry that removes A
        from the cluster, and crashes before B has received this entry.  After A's restart:

        * B cannot win an election.  It does not know the removal, so it needs the votes of
          A and B.  But A does not vote for B, because B's log is shorter.
        * A can win an election.  In A's latest configuration, B is the only voter, and B
          votes for A.  Then A sends the entry to B, and steps down when it is committed.
        """
        latest, configuration = self._configurations[-1]
        if self.id in configuration.voters:
            return True
        return latest > self.commit_index and self.id in self._configurations[-2][1].voters

    def committed_changed(self) -> None:
        """React to a new commit index.  If this replica leads, and its own removal from the cluster is now
        committed, it steps down (thesis 4.2.2).
        """
        position, configuration = self._configurations[-1]
        if self.role is Role.LEADER and position <= self.commit_index and self.id not in configuration.voters:
            self._step_down(Reason.REMOVED)

    # -- following the log --------------------------------------------------------

    def append_entries(self, entries: Sequence[Entry]) -> None:
        """Append ``entries``.  If they contain a configuration, it is in effect at once (thesis 4.1).

        Raises :class:`InvariantViolation` if the entries do not follow the end of the log.
        """
        super().append_entries(entries)
        self._adopt_configurations(entries)

    def delete_from(self, index: int) -> None:
        """Delete the entry at ``index`` and all entries after it.

        If the deleted entries contain configurations, the previous configuration is in
        effect again (thesis 4.1).

        This changes only the log in memory.  :meth:`take_entries` says what happens on disk.

        Raises :class:`InvariantViolation` if one of the entries is committed.
        """
        super().delete_from(index)
        before = len(self._configurations)
        while self._configurations[-1][0] >= index:
            self._configurations.pop()
        if len(self._configurations) != before:
            self.configuration_changed()

    def trim_log(self, through: int) -> None:
        base_index = self.log.base_index
        super().trim_log(through)
        if self.log.base_index == base_index:
            return
        later = [item for item in self._configurations if item[0] > self.log.base_index]
        at_base = self.configuration_at(self.log.base_index)
        self._configurations = [(self.log.base_index, at_base), *later]

    def _adopt_configurations(self, entries: Sequence[Entry]) -> None:
        adopted = False
        for entry in entries:
            if entry.type == EntryType.CONFIGURATION:
                configuration, _ = decode_configuration(entry.data)
                self._configurations.append((entry.index, configuration))
                adopted = True
        if adopted:
            self.configuration_changed()
