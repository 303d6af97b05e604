"""Random requests from random users are allowed or denied just as on a real etcd.

``python -m tests.differential --access`` runs more of them.
"""

import random
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from google.protobuf.message import Message

from etcdpb import rpc_pb2
from tests.differential.access import add_root, outcome, start_access
from tests.differential.pair import start_servers
from tests.support.client import Client


@pytest.mark.parametrize("seed", range(2))
def test_random_users_are_allowed_and_refused_alike(tmp_path: Path, seed: int) -> None:
    with start_access(tmp_path, seed) as run:
        run.play(300)


@pytest.mark.long
@pytest.mark.parametrize("seed", range(100, 120))
def test_many_random_users_are_allowed_and_refused_alike(tmp_path: Path, seed: int) -> None:
    with start_access(tmp_path, seed) as run:
        run.play(2_000)


def requests_with(span: dict[str, bytes]) -> Iterator[tuple[str, Message]]:
    """Yield a request for each place where a range can be."""
    yield "KV/Range", rpc_pb2.RangeRequest(**span)
    yield "KV/RangeStream", rpc_pb2.RangeRequest(**span)
    yield "KV/DeleteRange", rpc_pb2.DeleteRangeRequest(**span)
    yield "KV/DeleteRange", rpc_pb2.DeleteRangeRequest(**span, prev_kv=True)
    yield "Watch/Watch", rpc_pb2.WatchRequest(create_request=span)
    put = {"request_put": {"key": b"~"}}
    yield "KV/Txn", rpc_pb2.TxnRequest(compare=[span])
    yield "KV/Txn", rpc_pb2.TxnRequest(compare=[span], success=[put])
    yield "KV/Txn", rpc_pb2.TxnRequest(failure=[put, {"request_range": span}])
    yield (
        "KV/Txn",
        rpc_pb2.TxnRequest(success=[{"request_txn": {"failure": [{"request_delete_range": span}]}}]),
    )


def outcomes_of_empty_ranges(client: Client, seed: int, ranges: int) -> list[Any]:
    """Give a user random permissions, and ask for ranges whose end is not after their key."""
    chance = random.Random(seed)
    add_root(client)
    client.ok("Auth/UserAdd", rpc_pb2.AuthUserAddRequest(name="user", password="p"))
    for role in "abc":
        client.ok("Auth/RoleAdd", rpc_pb2.AuthRoleAddRequest(name=role))
        client.ok("Auth/UserGrantRole", rpc_pb2.AuthUserGrantRoleRequest(user="user", role=role))
        granted = [{"permType": 2, "key": b"~", "range_end": b"\0"}]
        for key in chance.sample(range(65, 105), 15):
            end = chance.choice([b"", bytes([key + chance.randint(1, 3)])])
            granted.append({"permType": chance.choice([0, 1, 2, 2]), "key": bytes([key]), "range_end": end})
        for permission in granted:
            request = rpc_pb2.AuthRoleGrantPermissionRequest(name=role, perm=permission)
            client.ok("Auth/RoleGrantPermission", request)
    client.ok("Auth/AuthEnable", rpc_pb2.AuthEnableRequest())
    user, root = (
        [
            (
                "token",
                client.ok("Auth/Authenticate", rpc_pb2.AuthenticateRequest(name=name, password="p")).token,
            )
        ]
        for name in ("user", "root")
    )
    outcomes = []
    for number in range(ranges):
        if number == ranges * 3 // 4:
            alarm = rpc_pb2.AlarmRequest(action="ACTIVATE", memberID=1, alarm="NOSPACE")
            assert client.call("Maintenance/Alarm", alarm, metadata=root).ok
        key = chance.randrange(65, 108)
        span = {"key": bytes([key]), "range_end": bytes([key - chance.randrange(8)])}
        outcomes += [
            (span, name, outcome(client, name, request, user)) for name, request in requests_with(span)
        ]
    return outcomes


@pytest.mark.parametrize(
    ("seed", "ranges"), [(0, 40), *(pytest.param(seed, 300, marks=pytest.mark.long) for seed in range(1, 6))]
)
def test_ranges_that_end_before_their_key_are_refused_alike(tmp_path: Path, seed: int, ranges: int) -> None:
    with start_servers(tmp_path, "--bcrypt-cost=4") as (reference, actual):
        with Client(reference.target) as etcd, Client(actual.target) as rusd:
            assert outcomes_of_empty_ranges(rusd, seed, ranges) == outcomes_of_empty_ranges(
                etcd, seed, ranges
            )
