"""Generates the steps of a sequence.  A step is a dictionary, whose key "do" names a method of the player."""

from __future__ import annotations

import random
from typing import Any

Step = dict[str, Any]

STEPS = 30
CLIENTS = ("a", "b")
PUT, RANGE, WATCH, JSON = "KV/Put", "KV/Range", "Watch/Watch", "KV/Txn"
"""The clients' methods.  They send each transaction as JSON, on a new connection."""


def generate(seed: int) -> dict[str, Any]:
    """Return the script of ``seed``.  Its "size" is that of the ``Cluster``, or 0 for an ``Etcd``."""
    generator = _Generator(random.Random(seed))
    steps: list[Step] = []
    while len(steps) < STEPS:
        if step := generator.next_step():
            steps.append(step)
    steps += [{"do": "resume", "member": member} for member in sorted(generator.paused)]
    return {"seed": seed, "size": generator.size, "steps": steps}


class _Generator:
    """Chooses steps.  Each method returns None if its step is not possible now."""

    def __init__(self, rng: random.Random) -> None:
        self._rng = rng
        self.size = rng.choice((0, 1, 1, 3, 3, 3, 3))
        self.paused: dict[int, dict[str, str]] = {}
        """For each paused member, the client that has sent it each method."""
        self._members = range(max(self.size, 1))
        self._killed: set[int] = set()
        self._handles = 0  # the holds and outages that have not ended
        # With only a few methods and faults in each sequence, its steps affect each other more often.
        self._methods = [PUT, PUT, rng.choice((RANGE, WATCH, JSON))]
        faults = (self._kill, self._outage, self._outage, self._hold, self._fail, self._lose_leader)
        usual = {self._send: 8, self._wait: 4, self._pause: 3, self._resume: 2, self._clear: 2, self._end: 2}
        self._choices = [each for each, weight in usual.items() for _ in range(weight)]
        self._choices += rng.sample(faults, 3)

    def next_step(self) -> Step | None:
        return self._rng.choice(self._choices)()

    def _member(self) -> int:
        return self._rng.choice([*self._members, *self.paused, *self.paused])

    def _target(self) -> int | None:
        """Return a member, or None for the whole cluster."""
        return self._member() if self.size and self._rng.random() < 0.3 else None

    def _selection(self) -> Step:
        client = self._rng.choice((None, None, *CLIENTS))
        return {"member": self._target(), "method": self._rng.choice(self._methods), "client": client}

    def _send(self) -> Step | None:
        rng, member = self._rng, self._member()
        method, client = rng.choice(self._methods), rng.choice(CLIENTS)
        if (senders := self.paused.get(member)) is not None:
            # A resumed process may read its connections and streams in any order.
            if method in senders and method in (WATCH, JSON):
                return None
            client = senders.setdefault(method, client)
        needs_leader, timeout = rng.random() < 0.3, rng.choice((None, None, 1.0))
        return {
            "do": "send",
            "member": member,
            "method": method,
            "client": client,
            # A resumed process may or may not create a watch whose client has left.
            "timeout": None if method == WATCH and member in self.paused else timeout,
            "needs_leader": needs_leader,
            "is_malformed": method == PUT and not needs_leader and rng.random() < 0.07,
        }

    def _wait(self) -> Step:
        count, timeout = self._rng.choice((1, 1, 2, 3)), self._rng.choice((0.3, 2.5, 5.5))
        return {"do": "wait_for_call", **self._selection(), "count": count, "timeout": timeout}

    def _clear(self) -> Step:
        return {"do": "clear_calls", "member": self._target()}

    def _pause(self) -> Step | None:
        if not self.size or (member := self._member()) in (*self.paused, *self._killed):
            return None
        self.paused[member] = {}
        return {"do": "pause", "member": member}

    def _resume(self) -> Step | None:
        if (member := self._member()) in self._killed:
            self._killed.remove(member)
            return {"do": "restart", "member": member}
        return None if self.paused.pop(member, None) is None else {"do": "resume", "member": member}

    def _kill(self) -> Step | None:
        if not self.size:
            return None
        self._killed.add(member := self._member())
        self.paused.pop(member, None)
        return {"do": "kill", "member": member}

    def _lose_leader(self) -> Step:
        return {"do": "lose_leader", "seconds": self._rng.choice((1.0, 3.0))}

    def _fail(self) -> Step:
        return {"do": "fail", **self._selection()}

    def _hold(self) -> Step:
        self._handles += 1
        return {"do": "hold", **self._selection()}

    def _outage(self) -> Step:
        self._handles += 1
        kind = self._rng.choice(("refused", "refused", "refused", "no leader", "silent", "cut off"))
        client = self._rng.choice((None, *CLIENTS))
        return {"do": "outage", "member": self._target(), "kind": kind, "client": client}

    def _end(self) -> Step | None:
        if not self._handles:
            return None
        self._handles -= 1
        return {"do": "end", "index": self._rng.randint(0, self._handles)}
