"""The network between the lab's members, which delays Raft messages and can drop them.

Messages are held here as objects, and not as bytes on a connection.  So each of them can be seen, delayed or
dropped individually.  Snapshots and the calls between members use the usual connections
(:mod:`rusd.member.peers`), on a network in memory.
"""

import random
from collections import deque
from collections.abc import AsyncIterator, Callable, Iterable, Mapping, Sequence
from typing import Any

import attrs
import trio

from rusd.member.replica.forwarding import Forward
from rusd.member.replica.peers import Inbox, PeerError, Peers
from rusd.raft import Entry, Message
from rusd.teaching.events.recorder import Recorder
from rusd.teaching.events.requests import describe_entry
from rusd.teaching.lab.clock import LabClock

LATENCY_SECONDS = 0.02
"""The message latency in lab time.  Real networks are faster, but too fast to watch."""

MAX_IN_FLIGHT = 20_000
"""The maximum number of messages in flight.  More are dropped, to bound memory while time is stopped."""


@attrs.frozen
class _Envelope:
    """A message in flight.  ``arrival`` is in lab time."""

    arrival: float
    message_id: int
    sender: int
    receiver: int
    deliver: Callable[[Inbox], None]
    is_lost: bool


class LabNetwork:
    """Carries messages between members, addressed by Raft id."""

    def __init__(self, clock: LabClock, recorder: Recorder, random: random.Random) -> None:
        self._clock = clock
        self._recorder = recorder
        self._random = random
        self._inboxes: dict[int, Inbox] = {}
        self._in_flight: deque[_Envelope] = deque()  # in order, because all take the same time
        self._snapshots: set[int] = set()  # the ids of snapshots in flight
        self._sent = trio.Event()
        self.cut: frozenset[tuple[int, int]] = frozenset()
        """The links that are cut, as pairs of sender and receiver."""
        self.drop_share = 0.0
        """The fraction of Raft messages to drop, from 0 to 1."""
        self.moves = 0
        """The total number of message sends and arrivals so far."""

    def join(self, member: int, inbox: Inbox, peers: Peers) -> Peers:
        """Connect a starting member, and return the :class:`Peers` that its replica should send through.

        ``peers`` is its usual network, for everything but Raft messages.
        """
        self._inboxes[member] = inbox
        return _Sender(self, member, peers)

    def leave(self, member: int) -> None:
        """Disconnect a stopped member.  Messages to it are dropped."""
        self._inboxes.pop(member, None)

    def send(self, message: Message) -> None:
        """Send a Raft message, which either arrives after a delay or is dropped."""
        message_id = self._recorder.sent(message, self._due())
        is_lost = self._is_lost()
        self._put(message.from_, message.to, message_id, lambda to: to.receive([message]), is_lost=is_lost)

    def carry(self, sender: int, receiver: int, deliver: Callable[[], None], **event: Any) -> None:
        """Send a message for another Raft implementation, and call ``deliver`` when it arrives.

        ``event`` describes the message for the page.
        """
        message_id = self._recorder.sent_other(sender, receiver, due=self._due(), **event)
        self._put(sender, receiver, message_id, lambda _: deliver(), is_lost=self._is_lost())

    def _is_lost(self) -> bool:
        return self.drop_share > 0 and self._random.random() < self.drop_share

    def forward(self, sender: int, forward: Forward) -> None:
        """Send a follower's proposal to the leader, with the usual latency."""
        text, kind = describe_entry(Entry(0, 0, forward.type, forward.data))
        message_id = self._recorder.sent_other(
            sender, forward.to, f"for the leader: {text}", self._due(), routine=kind == "system"
        )
        self._put(sender, forward.to, message_id, lambda to: to.receive_forward(forward), is_lost=False)

    async def wait_for_snapshot(self, message: Message) -> None:
        """Simulate the network delay for a snapshot message.  Raises :class:`PeerError` if it is dropped."""
        message_id = self._recorder.sent(message, self._due())
        self._snapshots.add(message_id)
        try:
            await self._clock.sleep_until(self._clock.monotonic() + LATENCY_SECONDS)
            is_lost = message_id not in self._snapshots or (message.from_, message.to) in self.cut
            if is_lost or message.to not in self._inboxes:
                raise PeerError("the snapshot did not arrive")
        except BaseException:  # also if the sender is killed meanwhile
            self._recorder.dropped(message_id)
            raise
        finally:
            self._snapshots.discard(message_id)
        self._recorder.arrived(message_id)

    def lose(self, message_id: int) -> bool:
        """Drop one message.  Return whether it was in flight."""
        envelope = next((each for each in self._in_flight if each.message_id == message_id), None)
        if envelope is not None:
            self._in_flight.remove(envelope)
        elif message_id in self._snapshots:
            self._snapshots.remove(message_id)
        else:
            return False
        self._recorder.dropped(message_id, by_user=True)
        return True

    def lose_all(self) -> None:
        """Drop all Raft messages and proposals in flight."""
        while self._in_flight:
            self._recorder.dropped(self._in_flight.popleft().message_id)

    def _due(self) -> float:
        return self._clock.milliseconds + LATENCY_SECONDS * 1000

    def _put(
        self, sender: int, receiver: int, message_id: int, deliver: Callable[[Inbox], None], *, is_lost: bool
    ) -> None:
        self.moves += 1
        if len(self._in_flight) >= MAX_IN_FLIGHT:
            self._recorder.dropped(message_id)
            return
        arrival = self._clock.monotonic() + LATENCY_SECONDS
        self._in_flight.append(_Envelope(arrival, message_id, sender, receiver, deliver, is_lost))
        self._sent.set()

    async def run(self) -> None:
        """Deliver messages until cancelled."""
        while True:
            while not self._in_flight:
                self._sent = trio.Event()
                await self._sent.wait()
            await self._clock.sleep_until(self._in_flight[0].arrival)
            now = self._clock.monotonic()
            while self._in_flight and self._in_flight[0].arrival <= now:
                self._arrive(self._in_flight.popleft())

    def _arrive(self, envelope: _Envelope) -> None:
        self.moves += 1
        inbox = self._inboxes.get(envelope.receiver)
        if inbox is None or envelope.is_lost or (envelope.sender, envelope.receiver) in self.cut:
            self._recorder.dropped(envelope.message_id)
            return
        self._recorder.arrived(envelope.message_id)
        envelope.deliver(inbox)


class _Sender(Peers):
    """Sends one member's messages."""

    def __init__(self, network: LabNetwork, member: int, peers: Peers) -> None:
        self._network = network
        self._member = member
        self._peers = peers

    def set_members(self, urls: Mapping[int, Sequence[str]]) -> None:
        self._peers.set_members(urls)

    def active_since(self, peer: int) -> float | None:
        return self._peers.active_since(peer)

    def send(self, messages: Iterable[Message]) -> None:
        for message in messages:
            self._network.send(message)

    def forward(self, forwards: Iterable[Forward]) -> Sequence[Forward]:
        unsent = []
        for forward in forwards:
            if (self._member, forward.to) in self._network.cut or self.active_since(forward.to) is None:
                unsent.append(forward)
            else:
                self._network.forward(self._member, forward)
        return unsent

    async def send_snapshot(self, message: Message, header: bytes, chunks: AsyncIterator[bytes]) -> None:
        await self._network.wait_for_snapshot(message)
        await self._peers.send_snapshot(message, header, chunks)
