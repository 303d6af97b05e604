"""Clients share their logins, so that an expired token does not flood the cluster."""

from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from functools import partial

import pytest
import trio

from chaos.clients.client import Client, Credentials, Failed, NoLogin, opened
from chaos.clients.login import OVERDUE_SECONDS, SharedLogin
from chaos.clients.watching import Watcher
from chaos.history import Recorder, WatchEnd
from chaos.members.security import PASSWORD, Right, Security, User
from chaos.model import Put
from rusd.rpc.grpc import Code, StatusError
from tests.chaos.served import served

FOREVER = 1000.0


class Members:
    """Fake members.  ``seconds`` maps each name to its login time.  Logins fail on those in ``failing``."""

    def __init__(self, nursery: trio.Nursery, seconds: dict[str, float], failing: str) -> None:
        self.shared = SharedLogin("expired")
        self.logins: list[str] = []
        self.seconds = seconds
        self._nursery, self._failing = nursery, failing

    async def _log_in(self, name: str) -> str:
        self.logins.append(name)
        token = f"token {len(self.logins)}"
        await trio.sleep(self.seconds[name])
        if name in self._failing:
            raise StatusError(Code.UNAVAILABLE, "no leader")
        return token

    async def ask(self, name: str, refused: str, seconds: float = 0.6) -> str:
        self.shared.note_refusal(refused, name)
        return await self.shared.token_for(name, partial(self._log_in, name), self._nursery, seconds)

    async def insist(self, name: str, refused: str) -> str:
        while True:
            with suppress(StatusError):
                return await self.ask(name, refused)

    async def expire(self, names: str) -> None:
        """Let one client for each of ``names`` replace the latest token."""
        async with trio.open_nursery() as nursery:
            for name in names:
                nursery.start_soon(self.insist, name, self.shared.token)


@asynccontextmanager
async def members_of(failing: str = "", **seconds: float) -> AsyncIterator[Members]:
    with trio.fail_after(FOREVER / 2):
        async with trio.open_nursery() as nursery:
            yield Members(nursery, seconds, failing)
            nursery.cancel_scope.cancel()


@pytest.mark.parametrize("seconds", [0.1, 1.5, 6.0])
async def test_each_expiry_needs_one_login_even_if_it_outlasts_the_calls(
    seconds: float, autojump_clock
) -> None:
    async with members_of(a=seconds, b=seconds, c=seconds) as members:
        await members.ask("a", "expired", FOREVER)
        for _ in range(5):
            await trio.sleep(10)
            await members.expire("abc" * 10)
        assert len(members.logins) == 6


async def test_a_login_at_a_paused_member_is_overtaken_at_a_healthy_one(autojump_clock) -> None:
    async with members_of(a=FOREVER, b=0.1) as members:
        with pytest.raises(StatusError, match="no login within"):
            await members.ask("a", "expired")
        await members.expire("aaaaaaaaab")
        assert members.logins == ["a", "b"]
        assert trio.current_time() < OVERDUE_SECONDS + 0.2


async def test_a_hanging_login_is_overtaken_behind_a_load_balancer(autojump_clock) -> None:
    async with members_of(a=FOREVER) as members:
        with suppress(StatusError):
            await members.ask("a", "expired")
        members.seconds["a"] = 0.1
        assert await members.ask("a", "expired", 5) == "token 2"


async def test_logins_that_fail_become_rare_and_do_not_delay_other_members(autojump_clock) -> None:
    async with members_of(failing="a", a=0.1, b=0.1) as members:
        with trio.move_on_after(60):
            await members.expire("a" * 10)
        assert 10 < len(members.logins) < 20
        assert await members.ask("b", "expired", 1)


async def test_members_that_accept_only_their_own_tokens_each_keep_one(autojump_clock) -> None:
    async with members_of(a=0.1, b=0.1) as members:
        of_a = await members.insist("a", "expired")
        of_b = await members.insist("b", of_a)
        assert (await members.ask("a", ""), await members.ask("b", "")) == (of_a, of_b)
        assert members.logins == ["a", "b"]


async def test_logins_become_rare_if_a_member_refuses_each_new_token(autojump_clock) -> None:
    async with members_of(a=0.1) as members:
        with trio.move_on_after(60):
            while True:
                await members.expire("aaa")
        assert 10 < len(members.logins) < 20


@asynccontextmanager
async def clients_of_app(number: int, password: str = PASSWORD) -> AsyncIterator[list[Client]]:
    """Clients that share a login, and have permissions under ``app/``."""
    async with served() as (environment, address), AsyncExitStack() as stack:
        async with opened([address], 0, environment) as client:
            await Security().enable(client, [User("app", (Right("app/"),))])
        login = Credentials(None, "app", password, SharedLogin())
        yield [
            await stack.enter_async_context(opened([address], 0, environment, login)) for _ in range(number)
        ]


async def test_clients_that_start_together_log_in_once(autojump_clock) -> None:
    async with clients_of_app(5) as clients:
        async with trio.open_nursery() as nursery:
            for client in clients:
                nursery.start_soon(client.send, Put("app/k", "v"))
        assert len({client.token for client in clients}) == 1


@pytest.mark.parametrize(
    "reason",
    [
        "etcdserver: invalid auth token",
        "auth: invalid auth token",
        "etcdserver: revision of auth store is old",
        "auth: revision in header is old",
    ],
)
async def test_only_the_client_whose_token_was_refused_changes_it(reason: str, autojump_clock) -> None:
    async with clients_of_app(2) as (one, other):
        for client in (one, other):
            await client.send(Put("app/k", "v"))
        old = one.token
        one.note_end(reason)
        for client in (one, other):
            await client.send(Put("app/k", "v"))
        assert one.token != old
        assert other.token == old


async def test_a_new_client_does_not_get_a_token_that_its_address_has_refused(autojump_clock) -> None:
    async with clients_of_app(2) as (one, new):
        await one.send(Put("app/k", "v"))
        old = one.token
        one.note_end("etcdserver: invalid auth token")
        await new.send(Put("app/k", "v"))
        assert new.token != old


async def test_a_failed_login_can_be_told_from_a_member_that_is_down(autojump_clock) -> None:
    async with clients_of_app(1, "wrong") as (client,):
        with pytest.raises(NoLogin, match="authentication failed"):
            await client.send(Put("app/k", "v"))


async def test_a_denied_watch_may_mean_a_lost_login_but_a_denied_write_does_not(autojump_clock) -> None:
    async with clients_of_app(1) as (client,):
        with pytest.raises(Failed, match="permission denied"):
            await client.send(Put("k", "v"))
        old, recorder = client.token, Recorder(trio.current_time)
        assert old
        await Watcher("w", recorder, client).one_stream()
        assert "permission denied" in recorder.history.of(WatchEnd)[0].reason
        await client.send(Put("app/k", "v"))
        assert client.token != old
