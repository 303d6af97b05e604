"""The rules that the network between the members follows at the moment.

This module has no sockets.  The proxy calls :meth:`Link.passage` before it forwards data.
Faults add rules and remove them again.  Several rules can be active at the same time.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable

import attrs
import trio

Way = tuple[int, int]
"""The direction of a link: the indexes of the sending and of the receiving member."""


@attrs.frozen(eq=False)
class Rule:
    """The treatment of data on a link while this rule is active.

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
        self._held: dict[trio.CancelScope, float] = {}
        """The pieces of data that are being held, each with the time since when."""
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
        self._changed.set()
        self._changed = trio.Event()

    def drip(self, before: float = math.inf) -> int:
        """Let the pieces of data pass that are being held, but none behind them.  Return their number.

        Pieces that have arrived at Trio's time ``before`` or later stay.
        """
        pieces = [piece for piece, since in self._held.items() if since < before]
        for piece in pieces:
            piece.cancel()
        return len(pieces)

    async def passage(self, size: int) -> None:
        """Wait until ``size`` bytes may pass."""
        rules = list(self._rules)
        pause = sum(rule.delay for rule in rules) + sum(size / rule.rate for rule in rules if rule.rate)
        if pause:
            # If the rule is removed during the pause, the pause ends, too.
            with trio.move_on_after(pause):
                await self._changed.wait()
        if self.held:
            with trio.CancelScope() as piece:
                self._held[piece] = trio.current_time()
                try:
                    while self.held:
                        await self._changed.wait()
                finally:
                    del self._held[piece]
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
