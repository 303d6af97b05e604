"""Which keys a set of permissions covers."""

from itertools import combinations

import pytest

from rusd.store.auth.permissions import KeyRanges, Range, is_empty_range, is_valid_range

KEYS = (b"a", b"b", b"c", b"d")
RANGES = [*combinations(KEYS, 2), *((key, end) for key in KEYS[:3] for end in (b"", b"\0"))]


def keys_in(key: bytes, range_end: bytes) -> set[bytes]:
    """Return the keys of a range, out of ``KEYS`` and their closest neighbours."""
    every = {b"0", *KEYS, *(each + b"\0" for each in KEYS)}
    if not range_end:
        return {key}
    return {each for each in every if key <= each and (range_end == b"\0" or each < range_end)}


@pytest.mark.parametrize("count", range(4))
def test_a_range_is_permitted_if_each_of_its_keys_is(count: int) -> None:
    requests: list[Range] = [*RANGES, (b"0", b""), (b"0", b"b"), (b"a\0", b""), (b"a", b"a\0"), (b"d", b"")]
    wanted = {request: keys_in(*request) for request in requests}
    for granted in combinations(RANGES, count):
        ranges, permitted = KeyRanges(granted), set().union(*(wanted[each] for each in granted))
        for request, keys in wanted.items():
            assert ranges.contains(*request) is (keys <= permitted), (granted, request)
        assert ranges.contains(b"a") is (b"a" in permitted)


@pytest.mark.parametrize(
    ("range_end", "is_empty"), [(b"", False), (b"\0", False), (b"a", True), (b"b", True), (b"b\0", False)]
)
def test_a_permission_needs_a_key_and_a_range_that_is_not_empty(range_end: bytes, is_empty: bool) -> None:
    assert is_empty_range(b"b", range_end) is is_empty
    assert is_valid_range(b"b", range_end) is not is_empty
    assert not is_valid_range(b"", range_end)
