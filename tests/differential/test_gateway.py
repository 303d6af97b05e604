"""The JSON gateway: the same requests in the same order get the same status, headers and JSON.

Times, sizes and random ids are left out of the comparison.
"""

import http.client
import json
import time
import urllib.request
from base64 import b64encode
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import attrs
import pytest

from rusd.api.gateway.paths import METHODS
from rusd.store.state.members import member_id
from tests.support.processes import ADVERTISED_PEER_URL, Server, kind_under_test

INCOMPARABLE = frozenset(
    # Indexes and sizes depend on how a server stores its data.  The others are random or times.
    (
        *("raftIndex", "raftAppliedIndex", "dbSize", "dbSizeInUse", "hash", "remaining_bytes", "blob"),
        *("cluster_id", "member_id", "token"),
    )
)

KEY = b64encode(b"foo").decode()
VALUE = b64encode(b"bar").decode()
OTHER = b64encode(b"other").decode()
LEARNER = 13494355853848149595
PUT = {"key": KEY, "value": VALUE}

REQUESTS: list[tuple[str, Any]] = [
    ("kv/put", PUT),
    ("kv/put", {**PUT, "prev_kv": True}),
    ("kv/put", {"key": KEY, "ignoreValue": True}),
    ("kv/put", {}),
    ("kv/put", {"value": VALUE}),
    ("kv/put", {**PUT, "lease": 5}),
    ("kv/put", {**PUT, "lease": "5"}),
    ("kv/put", {**PUT, "unknown": [1, {"a": None}]}),
    ("kv/range", {"key": KEY}),
    (
        "kv/range",
        {"key": "AA==", "range_end": "AA==", "limit": "1", "sort_order": "DESCEND", "sort_target": 2},
    ),
    ("kv/range", {"key": "AA==", "rangeEnd": "AA==", "countOnly": True}),
    ("kv/range", {"key": KEY, "revision": 1000}),
    ("kv/range", {"key": KEY, "sort_order": "NOSUCH"}),
    ("kv/range", {"key": KEY, "sort_order": 17}),
    ("kv/range", {"key": OTHER}),
    ("kv/range", {"key": VALUE, "range_end": ""}),
    ("kv/deleterange", {"key": VALUE, "range_end": ""}),
    ("kv/deleterange", {"key": KEY, "prev_kv": True}),
    ("kv/txn", {}),
    (
        "kv/txn",
        {
            "compare": [{"result": "EQUAL", "target": "CREATE", "key": KEY, "create_revision": "0"}],
            "success": [{"request_put": PUT}, {"request_range": {"key": KEY}}],
        },
    ),
    (
        "kv/txn",
        {
            "compare": [{"result": 0, "target": 1, "key": KEY, "TargetUnion": None}],
            "success": [{"Request": {"RequestPut": PUT}}],
        },
    ),
    ("kv/txn", {"success": [{"requestPut": PUT, "requestRange": {"key": KEY}}]}),
    ("kv/txn", {"failure": [{"requestTxn": {"success": [{"requestDeleteRange": {"key": KEY}}]}}]}),
    ("kv/compaction", {"revision": 2}),
    ("kv/compaction", {"revision": 2}),
    ("kv/compaction", {"revision": 10000}),
    ("kv/range", {"key": KEY, "revision": 1}),
    ("lease/grant", {"ID": 77, "TTL": 100}),
    ("lease/grant", {"ID": "77", "TTL": 100}),
    ("lease/grant", {"ID": 78}),
    ("kv/put", {**PUT, "lease": 77}),
    ("lease/timetolive", {"ID": 79, "keys": True}),
    ("kv/lease/timetolive", {"ID": 79}),
    ("lease/leases", {}),
    ("kv/lease/leases", {}),
    ("lease/keepalive", {"ID": 77}),
    ("lease/keepalive", {"ID": 79}),
    ("lease/revoke", {"ID": 77}),
    ("kv/lease/revoke", {"ID": 78}),
    ("kv/lease/revoke", {"ID": 78}),
    ("maintenance/alarm", {}),
    ("maintenance/alarm", {"action": "ACTIVATE"}),
    ("maintenance/alarm", {"action": "ACTIVATE", "alarm": "NOSPACE"}),
    ("kv/put", PUT),
    ("maintenance/alarm", {"action": 0}),
    ("maintenance/alarm", {"action": "DEACTIVATE", "alarm": 1}),
    ("maintenance/status", {}),
    ("maintenance/defragment", {}),
    ("maintenance/hashkv", {}),
    ("maintenance/hashkv", {"revision": 1}),
    ("maintenance/transfer-leadership", {"targetID": 123}),
    ("maintenance/downgrade", {"action": 0, "version": "3.0"}),
    ("maintenance/downgrade", {"action": "CANCEL"}),
    ("election/proclaim", {"value": VALUE}),
    ("election/resign", {}),
    ("election/leader", {"name": OTHER}),
    ("lease/grant", {"ID": 90, "TTL": 100}),
    ("election/campaign", {"name": OTHER, "value": VALUE, "lease": 90}),
    ("election/leader", {"name": OTHER}),
    ("lock/lock", {"name": KEY, "lease": 90}),
    ("lock/lock", {"name": KEY, "lease": 91}),
    ("lock/unlock", {"key": KEY}),
    ("lock/unlock", {}),
    ("cluster/member/list", {}),
    ("cluster/member/add", {"peerURLs": [ADVERTISED_PEER_URL], "isLearner": True}),
    ("cluster/member/promote", {"ID": 5}),
    ("cluster/member/update", {"ID": 5, "peerURLs": ["http://localhost:32380"]}),
    ("cluster/member/remove", {"ID": 5}),
    ("nosuch", {}),
    ("", {}),
    ("kv/put/", PUT),
]

