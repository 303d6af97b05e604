"""Fuzz target: the HPACK decoder and encoder, compared with those of the ``hpack`` library.

The input is a list of header blocks, with changes of the table's limit between them.  A block is either raw
bytes, or is made by the library's encoder and then possibly damaged.  The target checks that:

* Both decoders return the same fields and have the same dynamic table, or both reject the block.
* Both decode our encoder's output to the original fields.
* A field is marked *unsound* exactly if RFC 9113 section 8.2.1 forbids it.

One known difference ends the comparison: rusd rejects integers that take more than five bytes.
"""

import hpack

from rusd.rpc.http2.errors import ConnectionViolationError, ErrorCode
from rusd.rpc.http2.hpack import Decoder, encode_static
from tests.fuzz.source import Source

Fields = list[tuple[bytes, bytes]]

LIST_LIMITS = (100, 2000, 65_536, 0)
TABLE_LIMITS = (4096, 0, 31, 32, 33, 66, 100, 200, 8192, 65_536)
NAMES = (
    b":method",
    b":path",
    b":authority",
    b":status",
    b"content-type",
    b"grpc-timeout",
    b"te",
    b"authorization",
    b"x",
    b"",
    b":nonsense",
    b"Upper",
    b"sp ace",
    b"\xc3\xa9",
)
VALUES = (
    b"POST",
    b"/etcdserverpb.KV/Range",
    b"200",
    b"application/grpc",
    b"trailers",
    b"",
    b" led",
    b"ended\t",
    b"line\n",
    b"nul\0",
    b"\xff\xfe",
    b"v" * 40,
    b"w" * 300,
)
_PSEUDO = (b":method", b":scheme", b":path", b":authority", b":status")


class Both:
    """Our decoder and the library's, which get the same blocks."""

    def __init__(self, list_limit: int) -> None:
        self._list_limit = list_limit
        self.ours = Decoder(list_limit)
        # We reject a block above twice the limit.  Below that, we truncate the list.
        self.theirs = hpack.Decoder(max_header_list_size=2 * list_limit)

    def set_limit(self, limit: int) -> None:
        self.ours.set_limit(limit)
        self.theirs.max_allowed_table_size = limit

    def decode(self, block: bytes) -> Fields | None:
        """Return the fields that both decode, or None if both reject the block or the difference is known."""
        refusal = ours = code = None
        try:
            ours = self.ours.decode(block)
        except ConnectionViolationError as error:
            code, refusal = error.code, error.reason
        theirs = self._decode_theirs(block)
        if ours is None:
            assert code in (ErrorCode.COMPRESSION_ERROR, ErrorCode.ENHANCE_YOUR_CALM)
            assert theirs is None or refusal == "integer too long", f"only we reject: {refusal}"
            return None
        assert theirs is not None, "only the library rejects it"
        self._compare(ours, theirs)
        return ours

    def _decode_theirs(self, block: bytes) -> Fields | None:
        try:
            fields = self.theirs.decode(block, raw=True)
        except hpack.HPACKError:
            return None
        return [(bytes(name), bytes(value)) for name, value in fields]

    def _compare(self, ours: Fields, theirs: Fields) -> None:
        size = sum(32 + len(name) + len(value) for name, value in theirs)
        assert self.ours.oversized == (size > self._list_limit)
        if self.ours.oversized:
            assert ours == theirs[: len(ours)]
            assert sum(32 + len(name) + len(value) for name, value in ours) <= self._list_limit
        else:
            assert ours == theirs
            assert self.ours.unsound == (not all(is_sound(name, value) for name, value in ours))
        self.ours.check()
        table = self.theirs.header_table
        dynamic = [entry.field for entry in self.ours._table[62:]]
        assert dynamic == [(bytes(name), bytes(value)) for name, value in table.dynamic_entries]
        assert self.ours._used == table._current_size
        assert self.ours._table_size == table.maxsize


def is_sound(name: bytes, value: bytes) -> bool:
    """A literal implementation of RFC 9113 section 8.2.1."""
    if name not in _PSEUDO:
        if not name or any(octet <= 0x20 or octet >= 0x7F or 0x41 <= octet <= 0x5A for octet in name):
            return False
        if b":" in name:
            return False
    if any(octet in b"\0\r\n" for octet in value):
        return False
    return value == value.strip(b" \t")


def fields_from(source: Source) -> Fields:
    fields = []
    for _ in range(source.byte() % 12):
        choice = source.byte()
        name = source.pick(NAMES) if choice & 1 else source.chunk()
        value = source.pick(VALUES) if choice & 2 else source.chunk()
        fields.append((name, value))
    return fields


def compare_decoders(source: Source) -> None:
    """Give both decoders the same blocks: arbitrary bytes, or the output of the library's encoder."""
    both = Both(source.pick(LIST_LIMITS))
    encoder = hpack.Encoder()
    while source.more:
        op = source.byte()
        if op & 3 == 3:
            limit = source.pick(TABLE_LIMITS)
            both.set_limit(limit)
            if op & 4:
                encoder.header_table_size = limit
        elif op & 3 == 2:
            fields = fields_from(source)
            block = bytearray(encoder.encode(fields, huffman=bool(op & 4)))
            if op & 8 and block:
                block[source.byte() % len(block)] ^= 1 << (op >> 4 & 7)
            if op & 0x80:
                del block[source.byte() :]
            if both.decode(bytes(block)) is None:
                return
        else:
            block = bytearray(source.take(source.short() & 0x3FF) if op & 4 else source.chunk())
            if both.decode(bytes(block)) is None:
                return


def round_trip(source: Source) -> None:
    """Check that fields survive a round trip with each combination of encoder and decoder."""
    encoder = hpack.Encoder()
    ours, theirs = Decoder(1 << 20), hpack.Decoder(max_header_list_size=1 << 20)
    theirs_for_ours, ours_for_ours = hpack.Decoder(max_header_list_size=1 << 20), Decoder(1 << 20)
    while source.more:
        if source.byte() & 7 == 0:
            encoder.header_table_size = min(4096, source.pick(TABLE_LIMITS))
        fields = fields_from(source)
        block = bytes(encoder.encode(fields, huffman=source.flag()))
        assert ours.decode(block) == fields
        assert [(bytes(name), bytes(value)) for name, value in theirs.decode(block, raw=True)] == fields
        static = encode_static(fields)
        assert [(bytes(n), bytes(v)) for n, v in theirs_for_ours.decode(static, raw=True)] == fields
        assert ours_for_ours.decode(static) == fields
        ours.check()
        assert not theirs_for_ours.header_table.dynamic_entries, "a block that changes the table"
        ours_for_ours.check()
        assert not ours_for_ours._used, "a block that changes the table"


def target(data: bytes) -> None:
    """Run one input.  Any exception is a bug."""
    source = Source(data)
    if source.flag():
        round_trip(source)
    else:
        compare_decoders(source)
