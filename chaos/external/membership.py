"""The members of the user's cluster, and how the tool's addresses lead to them.

A ``member`` is an etcd member id, and a ``position`` is the index of an address in ``--endpoints``.  What the
tool can observe depends on what is behind the addresses:

* **One member each** (``is_direct``).  A failed address means that its member is down.
* **A load balancer that reaches all members.**  Each new connection may reach another member.
* **A proxy that hides some members** (``hides_members``), such as a load balancer with spare members, or the
  address of just one member.  Only their peers' metrics show that the hidden members are running.
* **A proxy that lists itself instead of the members**, as etcd's grpc-proxy does.  Then ``voters`` is empty,
  and no faults are injected.
"""

from .preconditions import member_name
from .remote import Remote, Survey


class Membership:
    """What the tool knows about each member.  :class:`~chaos.external.health.Health` keeps it up to date."""

    def __init__(self, remote: Remote, survey: Survey) -> None:
        self.voters = survey.voters
        """The current voters, by id."""
        self.voters_at_start = len(survey.voters)
        self.is_direct = bool(survey.positions)
        self.hides_members = False
        """Set once, after the first search for all members."""
        self.positions = dict(survey.positions)
        """The position of each member that has its own address."""
        self.names = {member: voter.name for member, voter in survey.voters.items()}
        """The names of the current and former voters."""
        self.last_read_at: dict[int, float] = {}
        """For each member that has ever answered a read, when the latest such read was sent."""
        self._remote = remote

    def name(self, member: int) -> str:
        """Return what to call ``member`` in a message."""
        if member in self.positions:
            return self._remote.name(self.positions[member])
        return member_name(member, self.names)