USER = {"name": "root", "password": "toor"}
GRANT = {"name": "reader", "perm": {"permType": "READ", "key": KEY, "range_end": OTHER}}

ACCESS_CONTROL: list[tuple[str, Any, str]] = [
    ("auth/status", {}, ""),
    ("auth/enable", {}, ""),
    ("auth/user/add", USER, ""),
    ("auth/user/add", {"name": "guest", "password": "guest"}, ""),
    ("auth/user/get", {"name": "nobody"}, ""),
    ("auth/user/changepw", USER, ""),
    ("auth/role/add", {"name": "root"}, ""),
    ("auth/role/add", {"name": "reader"}, ""),
    ("auth/role/grant", GRANT, ""),
    ("auth/role/get", {"role": "root"}, ""),
    ("auth/role/get", {"role": "reader"}, ""),
    ("auth/role/list", {}, ""),
    ("auth/user/grant", {"user": "root", "role": "root"}, ""),
    ("auth/user/grant", {"user": "guest", "role": "reader"}, ""),
    ("auth/user/get", {"name": "root"}, ""),
    ("auth/user/list", {}, ""),
    ("auth/enable", {}, ""),
    ("auth/authenticate", {**USER, "password": "wrong"}, ""),
    ("kv/put", PUT, ""),
    ("kv/put", PUT, "no token"),
    ("kv/put", PUT, "guest"),
    ("kv/range", {"key": KEY}, "guest"),
    ("kv/put", PUT, "root"),
    ("auth/user/revoke", {"name": "guest", "role": "reader"}, "root"),
    ("auth/role/revoke", {"role": "reader", "key": KEY, "range_end": OTHER}, "root"),
    ("auth/role/delete", {"role": "reader"}, "root"),
    ("auth/user/delete", {"name": "guest"}, "root"),
    ("auth/disable", {}, "root"),
]
"""The path, the body, and the user whose token is sent."""

BODIES = [
    *(
        "",
        " \n",
        "{",
        "}",
        "[1]",
        "x",
        "null",
        "true",
        "{}{}",
        '{"key":1}',
        '{"key":"a"}',
        '{"key":"hello world"}',
    ),
    *('{"key":"!!"}', '{"key":"YQ"}', '{"key":"YQ="}', '{"key":"_-8"}', '{"key":"YQ==","key":"YQ=="}'),
    *(
        '{"key":"YQ==" x}',
        '{"key":"YQ==",}',
        '{"key" 5}',
        "{5:1}",
        '{"key":"YQ==","lease":"x"}',
        '{"key":NaN}',
    ),
    *(
        '{"key":"YQ==",\n "lease":5.5}',
        '{"key":"YQ==","lease":99999999999999999999}',
        '{"key":{"a":1}}',
        '"a',
    ),
    *('{"key":[1]}', '{"key":"YQ==","a":[1 2]}', '{"ignoreValue":1}', '{"key":"\\q"}', '{"key":"a\nb"}'),
]

STREAMS: list[Any] = [
    ("watch", json.dumps({"create_request": {"key": KEY, "start_revision": "3", "prev_kv": True}}), 2),
    ("watch", json.dumps({"createRequest": {"key": KEY, "startRevision": 1}}), 2),
    ("watch", '{"create_request":{"key":"YQ==","watch_id":7}}{"cancel_request":{"watch_id":7}}', 2),
    ("election/observe", json.dumps({"name": OTHER}), 1),
    ("maintenance/snapshot", "{}", 1),
]
"""Paths, bodies, and how many lines to read."""


@attrs.frozen
class Response:
    """A response, with its JSON parsed and without the fields that can't be compared."""

    status: int
    headers: dict[str, str]
    body: Any


@pytest.fixture(scope="module")
def servers(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[Server, Server]]:
    """The reference and the server under test."""
    folders: list[Path] = [tmp_path_factory.mktemp(name) for name in ("reference", "actual")]
    with (
        Server("etcd", folders[0], ["--bcrypt-cost=4"], sync=False) as reference,
        Server(kind_under_test(), folders[1], ["--bcrypt-cost=4"], sync=False) as actual,
    ):
        yield reference, actual


