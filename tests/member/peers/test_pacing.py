"""Pauses between attempts to reach a peer, and between equal log lines."""

import random

from rusd.member.peers import Timing
from rusd.member.peers.pacing import Backoff, LogThrottle


def test_pauses_grow_to_a_limit_and_reset_after_a_success() -> None:
    timing = Timing(first_pause=1, max_pause=8)
    backoff = Backoff(random.Random(1), timing)
    for limit in (1, 2, 4, 8, 8, 8):
        assert limit / 2 <= backoff.pause() <= limit
    backoff.reset()
    assert backoff.pause() <= 1


def test_pauses_have_jitter() -> None:
    one, other = (Backoff(random.Random(seed), Timing()) for seed in (1, 2))
    assert [one.pause() for _ in range(5)] != [other.pause() for _ in range(5)]


def test_each_message_is_permitted_once_per_interval() -> None:
    throttle = LogThrottle(5.0)
    assert [now for now in range(12) if throttle.permits("a", now)] == [0, 5, 10]
    assert throttle.permits("b", 11)


def test_the_number_of_remembered_messages_is_limited() -> None:
    throttle = LogThrottle(5.0, max_messages=10)
    assert [throttle.permits(message, 0.0) for message in (*range(10), 0)] == [True] * 10 + [False]
    assert throttle.permits(10, 0.0)
    assert throttle.permits(0, 0.0)
