"""Log lines about elections and configurations, using the same wording as etcd.

Administrators and test tools search the server's output for lines such as "became leader" and "elected
leader".  The package :mod:`rusd.raft` itself writes no such lines.  So :class:`RaftLogLines` compares the
Raft node with its previous status, and logs the differences.

A status that lasts only for a moment is not logged.  For example, the only member of a cluster is elected
immediately, so the output contains "became leader", but not "became candidate".
"""

from rusd.base.logs import Logger
from rusd.raft import NOBODY, Configuration, Node, Role


class RaftLogLines:
    """Logs changes to a Raft node's status."""

    def __init__(self, node: Node, log: Logger) -> None:
        self._node = node
        self._log = log.of_module(__name__).bind(logger="raft")
        self._id = f"{node.id:x}"
        self._role, self._term, self._leader = node.role, node.term, node.leader_id
        self._configuration = node.configuration

    def log_start(self) -> None:
        """Log the node's status at server startup."""
        node = self._node
        peers = ",".join(f"{voter:x}" for voter in sorted(node.configuration.voters))
        self._log.info(
            f"newRaft {self._id} [peers: [{peers}], term: {node.term}, commit: {node.commit_index}, "
            f"applied: {node.applied_index}, lastindex: {node.last_index}, lastterm: {node.log.last_term}]"
        )
        self._log.info(f"{self._id} became {node.role.value} at term {node.term}")

    def log_changes(self) -> None:
        """Log the changes since the last call."""
        node = self._node
        self._log_role(self._role, self._term)
        self._log_leader(self._leader)
        self._role, self._term, self._leader = node.role, node.term, node.leader_id
        if node.configuration is not self._configuration:
            self._configuration = node.configuration
            self._log.info(f"{self._id} switched to configuration {_format(node.configuration)}")

    def _log_role(self, old_role: Role, old_term: int) -> None:
        node = self._node
        if old_role is Role.FOLLOWER and node.role is not Role.FOLLOWER:
            self._log.info(f"{self._id} is starting a new election at term {old_term}")
        if (node.role, node.term) != (old_role, old_term):
            self._log.info(f"{self._id} became {node.role.value} at term {node.term}")

    def _log_leader(self, old_leader: int) -> None:
        leader, term = self._node.leader_id, self._node.term
        if leader == old_leader:
            return
        if leader == NOBODY:
            what = f"lost leader {old_leader:x}"
        elif old_leader == NOBODY:
            what = f"elected leader {leader:x}"
        else:
            what = f"changed leader from {old_leader:x} to {leader:x}"
        self._log.info(f"raft.node: {self._id} {what} at term {term}")


def _format(configuration: Configuration) -> str:
    """Return the configuration in etcd's format.

    Ids are decimal here, but hexadecimal in all other lines.
    """
    voters = " ".join(map(str, sorted(configuration.voters)))
    learners = " ".join(map(str, sorted(configuration.learners)))
    return f"voters=({voters})" + (f" learners=({learners})" if learners else "")
