"""The hand-written parts of protobuf's wire format, compared with protobuf itself."""

from hypothesis import given
from hypothesis import strategies as st

from etcdpb.rpc_pb2 import LeaseStatus
from rusd.base.wire import VARINT, tag, varint_field


def check_integer(value: int) -> None:
    assert varint_field(tag(1, VARINT), value) == LeaseStatus(ID=value).SerializeToString()


def test_integers_around_each_power_of_two_are_encoded_as_protobuf_does() -> None:
    for bits in range(63):
        for value in (2**bits - 1, 2**bits, 2**bits + 1, -(2**bits)):
            check_integer(value)


@given(st.integers(-(2**63), 2**63 - 1))
def test_any_integer_is_encoded_as_protobuf_does(value: int) -> None:
    check_integer(value)
