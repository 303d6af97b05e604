"""Servers with a bug in the write loop or in a component that it works with.

Most are the real method with one edit, so they follow the server's code when it changes.
"""

import inspect

from rusd.member.replica import Core
from rusd.member.replica.forwarding import HeldProposal
from rusd.member.replica.group_commit import GroupCommit
from rusd.member.replica.leadership import Leadership
from rusd.member.replica.outbox import Outbox
from rusd.member.replica.write_loop import WriteLoop
from rusd.raft import MessageType


def edited(method, old: str, new: str):
    """Return a copy of ``method`` with ``old`` replaced by ``new`` in its source."""
    source = inspect.getsource(method)
    assert source.count(old) == 1, f"{method.__qualname__} has changed, so its mutant must change too"
    names = dict(method.__globals__)
    exec(f"from __future__ import annotations\nif True:\n{source.replace(old, new)}", names)
    return names[method.__name__]


class AnswersBeforeTheSync(WriteLoop):
    """Breaks this rule: the write loop sends `messages_after_persist` only after the sync."""

    _one_pass = edited(
        WriteLoop._one_pass,
        "self._send(ready.messages)",
        "self._send([*ready.messages, *ready.messages_after_persist])",
    )


class WritesOnlyEntries(WriteLoop):
    """Breaks this rule: a batch with only a new term or vote is written too."""

    _one_pass = edited(WriteLoop._one_pass, " if ready.must_sync:", " if ready.entries or ready.snapshot:")


class WaitsForTheDisk(WriteLoop):
    """Breaks this rule: other passes send and apply while one waits for the disk."""

    def start_pass(self) -> None:
        if self._paused is None:
            super().start_pass()


class KeepsTheCommitIndex(GroupCommit):
    """Breaks this rule: a commit index that was held back is sent if no write follows."""

    end_polling = edited(GroupCommit.end_polling, "self._start_pass()", "pass")


class SendsASnapshotOnce(Outbox):
    """Breaks this rule: a snapshot is sent again whenever Raft asks for it."""

    _requested: frozenset[tuple[int, int, int]] = frozenset()

    def _send_with_snapshots(self, messages) -> None:
        asked = {
            id(each): (each.to, each.term, each.index)
            for each in messages
            if each.type is MessageType.INSTALL_SNAPSHOT
        }
        super()._send_with_snapshots(
            [each for each in messages if asked.get(id(each)) not in self._requested]
        )
        self._requested |= set(asked.values())


class AppliesWhatIsNotDurable(Core):
    """Breaks this rule: a committed entry is applied only when it is on this server's disk too."""

    def ready(self):
        node, ready = self.node, super().ready()
        if node.commit_index > node.delivered_index and node.pending_snapshot is None:
            self._applier.add(node.log.slice(node.delivered_index + 1, node.commit_index))
            node.delivered_index = node.commit_index
        return ready


class ReadsBeforeApplying(Core):
    """Breaks this rule: a read waits until its read index is applied, and not only committed."""

    apply = edited(Core.apply, "answer(applier.applied_index)", "answer(self.node.commit_index)")


class ForwardsToEachLeader(Core):
    """Breaks this rule: a follower does not forward a proposal again when there is a new leader."""

    _forwarded: tuple[tuple[int, HeldProposal], ...] = ()

    def _redirect(self, error, number, entry_type, data) -> None:
        before = len(self.forwards)
        super()._redirect(error, number, entry_type, data)
        if len(self.forwards) > before:
            self._forwarded += ((number, HeldProposal(entry_type, data)),)

    def _follow_leadership(self) -> None:
        before = self.status
        super()._follow_leadership()
        if self.status.leader_id and self.status[1:] != before[1:]:
            forwarded, self._forwarded = self._forwarded, ()
            for proposal in forwarded:
                self._propose_held(*proposal)


class KeepsWhatItPassesOn(Core):
    """Breaks this rule: a former leader passes a proposal on only once."""

    _release_waiting = edited(
        Core._release_waiting,
        "self.forwards.append(",
        "self.waiting.add(forward)\n                self.forwards.append(",
    )


class MissesPauses(Leadership):
    """Breaks this rule: after a pause of its process, a leader doubts that it still leads."""

    def ticked(self, now: float) -> None:
        self._last_tick = now
        super().ticked(now)


class AsksOnlyOnce(Leadership):
    """Breaks this rule: a leader in doubt asks a majority again, even if an earlier attempt failed."""

    def _settle(self, pauses, result, error) -> None:
        if error is None:
            super()._settle(pauses, result, error)
