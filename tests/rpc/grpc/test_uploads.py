"""Large requests take turns."""

from functools import partial

from rusd.rpc.grpc.uploads import PATIENCE_CHECKS, Uploads


def enter(uploads, names, size=50):
    admitted = []
    for name in names:
        uploads.enter(name, size, partial(admitted.append, name))
    return admitted


def test_requests_are_admitted_in_order_as_others_end():
    uploads = Uploads(100, lambda: None)
    admitted = enter(uploads, "abcde")
    assert admitted == list("ab")
    for name in "caa":
        uploads.leave(name)
    assert admitted == list("abd")


def test_a_request_above_the_limit_is_admitted():
    assert enter(Uploads(100, lambda: None), "ab", size=1000) == ["a"]


def test_requests_keep_their_shares_while_some_end():
    uploads = Uploads(100, lambda: None)
    admitted = enter(uploads, range(10))
    for ended in range(5):
        for _ in range(PATIENCE_CHECKS):
            assert uploads.check()
        assert admitted == list(range(ended + 2))
        uploads.leave(ended)


def test_after_a_stall_the_newest_requests_go_first():
    uploads = Uploads(100, lambda: None)
    admitted = enter(uploads, "abcde")
    for _ in range(PATIENCE_CHECKS + 1):
        uploads.check()
    assert admitted == list("abed")
    uploads.leave("a")
    assert admitted == list("abed")
