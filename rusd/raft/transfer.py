"""Chapter 6: leadership transfer (thesis 3.10).

The leader stops accepting proposals, brings its successor's log up to date, and tells the successor to start
an election at once.  The successor usually wins, because it asks before any other replica times out.
"""

from rusd.base.compiling import mypyc_attr
from rusd.raft import rpcs
from rusd.raft.errors import ChangeRefused, NotLeader, TransferInProgress
from rusd.raft.messages import TRANSFER, Message, Reason
from rusd.raft.reads import Reads
from rusd.raft.state import NOBODY, Role


@mypyc_attr(allow_interpreted_subclasses=True)
class Transfer(Reads):
    """Adds leadership transfer."""

    @property
    def transfer_target(self) -> int:
        """The replica to which this leader transfers its leadership, or :data:`NOBODY`."""
        return self._transfer_target

    def transfer_leadership(self, target: int) -> None:
        """Transfer leadership to the replica ``target`` (thesis 3.10).

        The leader accepts no more proposals, sends ``target`` all missing entries, and tells
        ``target`` to start an election at once.  If ``target`` is not elected within
        ``election_ticks``, the leader accepts proposals again.  If ``target`` is the leader itself, nothing
        happens.

        Raises :class:`NotLeader` if this replica is not the leader, and
        :class:`ChangeRefused` if ``target`` is not a voter.
        """
        if self.role is not Role.LEADER:
            raise NotLeader(self.leader_id)
        if target not in self.configuration.voters:
            raise ChangeRefused(f"{target:x} is not a voter")
        if target == self.id:
            return
        self._transfer_target = target
        self._elapsed = 0
        self._hand_over_if_ready(target)

    def _admit(self, size: int) -> None:
        """Refuse proposals during a transfer, because the successor might never catch up."""
        if self._transfer_target:
            raise TransferInProgress(self._transfer_target)
        super()._admit(size)

    def _continue_transfer(self, peer: int) -> None:
        if peer == self._transfer_target:
            self._hand_over_if_ready(peer)

    def _hand_over_if_ready(self, target: int) -> None:
        progress = self._progress.get(target)
        if progress is None or progress.match != self.log.last_index:
            return
        self.send(rpcs.timeout_now(self.id, target, self.term))

    def on_timeout_now(self, message: Message) -> None:
        """Start an election at once, because the leader has asked for it (thesis 3.10).

        This election has no PreVote phase.  Its vote requests contain the mark
        :data:`TRANSFER`, so that the voters do not ignore them.
        """
        if self.may_campaign():
            self._begin_election(context=TRANSFER)
            self.role_reason = Reason.TRANSFER

    def _check_leadership(self) -> None:
        self._transfer_target = NOBODY  # give up after one election timeout
        super()._check_leadership()

    def _role_changed(self) -> None:
        super()._role_changed()
        self._transfer_target = NOBODY
