"""The exceptions of :mod:`rusd.raft`.

There are two kinds, and the caller has to treat them differently:

* :class:`ProposalDropped` is a normal answer.  The request changed nothing, and the caller
  may repeat it later or send it to another replica.
* :class:`InvariantViolation` and :class:`ContractError` mean that this replica has lost
  data, or that there is a bug in this package or in the caller.  The caller must stop the
  replica.  Otherwise the replica could spread the damage to its peers.
"""


class RaftError(Exception):
    """The base class of all exceptions in this package."""

    def __reduce__(self) -> tuple[object, ...]:
        """Copy or pickle without calling ``__init__``, because some subclasses don't take their ``args``."""
        attributes = getattr(self, "__dict__", None)  # a compiled exception has none until one is set
        return type(self).__new__, (type(self), *self.args), attributes


class ProposalDropped(RaftError):  # noqa: N818 - an answer, not an error
    """The request was refused.  It did not change the log, and it will not do so later.

    The caller may repeat the request later, or send it to another replica.
    """


class NotLeader(ProposalDropped):
    """Only the leader accepts proposals.

    Attributes:
        leader_id: The leader's id, or 0 if this replica knows of no leader.
    """

    def __init__(self, leader_id: int) -> None:
        super().__init__("this replica is not the leader, and only the leader accepts proposals")
        self.leader_id = leader_id


class TransferInProgress(ProposalDropped):
    """The leader accepts no proposals while it transfers leadership (thesis 3.10).

    Attributes:
        target: The id of the replica that is to take over.
    """

    def __init__(self, target: int) -> None:
        super().__init__(f"no proposals are accepted while leadership is transferred to {target:x}")
        self.target = target


class TooManyUncommitted(ProposalDropped):
    """The leader has reached its limit of proposed but uncommitted data.

    Attributes:
        held: The size of that data, in bytes.
        limit: The limit in bytes, which is ``uncommitted_bytes`` of
            :class:`rusd.raft.state.ReplicationLimits`.
    """

    def __init__(self, held: int, limit: int) -> None:
        super().__init__(f"the leader holds {held} uncommitted bytes; the limit is {limit}")
        self.held = held
        self.limit = limit


class ChangeRefused(ProposalDropped):
    """The change of the configuration is impossible, or an earlier change must be committed first.

    A new leader also refuses changes until it has committed an entry of its own term.  A transfer of the
    leadership is refused if its target is not a voter.
    """


class NoLeader(ProposalDropped):
    """A linearizable read was refused, because only a leader can confirm it and no leader is known."""

    def __init__(self) -> None:
        super().__init__("no leader is known that could confirm the read")


class InvariantViolation(RaftError):  # noqa: N818 - the usual name for it
    """This replica has found a state that is impossible in Raft.

    Either the replica has lost data, or it was started with another replica's files, or there is a bug.  The
    caller must stop the replica, so that the damage does not spread to its peers.
    """


class ContractError(RaftError):
    """The caller has used ``persisted()``, ``applied()`` or ``step()`` wrongly, and must stop the replica."""
