"""The data behind the timeline page."""

import base64
import os
import urllib.request
from contextlib import suppress

import grpc
import pytest

from etcdpb import rpc_pb2, v3lock_pb2
from rusd.control.calls import KeyRange
from rusd.control.methods import METHODS, is_stream, path_of
from rusd.control.page.messages import brief_value, full_value, readable_key
from rusd.environment.system import IS_LINUX
from tests.control.page.queries import api_of, query, saved_data, saved_html
from tests.control.targets import in_loop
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


@everywhere
def test_a_lock_waits_behind_each_older_key_under_its_name(server, connect):
    client = connect()
    client.put(b"boss/config", b"")
    for lease, name in enumerate([b"jobs/a", b"jobs", b"jobs/a", b"jobs/b", b"jobs2", b"boss"], 1):
        client.grant(lease, 600)
        client.put(b"%s/%x" % (name, lease), b"", lease=lease)
    client.put(b"plain", b"", lease=1)
    expected = {"jobs/a/1": 0, "jobs/2": 1, "jobs/a/3": 1, "jobs/b/4": 0, "jobs2/5": 0, "boss/6": 1}
    for items in (listing(server)["items"], saved_data(server)["keys"]):
        assert {each["key"]: each["ahead"] for each in items if each["ahead"] is not None} == expected
    assert listing(server, prefix="jobs/2")["items"][0]["ahead"] == 1


@pytest.mark.parametrize(("others", "ahead"), [(1999, 1999), (2000, None)])
def test_a_place_in_a_huge_queue_is_not_guessed(server, connect, others, ahead):
    client, keys = connect(), [f"q/other{number}" for number in range(others)]
    for start in range(0, others, 128):
        put_all(client, keys[start : start + 128])
    client.grant(7, 600)
    client.put(b"q/7", b"", lease=7)
    assert listing(server, prefix="q/7")["items"][0]["ahead"] == ahead


def test_a_list_of_deleted_keys_says_if_it_may_lack_some(server, connect):
    keys = [f"k{number:02}" for number in range(31)]
    put_all(connect(), keys)
    revision = connect().delete(b"k30").header.revision
    assert not listing(server, written=keys)["moreDeleted"]
    server.delete(prefix="k")
    past = listing(server, revision=revision)
    assert (past["deleted"], past["moreDeleted"]) == ([], True)


def test_shortened_rows_say_so(server, connect):
    client = connect()
    with client.watch() as watch:
        watch.create(b"k", b"l")
        for letter in "abc":
            put_all(client, [f"k{letter}{number:040}" for number in range(100)])
        client.delete(b"k", b"l")
        watch.wait_for_events(600)
    entries = query(server, "entries", after=0)["entries"]
    assert entries[1]["request"].endswith("…")
    assert [len(each["keys"]) for each in entries if each.get("moreKeys")] == [256]


def test_a_page_that_is_still_loading_has_not_shown_the_timeline(server):
    query(server, "entries", after=0, is_behind=True)
    assert not server.timeline.take_page_poll()
    query(server, "entries", after=0)
    assert [server.timeline.take_page_poll() for _ in range(2)] == [True, False]


def test_a_flooded_page_gets_the_newest_entries_first_and_the_rest_on_request(server):
    in_loop(server, lambda: [server.timeline.action("step") for _ in range(450)])
    newest = query(server, "entries", after=0)
    rest = query(server, "entries", after=0, until=newest["from"])
    assert len(newest["entries"]) < len(rest["entries"])
    assert sorted(each["number"] for each in newest["entries"] + rest["entries"]) == list(range(1, 451))


def test_a_stalled_page_blocks_neither_clients_nor_other_pages(server, connect):
    client, api = connect(), api_of(server)
    in_loop(server, lambda: [server.timeline.action("x" * 400) for _ in range(10_000)])
    with urllib.request.urlopen(urllib.request.Request(f"{api.url}/timeline.html", headers=api.headers)):
        client.put(b"k", b"v")
        assert query(server, "entries", after=10_000)["entries"][0]["request"] == "put k = v"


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


