"""Simple tokens: who they belong to, and when they stop working."""

from __future__ import annotations

import random

import pytest

from rusd.store.auth.tokens import Identity, Login, NoTokens, NoTokensError, SimpleTokens
from rusd.testing import ManualClock


def make_tokens(clock: ManualClock, ttl: float = 300.0) -> SimpleTokens:
    return SimpleTokens(clock, random.Random(7), ttl)


async def log_in(tokens: SimpleTokens, user: str, index: int = 42) -> bytes:
    login = Login(user, revision=3, prefix=tokens.new_prefix(), index=index)
    tokens.add(login)
    return (await tokens.issue(login)).encode()


async def test_a_token_has_random_letters_and_the_index_of_the_login() -> None:
    tokens = make_tokens(ManualClock())

    letters, index = (await log_in(tokens, "alice")).split(b".")

    assert len(letters) == 16
    assert letters.isalpha()
    assert index == b"42"
    assert tokens.new_prefix() != tokens.new_prefix()


async def test_a_token_identifies_the_user_at_the_current_auth_revision() -> None:
    tokens = make_tokens(ManualClock())
    alice, bob = await log_in(tokens, "alice"), await log_in(tokens, "bob")

    assert tokens.identify(alice, 5) == Identity("alice", 5)
    assert tokens.identify(bob, 6) == Identity("bob", 6)
    assert tokens.identify(alice + b"0", 5) is None


async def test_a_token_expires_after_it_was_not_used_for_the_ttl() -> None:
    clock = ManualClock()
    tokens = make_tokens(clock, ttl=10)
    used, unused = await log_in(tokens, "alice"), await log_in(tokens, "alice")

    for _ in range(3):
        clock.advance(6)
        assert tokens.identify(used, 1) is not None

    assert tokens.identify(unused, 1) is None
    clock.advance(11)
    assert tokens.identify(used, 1) is None


async def test_a_ttl_of_zero_means_five_minutes() -> None:
    clock = ManualClock()
    tokens = make_tokens(clock, ttl=0)
    token = await log_in(tokens, "alice")

    clock.advance(299)

    assert tokens.identify(token, 1) is not None


async def test_dropping_a_user_refuses_their_old_tokens_only() -> None:
    tokens = make_tokens(ManualClock())
    old, other = await log_in(tokens, "alice"), await log_in(tokens, "bob")

    tokens.drop_user("alice")
    new = await log_in(tokens, "alice")

    assert tokens.identify(old, 1) is None
    assert tokens.identify(new, 1) == Identity("alice", 1)
    assert tokens.identify(other, 1) == Identity("bob", 1)
    tokens.drop_all()
    assert tokens.identify(new, 1) is None


async def test_expired_tokens_make_room_for_new_ones() -> None:
    clock = ManualClock()
    tokens = make_tokens(clock, ttl=10)
    for _ in range(100):
        await log_in(tokens, "alice")
    clock.advance(11)

    for _ in range(100):
        await log_in(tokens, "alice")
        clock.advance(1)

    assert len(tokens) <= 11


async def test_a_token_is_known_as_soon_as_its_login_is_applied() -> None:
    tokens = make_tokens(ManualClock())
    login = Login("alice", revision=3, prefix=tokens.new_prefix(), index=42)
    waited = []

    async def apply(index: int) -> None:
        waited.append(index)
        tokens.add(login)

    token = (await tokens.issue(login)).encode()

    assert tokens.identify(token, 3) is None
    assert await tokens.verify(token, 3, apply) == Identity("alice", 3)
    assert waited == [42]


@pytest.mark.parametrize("token", ["abc", "abc.", "abc.-1", "abc.1.2", "abc." + "9" * 30, "abc.²", ""])
async def test_a_malformed_token_is_refused_without_waiting(token: str) -> None:
    async def wait(index: int) -> None:
        pytest.fail(f"waited for {index}")

    assert await make_tokens(ManualClock()).verify(token.encode(), 1, wait) is None


async def test_without_tokens_logins_fail() -> None:
    tokens = NoTokens()

    with pytest.raises(NoTokensError):
        await tokens.issue(Login("alice", 1, tokens.new_prefix(), 42))
    assert tokens.identify(b"any", 1) is None
