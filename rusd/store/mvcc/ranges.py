"""Evaluate Range requests as etcd does: filters, order and limit.

A *view* is a store or a transaction.

With a revision filter, or an order other than ascending by key, etcd reads the whole range before it applies
the limit.  Otherwise it reads only as many keys as the limit allows.  The difference shows up in a request
with a sort target but no order.  For example, "by value, limit 3" reads the first four keys, sorts them by
value, and returns three of these.  rusd gives the same results, but stops early whenever the result is in
key order, so that a listing in pages doesn't take quadratic time.

Records that compare equal are returned in key order.  In etcd, their order is random.
"""

from collections.abc import Callable, Sequence
from operator import attrgetter
from typing import TYPE_CHECKING, Any, Final, Protocol  # noqa: TID251

from rusd.base.compiling import mypyc_attr
from rusd.base.sorting import sort_by_steps
from rusd.base.steps import CHEAP, Steps, TimeBudget, discard_steps
from rusd.store.mvcc.keys import FROM_KEY
from rusd.store.mvcc.record import Record
from rusd.store.mvcc.requests import (
    ORDER_ASCEND,
    ORDER_DESCEND,
    ORDER_NONE,
    SORT_BY_CREATE,
    SORT_BY_KEY,
    SORT_BY_MOD,
    SORT_BY_VALUE,
    SORT_BY_VERSION,
    RangeRequest,
)

if TYPE_CHECKING:
    from rusd.store.mvcc.store import Store

_SEARCH_COST: Final = 8
"""Finding the ends of a range in the index costs as much as this many records."""

_COUNTED_PER_RECORD: Final = 4
"""How many keys can be counted in the time it takes to read one record."""

_SORT_KEYS: dict[int, Callable[[Record], Any]] = {
    SORT_BY_KEY: attrgetter("key"),
    SORT_BY_VERSION: attrgetter("version"),
    SORT_BY_CREATE: attrgetter("create_revision"),
    SORT_BY_MOD: attrgetter("mod_revision"),
    SORT_BY_VALUE: attrgetter("value"),
}


@mypyc_attr(acyclic=True)
class RangeResult:  # not an attrs class, because those are not compiled and every read creates one
    """The result of a range request.

    ``count`` is the number of keys in the range, ignoring filters and the limit.  ``more`` is true if the
    limit cut off some keys.  ``revision`` goes into the response header.  If ``keys_only`` is true, the
    response must omit the values.
    """

    __slots__ = ("count", "keys_only", "more", "records", "revision")

    def __init__(
        self, records: Sequence[Record], count: int, more: bool, revision: int, keys_only: bool = False
    ) -> None:
        self.records = records
        self.count = count
        self.more = more
        self.revision = revision
        self.keys_only = keys_only


class View(Protocol):
    """The read interface shared by stores and transactions.

    If a view has a true attribute ``takes_shaped_by``, its ``range_steps`` also takes that argument of
    :func:`read_steps`.
    """

    @property
    def view_revision(self) -> int: ...

    def get(self, key: bytes) -> Record | None: ...

    def range(
        self,
        key: bytes,
        range_end: bytes = b"",
        *,
        revision: int = 0,
        limit: int = 0,
        count_only: bool = False,
    ) -> RangeResult: ...

    def range_steps(
        self,
        key: bytes,
        range_end: bytes,
        budget: TimeBudget,
        *,
        revision: int = 0,
        limit: int = 0,
        count_only: bool = False,
    ) -> Steps[RangeResult]: ...


def evaluate(view: View, request: RangeRequest) -> RangeResult:
    """Evaluate ``request``.

    Raises :class:`~rusd.store.mvcc.errors.CompactedError` or
    :class:`~rusd.store.mvcc.errors.FutureRevisionError`.
    """
    if request.count_only:
        return view.range(request.key, request.range_end, revision=request.revision, count_only=True)
    result = view.range(request.key, request.range_end, revision=request.revision, limit=fetch_limit(request))
    return _shape(result, request)


def is_plain_get(request: RangeRequest) -> bool:
    """Return whether ``request`` just fetches a single key's record, with no further processing."""
    return not (request.range_end or request.keys_only or request.count_only or _has_filters(request))


def _has_filters(request: RangeRequest) -> bool:
    return bool(
        request.min_mod_revision
        or request.max_mod_revision
        or request.min_create_revision
        or request.max_create_revision
    )


