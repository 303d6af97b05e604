"""HPACK header compression (RFC 7541): a fast decoder and a stateless encoder.

The static table and the Huffman code come from the ``hpack`` library.  The library's own decoder is five to
ten times slower, mostly because of per-field function calls.  This decoder finds a table entry with one list
lookup, stores sizes with the entries, and decodes Huffman strings a byte at a time.  It also skips decoding a
block that is identical to the previous one.  That doesn't help with clients that send deadlines, because they
change the dynamic table on every call.

The encoder uses only the static table and literals without indexing, so a block can be encoded once and sent
on any connection, in any order.
"""

from collections.abc import Iterable, Iterator
from functools import lru_cache
from itertools import islice
from typing import Any, Final

from hpack.exceptions import HPACKDecodingError
from hpack.huffman_table import HUFFMAN_COMPLETE, HUFFMAN_EMIT_SYMBOL, HUFFMAN_FAIL, HUFFMAN_TABLE
from hpack.table import HeaderTable

from rusd.rpc.http2.errors import ConnectionViolationError, ErrorCode
from rusd.rpc.http2.fields import REGULAR, UNCOMMON, UNSOUND, is_sound, traits

Field = tuple[bytes, bytes]

FIELD_OVERHEAD: Final = 32
"""The per-field overhead in the size of a table entry (§4.1) or a header list (RFC 9113 §6.5.2)."""

DEFAULT_TABLE_SIZE: Final = 4096
_FIRST_DYNAMIC: Final = 62
_MAX_INTEGER_SHIFT: Final = 28  # allows five-byte integers, enough for any length in use

_STATIC_FIELDS: Final[tuple[Field, ...]] = tuple(
    (bytes(name), bytes(value)) for name, value in HeaderTable.STATIC_TABLE
)
_STATIC_INDEX: Final[dict[Field, int]] = {field: i for i, field in enumerate(_STATIC_FIELDS, 1)}
_STATIC_NAME: Final[dict[bytes, int]] = {
    field[0]: i for i, field in reversed(list(enumerate(_STATIC_FIELDS, 1)))
}


_WHOLE_INDEX: Final = [octet - 0x80 if 0x80 < octet < 0xFF else 0 for octet in range(256)]
"""Maps each octet that is a complete indexed field (§6.1) to its table index, and other octets to 0."""

_REMEMBERED_LIST_BYTES: Final = 2048
_TIMEOUT_BYTES: Final = 9  # eight digits and a unit


def _add_traits(seen: int, one: int) -> int:
    """Merge one field's trait bit into the bits ``seen`` so far.  A misplaced pseudo-header sets UNCOMMON."""
    if one < REGULAR and (seen >= REGULAR or seen & one):
        return seen | UNCOMMON
    return seen | one


_TRAITS_AFTER: Final = {
    1 << bit: [_add_traits(seen, 1 << bit) for seen in range(2 * UNSOUND)]
    for bit in range(UNSOUND.bit_length())
}


class _Entry:
    """A table entry: a header field and its size.

    ``traits_after`` maps a header list's trait bits (:func:`rusd.rpc.http2.fields.traits`) before this field
    is added to its bits afterwards.  ``field`` is typed ``Any`` because the compiled build would otherwise
    create a new tuple on every access.
    """

    __slots__ = ("field", "size", "traits_after")

    def __init__(self, name: bytes, value: bytes) -> None:
        self.field: Any = (name, value)
        self.traits_after = _TRAITS_AFTER[traits(name, value) if is_sound(name, value) else UNSOUND]
        self.size = FIELD_OVERHEAD + len(name) + len(value)


_NO_ENTRY: Final = _Entry(b"", b"")  # at index 0, which is not used (§6.1)
_STATIC_ENTRIES: Final[list[_Entry]] = [_NO_ENTRY, *[_Entry(name, value) for name, value in _STATIC_FIELDS]]
_SENSITIVE: Final = frozenset({b"authorization", b"cookie", b"proxy-authorization", b"set-cookie"})

TABLE_SIZE_ZERO: Final = b"\x20"
"""A dynamic table size update to 0 (§6.3)."""


