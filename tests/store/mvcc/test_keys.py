"""Large changes of a sorted list of keys."""

from bisect import bisect_left

from hypothesis import given
from hypothesis import strategies as st
from sortedcontainers import SortedDict, SortedList

from rusd.base.steps import ENDLESS, finish
from rusd.store.mvcc.keys import check_keys, keys_of, merge_steps, set_default_unsorted, span, take_chunks
from tests.support.slices import Sliced

NAMES = st.binary(max_size=2)


@given(
    before=st.sets(NAMES, max_size=80),
    leaving=st.sets(NAMES, max_size=40),
    entering=st.sets(NAMES, max_size=40),
    load=st.sampled_from([1, 3, 4, 5, 1000]),
)
def test_a_merge_is_visible_only_when_it_is_complete(
    before: set[bytes], leaving: set[bytes], entering: set[bytes], load: int
) -> None:
    names = SortedList(before)
    names._reset(load)
    gone, come = sorted(leaving & before), sorted(entering - before)
    job = Sliced(lambda budget: merge_steps(names, gone, come, budget))
    while not job.step(0.1):
        assert list(names) == sorted(before)
        check_keys(names)
    assert list(names) == sorted(before)
    replaced = job.result()
    after = sorted((before - set(gone)) | set(come))
    assert list(names) == after
    assert len(names) == len(after)
    for name in before | entering:
        start = bisect_left(after, name)
        assert names.bisect_left(name) == start
        assert span(names, name, b"") == (start, start + (name in after))
    assert before.issuperset(key for part in replaced for key in part)
    for name in (b"\x01\x02\x03", b"\xff\xff\xff"):  # the list still works as usual
        names.add(name)
    assert list(names) == sorted({*after, b"\x01\x02\x03", b"\xff\xff\xff"})


def test_take_chunks_leaves_an_empty_list() -> None:
    names = SortedList([b"%05d" % number for number in range(5000)])
    chunks = take_chunks(names)
    assert sum(map(len, chunks)) == 5000
    assert len(names) == 0
    names.add(b"a")
    check_keys(names)


def test_a_sorted_dict_works_as_usual_after_its_keys_were_merged_in() -> None:
    mapping: SortedDict[bytes, int] = SortedDict()
    for key in (b"c", b"a", b"d"):
        set_default_unsorted(mapping, key, 1)
    finish(merge_steps(keys_of(mapping), (), [b"a", b"c", b"d"], ENDLESS))()
    mapping[b"b"] = 2
    del mapping[b"d"]
    assert list(mapping.items()) == [(b"a", 1), (b"b", 2), (b"c", 1)]
