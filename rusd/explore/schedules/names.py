"""Names for moves that stay the same from run to run.  Sans-IO.

Code uses a name's fields.  The text form, such as ``a.after1.put.3f2.2``, is only for replay tokens.
"""

import re
from typing import NamedTuple

_TEXT = re.compile(
    r"(?P<actor>[a-z]+)\.(after(?P<window>\d+)\.)?(?P<method>\w+)(\.(?P<key_hash>\w+))?"
    r"\.(?P<number>\d+)(?P<is_late>\.late)?",
    re.ASCII,
)


class Label(NamedTuple):
    """Identifies what a move does, by its call's lowercase ``method`` and a hash of the call's first key."""

    method: str
    key_hash: str = ""

    def __str__(self) -> str:
        return f"{self.method}.{self.key_hash}" if self.key_hash else self.method


RENEWAL_LABEL = Label("leasekeepalive")

# These three moves are not calls.
EVENT_LABEL = Label("event")
LEASES_LABEL = Label("leases")
IDLE_LABEL = Label("idle")


class Series(NamedTuple):
    """All of an actor's moves that share a label, such as all its heartbeat writes."""

    actor: str
    label: Label
    is_late: bool = False


class MoveName(NamedTuple):
    """Identifies a move by its actor, its label, and its sequence number among moves with that label.

    Each fault injected into an idle service begins a new fault ``window``, where numbering restarts at 1.
    """

    actor: str
    label: Label
    number: int = 1
    window: int = 0
    is_late: bool = False
    """Whether this move applies a write whose client has already received an error."""

    @classmethod
    def parse(cls, text: str) -> MoveName:
        """Parse a name such as ``a.put.3f2.1``.  Raises :class:`ValueError` if it is malformed."""
        found = _TEXT.fullmatch(text)
        if found is None:
            raise ValueError(f"{text!r} is not a move name")
        label = Label(found["method"], found["key_hash"] or "")
        return cls(
            found["actor"], label, int(found["number"]), int(found["window"] or 0), bool(found["is_late"])
        )

    @property
    def series(self) -> Series:
        """The series of moves that differ from this one only in their fault window and number."""
        return Series(self.actor, self.label, self.is_late)

    def late(self) -> MoveName:
        """Return the name of the move that applies this write after its client got an error."""
        return self._replace(is_late=True)

    def shifted(self, windows: int) -> MoveName:
        """Return the same name, moved later by the given number of fault windows."""
        return self._replace(window=self.window + windows)

    def __str__(self) -> str:
        window = f"after{self.window}." if self.window else ""
        late = ".late" if self.is_late else ""
        return f"{self.actor}.{window}{self.label}.{self.number}{late}"