class Decoder:
    """An HPACK decoder with its dynamic table.

    After :meth:`decode`, these attributes describe the header list:

    * ``oversized``: whether it exceeded ``max_list_size`` and was truncated.  Beyond twice that size,
      decoding fails.
    * ``unsound``: whether a field was malformed.
    * ``traits``: the combined trait bits of all fields (:func:`rusd.rpc.http2.fields.traits`).
    * ``list_size``: its size in bytes.
    """

    __slots__ = (
        "_changes",
        "_last_block",
        "_last_fields",
        "_limit",
        "_must_shrink",
        "_table",
        "_table_size",
        "_used",
        "list_size",
        "max_list_size",
        "oversized",
        "traits",
        "unsound",
    )

    def __init__(self, max_list_size: int) -> None:
        self.max_list_size = max_list_size
        self.oversized = False
        self.unsound = False
        self.traits = 0
        self.list_size = 0
        self._table = _STATIC_ENTRIES.copy()  # by index, so the dynamic entries follow, the newest first
        self._changes = 0  # the number of changes to the table
        self._used = 0  # size of the dynamic entries
        self._table_size = DEFAULT_TABLE_SIZE  # as last set by the encoder
        self._limit = DEFAULT_TABLE_SIZE  # the largest table size that the encoder may set
        self._must_shrink = False
        self._last_block: bytes | None = None  # set only if decoding it again would give the same fields
        self._last_fields: list[Field] = []

    def set_limit(self, limit: int) -> None:
        """Apply our SETTINGS_HEADER_TABLE_SIZE, which the peer has acknowledged (§4.2)."""
        self._limit = limit
        self._must_shrink = self._table_size > limit
        self._last_block = None

    def decode(self, block: bytes) -> list[Field]:
        """Decode a complete header block and return its fields.

        Raises :class:`ConnectionViolationError` (COMPRESSION_ERROR, or ENHANCE_YOUR_CALM for a list that is
        far too large).  After an error, the dynamic table is unusable.
        """
        if block == self._last_block:
            return self._last_fields.copy()
        changes = self._changes
        if self._must_shrink and (not block or block[0] & 0xE0 != 0x20):
            raise _broken("no table size update after our limit went down")
        fields: list[Field] = []
        table, max_size = self._table, self.max_list_size
        size = seen = 0
        octets = iter(block)
        try:
            # Most fields are a single octet.  Handling them inline halves the time per block.
            for octet in octets:
                entry = table[_WHOLE_INDEX[octet]]
                if entry is _NO_ENTRY:
                    if octet & 0xE0 == 0x20:
                        self._read_table_size(octet, octets, is_first=not size)
                        continue
                    entry = self._read_field(octet, octets)
                seen = entry.traits_after[seen]
                size += entry.size
                if size <= max_size:
                    fields.append(entry.field)
                elif size > 2 * max_size:
                    raise _too_large()
        except IndexError, StopIteration:
            raise _broken("header block cut short, or an index beyond the table") from None
        except HPACKDecodingError:
            raise _broken("bad Huffman code") from None
        self.traits = seen
        self.unsound = seen >= UNSOUND
        self.list_size = size
        self.oversized = size > max_size
        if changes == self._changes and size <= _REMEMBERED_LIST_BYTES:
            self._last_block, self._last_fields = block, fields.copy()
        else:
            self._last_block = None
        return fields

    def _read_field(self, octet: int, octets: Iterator[int]) -> _Entry:
        """Read a field whose first byte is ``octet``, taking the remaining bytes from ``octets``."""
        table = self._table
        if octet >= 0x80:  # indexed field (§6.1)
            if octet == 0x80:
                raise _broken("index 0")
            return table[_integer(octets, 0x7F)]
        # A literal: the name by index or as a string, then the value (§6.2).
        mask = 0x3F if octet >= 0x40 else 0x0F
        index = octet & mask
        if index == mask:
            index = _integer(octets, mask)
        name: bytes = table[index].field[0] if index else _string(next(octets), octets)
        head = next(octets)
        if name == b"grpc-timeout" and head & 0x7F <= _TIMEOUT_BYTES:
            entry = _timeout_entry(head, *islice(octets, head & 0x7F))
        else:
            entry = _Entry(name, _string(head, octets))
        if octet >= 0x40:  # add it to the dynamic table; an oversized entry empties the table (§4.4)
            table.insert(_FIRST_DYNAMIC, entry)
            self._evict(self._used + entry.size)
        return entry

    def _read_table_size(self, octet: int, octets: Iterator[int], *, is_first: bool) -> None:
        """Read a table size update (§6.3)."""
        size = octet & 0x1F
        if size == 0x1F:
            size = _integer(octets, 0x1F)
        if not is_first:
            raise _broken("table size update after a field")
        if size > self._limit:
            raise _broken("table size update beyond our limit")
        self._must_shrink = False
        self._table_size = size
        self._evict(self._used)

    def _evict(self, used: int) -> None:
        """Evict the oldest entries until the table fits its limit (§4.3).  ``used`` is its current size."""
        while used > self._table_size:
            used -= self._table.pop().size
        self._used = used
        self._changes += 1

    def check(self) -> None:
        """Verify the invariants."""
        assert self._used == sum(entry.size for entry in self._table[_FIRST_DYNAMIC:])
        assert self._used <= self._table_size


@lru_cache(maxsize=2048)
def _timeout_entry(head: int, *octets: int) -> _Entry:
    """Decode the string literal of a ``grpc-timeout`` value into a table entry, with caching.

    A client sends its usual timeout minus the microseconds that it took to start the call.  Values therefore
    repeat, but not often enough to be found in the dynamic table.  The cache saves a quarter of the time per
    block.  All servers in a process can share it, because entries are immutable.
    """
    return _Entry(b"grpc-timeout", _string(head, iter(octets)))


