"""The ``done-twice`` rule, and check commands to suggest to the user when no rule can judge a race.

The explorer has no concept of a job.  It looks for two programs that find the same key, both try to delete
it, and write the same result.
"""

import re
import shlex
from collections import defaultdict
from collections.abc import Iterator, Mapping
from itertools import product

import attrs

from rusd.control.calls import KeyRange, inner_call, show
from rusd.explore.history import Call, Change, History, Start
from rusd.explore.rules.failure import Failure
from rusd.explore.rules.steady_states import SteadyState, name_of
from rusd.explore.schedules.keys import common_prefix, pattern, without_ids

_WORD = re.compile(rb"[^/:]+")


@attrs.define
class _Attempt:
    """An attempt by ``actor`` to delete a ``key`` it has read.

    ``index`` is the call's position in the history.  ``before`` holds the actor's writes between the read and
    the delete, and ``after`` holds its later writes, until it moves on to the next job.
    """

    actor: str
    key: bytes
    index: int
    read_at: int  # the index of that read, or -1
    before: list[Change]
    after: list[Change] = attrs.Factory(list)

    def has_lost_to(self, winner: _Attempt) -> bool:
        """Return whether another actor deleted the key after this actor read it."""
        return winner.actor != self.actor and 0 <= self.read_at < winner.index


@attrs.define
class _Worker:
    """What one incarnation of an actor has done so far."""

    read: dict[KeyRange, int] = attrs.Factory(dict)  # the index of its last read or watch of each range
    writes: list[tuple[int, Change]] = attrs.Factory(list)  # since its last attempt
    attempt: _Attempt | None = None

    def note_read(self, keys: KeyRange, index: int) -> None:
        self.read[keys] = index
        if self.attempt is not None and keys.contains(self.attempt.key):
            self.attempt = None

    def note_writes(self, call: Call, index: int) -> None:
        """Record the call's puts that may be a job's result.  A put with a lease is more likely a lock."""
        for change in call.changes:
            if not change.is_deletion and not change.lease:
                self.writes.append((index, change))
                if self.attempt is not None:
                    self.attempt.after.append(change)

    def try_to_delete(self, call: Call, key: bytes, index: int) -> _Attempt:
        """Record and return an attempt to delete ``key``."""
        read_at = max((at for keys, at in self.read.items() if keys.contains(key)), default=-1)
        # In a batch, the writes between two deletes may belong to either job.
        is_clear = self.attempt is None and not getattr(call.call.request, "compare", ())
        before = [change for at, change in self.writes if at > read_at and is_clear]
        self.attempt, self.writes = _Attempt(call.actor, key, index, read_at, before), []
        return self.attempt


def jobs_done_twice(
    history: History, steady_states: Mapping[str, SteadyState] = {}
) -> Iterator[tuple[int, Failure]]:
    """For each job that was done by two actors, yield the index of the second delete and a warning."""
    usual = {
        each.name
        for steady_state in steady_states.values()
        for each in steady_state.of("write")
        if not each.has_new_keys
    }
    for winner, loser in _contests(history):
        # A worker that deletes its job last has chosen at-least-once processing, so an identical result is
        # fine.
        early = [
            pair for pair in product(winner.before, loser.before) if not any(c.is_same_value for c in pair)
        ]
        for one, other in (*product(winner.after, loser.after), *early):
            if name_of("write", KeyRange(one.key)) not in usual and _is_same_work(loser.key, one, other):
                job, result = without_ids(show(loser.key)), without_ids(show(other.key))
                brief = f"takes {job} and writes {result}, although {winner.actor} took it too"
                location = show(name_of("write", KeyRange(loser.key))[1])
                check = _job_check(loser.key, one.key, other.key)
                race = Failure.of(
                    "done-twice", loser.actor, brief, location=location, is_warning=True, check=check
                )
                yield loser.index, race
                break


def _contests(history: History) -> list[tuple[_Attempt, _Attempt]]:
    """Return a ``(winner, loser)`` pair for each delete of a key that another actor had already removed."""
    workers: defaultdict[str, _Worker] = defaultdict(_Worker)
    winners: dict[bytes, _Attempt] = {}
    contests = []
    for index, record in enumerate(history.records):
        worker = workers[record.actor]
        if isinstance(record, Start):
            del workers[record.actor]
        if not isinstance(record, Call) or not record.is_answered:
            continue
        if (key := _deleted_key(record)) is not None:
            attempt = worker.try_to_delete(record, key, index)
            if any(each.key == key and each.is_deletion for each in record.changes):
                winners[key] = attempt
            elif key in winners and attempt.has_lost_to(winners[key]):
                contests.append((winners[key], attempt))
        elif record.call.access.kind != "write":
            for keys in record.call.access.reads:
                worker.note_read(keys, index)
        worker.note_writes(record, index)
    return contests


def _deleted_key(record: Call) -> bytes | None:
    """Return the first individual key (not a range) that a call tries to delete."""
    call = record.call
    operations = map(inner_call, call.request.success) if call == "KV/Txn" else [(call, call.request)]
    return next(
        (each.key for name, each in operations if name == "KV/DeleteRange" and not each.range_end), None
    )


def _is_same_work(job: bytes, one: Change, other: Change) -> bool:
    """Return whether two writes appear to store the result of the same job.

    They do if they have the same key, or if their keys start with the same word and both contain the job's
    name.  Keys such as ``jobs/done/1`` and ``jobs/skipped/1`` count as different results.
    """
    ours, theirs = _WORD.findall(one.key), _WORD.findall(other.key)
    names_job = ours[:1] == theirs[:1] and any(
        name in ours and name in theirs for name in _WORD.findall(job)[-1:]
    )
    # For example, jobs/done/1 and jobs/skipped/1 are siblings.
    is_sibling = ours[:-1] != theirs[:-1] and ours[-1:] == theirs[-1:]
    return one.key == other.key or (names_job and not is_sibling)


def _job_check(job: bytes, one: bytes, other: bytes) -> str:
    if one == other:
        return single_write_check(one)
    prefix = common_prefix(one, other)
    name = _WORD.findall(job)[-1] if pattern(job) == job else b""
    counter = f"grep -cw {_quoted(name)}" if name else "grep -c ."
    return f"test $(etcdctl get --prefix {_quoted(prefix)} --keys-only | {counter}) -le 1"


def single_write_check(key: bytes) -> str:
    """Return a command that fails if ``key`` was written more than once."""
    return f'! etcdctl get {_selected(key)} -w fields | grep -E "^.Version. : ([2-9]|1.)"'


def value_check(key: bytes) -> str:
    """Return a command that compares the value of ``key`` with a placeholder for the user to fill in."""
    return f'test "$(etcdctl get {_selected(key)} --print-value-only)" = EXPECTED'


def _selected(key: bytes) -> str:
    return "--prefix " * (pattern(key) != key) + _quoted(key)


def _quoted(key: bytes) -> str:
    """Return the part of a key before its first id, quoted for the shell."""
    fixed = key if pattern(key) == key else pattern(key).partition(b"*")[0]
    return shlex.quote(fixed.decode(errors="backslashreplace"))
