"""Hashes of passwords: made, compared, and as other programs make them."""

import json
from collections.abc import Callable

import pytest

from rusd.base.logs import make_logger
from rusd.environment import RealClock, WorkerThreads
from rusd.store.auth.passwords import Passwords, PasswordTooLongError
from rusd.testing import ListSink

FROM_GO = b"$2a$10$XajjQvNhvvRt5GSeFk1xFeyqRrsxkhBkUiQeg0dt.wU1qD4aFDcga"  # of golang.org/x/crypto/bcrypt


def make_passwords(cost: int = 4, sink: ListSink | None = None) -> Passwords:
    return Passwords(WorkerThreads(), make_logger(sink or ListSink(), RealClock()), cost)


async def test_only_the_same_password_matches_its_hash() -> None:
    passwords = make_passwords()
    hashed = await passwords.hash("secret")

    assert hashed.startswith(b"$2a$04$")
    assert hashed != await passwords.hash("secret")  # each has a salt of its own
    assert await passwords.matches("secret", hashed)
    assert not await passwords.matches("Secret", hashed)


async def test_an_empty_password_can_be_used() -> None:
    passwords = make_passwords()

    assert await passwords.matches("", await passwords.hash(""))


async def test_hashes_of_etcd_match() -> None:
    assert await make_passwords().matches("allmine", FROM_GO)


@pytest.mark.parametrize("malformed", [b"", b"secret", FROM_GO[:-1], b"$9a" + FROM_GO[3:]])
async def test_a_malformed_hash_matches_nothing(malformed: bytes) -> None:
    assert not await make_passwords().matches("allmine", malformed)


async def test_a_missing_user_takes_the_time_of_a_wrong_password() -> None:
    calls: list[object] = []

    class Threads(WorkerThreads):
        async def run[T](self, function: Callable[..., T], *arguments: object) -> T:
            calls.append(arguments[-1])
            return await super().run(function, *arguments)

    passwords = Passwords(Threads(), make_logger(ListSink(), RealClock()), 5)

    assert not await passwords.matches("secret", None)
    assert calls == [5], "one hash of the same cost"


async def test_passwords_have_at_most_72_bytes() -> None:
    passwords = make_passwords()
    longest = "ü" * 36

    assert await passwords.matches(longest + "x", await passwords.hash(longest))  # as in etcd
    with pytest.raises(PasswordTooLongError, match="bcrypt: password length exceeds 72 bytes"):
        await passwords.hash(longest + "x")


@pytest.mark.parametrize("cost", [3, 32])
async def test_an_impossible_cost_is_replaced_with_a_warning(cost: int) -> None:
    sink = ListSink()

    hashed = await make_passwords(cost, sink).hash("secret")

    assert hashed.startswith(b"$2a$10$")
    (line,) = map(json.loads, sink.lines)
    assert (line["msg"], line["given-cost"]) == (
        "use default bcrypt cost instead of the invalid given cost",
        cost,
    )
    assert (line["min-cost"], line["max-cost"], line["default-cost"]) == (4, 31, 10)


@pytest.mark.parametrize("cost", [4, 31])
def test_the_lowest_and_the_highest_cost_are_accepted(cost: int) -> None:
    sink = ListSink()

    make_passwords(cost, sink)

    assert sink.lines == []
