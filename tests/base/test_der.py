"""Object identifiers are read as strictly as Go reads them."""

import pytest

from rusd.base.der import Reader


def test_an_identifier_with_a_leading_zero_is_refused() -> None:
    assert Reader(bytes.fromhex("06025503")).oid() == "2.5.3"
    with pytest.raises(ValueError, match="not in its shortest form"):
        Reader(bytes.fromhex("0603558003")).oid()


def test_a_short_identifier_has_numbers_of_31_bits() -> None:
    assert Reader(bytes.fromhex("06065587ffffff7f")).short_oid() == f"2.5.{2**31 - 1}"
    too_large = bytes.fromhex("0606558880808000")
    assert Reader(too_large).oid() == f"2.5.{2**31}"
    with pytest.raises(ValueError, match="a component that is too large"):
        Reader(too_large).short_oid()
