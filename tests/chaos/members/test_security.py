"""Clients and members authenticate, and can do only what their permissions allow."""

from pathlib import Path

import pytest
import trio

from chaos.clients.client import CallError, Client, Failed, opened
from chaos.faults import FAULTS, Plan, Stage
from chaos.history import Recorder, Trouble
from chaos.members.cluster import running
from chaos.members.security import MEMBER, OTHER_ADDRESS, Certificates, Right, Security, User
from chaos.members.server import find_server
from chaos.model import Delete, Put, Range
from etcdpb import rpc_pb2
from rusd.environment import real_environment
from tests.chaos.served import PATIENCE, served


async def test_a_user_has_only_its_permissions_and_logs_in_again_after_a_refusal(autojump_clock) -> None:
    security = Security(has_users=True)
    async with served() as (environment, address):
        addresses = [address]
        async with opened(addresses, 0, environment) as client:
            await client.send(Put("other/a", "1"))
            await security.enable(client, [User("alice", (Right("own/"), Right("other/", write=False)))])
        async with (
            opened(addresses, 0, environment, security.credentials()) as root,
            opened(addresses, 0, environment, security.credentials("alice")) as alice,
        ):
            await alice.send(Put("own/a", "1"))
            await alice.send(Range("other/a"))
            for request in (Put("other/a", "2"), Delete("other/a"), Range("third")):
                with pytest.raises(Failed, match="permission denied"):
                    await alice.send(request)
            change = rpc_pb2.AuthUserChangePasswordRequest(name="alice", password="chaos")
            await root.call(
                "/etcdserverpb.Auth/UserChangePassword", change, rpc_pb2.AuthUserChangePasswordResponse
            )
            with pytest.raises(Failed, match="invalid auth token"):
                await alice.send(Put("own/a", "2"))
            await alice.send(Put("own/a", "3"))


@pytest.mark.long
@pytest.mark.parametrize("certificate", [MEMBER, OTHER_ADDRESS])
async def test_a_members_vote_counts_only_with_a_valid_certificate(certificate: str, tmp_path: Path) -> None:
    environment, recorder = real_environment(), Recorder(trio.current_time)
    security = Security(Certificates(tmp_path, environment))
    with trio.fail_after(PATIENCE):
        async with running(find_server("rusd"), 3, tmp_path, security=security) as cluster:
            stage = Stage(cluster, recorder, environment)
            for member in range(3):
                async with stage.client(member) as client:
                    while not await is_serving(client):
                        await trio.sleep(0.05)
            await FAULTS["impostor"].play(stage, Plan(0, 10, "impostor", (0, 1, 2), shape=certificate))
            assert [trouble.rule for trouble in recorder.history.of(Trouble)] == (
                ["certificate"] if certificate == MEMBER else []
            )


async def is_serving(client: Client) -> bool:
    try:
        await client.send(Range("ready"))
    except CallError:
        return False
    return True