@pytest.mark.parametrize(
    "secret",
    [
        b"apiVersion: v1\r\ndata:\r\n  a: hunter2\r\nkind: Secret\r\n",
        b"items:\n- data: {a: hunter2}\n  kind: 'Secret'\n",
        b'\n{"data": {"a": "hunter2"}, "kind": "Secret"}',
        b"\xd9\xd9\xf7\xa2\x47hunter2\x40\x44kind\x46Secret",
    ],
)
def test_a_secret_is_hidden_in_any_format(server, connect, secret):
    connect().put(b"s", secret)
    for text in (saved_html(server, "values=true"), server.timeline.text(values=True)):
        assert "hunter" not in text and "68 75" not in text


@pytest.mark.full
def test_the_limit_of_a_saved_page_counts_its_calls(server, connect):
    client = connect()
    long_keys = [
        {"request_put": {"key": b"%d" % number + b"k" * 1000, "value": b"v"}} for number in range(100)
    ]
    for _ in range(100):
        client.ok("KV/Txn", rpc_pb2.TxnRequest(success=long_keys))
    client.put(b"newest", b"v")
    assert len(saved_html(server, "values=true")) < 21_000_000
    data = saved_data(server)
    assert data["lost"] > 0 and data["lost"] + len(data["entries"]) == 101
    assert "newest" in data["entries"][0]["details"]["request"] and data["keys"][0]["key"] == "newest"


def test_shortened_text_stays_text(server, connect):
    connect().put(("a" + "ü" * 2000).encode(), ("a" + "世" * 5000).encode())
    assert "\\x" not in server.timeline.text(values=True)
    (entry,) = saved_data(server, "values=true")["entries"]
    assert "\\x" not in entry["request"] + entry["details"]["request"]
    assert entry["keys"][0][0].encode("latin-1").decode().startswith("aü")


@pytest.mark.full
@pytest.mark.parametrize("kind", ["cluster", "real cluster"])
def test_the_effects_of_faults_are_no_entries(server, connect):
    server.move_leader(0)
    client = connect("worker")
    with client.watch() as watch:
        watch.create(b"k")
        before, since = len(server.timeline), server.timeline.last_number
        server.kill(0)
        leader = server.leader
    assert (len(server.timeline), server.timeline.last_number) == (before + 1, since + 1)
    (call,) = [entry for entry in server.timeline.json() if entry["kind"] == "call"]
    assert (call["applied"], call["stream_error"]) == (True, "connection dropped")
    effects = saved_data(server, f"since={since}")["effects"]
    assert [(each.get("client"), each["member"], each["request"]) for each in effects[:2]] == [
        ("worker", "member0", "the connection is dropped"),
        ("worker", "member0", "the watch of k ends"),
    ]
    assert f"member{leader} is the new leader" in [each["request"] for each in effects]
    server.clear_calls()
    assert query(server, "entries", after=0, effects_after=0)["effects"] == []


def test_a_broken_stream_has_its_error_on_its_requests(server, connect):
    with connect().watch() as watch:
        for key in (b"a", b"b"):
            watch.create(key)
        server.break_watches("no leader")
    lines = server.timeline.text().splitlines()
    assert [line.endswith('later ended with "no leader"') for line in lines] == [True, True, False]
    (effect,) = query(server, "entries", after=0, effects_after=0)["effects"]
    assert (effect["request"], effect["outcome"]) == ("the watches of a and 1 more end", 'error "no leader"')
    assert query(server, "entries", after=0, effects_after=effect["index"])["effects"] == []


@pytest.mark.parametrize("parameters", ["value=true", "values=yes", "since=-1"])
def test_a_wrong_parameter_is_explained(server, parameters):
    status, text = api_of(server)(f"/timeline.html?{parameters}")
    assert (status, "values=true" in text) == (400, True)


@pytest.mark.skipif(not IS_LINUX, reason="macOS shows connections only to root")
def test_a_local_connection_is_traced_to_its_process(server, connect):
    connect().put(b"k", b"v")
    (entry,) = query(server, "entries", after=0)["entries"]
    assert query(server, "programs")[str(entry["connection"])].endswith(f"[{os.getpid()}]")


@pytest.mark.parametrize(
    ("value", "brief", "full"),
    [
        (b"", '""', '""'),
        (b"v ", '"v "', "v "),
        (b"\x00A", "<binary, 2 bytes>", "00 41                    .A"),
        (b'{"a":1}', '{"a":1}', '{\n  "a": 1\n}'),
        (b'["\\ud800"]', '["\\ud800"]', '[\n  "\\ud800"\n]'),
        ("€".encode() * 9000, "€" * 33 + "…", "€" * 2666 + "\n… (27,000 bytes in total)"),
        (b"[" * 5000, "[" * 100 + "…", "[" * 5000),
    ],
    ids=["empty", "space", "binary", "json", "surrogate", "large", "deep"],
)
def test_values_are_shown_sensibly(value, brief, full):
    assert (brief_value(value), full_value(value)) == (brief, full)


