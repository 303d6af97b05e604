"""The preconditions for ``--break``, which runs only if a fresh observation proves that it is safe."""

from collections.abc import Collection, Mapping, Sequence

import attrs

from rusd.base.words import counted, listed
from rusd.config import Url

OF_A_MEMBER = ("MEMBER_NAME", "MEMBER_HOST", "MEMBER_ENDPOINT")
NEED_ADDRESSES = (*OF_A_MEMBER, "LEADER")
"""The variables that have a value only if each member has its own address."""
SMALLEST_TOLERANT_CLUSTER = 3
"""The smallest number of voters that still has a quorum after one of them fails."""


@attrs.frozen
class Observation:
    """What the tool observed about the cluster in the last few seconds.  Members are identified by id."""

    voters: Mapping[int, str]
    """The voters' names by id, from a fresh member list.  Empty if no member returned the list."""
    voters_at_start: int
    answered: Collection[int]
    """The members that answered a linearizable read."""
    heard: Collection[int] = ()
    """If a proxy hides some members, the peers that a reachable member still receives messages from."""
    addresses: Sequence[tuple[Url, int]] = ()
    """Each address with the id of the member that responded there, or 0.  Empty behind a load balancer."""
    leader: int = 0
    refusal: str = ""
    """The error message, if an address keeps rejecting reads."""
    write_error: str = ""
    """Why the latest write failed."""
    read_error: str = ""
    """Why the read of all keys before a fault failed."""
    shortage: str = ""
    """Why there is no room for more writes."""
    cuts: Collection[frozenset[int]] = ()
    """The pairs of members that both report no connection to the other."""
    has_failed: bool = False
    """Whether the history has a violation that further faults could make worse, such as a lost write."""
    names: Sequence[str] = ()
    """What to call the member at each address."""

    @property
    def unproven(self) -> list[int]:
        """The voters that are not known to be up."""
        return [one for one in self.voters if one not in self.answered and one not in self.heard]

    @property
    def hidden(self) -> list[int]:
        """The voters seen only through their peers' metrics, which does not prove that they can commit."""
        return [one for one in self.voters if one in self.heard and one not in self.answered]

    @property
    def silent(self) -> list[str]:
        """The names of the direct member addresses that did not respond."""
        names = self.names or [f"endpoint {number + 1}" for number in range(len(self.addresses))]
        named = zip(names, self.addresses, strict=False)
        return [f"{name} ({url.authority})" for name, (url, member) in named if not member]

    @property
    def leader_position(self) -> int | None:
        """The index of the leader's address, if that is known."""
        positions = enumerate(self.addresses)
        return next(
            (position for position, (_, member) in positions if self.leader and member == self.leader), None
        )

    def variables(self, position: int) -> dict[str, str]:
        """Return the variables for a script that breaks the member at index ``position``."""
        variables = {"MEMBER": str(position + 1), **dict.fromkeys(NEED_ADDRESSES, "")}
        if self.addresses:
            url, member = self.addresses[position]
            variables["MEMBER_NAME"] = self.voters.get(member, "").replace("\0", "")
            variables["MEMBER_HOST"] = url.host
            variables["MEMBER_ENDPOINT"] = str(url)
        if self.leader_position is not None:
            variables["LEADER"] = str(self.leader_position + 1)
        return variables


def why_not_break(observation: Observation, needs: Collection[str]) -> str:
    """Return why it is unsafe to break a member now, or an empty string.

    ``needs`` names the environment variables that the scripts use.
    """
    if observation.has_failed:
        return "a violation was found"
    if reason := observation.shortage or why_not_healthy(observation) or _why_no_spare_voter(observation):
        return reason
    # `rm -rf data/$MEMBER_NAME` can hide in any file, so these count even if no script names them.
    needed = {*needs, *(OF_A_MEMBER if observation.addresses else ())}
    for position in range(len(observation.addresses) or 1):
        if empty := sorted(f"${name}" for name in needed if not observation.variables(position)[name]):
            return f"the cluster did not report the value of {listed(empty)}"
    return ""


def _why_no_spare_voter(observation: Observation) -> str:
    """Return why losing one voter could prevent an election, or an empty string.

    This can happen even if all voters respond.  For example, two followers that can reach only the leader
    can't elect a new one.
    """
    voters = set(observation.voters)

    def can_lead(candidate: int, broken: int) -> bool:
        votes = [one for one in voters - {broken} if frozenset((candidate, one)) not in observation.cuts]
        return len(votes) > len(voters) / 2

    is_safe = all(any(can_lead(one, broken) for one in voters - {broken}) for broken in voters)
    if is_safe or len(voters) < SMALLEST_TOLERANT_CLUSTER:
        return ""
    pair = next(pair for pair in observation.cuts if pair <= voters)
    names = sorted(member_name(one, observation.voters) for one in pair)
    return f"{listed(names)} did not connect to each other"


def risk(observation: Observation) -> str:
    """Return how a fault could stop the cluster even though the preconditions hold, or an empty string."""
    if len(observation.voters) < SMALLEST_TOLERANT_CLUSTER:
        voters = counted(len(observation.voters), "voting member")
        return f"the cluster has only {voters}, so each fault causes a loss of quorum"
    if hidden := listed(member_name(one, observation.voters) for one in observation.hidden):
        return (
            f"the health of {hidden} can't be verified through this address, so the fault may cause a loss"
            " of quorum; to verify it, pass each member's address"
        )
    return ""


def why_quorum_is_in_doubt(before: Observation, down: Collection[int], *, has_elected: bool) -> str:
    """Return why a fault may have unexpectedly cost the cluster its quorum, or an empty string.

    ``down`` are the members that were seen to be down during the fault.  Losing one follower does not cause
    an election, unless another voter was already unavailable to the leader, for example behind a firewall.
    """
    if len(before.voters) < SMALLEST_TOLERANT_CLUSTER or not before.hidden or not has_elected:
        return ""
    if before.leader in before.answered or before.leader in down:
        return ""
    if not (followers := [member_name(one, before.voters) for one in before.answered if one in down]):
        return ""
    return (
        f"the cluster may have lost its quorum: {listed(followers)} was a follower and stopped responding,"
        " and then a leader was elected; check the other members, and pass each member's address to"
        " --endpoints"
    )


def why_not_healthy(observation: Observation) -> str:
    """Return why the cluster is not known to be complete and working, or an empty string."""
    if observation.voters and len(observation.voters) < observation.voters_at_start:
        return f"the cluster did not get back to {counted(observation.voters_at_start, 'voting member')}"
    if observation.refusal:
        return f"the cluster did not accept a read ({observation.refusal})"
    if observation.silent:
        return f"{listed(observation.silent)} did not answer"
    if not observation.voters:
        return "no member returned the member list"
    if observation.unproven:
        return (
            f"{listed(member_name(one, observation.voters) for one in observation.unproven)} did not answer"
        )
    if observation.addresses and sorted(member for _, member in observation.addresses) != sorted(
        observation.voters
    ):
        return "the addresses did not map one-to-one to the voting members"
    if observation.write_error:
        return f"no write succeeded ({observation.write_error})"
    if observation.read_error:
        return f"no read of all keys succeeded ({observation.read_error})"
    return ""


def member_name(member: int, names: Mapping[int, str]) -> str:
    """Return a display name for ``member``.  Before its first start it has no name, so its id is used."""
    return f"member {names.get(member) or format(member, 'x')}"
