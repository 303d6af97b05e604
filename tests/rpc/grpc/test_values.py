"""Statuses, metadata, timeouts, quoting: the small parts that end up in headers."""

import base64

import pytest
from hypothesis import given
from hypothesis import strategies as st

from rusd.rpc.grpc import Call, Code, Metadata, Registry, StatusError
from rusd.rpc.grpc.metadata import (
    decode_binary,
    decode_timeout,
    encode_binary,
    encode_timeout,
    from_headers,
    to_headers,
)
from rusd.rpc.grpc.quote import quote
from rusd.rpc.grpc.status import GO_NAMES, decode_message, encode_message


def test_printable_ascii_stays_as_it_is_in_a_message() -> None:
    text = "etcdserver: mvcc: required revision has been compacted ~!"
    assert encode_message(text) == text.encode()


def test_percent_signs_controls_and_unicode_are_escaped_byte_by_byte() -> None:
    assert encode_message("100% ä\n€") == b"100%25 %C3%A4%0A%E2%82%AC"


def test_a_space_at_either_end_is_escaped_because_headers_forbid_it() -> None:
    assert encode_message(" unknown service ") == b"%20unknown service%20"
    assert encode_message(" ") == b"%20"
    assert encode_message("a  ") == b"a %20"


@given(st.text())
def test_any_message_survives_the_header(text: str) -> None:
    encoded = encode_message(text)
    assert all(0x20 <= byte <= 0x7E for byte in encoded)
    assert encoded == encoded.strip()
    assert decode_message(encoded) == text.encode("utf-8", "replace").decode()


def test_a_malformed_escape_is_taken_literally() -> None:
    assert decode_message(b"50% of %zz%4") == "50% of %zz%4"


def test_a_status_error_prints_as_go_prints_it() -> None:
    error = StatusError(Code.PERMISSION_DENIED, "etcdserver: permission denied")
    assert str(error) == "rpc error: code = PermissionDenied desc = etcdserver: permission denied"


@pytest.mark.parametrize(
    ("raw", "quoted"),
    [
        (b"text/plain", '"text/plain"'),
        (b'a"b\\c\td\x01\x7f', '"a\\"b\\\\c\\td\\x01\\x7f"'),
        ("é€".encode(), '"é€"'),
        (b"\xff\xfe", '"\\xff\\xfe"'),
        ("\u2028".encode(), '"\\u2028"'),
    ],
)
def test_quoting_matches_go(raw: bytes, quoted: str) -> None:
    assert quote(raw) == quoted


# -- metadata --------------------------------------------------------------------------


def test_a_name_may_have_several_values() -> None:
    metadata = Metadata([("a", b"1"), ("b", b"2"), ("a", b"3")])
    assert metadata.get("a") == b"1"
    assert metadata.get_all("a") == [b"1", b"3"]
    assert metadata.get("c", b"-") == b"-"
    assert "b" in metadata
    assert list(metadata.pairs()) == [("a", b"1"), ("a", b"3"), ("b", b"2")]


def test_binary_metadata_is_decoded_and_reserved_headers_are_hidden() -> None:
    headers = [
        (b":path", b"/x"),
        (b"te", b"trailers"),
        (b"x-bin", b"AAE"),
        (b"token", b"t"),
        (b"grpc-timeout", b"1S"),
    ]
    assert list(from_headers(headers).pairs()) == [("x-bin", b"\0\1"), ("token", b"t")]


def test_outgoing_metadata_cannot_forge_reserved_headers() -> None:
    reserved = [("grpc-status", b"0"), (":path", b"/"), ("content-type", b"text/html")]
    assert to_headers(reserved) == []
    pairs = [*reserved, ("X-Bin", b"\xff"), ("ok", b"yes")]
    assert to_headers(pairs) == [(b"x-bin", b"/w"), (b"ok", b"yes")]


@given(st.binary(max_size=40))
def test_binary_values_survive_with_and_without_padding(value: bytes) -> None:
    assert decode_binary(b"k-bin", encode_binary(value)) == value
    assert decode_binary(b"k-bin", base64.b64encode(value)) == value


@pytest.mark.parametrize(("value", "offset"), [(b"a!k", 1), (b"abcde", 4), (b"=", 0), (b"ab=", 2)])
def test_invalid_base64_is_refused_with_grpc_gos_message(value: bytes, offset: int) -> None:
    with pytest.raises(StatusError) as caught:
        decode_binary(b"k-bin", value)
    assert caught.value.code is Code.INTERNAL
    assert caught.value.message == (
        f'malformed binary metadata "{value.decode()}" in header "k-bin": '
        f"illegal base64 data at input byte {offset}"
    )


# -- timeouts -------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("value", "seconds"),
    [(b"2H", 7200), (b"3M", 180), (b"5S", 5), (b"250m", 0.25), (b"10u", 1e-5), (b"7n", 7e-9), (b"0S", 0)],
)
def test_timeouts_have_six_units(value: bytes, seconds: float) -> None:
    assert decode_timeout(value) == pytest.approx(seconds)


@pytest.mark.parametrize(
    ("value", "problem"),
    [
        (b"", 'transport: timeout string is too short: ""'),
        (b"S", 'transport: timeout string is too short: "S"'),
        (b"123456789S", 'transport: timeout string is too long: "123456789S"'),
        (b"12q", 'transport: timeout unit is not recognized: "12q"'),
        (b"-1S", 'strconv.ParseUint: parsing "-1": invalid syntax'),
        (b"1_0S", 'strconv.ParseUint: parsing "1_0": invalid syntax'),
    ],
)
def test_malformed_timeouts_are_refused_with_grpc_gos_message(value: bytes, problem: str) -> None:
    with pytest.raises(StatusError) as caught:
        decode_timeout(value)
    assert caught.value.message == f"malformed grpc-timeout: {problem}"


@given(st.floats(min_value=0, max_value=3e11))
def test_a_timeout_is_rounded_up_only_slightly_when_encoded(seconds: float) -> None:
    value = encode_timeout(seconds)
    assert len(value) <= 9
    sent = decode_timeout(value)
    assert sent >= seconds * (1 - 1e-9) - 1e-9
    assert sent <= seconds * 1.0002 + 1e-8


# -- registry ----------------------------------------------------------------------------------


def test_a_path_must_be_valid_and_can_be_registered_only_once() -> None:
    from google.protobuf.empty_pb2 import Empty

    registry = Registry()
    registry.inline("/a.B/C", Empty, lambda *_: b"")
    assert registry.methods.keys() == {b"/a.B/C"}
    with pytest.raises(ValueError, match="already"):
        registry.inline("/a.B/C", Empty, lambda *_: b"")
    for path in ("a.B/C", "/a.B", "/a.B/", "//C"):
        with pytest.raises(ValueError, match=r"path must have the form /package\.Service/Method"):
            registry.inline(path, Empty, lambda *_: b"")


def test_a_call_is_abandoned_once_it_is_cancelled_or_its_client_is_gone() -> None:
    staying, cancelled, left = Call(), Call(), Call()
    cancelled.drop()
    staying.is_client_gone, left.is_client_gone = lambda: False, lambda: True
    assert [call.is_abandoned() for call in (Call(), staying, cancelled, left)] == [False, False, True, True]


def test_the_metrics_name_each_code_as_go_does() -> None:
    names = [code.name.title().replace("_", "").replace("Cancelled", "Canceled") for code in Code]
    assert list(GO_NAMES) == ["OK", *names[1:]]
