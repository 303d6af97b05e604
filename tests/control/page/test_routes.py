"""The data behind the timeline page."""

import base64
import os
import urllib.request

import pytest

from etcdpb import rpc_pb2
from rusd.control.page.messages import brief_value, full_value
from rusd.environment.system import IS_LINUX
from tests.control.page.queries import api_of, query, saved_data, saved_html
from tests.support.client import server_stream

everywhere = pytest.mark.parametrize(
    "kind", ["server", *(pytest.param(kind, marks=pytest.mark.full) for kind in ("cluster", "proxy"))]
)


def listing(server, prefix="", start="", revision=0, written=()):
    return query(server, "keys", prefix=prefix, start=start, revision=revision, written=written)


def put_all(client, keys):
    txn = rpc_pb2.TxnRequest(success=[{"request_put": {"key": key.encode()}} for key in keys])
    return client.ok("KV/Txn", txn).header.revision


def test_only_the_empty_page_needs_no_token(server):
    server.put("private-key", "v")
    api = api_of(server)
    with urllib.request.urlopen(f"{api.url}/page") as response:
        policy, html = response.headers["Content-Security-Policy"], response.read().decode()
    assert "default-src 'none'" in policy
    assert "frame-ancestors 'none'" in policy
    assert "private-key" not in html
    assert server.timeline_url.partition("=")[2] not in html
    for path, body in [("/page/entries", {"after": 0}), ("/timeline.html", None), ("/page", {})]:
        assert api(path, body, Authorization="")[0] == 401
        assert api(path, body, Origin="http://example.com")[0] == 403
    assert api("/page", Host="example.com")[0] == 421


@everywhere
def test_looking_changes_nothing(server, connect):
    client = connect()
    client.grant(7, 600)
    client.put(b"k", b"v", lease=7)
    server.fail("*", "no leader")
    server.outage("silent")
    before = server.timeline.last_number
    assert [item["key"] for item in listing(server)["items"]] == ["k"]
    assert query(server, "leases", skip=0)["items"][0]["keys"] == ["k"]
    assert saved_data(server)["summary"]["faults"] == ['"silent" outage', '*: fail with "no leader", once']
    assert server.timeline.last_number == before
    server.clear_faults()


@everywhere
def test_pages_and_folders_cover_every_key_once(server, connect):
    client = connect()
    plain = [f"k{number:03}" for number in range(110)]
    old = put_all(client, plain)
    put_all(client, [*(f"k050/{number}" for number in range(70)), "a/only", "z/1", "z/2"])
    for revision, more in [(0, {"a/only": 1, "k050/": 70, "z/": 2}), (old, {})]:
        pages = [listing(server, revision=revision)]
        while pages[-1]["next"]:
            pages.append(listing(server, start=pages[-1]["next"], revision=revision))
        found = [(item["key"], item.get("count", 1)) for page in pages for item in page["items"]]
        assert found == sorted((dict.fromkeys(plain, 1) | more).items())


@everywhere
def test_a_folder_that_has_all_keys_is_opened(server, connect):
    put_all(connect(), [f"/registry/{kind}/{number}" for kind in ("jobs", "pods") for number in range(30)])
    assert [item["key"] for item in listing(server)["items"]] == ["/registry/jobs/", "/registry/pods/"]


@everywhere
def test_a_history_continues_across_deletions_until_the_compaction(server, connect):
    client = connect()
    client.grant(2**62 + 1, 600)
    created = client.put(b"k", b"one", lease=2**62 + 1).header.revision
    server.put("other", "")
    server.expire_leases()
    server.put("other", "")
    server.put("k", "two")
    history = query(server, "history", key="k", revision=0, hints=[created])
    changes = [(each["revision"] - created, each.get("text"), each["lease"]) for each in history["changes"]]
    assert changes == [(4, "two", ""), (2, None, "4000000000000001"), (0, "one", "4000000000000001")]
    assert not history["end"]
    server.compact()
    assert query(server, "history", key="k", revision=0, hints=[created])["end"] == "compacted"


