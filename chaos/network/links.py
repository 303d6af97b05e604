"""The rules that the network between the members follows at the moment.

This module has no sockets.  The proxy calls :meth:`Link.passage` before it forwards data.
Faults add rules and remove them again.  Several rules can be active at the same time.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable

import attrs
import trio

Way = tuple[int, int]
"""The direction of a link: the indexes of the sending and of the receiving member."""


@attrs.frozen(eq=False)
class Rule:
    """What happens to data on a link while this rule is active.

    ``hold``: no data passes until the rule is removed.  Then all waiting data is delivered,
    as by TCP after a short failure of the network.  ``delay``: seconds of delay for each
    piece of data.  ``rate``: bytes per second; 0 means no limit.  The effects of several
    rules add up.
    """

    hold: bool = False
    delay: float = 0.0
    rate: float = 0.0


class Link:
    """The connection from one member to another, in one direction."""

    def __init__(self) -> None:
        self._rules: list[Rule] = []
        self._changed = trio.Event()
        self._drips = 0
        self._waiting = 0
        self.passed = 0
        """How many bytes have passed."""

    @property
    def held(self) -> bool:
        """Whether no data passes."""
        return any(rule.hold for rule in self._rules)

    def add(self, rule: Rule) -> None:
        """Activate ``rule``."""
        self._rules.append(rule)

    def remove(self, rule: Rule) -> None:
        """Remove ``rule``.  Data that it has delayed or held continues."""
        if rule in self._rules:
            self._rules.remove(rule)
        self._wake()

    def drip(self) -> int:
        """Let the pieces of data pass that are being held, but none behind them.  Return their number."""
        self._drips += 1
        self._wake()
        return self._waiting

    def _wake(self) -> None:
        self._changed.set()
        self._changed = trio.Event()

    async def passage(self, size: int) -> None:
        """Wait until ``size`` bytes may pass."""
        rules = list(self._rules)
        pause = sum(rule.delay for rule in rules) + sum(size / rule.rate for rule in rules if rule.rate)
        if pause:
            # If the rule is removed during the pause, the pause ends, too.
            with trio.move_on_after(pause):
                await self._changed.wait()
        drips = self._drips
        self._waiting += 1
        try:
            while self.held and drips == self._drips:
                await self._changed.wait()
        finally:
            self._waiting -= 1
        self.passed += size


class Network:
    """All links.

    The sender of some connections is unknown (None).  They have links as well, but no rule
    applies to these.
    """

    def __init__(self) -> None:
        self._links: dict[tuple[int | None, int | None], Link] = {}
        self._observers: list[Callable[[tuple[Way, ...]], None]] = []

    def observe(self, on_change: Callable[[tuple[Way, ...]], None]) -> None:
        """Call ``on_change`` with all links on which no data passes, whenever a fault cuts or heals some."""
        self._observers.append(on_change)

    def link(self, sender: int | None, receiver: int | None) -> Link:
        """Return the link from ``sender`` to ``receiver``."""
        return self._links.setdefault((sender, receiver), Link())

    def add(self, ways: Iterable[Way], rule: Rule) -> None:
        """Activate ``rule`` on all links in ``ways``."""
        for sender, receiver in ways:
            self.link(sender, receiver).add(rule)
        self._notify(rule)

    def remove(self, ways: Iterable[Way], rule: Rule) -> None:
        """Remove ``rule`` from all links in ``ways``."""
        for sender, receiver in ways:
            self.link(sender, receiver).remove(rule)
        self._notify(rule)

    def _notify(self, rule: Rule) -> None:
        if not rule.hold:
            return
        cut = sorted(
            (sender, receiver)
            for (sender, receiver), link in self._links.items()
            if link.held and sender is not None and receiver is not None
        )
        for on_change in self._observers:
            on_change(tuple(cut))
