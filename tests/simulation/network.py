"""The simulated network, which drops, delays, duplicates and reorders messages, and can be partitioned.

It is harsher than TCP, which delivers messages once and in order, or else breaks the connection.  It keeps
the one guarantee that rusd needs from a transport: a forwarded proposal arrives at most once.
"""

from collections.abc import Callable, Collection

import attrs

from rusd.member.replica.forwarding import Forward
from rusd.raft import Entry, Message
lazy from tests.simulation.coverage import Coverage
lazy from tests.simulation.scheduler import Chance, Scheduler
lazy from tests.simulation.trace import Trace

MIN_DELAY, MAX_DELAY = 1, 8
"""The latency without faults, in milliseconds."""


@attrs.frozen
class MessageFaults:
    """The probability of each message fault, and the maximum extra delay of a slow message in ms."""

    drop: float = 0.0
    duplicate: float = 0.0
    slow: float = 0.0
    slow_by: int = 0


NO_MESSAGE_FAULTS = MessageFaults()


class SimulatedNetwork:
    """Carries payloads between hosts, and calls ``deliver(to, payload, number)`` when one arrives.

    ``number`` identifies the payload in the trace.
    """

    def __init__(
        self,
        scheduler: Scheduler,
        chance: Chance,
        coverage: Coverage,
        trace: Trace,
        deliver: Callable[[int, object, int], None],
    ) -> None:
        self._scheduler = scheduler
        self._chance = chance
        self._coverage = coverage
        self._trace = trace
        self._deliver = deliver
        self.message_faults = NO_MESSAGE_FAULTS
        self.without_entries: set[tuple[int, int]] = set()  # links that lose the messages with entries
        self._cuts: dict[int, frozenset[tuple[int, int]]] = {}  # one entry for each active partition
        self._cut: frozenset[tuple[int, int]] = frozenset()
        self._cut_number = 0

    # -- faults -------------------------------------------------------------------

    def partition(self, links: Collection[tuple[int, int]]) -> int:
        """Cut ``links``, which are (from, to) pairs, and return an id for :meth:`heal`."""
        self._cut_number += 1
        self._cuts[self._cut_number] = frozenset(links)
        self._note_cuts()
        return self._cut_number

    def heal(self, number: int) -> None:
        """Undo one :meth:`partition`.  Does nothing if it was already undone."""
        self._cuts.pop(number, None)
        self._note_cuts()

    def heal_all_cuts(self) -> None:
        """Restore all links."""
        self._cuts.clear()
        self._note_cuts()

    def _note_cuts(self) -> None:
        self._cut = frozenset().union(*self._cuts.values())
        self._trace.links(self._cut)

    def heal_all(self) -> None:
        """Restore all links, and end all message faults."""
        self.heal_all_cuts()
        self.without_entries.clear()
        self.message_faults = NO_MESSAGE_FAULTS

    def is_cut(self, from_: int, to: int) -> bool:
        """Return whether the link is cut in this direction."""
        return (from_, to) in self._cut

    # -- traffic --------------------------------------------------------------------

    def send(self, message: Message) -> None:
        """Send a copy, so that later changes to the sender's log can't reach the receiver."""
        entries = [Entry(entry.term, entry.index, entry.type, entry.data) for entry in message.entries]
        message = message.replace(entries=entries)
        random = self._chance.stream(f"link {message.from_} {message.to}")
        if random.random() < self.message_faults.duplicate:
            self._coverage["messages duplicated"] += 1
            self._carry(message.from_, message.to, message)
        self._carry(message.from_, message.to, message)

    def forward(self, forward: Forward) -> None:
        """Send a forwarded proposal, at most once."""
        self._carry(forward.from_, forward.to, forward)

    def carry(self, from_: int, to: int, payload: object, delay: int) -> None:
        """Send a large payload, which takes an extra ``delay`` milliseconds.  It may be duplicated."""
        if self._chance.stream(f"link {from_} {to}").random() < self.message_faults.duplicate:
            self._carry(from_, to, payload, delay)
        self._carry(from_, to, payload, delay)

    def _carry(self, from_: int, to: int, payload: object, extra_delay: int = 0) -> None:
        random = self._chance.stream(f"link {from_} {to}")
        delay = random.randint(MIN_DELAY, MAX_DELAY) + extra_delay
        lost, slow = random.random() < self.message_faults.drop, random.random() < self.message_faults.slow
        if (from_, to) in self.without_entries and isinstance(payload, Message) and payload.entries:
            lost = True
        is_lost = self.is_cut(from_, to) or lost
        if slow and not is_lost:
            self._coverage["messages delayed"] += 1
            delay += random.randint(1, self.message_faults.slow_by)
        number = self._trace.sent(from_, to, payload, self._scheduler.now + delay)
        if is_lost:
            self._lose(number)
            return
        self._scheduler.after(delay, lambda: self._arrive(from_, to, payload, number))

    def _arrive(self, from_: int, to: int, payload: object, number: int) -> None:
        if self.is_cut(from_, to):
            self._lose(number)
            return
        self._deliver(to, payload, number)

    def _lose(self, number: int) -> None:
        self._coverage["messages lost"] += 1
        self._trace.lost(number)
