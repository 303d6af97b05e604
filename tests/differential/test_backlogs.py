"""How a large watch backlog is split into messages, which matters because clients limit their size."""

import json
import urllib.request
from base64 import b64encode
from collections.abc import Iterator
from typing import Any

import pytest

from etcdpb import rpc_pb2
from tests.support.client import CALL_SECONDS, Client
from tests.support.processes import Server, kind_under_test

BACKLOGS = {b"large": (20, 1, 300_000), b"many": (1010, 1, 5_000), b"txn": (6, 8, 100_000)}
"""By prefix: the number of revisions, the changes per revision, and the value size."""

Two = tuple[Client, Client]


@pytest.fixture(scope="module")
def two(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Two]:
    """Clients of the reference and of the server under test."""
    with (
        Server("etcd", tmp_path_factory.mktemp("reference"), sync=False) as reference,
        Server(kind_under_test(), tmp_path_factory.mktemp("actual"), sync=False) as actual,
        Client(reference.target) as one,
        Client(actual.target) as other,
    ):
        for prefix, (revisions, changes, size) in BACKLOGS.items():
            puts = [
                {"request_put": {"key": prefix + b"/%d" % n, "value": bytes(size)}} for n in range(changes)
            ]
            for client in [one, other] * revisions:
                client.ok("KV/Txn", rpc_pb2.TxnRequest(success=puts))  # type: ignore[arg-type]
        yield one, other


def messages(client: Client, prefix: bytes, watches: int, **options: bool) -> list[list[tuple[int, bool]]]:
    """Return, for each watch on one stream, each message's event count and whether it is a fragment."""
    revisions, changes, _ = BACKLOGS[prefix]
    with client.watch() as stream:
        for _ in range(watches):
            create = {"key": prefix, "range_end": prefix + b"0", "start_revision": 1, **options}
            stream.send(rpc_pb2.WatchRequest(create_request=create))  # type: ignore[arg-type]
        stream.wait_for_events(watches * revisions * changes)
    return [
        [(len(each.events), each.fragment) for each in stream.responses if each.watch_id == number]
        for number in range(watches)
    ]


@pytest.mark.parametrize("prefix", BACKLOGS)
@pytest.mark.parametrize(("watches", "options"), [(1, {}), (3, {"prev_kv": True})])
def test_a_backlog_arrives_in_the_same_messages(two: Two, prefix: bytes, watches: int, options: Any) -> None:
    expected, actual = (messages(client, prefix, watches, **options) for client in two)
    assert actual == expected


def test_large_events_arrive_in_the_same_fragments(two: Two) -> None:
    expected, actual = (messages(client, b"large", 1, fragment=True) for client in two)
    assert actual == expected


@pytest.mark.parametrize("prefix", BACKLOGS)
def test_the_gateway_sends_a_backlog_in_the_same_line(two: Two, prefix: bytes) -> None:
    keys = {"key": b64encode(prefix).decode(), "range_end": b64encode(prefix + b"0").decode()}
    body = json.dumps({"create_request": {**keys, "start_revision": 1}}).encode()
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    lines = []
    for client in two:
        with opener.open(f"http://{client.target}/v3/watch", body, CALL_SECONDS) as response:
            response.readline()
            lines.append(json.loads(response.readline()))
    is_same = lines[0] == lines[1]  # so that pytest does not compare megabytes for its report
    assert is_same