def _string(head: int, octets: Iterator[int]) -> bytes:
    """Read the string literal that begins with the octet ``head`` (§5.2)."""
    length = head & 0x7F
    if length == 0x7F:
        length = _integer(octets, 0x7F)
    raw = bytes(islice(octets, length))
    if len(raw) != length:
        raise _broken("string longer than its block")
    return decode_huffman(raw) if head & 0x80 else raw


def _integer(octets: Iterator[int], prefix: int) -> int:
    """Read the rest of an integer whose prefix was all ones (§5.1)."""
    value = prefix
    shift = 0
    while True:
        octet = next(octets)
        value += (octet & 0x7F) << shift
        if octet < 0x80:
            return value
        shift += 7
        if shift > _MAX_INTEGER_SHIFT:
            raise _broken("integer too long")


def decode_huffman(data: bytes) -> bytes:
    """Decode a Huffman-coded string (§5.2, appendix B).  Raises :class:`hpack.exceptions.HPACKDecodingError`.

    The library's decoder is a state machine that consumes four bits per step.  This function combines and
    caches pairs of steps, which is three times faster.  That matters because clients send a new deadline with
    every call.  A full cache would take 10 MB per process.
    """
    state = _FIRST_STATE
    out = []
    for octet in data:
        step = state.steps[octet]
        if step is None:
            step = state.steps[octet] = _huffman_step(state.number, octet)
        state = step.state
        out.append(step.symbols)
    if not state.may_end:
        raise HPACKDecodingError("Huffman code cut short, or padded by more than seven bits")
    return b"".join(out)


class _State:
    """A Huffman decoder state.  ``steps`` caches the results of :func:`_huffman_step` by input octet."""

    __slots__ = ("may_end", "number", "steps")

    def __init__(self, number: int, may_end: bool) -> None:
        self.number = number
        self.may_end = may_end
        self.steps: list[_Step | None] = [None] * 256


class _Step:
    """The state after an octet, and the symbols that the octet completes."""

    __slots__ = ("state", "symbols")

    def __init__(self, state: _State, symbols: bytes) -> None:
        self.state = state
        self.symbols = symbols


_FIRST_STATE: Final = _State(0, True)
_STATES: Final[dict[tuple[int, bool], _State]] = {(0, True): _FIRST_STATE}


def _huffman_step(number: int, octet: int) -> _Step:
    """Compute the Huffman decoder's transition from state ``number`` on input ``octet``."""
    symbols = bytearray()
    flags = 0
    for four_bits in octet >> 4, octet & 0xF:
        number, flags, symbol = HUFFMAN_TABLE[number << 4 | four_bits]
        if flags & HUFFMAN_FAIL:
            raise HPACKDecodingError("not a Huffman code")
        if flags & HUFFMAN_EMIT_SYMBOL:
            symbols.append(symbol)
    key = number, bool(flags & HUFFMAN_COMPLETE)
    state = _STATES.get(key)
    if state is None:
        state = _STATES[key] = _State(*key)
    return _Step(state, bytes(symbols))


def _broken(reason: str) -> ConnectionViolationError:
    return ConnectionViolationError(ErrorCode.COMPRESSION_ERROR, reason)


def _too_large() -> ConnectionViolationError:
    return ConnectionViolationError(
        ErrorCode.ENHANCE_YOUR_CALM, "header list more than twice as large as our limit"
    )


def encode_static(headers: Iterable[Field]) -> bytes:
    """Return a header block for ``headers`` that neither needs nor changes the dynamic table.

    Names must already be lower-case.  Fields that carry credentials are marked as never indexed (§7.1.3),
    which proxies must also respect.
    """
    out = bytearray()
    for name, value in headers:
        index = _STATIC_INDEX.get((name, value))
        if index is not None:
            out.append(0x80 | index)  # all static indices fit the 7-bit prefix
            continue
        pattern = 0x10 if name in _SENSITIVE else 0x00
        _append_integer(out, pattern, 0x0F, _STATIC_NAME.get(name, 0))
        if name not in _STATIC_NAME:
            _append_integer(out, 0, 0x7F, len(name))
            out += name
        _append_integer(out, 0, 0x7F, len(value))
        out += value
    return bytes(out)


def _append_integer(out: bytearray, pattern: int, mask: int, value: int) -> None:
    """Append ``value`` to ``out`` as an HPACK integer (§5.1).

    ``mask`` selects the bits of the first octet that belong to the integer.  ``pattern`` supplies the other
    bits of that octet.
    """
    if value < mask:
        out.append(pattern | value)
        return
    out.append(pattern | mask)
    value -= mask
    while value >= 0x80:
        out.append(value & 0x7F | 0x80)
        value >>= 7
    out.append(value)
