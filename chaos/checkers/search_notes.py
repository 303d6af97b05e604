"""Say which keys and requests the search for a linearizable order has covered, and why not the others."""

from collections import Counter
from collections.abc import Iterable, Mapping
from functools import cache

from rusd.base.words import counted, listed

from ..history import Operation
from ..model import KeyRequest, Lock, Range, Unlock, as_txn, in_range
from .linearize import EXCLUDED, UNDECIDED, KeyResult, is_relevant, keys_of
from .orders import are_reads

SHOWN_KEYS = 5
IN_WINDOWS = "not searched: whether a key's first value in a window follows from the previous window"


def describe(results: Mapping[str, KeyResult], operations: Iterable[Operation]) -> list[str]:
    """Return the notes for a run with these ``results`` by key.  Each of ``operations`` is counted once."""
    keys, requests = Counter(results.values()), _count_requests(results, operations)
    if not requests:
        return []
    right, wrong = KeyResult.LINEARIZABLE, KeyResult.NOT_LINEARIZABLE
    searched = requests[right] + requests[wrong]
    notes = [
        f"linearizability search: {searched} of {counted(requests.total(), 'request')};"
        f" {counted(keys[right], 'key')} linearizable, {keys[wrong]} not linearizable,"
        f" {sum(keys[result] for result in UNDECIDED)} unknown"
    ]
    for result in (*UNDECIDED, *EXCLUDED):
        if keys[result]:
            amount = f"{counted(requests[result], 'request')} on {counted(keys[result], 'key')}"
            if result in UNDECIDED:
                names = name_keys([key for key in results if results[key] is result])
                notes.append(f"unknown: {amount} ({names}), because {result.value}")
            else:
                notes.append(f"checked only by revision: {amount} {result.value}")
    if others := requests[None]:
        notes.append(
            f"not searched: {counted(others, 'other request')}, such as failed calls, serializable reads"
            " and renewals"
        )
    return notes


def name_keys(keys: Iterable[str]) -> str:
    """List the first few of ``keys``."""
    names = sorted(keys)
    more = len(names) - SHOWN_KEYS
    return listed([*names[:SHOWN_KEYS], f"{more} more"] if more > 0 else names)


def _count_requests(
    results: Mapping[str, KeyResult], operations: Iterable[Operation]
) -> Counter[KeyResult | None]:
    """Count the requests by the result of their key.  None stands for those that no key's search needs."""

    def best_result(keys: Iterable[str]) -> KeyResult | None:
        found = {results.get(key) for key in keys}
        return next((result for result in KeyResult if result in found), None)

    @cache
    def result_of_range(start: str, end: str) -> KeyResult | None:
        return best_result(key for key in results if in_range(key, start, end))

    def result_of(one: Operation) -> KeyResult | None:
        request = one.request
        if isinstance(request, Lock | Unlock):
            return results.get(request.key)
        if not is_relevant(one) or not isinstance(request, KeyRequest):
            return None
        txn = as_txn(request)
        if one.returned is None and are_reads(txn.success + txn.failure):
            return None  # a read without a response claims nothing, and changes nothing
        if isinstance(request, Range) and request.end:
            return result_of_range(request.key, request.end)
        return best_result(keys_of(request) or ())

    return Counter(map(result_of, operations))
