"""Bytes as a source of decisions.

Every target takes plain bytes, so that anything can drive it: hypothesis, libFuzzer or a file.  Structured
modes read each decision from one or a few of those bytes, and get zeros at the end of the input.  So a short
input is a short test, not an error.
"""

from collections.abc import Sequence


class Source:
    """Reads decisions from ``data``, front to back."""

    def __init__(self, data: bytes) -> None:
        self._data = data
        self._at = 0

    @property
    def more(self) -> bool:
        """Whether anything is left."""
        return self._at < len(self._data)

    def byte(self) -> int:
        """Return a number from 0 to 255."""
        at = self._at
        if at >= len(self._data):
            return 0
        self._at = at + 1
        return self._data[at]

    def short(self) -> int:
        """Return a number from 0 to 65,535."""
        return self.byte() << 8 | self.byte()

    def word(self) -> int:
        """Return an unsigned 32-bit number."""
        return self.short() << 16 | self.short()

    def flag(self) -> bool:
        return bool(self.byte() & 1)

    def pick[T](self, choices: Sequence[T]) -> T:
        """Return one of at most 256 ``choices``.  A zero byte picks the first."""
        return choices[self.byte() % len(choices)]

    def take(self, length: int) -> bytes:
        """Return the next ``length`` bytes, or fewer at the end of the input."""
        taken = self._data[self._at : self._at + length]
        self._at += len(taken)
        return taken

    def chunk(self) -> bytes:
        """Read a length byte, and return up to that many bytes."""
        return self.take(self.byte())

    def rest(self) -> bytes:
        return self.take(len(self._data))
