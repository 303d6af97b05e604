"""Scripts in which S1 is deposed with unfinished requests, and becomes leader again without a restart.

The search starts from these states, because it would rarely reach them by itself, for two reasons.  First, it
can't see a server's unfinished requests, so each step towards such a state looks like one that it has already
tried.  Second, a move that brings S1 up to date also tells S1 what is committed, and after that the old
requests do no harm.
"""

import random
from itertools import product

import attrs

from rusd.teaching.course.interface import AppendEntriesReply
from rusd.teaching.course.progress import Topic
from rusd.teaching.course.situations.director import Director
from rusd.teaching.course.world import Kind


@attrs.frozen
class Comeback:
    """A script that takes S1 from its first term as leader to its second."""

    has_committed: bool  # whether S1 commits an entry in its first term as leader
    has_second_successor: bool  # whether S3 succeeds S2 as leader, without knowing what S2 committed
    is_ahead: bool  # whether its log is ahead of its voters', so that they reject its first entries
    leaves_entries: bool  # whether S1 is deposed with uncommitted entries, in addition to its reads
    gets_new_work: bool  # whether clients send S1 new requests in its second term

    def __call__(self, play: Director) -> None:
        members = sorted(play.world.checker.membership.members)
        play.elect(1)
        if self.has_committed:
            play.commit(1)
        play.cut_off(1, *members[4:])
        _give_work(play, has_entries=self.leaves_entries)
        play.flush()
        play.elect(2)
        _commit_unannounced(play, 2)
        _give_work(play, has_entries=False)  # S1 still believes that it is the leader
        play.do(Kind.DELAY)
        if self.has_second_successor:
            play.cut_off(2)
            play.elect(3)
        successor = play.leader
        _hand_over_log(play, successor, has_new_entry=self.is_ahead)
        play.cut_off(successor)
        play.elect(1)
        if self.gets_new_work:
            _give_work(play, has_entries=True)
        play.spread(1)


def comebacks(number: int, seed: str) -> list[Comeback]:
    """Return up to ``number`` scripts.

    Any eight consecutive scripts cover all combinations of the first three fields of :class:`Comeback`.
    """
    choose = random.Random(seed)
    works = list(product((False, True), repeat=2))
    paths = {path: choose.sample(works, len(works)) for path in product((True, False), repeat=3)}
    scripts = [Comeback(*path, *own[at]) for at in range(len(works)) for path, own in paths.items()]
    return scripts[:number]


def _give_work(play: Director, *, has_entries: bool) -> None:
    if Topic.READS in play.topics:
        play.read(1)
    if has_entries:
        play.write(1)
        if Topic.MEMBERS in play.topics:
            play.ask(Kind.ADD, 1, play.servers[-1])


def _commit_unannounced(play: Director, leader: int) -> None:
    """Commit a command, but delay the messages that would tell the followers about the commit."""
    play.spread(leader)
    play.write(leader)
    commands = play.world.checker.commands
    play.lead_until(leader, lambda: any(list(commands.values())[-1:]))
    play.do(Kind.DELAY)


def _hand_over_log(play: Director, leader: int, *, has_new_entry: bool) -> None:
    """Have the leader talk only to S1, stopping as soon as S1 has its entries."""
    world = play.world
    wanted = world.checker.commit_index + has_new_entry

    def has_entries() -> bool:
        sent = [each.message for each in world.network.in_flight if each.sender == 1]
        matches = [each.matchIndex for each in sent if isinstance(each, AppendEntriesReply) and each.success]
        return any(not isinstance(match, int) or match >= wanted for match in matches)

    play.cut_off(1, leader)
    if has_new_entry:
        play.write(leader)
    play.lead_until(leader, has_entries)
    play.do(Kind.DELAY)
