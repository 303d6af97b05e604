"""Writing and rereading bbolt files, and reading damaged ones."""

import struct
from collections.abc import Callable, Iterator

import pytest
from hypothesis import given
from hypothesis import strategies as st

from rusd.etcd_files.bbolt import Database, DatabaseError, Writer
from rusd.etcd_files.bbolt.pages import decode_meta, encode_meta
from tests.etcd_files.backend.conftest import SAMPLE
from tests.etcd_files.bbolt.conftest import BRANCH, LEAF, write_file

PAGE = 1024

Write = Callable[..., bytes]


def numbered(count: int, size: int = 20) -> list[tuple[bytes, bytes]]:
    return [(b"%08d" % number, b"v" * size) for number in range(count)]


def read(content: bytes) -> dict[bytes, list[tuple[bytes, bytes]]]:
    return {name: list(bucket) for name, bucket in Database(content).buckets.items()}


def pages(content: bytes, page_bytes: int = PAGE) -> Iterator[tuple[int, int, int]]:
    """Yield each page's number, kind and element count."""
    offset = 0
    while offset < len(content):
        number, kind, count, further_pages = struct.unpack_from("<QHHI", content, offset)
        yield number, kind, count
        offset += (1 + further_pages) * page_bytes


def key_at(content: bytes, number: int, element: int) -> bytes:
    """Return a key of the branch or leaf page ``number``."""
    start = number * PAGE + 16 + 16 * element
    position, length = struct.unpack_from("<II", content, start + 4 * (content[number * PAGE + 8] == LEAF))
    return content[start + position : start + position + length]


entries = st.dictionaries(st.binary(min_size=1, max_size=300), st.binary(max_size=3000), max_size=40)


@given(
    st.dictionaries(st.binary(min_size=1, max_size=20), entries, max_size=5), st.sampled_from([1024, 4096])
)
def test_a_file_contains_what_was_written(buckets: dict[bytes, dict[bytes, bytes]], page_bytes: int) -> None:
    expected = {name: sorted(buckets[name].items()) for name in sorted(buckets)}
    content = write_file({name: sorted(entries.items()) for name, entries in buckets.items()}, page_bytes)
    assert read(content) == expected
    database = Database(content)
    assert database.size == len(content)
    for name, bucket in database.buckets.items():
        assert bucket.last() == (expected[name][-1] if expected[name] else None)


@pytest.mark.parametrize("count", [0, 1, 20, 21, 500, 1000, 1001, 1024, 30_000])
def test_branch_pages_have_at_least_two_children_and_their_first_keys(write: Write, count: int) -> None:
    content = write({b"key": numbered(count), b"other": numbered(3)}, PAGE)
    assert read(content)[b"key"] == numbered(count)
    children = [elements for _, kind, elements in pages(content) if kind == BRANCH]
    assert all(elements >= 2 for elements in children)
    assert bool(children) == (count > 21)
    for number, kind, elements in pages(content):  # bbolt finds a child by its first key
        for element in range(elements if kind == BRANCH else 0):
            (child,) = struct.unpack_from("<Q", content, number * PAGE + 16 * element + 24)
            assert key_at(content, number, element) == key_at(content, child, 0)


def test_the_meta_pages_are_encoded_as_in_etcd() -> None:
    sample = SAMPLE.read_bytes()
    for number, page in enumerate((sample[:4096], sample[4096:8192])):
        assert encode_meta(decode_meta(page[16:80]), number) == page


def test_a_large_value_takes_several_pages(write: Write) -> None:
    bucket = [(b"a", b"1"), (b"b", bytes(10 * PAGE)), (b"c", b"3")]
    content = write({b"key": bucket}, PAGE)
    assert read(content) == {b"key": bucket}


@pytest.mark.parametrize("bucket", [[(b"b", b""), (b"a", b"")], [(b"a", b""), (b"a", b"")], [(b"", b"")]])
def test_keys_must_be_added_in_order(bucket: list[tuple[bytes, bytes]]) -> None:
    with pytest.raises(ValueError, match="must be unique and in ascending order"):
        Writer().begin_bucket(b"key").put(bucket)


def test_a_bucket_can_be_written_only_once() -> None:
    writer = Writer()
    writer.begin_bucket(b"key").end()
    with pytest.raises(ValueError, match="already"):
        writer.begin_bucket(b"key")


# -- damage -------------------------------------------------------------------------------------


def changed(content: bytes, offset: int, data: bytes) -> bytes:
    return content[:offset] + data + content[offset + len(data) :]


def test_the_second_meta_page_is_used_if_the_first_is_damaged(write: Write) -> None:
    content = write({b"key": numbered(100)}, PAGE)
    assert read(changed(content, 40, b"x")) == read(content)
    with pytest.raises(DatabaseError, match="not an etcd snapshot"):
        Database(changed(changed(content, 40, b"x"), PAGE + 40, b"x"))


@pytest.mark.parametrize("content", [b"", b"hello", bytes(100_000)])
def test_other_files_are_refused(content: bytes) -> None:
    with pytest.raises(DatabaseError, match="not an etcd snapshot"):
        Database(content)


def test_a_truncated_file_is_refused(write: Write) -> None:
    content = write({b"key": numbered(100)}, PAGE)
    with pytest.raises(DatabaseError, match="truncated"):
        Database(content[:-1])


@pytest.mark.parametrize(
    ("offset", "data", "problem"),
    [
        (0, b"\x09", "claims to be page 9"),
        (8, b"\x10", "kind 0x10"),
        (10, b"\xff\xff", "too small"),
        (12, b"\xff\xff", "past the end"),
        (20, b"\xff\xff\xff", "truncated"),
        (16 + 16 + 4, b"\x00", "overlap"),
        (16 + 22 * 16 + 28, b"\x00", "out of order"),
    ],
)
def test_the_error_names_the_damaged_page(write: Write, offset: int, data: bytes, problem: str) -> None:
    content = changed(write({b"key": numbered(100)}, PAGE), 2 * PAGE + offset, data)
    with pytest.raises(DatabaseError, match=f"page 2: .*{problem}"):
        read(content)


def test_pages_that_overlap_are_refused(write: Write) -> None:
    content = write({b"key": numbered(100)}, PAGE)
    for number in range(2, 5):  # as if each page overflowed into the next ones
        content = changed(content, number * PAGE + 12, b"\x03")
    with pytest.raises(DatabaseError, match="overlaps with other pages"):
        read(content)


@pytest.mark.parametrize(
    ("offset", "data", "problem"),
    [(10, b"\0", "0 child pages"), (20, b"\x09", "overlap"), (22, b"\x01", "truncated")],
)
def test_a_damaged_branch_page_is_refused(write: Write, offset: int, data: bytes, problem: str) -> None:
    content = write({b"key": numbered(100)}, PAGE)
    branch = next(number for number, kind, _ in pages(content) if kind == BRANCH)
    with pytest.raises(DatabaseError, match=f"page {branch}: .*{problem}"):
        read(changed(content, branch * PAGE + offset, data))


def test_a_page_that_appears_twice_is_refused(write: Write) -> None:
    content = write({b"key": numbered(100)}, PAGE)
    branch = next(number for number, kind, _ in pages(content) if kind == BRANCH)
    with pytest.raises(DatabaseError, match=r"twice|out of order"):
        read(changed(content, branch * PAGE + 16 + 16 + 8, b"\x02"))
    with pytest.raises(DatabaseError, match="twice"):
        read(changed(content, branch * PAGE + 16 + 8, bytes((branch,))))
