"""What a learner serves.  These tests also pass with ``RUSD_TEST_SERVER=etcd``."""

import hashlib
import urllib.error
import urllib.request
from collections.abc import Iterator

import grpc
import pytest

from etcdpb import rpc_pb2
from tests.support.client import CALL_SECONDS, Client
from tests.support.members import member_processes
from tests.support.methods import METHODS
from tests.support.processes import Server, kind_under_test
from tests.support.waiting import eventually

REFUSAL = "etcdserver: rpc not supported for learner"
SERIALIZABLE = rpc_pb2.RangeRequest(key=b"k", serializable=True)


@pytest.fixture(scope="module")
def learner(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    with member_processes(tmp_path_factory.mktemp("learner"), "ab") as members:
        url = members.peer_urls.pop("b")
        members.start(a=kind_under_test())
        with Client(members["a"].target) as client:
            client.put(b"k", b"in the backup")
            client.ok("Cluster/MemberAdd", rpc_pb2.MemberAddRequest(peerURLs=[url], isLearner=True))
        members.peer_urls["b"] = url
        members.flags.append("--initial-cluster-state=existing")
        members.start(b=kind_under_test())
        with Client(members["b"].target) as client:
            eventually(lambda: client.ok("KV/Range", SERIALIZABLE).count == 1, "the learner has the key")
        yield members["b"]


def responses_to(client: Client, path: str, request: bytes = b"") -> list[bytes] | None:
    """Return the responses to one request, or None if the method is refused because this is a learner."""
    try:
        return list(client.channel.unary_stream(path)(request, timeout=CALL_SECONDS))
    except grpc.RpcError as error:
        assert (error.code(), error.details()) == (grpc.StatusCode.FAILED_PRECONDITION, REFUSAL), path  # noqa: PT017
        return None


@pytest.mark.full
def test_a_learner_serves_only_its_status_snapshots_and_serializable_ranges(learner: Server) -> None:
    paths = {name: method.path for name, method in METHODS.items()}
    paths |= {name: f"/grpc.health.v1.{name}" for name in ("Health/Check", "Health/List", "Health/Watch")}
    with Client(learner.target) as client:
        served = {name for name, path in paths.items() if responses_to(client, path) is not None}
        assert served == {"Maintenance/Status", "Maintenance/Snapshot"}
        assert responses_to(client, paths["KV/Range"], SERIALIZABLE.SerializeToString())
        assert responses_to(client, paths["KV/RangeStream"], SERIALIZABLE.SerializeToString()) is None


def test_a_learners_snapshot_is_complete(learner: Server) -> None:
    with Client(learner.target) as client:
        parts = responses_to(client, METHODS["Maintenance/Snapshot"].path) or []
    data = b"".join(rpc_pb2.SnapshotResponse.FromString(part).blob for part in parts)
    assert b"in the backup" in data
    assert hashlib.sha256(data[:-32]).digest() == data[-32:]


@pytest.mark.parametrize(
    ("path", "body", "status"),
    [
        ("/health", None, 200),
        ("/livez", None, 200),
        ("/readyz", None, 503),
        ("/readyz?exclude=non_learner", None, 200),
        ("/version", None, 200),
        ("/metrics", None, 200),
        ("/v3/maintenance/status", b"{}", 200),
        ("/v3/maintenance/snapshot", b"{}", 200),
        ("/v3/kv/range", b'{"key": "aw==", "serializable": true}', 200),
        ("/v3/kv/range", b'{"key": "aw=="}', 400),
        ("/v3/cluster/member/list", b"{}", 400),
    ],
)
def test_a_learner_over_http(learner: Server, path: str, body: bytes | None, status: int) -> None:
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    try:
        response = opener.open(learner.url + path, body, CALL_SECONDS)
    except urllib.error.HTTPError as refusal:
        response = refusal
    with response:
        response.read()
        assert response.status == status