def fetch_limit(request: RangeRequest) -> int:
    """Return the maximum number of records to read, or 0 for no limit.

    This is the request's limit plus one, so that the caller can tell whether more records remain.
    """
    limit = request.limit
    if limit <= 0 or _has_filters(request):
        return 0
    is_key_order = request.sort_order == ORDER_ASCEND and request.sort_target == SORT_BY_KEY
    return limit + 1 if is_key_order or request.sort_order == ORDER_NONE else 0


def _shape(result: RangeResult, request: RangeRequest) -> RangeResult:
    """Filter and sort the records in ``result``, and apply the limit."""
    records = result.records
    if _has_filters(request):
        records = _filtered(records, request)
    if request.sort_target != SORT_BY_KEY or request.sort_order == ORDER_DESCEND:
        key = _SORT_KEYS.get(request.sort_target, _SORT_KEYS[SORT_BY_KEY])
        # Python's sort is stable, even with reverse=True.
        records = sorted(records, key=key, reverse=request.sort_order == ORDER_DESCEND)
    limit = request.limit
    result.more = 0 < limit < len(records)
    result.records = records[:limit] if result.more else records
    result.keys_only = request.keys_only
    return result


def _filtered(records: Sequence[Record], request: RangeRequest) -> list[Record]:
    """Return the records within the revision bounds of ``request``.  0 means no bound."""
    min_mod, max_mod = request.min_mod_revision, request.max_mod_revision
    min_create, max_create = request.min_create_revision, request.max_create_revision
    return [
        record
        for record in records
        if not (
            (max_mod and record.mod_revision > max_mod)
            or (min_mod and record.mod_revision < min_mod)
            or (max_create and record.create_revision > max_create)
            or (min_create and record.create_revision < min_create)
        )
    ]


def evaluate_steps(view: View, request: RangeRequest, budget: TimeBudget) -> Steps[RangeResult]:
    """Evaluate ``request`` in steps."""
    if not request.range_end:
        budget.left -= 1
        return evaluate(view, request)
    options: dict[str, Any] = {"shaped_by": request} if getattr(view, "takes_shaped_by", False) else {}
    result = yield from view.range_steps(
        request.key,
        request.range_end,
        budget,
        revision=request.revision,
        limit=0 if request.count_only else fetch_limit(request),
        count_only=request.count_only,
        **options,
    )
    return result if request.count_only else (yield from _shape_steps(result, request, budget))


def _shape_steps(result: RangeResult, request: RangeRequest, budget: TimeBudget) -> Steps[RangeResult]:
    """Incremental version of :func:`_shape`."""
    if len(result.records) <= budget.page:
        return _shape(result, request)
    records = result.records if isinstance(result.records, list) else list(result.records)
    if _has_filters(request):
        everything, records = records, []
        for start in range(0, len(everything), budget.page):
            records += _filtered(everything[start : start + budget.page], request)
            budget.left -= budget.page / 4
            if budget.left <= 0:
                yield
        yield from discard_steps([everything], budget)
    if request.sort_target == SORT_BY_KEY and request.sort_order == ORDER_DESCEND:
        records.reverse()  # less than 1 ms for a million records
    elif request.sort_target != SORT_BY_KEY:
        key = _SORT_KEYS.get(request.sort_target, _SORT_KEYS[SORT_BY_KEY])
        ordered = yield from sort_by_steps(records, budget, key, reverse=request.sort_order == ORDER_DESCEND)
        yield from discard_steps([records], budget)
        records = ordered
    limit = request.limit
    result.more = 0 < limit < len(records)
    while 0 < limit < len(records):
        del records[max(limit, len(records) - budget.page) :]
        budget.left -= budget.page / CHEAP
        if budget.left <= 0:
            yield
    result.records = records
    result.keys_only = request.keys_only
    return result


