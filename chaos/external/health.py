"""Which members of the user's cluster answer, and who leads.

A member counts as up if it answers a linearizable read, because for that it must reach a majority and have
caught up.  Behind a load balancer, only the id in an answer shows which member has given it.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Mapping
from contextlib import suppress

import attrs
import trio

from etcdpb import rpc_pb2

from ..clients.client import CallError, Client
from ..clients.translate import to_message
from ..history import RUNNING, STOPPED, Life, Status
from ..model import Range
from .remote import Remote

ASK_SECONDS = 1.0
PAUSE_SECONDS = 0.2
BALANCER_CLIENTS = 6
ANSWERS_PER_MEMBER = 12
"""A member is down if a load balancer has passed it over for so many turns."""


@attrs.define
class Outage:
    """A period in which ``who`` did not answer."""

    who: str
    begun: float
    ended: float = math.inf


class Health:
    """The state of a cluster whose voting members have ``names``, by their ids."""

    def __init__(self, remote: Remote, names: Mapping[int, str]) -> None:
        self.names = names
        self.is_balanced = remote.size == 1 and len(names) > 1
        self.revision = 0
        self.outages: list[Outage] = []
        self.elections: list[float] = []
        """When a new leader was first seen."""
        self.ids: dict[int, int] = {}
        """The id of the member that has last answered at each address."""
        self._remote = remote
        self._now = remote.recorder.now
        self._leader = self._term = 0
        self._down: dict[str, Outage] = {}
        self._asked: dict[int, float] = {}  # when the latest answered read was sent, by the member's id
        self._latest: deque[int] = deque(maxlen=ANSWERS_PER_MEMBER * len(names))

    @property
    def leader(self) -> int | None:
        """The index of the leader's address, if that is known."""
        places = (place for place, member in self.ids.items() if member == self._leader)
        return None if self.is_balanced else next(places, None)

    def is_whole(self) -> bool:
        """Return whether no outage is going on."""
        return not self._down

    def answering(self, since: float) -> set[int]:
        """Return the ids of the members that have answered a read that was sent after ``since``."""
        return {member for member, asked in self._asked.items() if asked >= since}

    def places_up(self, since: float) -> list[int]:
        """Return the indexes of the addresses of these members."""
        return sorted(place for place, member in self.ids.items() if member in self.answering(since))

    def silent(self, since: float) -> list[str]:
        """Return the names of the other members."""
        if not self.is_balanced:
            up = self.places_up(since)
            return [self._remote.describe(place) for place in range(self._remote.size) if place not in up]
        answering = self.answering(since)
        if len(answering) >= len(self.names):  # a script may have replaced a member, which changes its id
            return []
        return [self._name(member) for member in self.names if member not in answering]

    def describe(self, since: float) -> list[str]:
        """Return the outages and the changes of the leader from ``since`` on, in words."""
        seconds: dict[str, float] = {}
        for one in self.outages:
            ended = min(one.ended, self._now())
            if ended > since and not self._remote.recorder.history.was_starved(one.begun, ended):
                seconds[one.who] = seconds.get(one.who, 0.0) + ended - max(one.begun, since)
        texts = [f"{who} did not answer for {length:.1f} s" for who, length in seconds.items()]
        if changes := sum(at >= since for at in self.elections):
            texts.append("a leader was elected" + f" {changes} times" * (changes > 1))
        return texts

    async def observe(self) -> None:
        """Keep asking, until cancelled."""
        async with trio.open_nursery() as nursery:
            if self.is_balanced:
                for _ in range(BALANCER_CLIENTS):
                    nursery.start_soon(self._observe_balancer, name="health behind the load balancer")
            else:
                for place in range(self._remote.size):
                    nursery.start_soon(self._observe_member, place, name=f"health of n{place + 1}")

    async def _observe_member(self, place: int) -> None:
        was_up = None
        async with self._remote.client(place) as client:
            while True:
                begun = self._now()
                is_up = await self._read(client) or await self._read(client)  # one error is no outage
                self._note(f"n{place + 1}", begun, is_up=is_up)
                if is_up != was_up:
                    life = Life(place, self._now(), RUNNING) if is_up else Life(place, begun, STOPPED)
                    self._remote.recorder.add(life)
                if was_up := is_up:
                    with suppress(CallError):  # some versions of etcd tell only root
                        await self._ask_for_leader(client)
                await trio.sleep(PAUSE_SECONDS)

    async def _observe_balancer(self) -> None:
        async with self._remote.client(0) as client:
            while True:
                client.disconnect()  # most load balancers choose a member for each connection
                await self._read(client)
                last = max(self._asked.values(), default=self._now())
                self._note("the cluster", last, is_up=self._now() - last < 2 * ASK_SECONDS)
                for member, asked in self._asked.items():
                    is_up = member in self._latest or len(set(self._latest)) >= len(self.names)
                    self._note(self._name(member), asked, is_up=is_up)
                await trio.sleep(PAUSE_SECONDS)

    async def _read(self, client: Client) -> bool:
        asked = self._now()
        try:
            header = (await client.call(*to_message(Range("health")), ASK_SECONDS)).header
        except CallError:
            return False
        self.ids[client.member] = header.member_id
        self._asked[header.member_id] = max(asked, self._asked.get(header.member_id, asked))
        self.revision = header.revision
        self._latest.append(header.member_id)
        if header.raft_term > self._term > 0:
            self.elections.append(self._now())
        self._term = max(self._term, header.raft_term)
        return True

    async def _ask_for_leader(self, client: Client) -> None:
        status = await client.call(
            "/etcdserverpb.Maintenance/Status", rpc_pb2.StatusRequest(), rpc_pb2.StatusResponse, ASK_SECONDS
        )
        self._leader = status.leader
        leader = -1 if self.leader is None else self.leader
        self._remote.recorder.add(
            Status(
                client.member, self._now(), leader, status.raftTerm, status.raftIndex, status.header.revision
            )
        )

    def _note(self, who: str, begun: float, *, is_up: bool) -> None:
        if is_up and who in self._down:
            self._down.pop(who).ended = self._now()
        elif not is_up and who not in self._down:
            self._down[who] = Outage(who, begun)
            self.outages.append(self._down[who])

    def _name(self, member: int) -> str:
        return f"member {self.names.get(member) or format(member, 'x')}"