def comparable(value: Any) -> Any:
    if isinstance(value, str):
        return value.replace("\u00a0", " ")  # some builds of Go's protobuf put this into errors on purpose
    if isinstance(value, dict):
        return {name: "?" if name in INCOMPARABLE else comparable(item) for name, item in value.items()}
    return [comparable(item) for item in value] if isinstance(value, list) else value


def parsed(line: str) -> Any:
    try:
        return json.loads(line)
    except ValueError:
        return line


def ask(
    server: Server, path: str, body: str, *, lines: int | None = None, method: str = "POST", token: str = ""
) -> Response:
    """Make one request on a new connection.  If ``lines`` is passed, read only that many lines."""
    connection = http.client.HTTPConnection(*server.host_and_port, timeout=30)
    try:
        headers = {"Content-Type": "application/x-www-form-urlencoded"}  # as curl sends it
        if token:
            headers["Authorization"] = token
        connection.request(method, path, body.encode(), headers)
        response = connection.getresponse()
        shown = {
            name.lower(): value
            for name, value in response.getheaders()
            if name.lower() not in ("date", "content-length", "transfer-encoding")
        }
        if lines is None:
            read = response.read().decode().splitlines()
        else:
            read = [response.readline().decode() for _ in range(lines)]
        return Response(response.status, shown, [comparable(parsed(line)) for line in read])
    finally:
        connection.close()


def compare(servers: tuple[Server, Server], path: str, body: str, **options: Any) -> Response:
    reference, actual = (ask(server, path, body, **options) for server in servers)
    assert actual == reference, f"{path} {body}"
    return reference


@pytest.fixture(scope="module")
def differences(servers: tuple[Server, Server]) -> list[str]:
    """Make all requests, and return those whose responses differ.  The stream tests need their effects."""
    found = []
    for name, request in REQUESTS:
        reference, actual = (ask(server, f"/v3/{name}", json.dumps(request)) for server in servers)
        if actual != reference:
            found.append(f"{name} {request}\n  {reference}\n  {actual}")
    return found


def test_each_path_answers_alike(differences: list[str]) -> None:
    assert not differences, "\n".join(differences)


def test_a_member_is_added_alike(servers: tuple[Server, Server]) -> None:
    """The new member's id depends on the second in which the server receives the request."""
    urls, answers = ["http://localhost:22380"], []
    for server in servers:
        began = int(time.time())
        answer = ask(server, "/v3/cluster/member/add", json.dumps({"peerURLs": urls, "isLearner": True}))
        possible = {member_id(urls, "", second) for second in range(began, int(time.time()) + 1)}
        added, members = answer.body[0]["member"], answer.body[0]["members"]
        assert members == sorted(members, key=lambda member: int(member["ID"]))
        members.remove(added)
        assert int(added.pop("ID")) in possible
        answers.append(answer)
    assert answers[1] == answers[0]


def test_nearly_every_path_is_compared() -> None:
    compared = {name for name, *_ in (*REQUESTS, *ACCESS_CONTROL)}
    compared |= {"watch", "election/observe", "maintenance/snapshot"}
    missing = {path.removeprefix("/v3/") for path in METHODS} - compared
    assert missing == {"maintenance/hash"}, "the hash of the whole database depends on its format"


@pytest.mark.parametrize("body", BODIES)
def test_malformed_json_is_refused_in_the_same_words(servers: tuple[Server, Server], body: str) -> None:
    compare(servers, "/v3/kv/put", body)


@pytest.mark.usefixtures("differences")
@pytest.mark.parametrize(("name", "body", "lines"), STREAMS)
def test_streams_answer_alike(servers: tuple[Server, Server], name: str, body: str, lines: int) -> None:
    compare(servers, f"/v3/{name}", body, lines=lines)


@pytest.mark.parametrize("method", ["GET", "PUT", "DELETE", "OPTIONS", "HEAD"])
def test_other_methods_are_refused_alike(servers: tuple[Server, Server], method: str) -> None:
    compare(servers, "/v3/kv/range", "", method=method)


def test_the_old_prefix_still_works(servers: tuple[Server, Server]) -> None:
    assert compare(servers, "/v3beta/kv/range", json.dumps({"key": KEY})).status == 200


def test_access_control_answers_alike(servers: tuple[Server, Server]) -> None:
    for name, request, user in ACCESS_CONTROL:
        answers = []
        for server in servers:
            token = user
            if user in ("root", "guest"):
                login = {"name": user, "password": {"root": "toor"}.get(user, user)}
                token = raw(server, "/v3/auth/authenticate", json.dumps(login))["token"]
            answers.append(ask(server, f"/v3/{name}", json.dumps(request), token=token))
        assert answers[1] == answers[0], f"{name} {request} as {user or 'nobody'}"


def raw(server: Server, path: str, body: str) -> Any:
    """Return the response's JSON without normalising it."""
    with urllib.request.urlopen(f"{server.url}{path}", body.encode(), timeout=60) as response:
        return json.load(response)