def test_only_calls_with_an_effect_count_as_writers(server, connect):
    client = connect()
    client.put(b"k", b"v")
    client.delete(b"k")
    client.delete(b"k")
    server.delete("k")
    failing = rpc_pb2.TxnRequest(
        compare=[{"key": b"k", "version": 9}], success=[{"request_put": {"key": b"k"}}]
    )
    client.ok("KV/Txn", failing)
    entries = query(server, "entries", after=0)["entries"]
    assert [each["number"] for each in entries if "writes" in each and "revisions" in each] == [1, 2]


@pytest.mark.full
@pytest.mark.parametrize("kind", ["cluster"])
def test_the_keys_are_shown_without_a_quorum_and_the_calls_without_a_server(server):
    server.put("k", "v")
    survivor = server.leader
    for member in {0, 1, 2} - {survivor}:
        server.kill(member)
    assert listing(server)["items"][0]["value"] == "v"
    server.kill(survivor)
    data = saved_data(server)
    assert data["problem"] == "the server is not running"
    assert "put k" in [each["request"] for each in data["entries"]]


@pytest.mark.parametrize("values", ["true", "false"])
def test_a_saved_page_has_values_only_on_request_and_never_a_password_or_token(server, connect, values):
    client = connect()
    with client.watch() as watch:
        watch.create(b"k", prev_kv=True)
        client.put(b"k", b"private-1")
        compare = [{"key": b"k", "target": "VALUE", "value": b"private-1"}]
        put = {"request_put": {"key": b"k", "value": b"private-2", "prev_kv": True}}
        client.ok("KV/Txn", rpc_pb2.TxnRequest(compare=compare, success=[put]))
        watch.wait_for_events(2)
    client.put(b"s", b'{"data":{"a":"hunter2"},"kind":"Secret","metadata":{}}')
    client.get(b"k", b"z")
    client.ok("Auth/UserAdd", rpc_pb2.AuthUserAddRequest(name="root", password="hunter2"))
    client.ok("Auth/UserGrantRole", rpc_pb2.AuthUserGrantRoleRequest(user="root", role="root"))
    list(server_stream(client, "Maintenance/Snapshot", rpc_pb2.SnapshotRequest()))
    client.ok("Auth/AuthEnable", rpc_pb2.AuthEnableRequest())
    token = client.ok("Auth/Authenticate", rpc_pb2.AuthenticateRequest(name="root", password="hunter2")).token
    html = saved_html(server, f"values={values}")
    assert ("private-" in html) == (values == "true")
    hashed = base64.b64encode(b"$2a$04").decode()
    for secret in ("hunter2", hashed, token, server.timeline_url.partition("=")[2]):
        assert secret not in html


@pytest.mark.parametrize("parameters", ["value=true", "values=yes", "since=-1"])
def test_a_wrong_parameter_is_explained(server, parameters):
    status, text = api_of(server)(f"/timeline.html?{parameters}")
    assert (status, "values=true" in text) == (400, True)


@pytest.mark.skipif(not IS_LINUX, reason="macOS shows connections only to root")
def test_a_local_connection_is_traced_to_its_process(server, connect):
    connect().put(b"k", b"v")
    (entry,) = query(server, "entries", after=0)["entries"]
    assert query(server, "programs")[entry["peer"]].endswith(f"[{os.getpid()}]")


@pytest.mark.parametrize(
    ("value", "brief", "full"),
    [
        (b"", '""', '""'),
        (b"\x00A", "<binary, 2 bytes>", "00 41                    .A"),
        (b'{"a":1}', '{"a":1}', '{\n  "a": 1\n}'),
        (b'["\\ud800"]', '["\\ud800"]', '[\n  "\\ud800"\n]'),
        ("€".encode() * 9000, "€" * 33 + "…", "€" * 2666 + "\n… (27,000 bytes in total)"),
        (b"[" * 5000, "[" * 100 + "…", "[" * 5000),
    ],
    ids=["empty", "binary", "json", "surrogate", "large", "deep"],
)
def test_values_are_shown_sensibly(value, brief, full):
    assert (brief_value(value), full_value(value)) == (brief, full)
