"""The network as a scenario sees it.  A link is a (sender, receiver) pair of members."""

import itertools
import math
from collections.abc import Iterable

import attrs

from rusd.testing.network.links import Rule, Way
from rusd.testing.network.proxy import Proxy

from ..history import Fault, Recorder


@attrs.define(eq=False)
class _Change:
    """A rule, and the links that it still applies to."""

    name: str
    detail: str
    begun: float
    rule: Rule
    ways: set[Way]
    loses: bool


def between(members: Iterable[int], others: Iterable[int]) -> list[Way]:
    """Return the links between each of ``members`` and each of ``others``, in both directions.

    ``scene.network.cut(*between([a], [b, c]))`` separates ``a`` from ``b`` and ``c``.
    """
    return [way for one, other in itertools.product(members, others) for way in ((one, other), (other, one))]


class Wires:
    """The links between the members, as ``scene.network``.

    A link has one direction, and is written as a pair: ``(a, b)`` carries the data from member ``a`` to
    member ``b``.  The arguments ``ways`` are such pairs.  Each change lasts until :meth:`heal`, and appears
    in the report as a fault.  Clients can still reach every member.

    Example:
        @scenario("a follower gets the leader's messages late")
        async def late_messages(scene):
            leader, follower, _ = scene.members
            scene.network.hold((leader, follower))
            await scene.write(leader, 3)
            asked = await scene.ask(follower, [Range("key/", "key0")])
            scene.network.heal()
            await scene.read(follower)
            scene.reached(asked, "read")
    """

    def __init__(self, proxy: Proxy, recorder: Recorder, members: Iterable[int]) -> None:
        self._proxy = proxy
        self._recorder = recorder
        self._members = tuple(members)
        self._changes: list[_Change] = []

    def isolate(self, member: int) -> None:
        """Cut all links to and from ``member``, as :meth:`cut` does."""
        ways = between([member], [other for other in self._members if other != member])
        self._add("partition", f"n{member} was cut off", ways, Rule(hold=True), loses=True)

    def cut(self, *ways: Way) -> None:
        """Block these links, and drop their data.

        The data is lost because healing resets the connections between these members.
        """
        self._add("partition", f"cut {_shown(ways)}", ways, Rule(hold=True), loses=True)

    def hold(self, *ways: Way) -> None:
        """Block these links, and buffer their data.  The data is delivered when they are healed."""
        self._add("partition", f"held {_shown(ways)}", ways, Rule(hold=True))

    def delay(self, seconds: float, *ways: Way) -> None:
        """Delay the data on these links by ``seconds``.

        The delay does not limit the bandwidth, unless a connection has 16 MiB in flight.  Several delays on a
        link add up.  A change also applies to data that is already in flight.
        """
        self._add("delay", f"{seconds:g} s of delay, {_shown(ways)}", ways, Rule(delay=seconds))

    def throttle(self, bytes_per_second: float, *ways: Way) -> None:
        """Limit the speed of each connection on these links to ``bytes_per_second``.  0 means no limit.

        Two members have several connections, so a link as a whole can carry more.
        """
        self._add(
            "rate", f"{bytes_per_second:.0f} bytes/s, {_shown(ways)}", ways, Rule(rate=bytes_per_second)
        )

    def drip(self, *ways: Way, before: float = math.inf) -> int:
        """Release the oldest held chunk of data on each connection.  Return how many were released.

        Chunks that arrived at or after the Trio time ``before`` stay blocked.
        """
        return sum(self._proxy.network.link(*way).drip(before) for way in ways)

    def passed(self, way: Way) -> int:
        """Return how many bytes have crossed a link so far."""
        return self._proxy.network.link(*way).passed

    def heal(self, *ways: Way) -> None:
        """Remove all faults from these links.  Without arguments, heal all links.

        Healing a link that was cut resets all connections between its two members.  That also drops any data
        that is held in the other direction.
        """
        for change in list(self._changes):
            healed = change.ways & set(ways or change.ways)
            if change.loses:
                self._proxy.reset({*healed, *((receiver, sender) for sender, receiver in healed)})
            if healed:
                self._proxy.network.remove(healed, change.rule)
            change.ways -= healed
            if not change.ways:
                self._changes.remove(change)
                self._recorder.add(Fault(change.name, change.begun, self._recorder.now(), change.detail))

    def _add(self, name: str, detail: str, ways: Iterable[Way], rule: Rule, *, loses: bool = False) -> None:
        change = _Change(name, detail, self._recorder.now(), rule, set(ways), loses)
        self._changes.append(change)
        self._proxy.network.add(change.ways, rule)


def _shown(ways: Iterable[Way]) -> str:
    return ", ".join(f"n{sender} → n{receiver}" for sender, receiver in ways)
