"""A reader for DER (X.690), the tag-length-value encoding used by certificates."""

from collections.abc import Iterator
from typing import Final

BOOLEAN: Final = 0x01
INTEGER: Final = 0x02
BIT_STRING: Final = 0x03
OCTET_STRING: Final = 0x04
OID: Final = 0x06
UTC_TIME: Final = 0x17
GENERALIZED_TIME: Final = 0x18
SEQUENCE: Final = 0x30
SET: Final = 0x31
FIELD: Final = 0x80
"""Add this to a field number to get the tag for a primitive value."""
NESTED_FIELD: Final = 0xA0
"""Add this to a field number to get the tag for a field that contains other elements."""

_LONGEST_OID_BYTES: Final = 128


class Reader:
    """Reads the DER elements in ``data`` sequentially.

    Each method raises :class:`ValueError` if the next element is malformed or has the wrong type.

    >>> Reader(bytes.fromhex("3003020107")).enter().integer()
    7
    """

    def __init__(self, data: bytes) -> None:
        self._data = data
        self._position = 0

    def __bool__(self) -> bool:
        """Return whether there are more elements."""
        return self._position < len(self._data)

    def has(self, tag: int) -> bool:
        """Return whether the next element exists and has the given ``tag``."""
        return bool(self) and self._data[self._position] == tag

    def any(self) -> tuple[int, bytes]:
        """Read the next element, whatever its type, and return its tag and content."""
        data, start = self._data, self._position + 2
        if start > len(data) or data[start - 2] & 0x1F == 0x1F:
            raise ValueError("an element is missing")
        tag, size = data[start - 2], data[start - 1]
        if size >= 0x80:
            digits = data[start : start + size - 0x80]
            start += size - 0x80
            size = int.from_bytes(digits)
            if size < 0x80 or digits[0] == 0:
                raise ValueError("a length is not in its shortest form")
        if start + size > len(data):
            raise ValueError("an element is truncated")
        self._position = start + size
        return tag, data[start : start + size]

    def content(self, tag: int) -> bytes:
        """Return the content of the next element, which must have the given ``tag``."""
        found, content = self.any()
        if found != tag:
            raise ValueError(f"an element has the tag {found:#x} instead of {tag:#x}")
        return content

    def whole(self, tag: int = SEQUENCE) -> bytes:
        """Return the next element, including its tag and length."""
        start = self._position
        self.content(tag)
        return self._data[start : self._position]

    def rest(self) -> bytes:
        """Return the remaining unread bytes."""
        return self._data[self._position :]

    def enter(self, tag: int = SEQUENCE) -> Reader:
        """Return a reader for the elements inside the next one."""
        return Reader(self.content(tag))

    def each(self, tag: int = SEQUENCE) -> Iterator[Reader]:
        """Yield a reader for the contents of each remaining element."""
        while self:
            yield self.enter(tag)

    def boolean(self) -> bool:
        """Return the next element if it is a boolean.  Otherwise, read nothing and return False."""
        content = self.content(BOOLEAN) if self.has(BOOLEAN) else b"\x00"
        if content not in (b"\x00", b"\xff"):
            raise ValueError("a boolean is malformed")
        return content == b"\xff"

    def integer(self, tag: int = INTEGER) -> int:
        """Read the next element as an integer."""
        content = self.content(tag)
        if not content or (len(content) > 1 and (content[0], content[1] >> 7) in ((0, 0), (0xFF, 1))):
            raise ValueError("an integer is not in its shortest form")
        return int.from_bytes(content, signed=True)

    def bits(self, *, whole_bytes: bool = False) -> bytes:
        """Read a bit string and return its bytes."""
        content = self.content(BIT_STRING)
        unused = content[0] if content else 8  # bits at the end, which must be zero
        if unused > (0 if whole_bytes or len(content) < 2 else 7) or content[-1] & ((1 << unused) - 1):
            raise ValueError("a bit string is malformed")
        return content[1:]

    def oid(self) -> str:
        """Read an object identifier, such as ``2.5.4.3``."""
        content = self.content(OID)
        if not 0 < len(content) <= _LONGEST_OID_BYTES or content[-1] & 0x80:
            raise ValueError("an object identifier is malformed")
        numbers, number = [], 0
        for byte in content:
            if byte == 0x80 and not number:
                raise ValueError("an object identifier is not in its shortest form")
            number = number << 7 | byte & 0x7F
            if not byte & 0x80:
                numbers.append(number)
                number = 0
        first = min(numbers[0] // 40, 2)
        return ".".join(map(str, [first, numbers[0] - 40 * first, *numbers[1:]]))

    def short_oid(self) -> str:
        """Read an object identifier whose components must fit in 31 bits, as Go requires in some fields."""
        oid = self.oid()
        if any(int(number) >= 2**31 for number in oid.split(".")):
            raise ValueError(f"the object identifier {oid} has a component that is too large")
        return oid
