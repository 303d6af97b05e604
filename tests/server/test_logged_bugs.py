"""The harness fails a test if its server has logged a programming error and continued."""

import pytest

from rusd.base.logs import make_logger
from rusd.testing import ListSink, ManualClock
from tests.support.cluster import assert_no_bug


class InvalidKeyError(Exception):
    pass


def logged(error):
    sink = ListSink()
    try:
        raise error
    except Exception as raised:
        make_logger(sink, ManualClock()).error("connection failed", error=raised)
    return sink.lines


def test_only_a_programming_error_fails_the_test():
    assert_no_bug(logged(InvalidKeyError("expected")))
    with pytest.raises(AssertionError, match="KeyError: "):
        assert_no_bug(logged(KeyError("a mistake")))
