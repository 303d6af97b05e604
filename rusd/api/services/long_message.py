"""Responses that are too large to encode in one event loop iteration.

A small response is built with a single join (:mod:`rusd.api.services.encoding`).  A large one is a list of
byte strings and records.  A record's bytes are copied only when they are sent, so the whole encoded response
is never in memory.  But gRPC sends a message's size first, so the record sizes are added up in advance.
"""

from collections.abc import Iterator, Sequence
from typing import Any

import trio

from rusd.base.steps import CHEAP, Steps, TimeBudget
from rusd.base.wire import varint
from rusd.rpc.grpc import AnswerParts, LongAnswer
from rusd.store.mvcc import Record
lazy from rusd.base.tasks.long_work import LongWork

_MEASURE_COST = 1 / 8
"""The cost of measuring one record's size, in time budget units."""

POINTER_BYTES = 8
"""The memory that a message needs for each record, because the store has the record itself."""

_PART_PIECES = 2048
"""The maximum number of pieces per part.  A transaction's response can have a huge number of tiny pieces."""


class _Run:
    """Consecutive records in the message.

    If ``tag`` is not empty, it replaces each record's own tag, which is the first byte of its field.
    """

    __slots__ = ("keys_only", "records", "tag")

    def __init__(self, records: Sequence[Record], tag: bytes, keys_only: bool) -> None:
        self.records = records
        self.tag = tag
        self.keys_only = keys_only

    def pieces(self) -> Iterator[bytes]:
        tag = self.tag
        for record in self.records:
            field = record.field_without_value if self.keys_only else record.field
            yield tag + field[1:] if tag else field


class LongMessage:
    """A large protobuf message that is built and sent in parts.  ``size`` is its size so far, in bytes."""

    def __init__(self) -> None:
        self.size = self._records = 0
        self._unsent_record_bytes = 0  # the full size of the records that are sent without their values
        self._is_waiting = self._counts_whole = False
        self._compacted_at: float | None = None  # the first compaction since the client last read
        self._items: list[bytes | _Run] = []
        self._spent: list[list[Any]] = []  # to be discarded once the message is sent

    def add(self, data: bytes) -> None:
        """Append bytes."""
        self._items.append(data)
        self.size += len(data)

    def add_field(self, tag: bytes, content: LongMessage) -> None:
        """Append ``content`` as a length-delimited field."""
        self.add(tag + varint(content.size))
        self._items += content._items
        self._spent += content._spent
        self.size += content.size
        self._records += content._records
        self._unsent_record_bytes += content._unsent_record_bytes

    def add_records(
        self, records: Sequence[Record], budget: TimeBudget, tag: bytes = b"", *, keys_only: bool = False
    ) -> Steps[None]:
        """Append the fields of ``records``, with ``tag`` instead of their own tag if one is given.

        The caller must not use the list afterwards, because it is emptied once the message has been sent.
        """
        for start in range(0, len(records), budget.page):
            page = records[start : start + budget.page]
            self.size += sum([len(each.field_without_value if keys_only else each.field) for each in page])
            if keys_only:
                self._unsent_record_bytes += sum([len(each.field) for each in page])
            budget.left -= len(page) * (1 if keys_only else _MEASURE_COST)
            if budget.left <= 0:
                yield
        self._records += len(records)
        self._items.append(_Run(records, tag, keys_only))
        self.free_later(records)

    def free_later(self, items: Sequence[object]) -> None:
        """If ``items`` is a long list, empty it incrementally once the message has been sent."""
        if isinstance(items, list) and len(items) > CHEAP:
            self._spent.append(items)

    async def send(self, out: AnswerParts, work: LongWork) -> None:
        """Send the message in parts, interleaved with other long jobs."""
        out.begin(self.size)
        out.keep(POINTER_BYTES * self._records)
        parts = self._parts(work.sizes.part_bytes)
        try:
            while True:
                async with work.turn():
                    part = next(parts, None)
                if part is None:
                    return
                self._compacted_at, self._is_waiting = None, True
                await out.send(part)
                self._is_waiting = False
        finally:
            self.free_later(self._items)
            for items in self._spent:
                work.discard(items)

    def note_compaction(self, out: AnswerParts, now: float) -> None:
        """Count all records in full if the client has read nothing since a compaction a second or more ago.

        The records cost no memory while the store has them too, but a compaction may have removed them there.
        """
        if self._compacted_at is None:
            self._compacted_at = now
        elif self._is_waiting and now - self._compacted_at >= 1 and not self._counts_whole:
            self._counts_whole = True
            out.keep(max(self.size, self._unsent_record_bytes))

    def _parts(self, part_bytes: int) -> Iterator[bytes]:
        collected: list[bytes] = []
        size = 0
        for data in self._pieces():
            collected.append(data)
            size += len(data)
            if size >= part_bytes or len(collected) == _PART_PIECES:
                yield b"".join(collected)
                collected.clear()
                size = 0
        if collected:
            yield b"".join(collected)

    def _pieces(self) -> Iterator[bytes]:
        for item in self._items:
            if isinstance(item, bytes):
                yield item
            else:
                yield from item.pieces()


async def collect(answer: LongAnswer) -> bytes:
    """Return a long response as a single byte string, for callers inside the server."""
    collected = _Collected()
    await answer.send(collected)
    return b"".join(collected.parts)


class _Collected:
    def __init__(self) -> None:
        self.parts: list[bytes] = []

    def keep(self, size: int) -> None:
        pass

    def begin(self, size: int) -> None:
        pass

    async def send(self, part: bytes) -> None:
        self.parts.append(part)
        await trio.lowlevel.checkpoint()
