"""Unwrapping exception groups."""

from rusd.base.groups import leaves


def test_the_exceptions_of_nested_groups_are_returned_in_order():
    one, two, three = ValueError(), KeyboardInterrupt(), OSError()
    assert leaves(BaseExceptionGroup("", [BaseExceptionGroup("", [one, two]), three])) == [one, two, three]
    assert leaves(one) == [one]