def read_steps(
    store: Store,
    key: bytes,
    range_end: bytes,
    budget: TimeBudget,
    *,
    revision: int = 0,
    limit: int = 0,
    count_only: bool = False,
    pinned_revision: int = 0,
    shaped_by: RangeRequest | None = None,
) -> Steps[RangeResult]:
    """Incremental version of :meth:`rusd.store.mvcc.store.Store.range`.

    All steps see the store as it was at the first step, even while writes continue.  The revision is pinned
    until the generator ends or is closed.  To read a revision that the caller has already pinned, pass it as
    ``pinned_revision``; it can then be read even if it has since been compacted.

    If the caller will filter, sort and limit the records as ``shaped_by`` asks, then records that would be
    dropped may be left out.
    """
    at = pinned_revision or store.check_readable(revision)
    if not range_end:
        budget.left -= 1
        record = store.index.get(key, at)
        found = [] if record is None or count_only else [record]
        return RangeResult(found, int(record is not None), False, store.current_revision)
    header_revision, newest_count = store.current_revision, store.index.count(key, range_end)
    records: list[Record] = []
    pin = store.pin(at)
    try:
        total = None
        if not count_only:
            request = RangeRequest(key=key, range_end=range_end, limit=limit)
            if shaped_by is not None and shaped_by.sort_target == SORT_BY_KEY and shaped_by.limit > 0:
                request, limit = shaped_by, shaped_by.limit + 1
            records, total = yield from _read_pages(store, request, at, limit, budget)
        if total is None:
            total = newest_count if at == header_revision else store.page_counts.count(key, range_end, at)
        if total is None:
            growth = yield from _growth_steps(
                store, key, range_end, range(at + 1, header_revision + 1), budget
            )
            if growth is None:
                total = yield from _count_steps(store, key, range_end, at, budget)
            else:
                total = newest_count - growth
    finally:
        pin.release()
    if shaped_by is None or fetch_limit(shaped_by):
        store.page_counts.remember(range_end, at, records, total)
    return RangeResult(records, total, not count_only and len(records) < total, header_revision)


def _read_pages(
    store: Store, request: RangeRequest, at: int, limit: int, budget: TimeBudget
) -> Steps[tuple[list[Record], int | None]]:
    """Read until ``limit`` records have passed the filters of ``request``, or all if it is 0 or less.

    Returns these records in key order, and the range's key count if the whole range was read.
    """
    records: list[Record] = []
    is_descending, is_filtered = request.sort_order == ORDER_DESCEND, _has_filters(request)
    key: bytes | None = request.key
    end, count, scanned = request.range_end, 0, 0
    max_cost = _SEARCH_COST + store.index.width(request.key, end)
    while key is not None and end and not 0 < limit <= len(records):
        size = limit - len(records) + scanned // 2 if limit > 0 else budget.page  # some keys were left out
        size = int(max(1, min(size, budget.left, budget.page)))
        scanned += size
        if is_descending:
            page, end = store.index.last_page(key, end, at, size, is_newest=at == store.current_revision)
        else:
            page, key = read_page(store, key, end, at, size)
        count += len(page)
        records += _filtered(page, request) if is_filtered else page
        if budget.spend(size if key is not None and end else min(size, max_cost)):  # the range may have grown
            yield
    if limit > 0:
        del records[limit:]
    if is_descending:
        records.reverse()
    return records, None if key is not None and end else count


def _growth_steps(
    store: Store, key: bytes, range_end: bytes, revisions: range, budget: TimeBudget
) -> Steps[int | None]:
    """Return how many more keys ``revisions`` created in a range than they deleted.

    Returns None if they have so many changes that counting the range's keys is faster.
    """
    revision, sub, growth = revisions.start, 0, 0
    allowed = 2 * store.index.width(key, range_end)
    while revisions.stop - revision <= allowed:
        changes = store.history.since(revision, sub, revisions.stop - 1, budget.page, budget.sizes)
        growth += growth_of(changes, key, range_end)
        if len(changes) < budget.page:
            return growth
        revision, sub = changes[-1].mod_revision, changes[-1].sub + 1
        allowed -= len(changes)
        if budget.spend(len(changes) / _COUNTED_PER_RECORD):
            yield
    return None


def growth_of(changes: Sequence[Record], key: bytes, range_end: bytes) -> int:
    """Return how many more keys ``changes`` create in a range than they delete."""
    has_no_end = range_end == FROM_KEY
    versions = [
        change.version
        for change in changes
        if change.version < 2 and key <= change.key and (has_no_end or change.key < range_end)
    ]
    return versions.count(1) - versions.count(0)


def _count_steps(store: Store, key: bytes, range_end: bytes, at: int, budget: TimeBudget) -> Steps[int]:
    total = 0
    start: bytes | None = key
    size = min(budget.page, _SEARCH_COST + store.index.width(key, range_end))
    while start is not None:
        count, start = store.index.count_page(start, range_end, at, size)
        total += count
        if budget.spend(size - count + count / _COUNTED_PER_RECORD):
            yield
    return total


def read_page(
    store: Store, key: bytes, range_end: bytes, at: int, size: int
) -> tuple[list[Record], bytes | None]:
    """Read the records for the next ``size`` keys at revision ``at``, and return them with the next key.

    There can be fewer records than keys, because some keys may not exist at that revision.  The next key is
    ``None`` at the end of the range.
    """
    return store.index.page(key, range_end, at, size, is_newest=at == store.current_revision)
