"""The fields that decide who a certificate belongs to, and for how long."""

import contextlib

import pytest

from rusd.rpc.x509.certificate import parse
from rusd.rpc.x509.chains import ExpiredError, Pool, Usage, verify
from tests.differential.chains import element, integer, name, oid, sequence

ED25519 = sequence(oid("1.3.101.112"))


def certificate(subject=b"", start=b"700101000000Z", end=b"700101000100Z", more=()):
    times = (element(0x18 if len(time) == 15 else 0x17, time) for time in (start, end))
    names, key = (sequence(name("ca")), sequence(subject)), sequence(ED25519, element(3, bytes(33)))
    fields = element(0xA0, integer(2)), integer(1), ED25519, names[0], sequence(*times), names[1], key
    return parse(sequence(sequence(*fields, *more), ED25519, element(3, b"\0")))


@pytest.mark.parametrize(
    ("subject", "user"),
    [
        (name("root") + name("älice") + name("other", kind="2.5.4.10"), "älice"),
        (name("root", kind="2.5.4.10"), ""),
        (name("root\0"), "root\0"),
        (name(b"\0a\0\0", 0x1E), "a"),
        (name(b"\xe4", 0x14), "ä"),
        (name("1 2", 0x12), "1 2"),
    ],
)
def test_the_user_is_the_last_common_name(subject, user):
    assert certificate(subject).common_name == user


@pytest.mark.parametrize(
    ("text", "seconds"),
    [
        (b"500101000000Z", -631_152_000),
        (b"491231235959Z", 2_524_607_999),
        (b"20500101000000Z", 2_524_608_000),
        (b"7001010001Z", 60),
        (b"700101010000+0100", 0),
        *((text, None) for text in (b"700101000000", b"700101000000+0000", b"701301000000Z")),
    ],
)
def test_times_are_read_as_in_go(text, seconds):
    with pytest.raises(ValueError, match="malformed") if seconds is None else contextlib.nullcontext():
        assert certificate(end=text).not_after == seconds


@pytest.mark.parametrize(
    ("now", "problem"), [(-1, "59Z is before 1970"), (0, ""), (60, ""), (61, "01Z is after")]
)
def test_a_certificate_is_valid_from_its_first_second_to_its_last(now, problem):
    with pytest.raises(ExpiredError, match=problem) if problem else contextlib.nullcontext():
        verify([certificate()], Pool([certificate()]), Usage.CLIENT, now)


def test_unique_ids_do_not_hide_the_extensions():
    extensions = element(0xA3, sequence(sequence(oid("1.2.3"), b"\1\1\xff", element(4))))
    more = element(0x81, b"\0a"), element(0x82, b"\0b"), extensions
    assert certificate(more=more).extensions.has_unknown_critical


def test_the_signed_algorithm_must_match_the_outer_one():
    with pytest.raises(ValueError, match="algorithms differ"):
        parse(certificate().data.replace(ED25519, sequence(oid("1.3.101.113")), 1))
