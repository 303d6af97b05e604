"""Simple tokens: who they belong to, and when they stop working."""

import random

import pytest

from rusd.base.logs import make_logger
from rusd.store.auth import tokens as providers
from rusd.store.auth.tokens import Identity, Login, NoTokens, NoTokensError, SimpleTokens
from rusd.testing import ListSink, ManualClock, make_environment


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
    for revision in (7, 6, 1):
        assert tokens.identify(bob, revision) == Identity("bob", revision)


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
    clock.advance(300.75)
    assert tokens.identify(token, 1) is None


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


@pytest.mark.parametrize("token", ["abc", "abc.", "abc.-1", "abc.1.2", "abc." + "9" * 20, "abc.²", ""])
async def test_a_malformed_token_is_refused_without_waiting(token: str) -> None:
    async def wait(index: int) -> None:
        pytest.fail(f"waited for {index}")

    assert await make_tokens(ManualClock()).verify(token.encode(), 1, wait) is None


async def test_without_tokens_logins_fail() -> None:
    tokens = NoTokens()

    with pytest.raises(NoTokensError, match=r"^no tokens are issued"):
        await tokens.issue(Login("alice", 1, tokens.new_prefix(), 42))
    assert tokens.identify(b"any", 1) is None
    assert not tokens.claims_to_be_newer(b"any.9", 1, 1)
    assert tokens.new_prefix() == ""


@pytest.mark.parametrize("used_after", [None, 0.25, 0.75, 6])
@pytest.mark.parametrize(("idle", "is_valid"), [(10, True), (10.75, False)])
async def test_a_token_lasts_for_its_ttl_after_its_last_use_and_at_most_half_a_second_longer(
    used_after: float | None, idle: float, is_valid: bool
) -> None:
    clock = ManualClock()
    tokens = make_tokens(clock, ttl=10)
    token, other = await log_in(tokens, "alice"), await log_in(tokens, "alice")
    if used_after:
        clock.advance(used_after)
        assert tokens.identify(token, 1) and tokens.identify(other, 1)

    clock.advance(idle)

    assert tokens.drop(other) is is_valid
    assert (tokens.identify(token, 1) is not None) is is_valid
    assert len(tokens) == is_valid


async def test_a_login_removes_expired_tokens_behind_one_that_is_still_used() -> None:
    clock = ManualClock()
    tokens = make_tokens(clock, ttl=10)
    used, _, _ = [await log_in(tokens, "alice") for _ in range(3)]
    for _ in range(2):
        clock.advance(6)
        assert tokens.identify(used, 1)

    new = await log_in(tokens, "bob")

    assert len(tokens) == 2
    assert tokens.identify(used, 1) and tokens.identify(new, 1)


async def test_a_token_can_be_dropped_once_and_a_user_loses_all_tokens() -> None:
    tokens = make_tokens(ManualClock())
    first, second, third = [await log_in(tokens, "alice") for _ in range(3)]

    assert tokens.drop(first)
    assert not tokens.drop(first)
    assert tokens.identify(first, 1) is None
    assert tokens.identify(second, 1)
    tokens.drop_user("bob")
    tokens.drop_user("alice")
    assert tokens.identify(second, 1) is None
    assert not tokens.drop(third)


@pytest.mark.parametrize(
    ("token", "applied_index", "is_newer"),
    [
        (b"a.42", 41, True),
        (b"a.42", 42, False),
        (b"a.42", 43, False),
        (b"a", 0, False),
        (b"a.%d" % 2**63, 0, True),
    ],
)
def test_a_token_is_newer_if_its_login_is_not_applied_yet(
    token: bytes, applied_index: int, is_newer: bool
) -> None:
    assert make_tokens(ManualClock()).claims_to_be_newer(token, applied_index, 1) is is_newer


async def test_the_flags_select_the_kind_of_token_and_its_ttl() -> None:
    clock = ManualClock()
    environment, log = make_environment(clock=clock), make_logger(ListSink(), clock)
    simple, none = (
        providers.make_tokens(option, 10, environment, log, pytest.fail) for option in ("simple", "")
    )
    assert isinstance(none, NoTokens)
    assert isinstance(simple, SimpleTokens)
    token = await log_in(simple, "alice")

    assert simple.identify(token, 1)
    clock.advance(11)
    assert simple.identify(token, 1) is None