@pytest.mark.parametrize(
    ("key", "shown"),
    [
        ("نامه\u200cها", '"نامه\u200cها"'),  # noqa: RUF001
        ("در\u200cد", '"در\\u200cد"'),  # here, it would look like the key without it
        ("städte\n\u202e", '"städte\\n\\u202e"'),
    ],
    ids=["persian", "invisible", "mixed"],
)
def test_only_invisible_characters_are_escaped(key, shown):
    assert readable_key(key.encode()) == shown


def test_only_the_page_has_readable_keys_because_baselines_contain_the_escapes(server, connect):
    client, key = connect(), "städte\0".encode()
    client.put(key, b"")
    client.get(key)
    requests = [each["request"] for each in query(server, "entries", after=0)["entries"]]
    assert requests == ['put "städte\\u0000" = ""', 'get "städte\\u0000"']
    assert str(KeyRange(key)) == '"st\\u00e4dte\\u0000"'


@pytest.mark.parametrize("value", [b'{"version":1.10}', b"[1e999]", b"[1700000000.123456789]"])
def test_numbers_are_shown_as_they_are_stored(value):
    assert full_value(value) == value.decode()


def test_a_secret_is_hidden_however_it_is_formatted():
    value = b'{\n  "kind" : "Secret", "metadata" : {}, "data" : {"a" : "hunter2"}}'
    assert "hunter2" not in brief_value(value) + full_value(value)


def test_a_call_of_every_unary_method_can_be_saved(server):
    methods = [name for name in METHODS if not is_stream(name)]
    methods.remove("Election/Campaign")  # it would wait for the lock that has the same name
    with grpc.insecure_channel(server.endpoint) as channel:
        for name in methods:
            with suppress(grpc.RpcError):
                channel.unary_unary(path_of(name))(b"", timeout=60)
    details = {each["method"]: each["details"] for each in saved_data(server)["entries"] if "method" in each}
    assert sorted(details) == sorted(methods)
    assert "SERVING" in details["Health/List"]["response"]  # its response has a map


def test_lock_calls_that_may_have_written_nothing_are_marked(server, connect):
    client, request = connect(), v3lock_pb2.LockRequest(name=b"lock", lease=7)
    client.grant(7, 600)
    server.fail("Lock/Lock", "no leader")
    client.call("Lock/Lock", request)
    client.ok("Lock/Unlock", v3lock_pb2.UnlockRequest(key=client.ok("Lock/Lock", request).key))
    refused, locked, unlocked = query(server, "entries", after=0)["entries"][-3:]
    assert (refused.get("queues"), locked["queues"], unlocked["unsure"]) == (None, ["lock/7"], True)


def test_large_transactions_arrive_in_several_responses(server, connect):
    client = connect()
    revisions = [put_all(client, [f"{number:0900}" for number in range(128)]) for _ in range(5)]
    batches = [query(server, "entries", after=0)]
    while batches[0]["from"]:
        batches.insert(0, query(server, "entries", after=0, until=batches[0]["from"]))
    assert len(batches) == 3
    assert [each["revision"] for batch in batches for each in batch["entries"]] == revisions


def test_huge_keys_shorten_a_page(server, connect):
    client, keys = connect(), [letter * 150_000 for letter in "abc"]
    client.grant(7, 600)
    for key in keys:
        client.put(key.encode(), b"", lease=7)
    pages = [first := listing(server), listing(server, start=first["next"])]
    assert [[item["key"][0] for item in page["items"]] for page in pages] == [["a", "b"], ["c"]]
    (lease,) = query(server, "leases", skip=0)["items"]
    assert (lease["keys"], lease["count"]) == ([], 3)
    server.expire_leases()
    page = listing(server)
    assert (len(page["deleted"]), page["moreDeleted"]) == (2, True)


@pytest.mark.full
def test_the_size_of_the_saved_histories_is_limited(server):
    for letter in b"abcde":
        server.put(bytes([letter]) + bytes(1_000_000), "")  # JSON needs six characters for each null byte
    data = saved_data(server)
    assert (len(data["keys"]), data["hasAllKeys"]) == (3, False)
