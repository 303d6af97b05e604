"""Large requests wait to be admitted."""

from functools import partial

from rusd.rpc.grpc.uploads import PATIENCE_CHECKS, Uploads


def enter(uploads, names, size=50):
    admitted = []
    for name in names:
        uploads.enter(name, name, size, partial(admitted.append, name))
    return admitted


def test_requests_are_admitted_in_order_as_others_end():
    uploads = Uploads(100, lambda: None)
    admitted = enter(uploads, "abcde")
    assert admitted == list("ab")
    for name in "caa":
        uploads.leave(name, name)
    assert admitted == ["a", "b", "d"]


def test_connections_are_served_in_turn_and_none_gets_more_than_a_quarter():
    uploads, admitted = Uploads(100, lambda: None), []
    for request in ("a1", "a2", "a3", "a4", "a5", "b1", "b2", "c1", "c2", "d1", "e1", "e2", "f1"):
        uploads.enter(request[0], request, 15, partial(admitted.append, request))
    assert admitted == ["a1", "a2", "b1", "b2", "c1", "c2", "d1"]
    for request in ("a1", "a2", "b1", "b2"):
        uploads.leave(request[0], request)
    assert admitted[7:] == ["a3", "e1", "f1", "a4"]


def test_a_request_above_the_limit_is_admitted():
    assert enter(Uploads(100, lambda: None), "ab", size=1000) == ["a"]


def test_a_stalled_request_loses_its_share_although_others_end():
    uploads, admitted = Uploads(100, lambda: None), []
    for request in ("stalled", "next"):
        uploads.enter("proxy", request, 25, partial(admitted.append, request))
    for other in range(PATIENCE_CHECKS + 1):
        assert admitted == ["stalled"]
        assert enter(uploads, [other]) == [other]
        uploads.leave(other, other)
        uploads.check()
    assert admitted == ["stalled", "next"]


def test_a_request_keeps_its_share_while_no_other_is_waiting():
    uploads = Uploads(100, lambda: None)
    enter(uploads, "ab")
    for _ in range(2 * PATIENCE_CHECKS):
        assert not uploads.check()
    assert enter(uploads, "c") == []


def test_after_a_stall_the_newest_requests_go_first():
    uploads = Uploads(100, lambda: None)
    admitted = enter(uploads, "abcde")
    for _ in range(PATIENCE_CHECKS + 1):
        uploads.check()
    assert admitted == list("abed")
    uploads.leave("a", "a")
    assert admitted == list("abed")


def test_a_new_request_overtakes_stalled_ones_that_were_admitted_at_different_times():
    uploads = Uploads(100, lambda: None)
    enter(uploads, range(100), size=10)
    for ended in range(9):
        uploads.check()
        uploads.leave(ended, ended)
    admitted = enter(uploads, ["new"], size=10)
    for _ in range(PATIENCE_CHECKS):
        uploads.check()
    assert admitted == ["new"]


def test_new_connections_that_keep_stalling_do_not_starve_an_earlier_one():
    uploads = Uploads(100, lambda: None)
    enter(uploads, "ab")
    admitted = enter(uploads, ["patient"])
    for newcomer in range(2 * PATIENCE_CHECKS + 2):
        enter(uploads, [newcomer])
        uploads.check()
    assert admitted == ["patient"]


def test_connections_that_keep_stalling_do_not_starve_an_earlier_one():
    uploads = Uploads(100, lambda: None)
    enter(uploads, "ab")
    admitted = enter(uploads, ["patient"])
    for request in range(100):
        uploads.enter(request % 2, request, 50, lambda: None)
    for _ in range(2 * PATIENCE_CHECKS + 2):
        uploads.check()
    assert admitted == ["patient"]
