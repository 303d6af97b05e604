"""A network that is stepped by hand, and the lines that report on it.  The lessons and the course use it."""

from collections.abc import Callable, Iterable
from typing import Protocol

import attrs


@attrs.frozen
class Event:
    """One line of the report on a step.  ``subject`` is a server, or a route such as ``a → b c``."""

    subject: str
    text: str
    is_violation: bool = False
    is_output: bool = False
    """Whether a learner's code has printed this line."""
    is_message: bool = attrs.field(default=False, eq=False)
    """Whether the line shows a message to a server or a client."""
    is_remark: bool = attrs.field(default=False, eq=False)
    """Whether the line tells something that the servers' state doesn't show, such as an ignored message."""


class Addressed(Protocol):
    """A message with a sender and a receiver."""

    @property
    def sender(self) -> object: ...

    @property
    def receiver(self) -> object: ...


class Network[L: Addressed]:
    """The messages between servers.  The ``disconnected`` servers can only reach each other.

    ``cut_links`` has the pairs (sender, receiver) whose messages are lost, whatever ``disconnected`` says.
    """

    def __init__(self) -> None:
        self.in_flight: list[L] = []
        self.disconnected: frozenset[object] = frozenset()
        self.cut_links: frozenset[tuple[object, object]] = frozenset()

    def take(self, wanted: Callable[[L], bool] | None = None) -> list[L]:
        """Remove and return the messages in flight that match ``wanted`` (by default all), oldest first."""
        messages, self.in_flight = self.in_flight, []
        if wanted is None:
            return messages
        self.in_flight = [message for message in messages if not wanted(message)]
        return [message for message in messages if wanted(message)]

    def carries(self, message: L) -> bool:
        """Return whether the sender of a message can reach its receiver."""
        return self.connects(message.sender, message.receiver)

    def connects(self, sender: object, receiver: object) -> bool:
        """Return whether ``sender`` can reach ``receiver``."""
        if (sender, receiver) in self.cut_links:
            return False
        return (sender in self.disconnected) == (receiver in self.disconnected)


def grouped(messages: Iterable[tuple[str, str, str]]) -> list[Event]:
    """Merge ``(sender, receiver, text)`` messages that have the same text, and return one event per group.

    ``a → b`` and ``a → c`` become ``a → b c``, and ``b → a`` and ``c → a`` become ``b c → a``.
    """
    groups: list[tuple[list[str], list[str], str]] = []
    for sender, receiver, said in messages:
        if not said:
            continue
        for senders, receivers, text in groups:
            if text != said:
                continue
            if senders == [sender]:
                receivers.append(receiver)
                break
            if receivers == [receiver]:
                senders.append(sender)
                break
        else:
            groups.append(([sender], [receiver], said))
    return [
        Event(f"{' '.join(senders)} → {' '.join(receivers)}", text, is_message=True)
        for senders, receivers, text in groups
    ]
