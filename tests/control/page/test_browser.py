"""The timeline page in Chromium."""

import http.client
import json
import os
import re
import socket
import struct
import subprocess
import sys
from base64 import b64encode
from contextlib import ExitStack, contextmanager

import pytest

from etcdpb import rpc_pb2, v3lock_pb2
from rusd.control.entries import Entry
from rusd.rpc.grpc import Code, StatusError
from rusd.testing import Cluster, Etcd
from tests.control.page.queries import api_of, query, saved_html
from tests.control.targets import JsonClient, in_loop
from tests.support.client import Client
from tests.support.processes import started
from tests.support.tools import etcd_binary, program
from tests.support.waiting import eventually

pytestmark = pytest.mark.full
everywhere = pytest.mark.parametrize("kind", ["server", "cluster", "proxy"])

MARKUP = "</script><img src=x onerror=console.error(1)><!--"
LEASE = 2**62 + 1  # JavaScript would round it


def find(tab, selector, *texts):
    """Wait for an element that contains ``texts`` in this order, and return it."""
    found = tab.locator(selector, has_text=re.compile(".*".join(map(re.escape, texts)), re.DOTALL)).first
    found.wait_for()
    return found


def press(parent, name):
    parent.get_by_role("button", name=re.compile(f"^{re.escape(name)}")).first.click()


def open_saved(tab, server, folder, parameters=""):
    (file := folder / "test.html").write_text(saved_html(server, parameters), encoding="utf-8")
    tab.context.set_offline(True)
    tab.goto(file.as_uri())


@everywhere
def test_a_keys_history_names_who_made_each_change(tab, server, connect):
    alice, bob = connect("alice"), connect("bob")
    tab.goto(server.timeline_url)
    alice.put(b"job", b'{"id": 1, "state": "new"}')
    server.put("job", '{"id": 1, "state": "done"}')
    bob.delete(b"a", b"z")
    alice.delete(b"job")  # too late
    alice.grant(LEASE, 600)
    alice.put(b"job", b"again", lease=LEASE)
    server.expire_leases()
    find(tab, ".row", "lease 4000000000000001", "ended")
    find(tab, ".row", "alice", "put job", "new").click()
    find(tab, ".details", "key: job", '"state": "new"', "header.revision: 2")
    press(find(tab, ".panel", "As of revision 2", "job", "new", "by alice"), "job")
    find(tab, ".panel", "Deleted", "lease ended", "by alice", "Deleted", "by bob", "by (test)", "by alice")
    assert [text[1:].strip() for text in tab.locator("del, ins").all_inner_texts()] == [
        '"state": "new"',
        '"state": "done"',
    ]
    server.compact()
    find(tab, ".panel", "The history was compacted", "put job = again", "by alice", "delete a..z", "by bob")


@everywhere
def test_a_call_is_failed_until_one_click_clears_the_fault(tab, server, connect):
    worker, other = connect("worker"), connect()
    worker.put(b"jobs/\xff", b"")
    tab.goto(server.timeline_url)
    find(tab, ".row", "put").click()
    tab.get_by_label("How often").select_option("")
    press(tab, "Inject")
    find(
        tab,
        ".lines",
        r'.fail("KV/Put", "request timed out", times=None, key=b"jobs/\xff", client="worker")',
    )
    tab.get_by_label("Language").select_option("Go")
    find(tab, ".lines", "cluster.Fail(" if isinstance(server, Cluster) else "etcd.Fail(", "rusdtest.Always()")
    assert "timed out" in worker.call("KV/Put", rpc_pb2.PutRequest(key=b"jobs/\xff")).details
    other.put(b"jobs/\xff", b"")
    find(tab, ".row", "fault", "error")
    press(tab, "Clear faults")
    tab.get_by_label("Active faults").wait_for(state="detached")
    worker.put(b"jobs/\xff", b"")


@everywhere
def test_expiring_the_holders_lease_passes_a_lock_on(tab, server, connect):
    first, second = connect("first"), connect("second")
    first.grant(LEASE, 600)
    second.grant(5, 600)
    first.ok("Lock/Lock", v3lock_pb2.LockRequest(name=b"lock", lease=LEASE))
    locked = second.start("Lock/Lock", v3lock_pb2.LockRequest(name=b"lock", lease=5), timeout=120)
    tab.goto(server.timeline_url)
    find(tab, ".panel", "lock/4000000000000001", "holds", "by first", "lock/5", "waiting", "by second")
    press(tab, "Leases")
    press(find(tab, ".items li", "4000000000000001", "of 600 s left", "first"), "Expire")
    assert locked().ok
    find(tab, ".row", "second", "has lock/5")
    fixture = "etcd_cluster" if isinstance(server, Cluster) else "etcd"
    find(tab, ".lines", f'{fixture}.expire_leases(prefix="lock/", client="first")')


@contextmanager
def etcdctl(endpoint, *words):
    command = [etcd_binary("etcdctl"), f"--endpoints={endpoint}", *words]
    with started(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as process:
        try:
            yield process
        finally:
            process.kill()


@pytest.mark.parametrize("words", [["lock"], ["elect", "me"]], ids=["lock", "elect"])
def test_the_holder_and_a_client_behind_it_are_marked_among_many_keys(tab, server, connect, tmp_path, words):
    client = connect()
    for number in range(1, 56):
        client.grant(number, 600)
        locked = client.ok("Lock/Lock", v3lock_pb2.LockRequest(name=b"jobs", lease=number))
        client.ok("Lock/Unlock", v3lock_pb2.UnlockRequest(key=locked.key))
        client.put(b"other%d" % number, b"")
    with ExitStack() as stack:
        for count, (name, lock) in enumerate([("first", "jobs/a"), ("second", "jobs")], 1):
            stack.enter_context(etcdctl(server.address_for(name).endpoint, words[0], lock, *words[1:]))
            eventually(lambda count=count: len(server.items("jobs/")) == count, "the key is written")
        server.wait_for_call("Watch/Watch", client="second")
        server.put("later", "")
        for load in (lambda: tab.goto(server.timeline_url), lambda: open_saved(tab, server, tmp_path)):
            load()
            tab.get_by_label("Prefix").fill("jobs/")
            for moment in ("The latest keys", "As of revision"):
                find(tab, ".panel", moment)
                find(tab, ".items li", "holds the lock", "by first")
                find(tab, ".items li", "waiting, no. 1", "by second")
                find(tab, ".row", "put later").click()


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux names the programs")
def test_a_paused_member_names_each_process_that_hangs_until_it_is_resumed(tab):
    with Cluster(1) as cluster, ExitStack() as stack:
        tab.goto(cluster.timeline_url)
        press(tab, "Faults")
        press(tab, "Pause")
        find(tab, ".lines", "etcd_cluster.pause(0)")
        patient = "--dial-timeout=2m", "--command-timeout=2m", "put", "k", "v"
        processes = [stack.enter_context(etcdctl(cluster[0].endpoint, *patient)) for _ in range(3)]
        for process in processes:
            find(tab, ".failure div", f"etcdctl[{process.pid}] has tried to connect")
        assert tab.locator(".failure div").count() == 3
        press(tab, "Resume")
        tab.get_by_label("Waiting clients").wait_for(state="detached")
        assert [process.wait(60) for process in processes] == [0, 0, 0]


@pytest.mark.parametrize("kind", ["cluster"])
def test_a_double_click_or_a_held_key_sends_one_command(tab, server, connect):
    connect().put(b"job", b"")
    sent = []
    tab.on("request", lambda request: sent.extend(re.findall(r"([\w-]+)\?by=page", request.url)))
    tab.goto(server.timeline_url)
    find(tab, ".row", "put job").click()
    press(tab, "Faults")
    for name, line in [
        ("Inject", ".fail("),
        ("Start outage", ".outage("),
        ("Pause", ".pause("),
        ("Resume", ".resume("),
        ("Kill", ".kill("),
        ("Restart", ".restart("),
        ("Clear faults", ".clear_faults("),
    ]:
        tab.get_by_role("button", name=name, disabled=False).first.dblclick()
        find(tab, ".lines", line)
        assert tab.get_by_role("button", name="Resume", disabled=False).count() == (name == "Pause")
    assert sent == ["fail", "outage", "pause", "resume", "kill", "restart", "clear-faults"]

    # The second click or key press can also come after the command has finished.
    button = tab.get_by_role("button", name="Start outage")
    button.focus()
    tab.keyboard.down("Enter")
    find(tab, ".lines", ".clear_faults(", ".outage(")
    tab.keyboard.down("Enter")
    button.dispatch_event("click", {"detail": 2})
    press(tab, "Clear faults")
    find(tab, ".lines", ".clear_faults(", ".clear_faults(")
    assert sent[7:] == ["outage", "clear-faults"]


@pytest.mark.parametrize("variable", ["", "1"])
def test_the_save_button_includes_values_only_on_request(tab, server, monkeypatch, variable):
    monkeypatch.setenv("RUSD_TIMELINE_VALUES", variable)
    server.put("job", "private")
    tab.goto(server.timeline_url)
    find(tab, ".row", "put job")
    for has_values in (bool(variable), not variable):
        with tab.expect_download() as download:
            press(tab, "Save")
        html = download.value.path().read_text()
        assert '"put job' in html
        assert ("private" in html.partition('id="recording"')[2].partition("</script>")[0]) == has_values
        assert server.timeline_url.partition("=")[2] not in html
        tab.get_by_label("with values").click()


def test_a_key_whose_deletion_was_compacted_has_its_writes_from_the_timeline(tab, server, connect, tmp_path):
    for _ in range(51):
        server.put("job", "")
    connect("worker").delete(b"job")
    server.put("other", "")
    server.compact()
    for load in (lambda: tab.goto(server.timeline_url), lambda: open_saved(tab, server, tmp_path)):
        load()
        press(find(tab, ".panel", "Deleted keys", "job"), "job")
        panel = find(tab, ".panel", "compacted", "delete job", "by worker", "put job", "and 2 older writes")
        assert "No change" not in panel.inner_text()


@pytest.mark.parametrize("kind", ["server", "proxy"])
def test_only_a_real_etcds_history_is_said_to_be_incomplete(tab, server, connect, kind):
    connect("worker").put(b"job", b"")
    tab.goto(server.timeline_url)
    press(find(tab, ".panel", "job", "by worker"), "job")
    panel = find(tab, ".panel", "Created", "by worker")
    assert ("With a real etcd, older changes may be missing" in panel.inner_text()) == (kind == "proxy")


def left_edge(element, text):
    return element.evaluate(
        """(element, text) => {
            const [nodes, range] = [document.createTreeWalker(element, NodeFilter.SHOW_TEXT), new Range()];
            while (!nodes.nextNode().data.includes(text));
            const start = nodes.currentNode.data.indexOf(text);
            range.setStart(nodes.currentNode, start);
            range.setEnd(nodes.currentNode, start + text.length);
            return range.getBoundingClientRect().left;
        }""",
        text,
    )


def test_keys_are_readable_in_order_and_distinct(tab, server, connect):
    client, persian, key, value = connect(), "نامه\u200cها", "מפתח", "ערך"  # noqa: RUF001
    client.put(key.encode(), f"{value}\u202e!?".encode())
    for name in (b"a b", b"a  b", b"sp", b"sp ", "sp\xa0".encode(), persian.encode(), b"\xff", b"\\xFF"):
        client.put(name, b"")
    tab.goto(server.timeline_url)
    request = find(tab, ".request", key)
    edges = [left_edge(request, text) for text in ("put", key, "=", value, "!", "?")]
    assert edges == sorted(edges)
    find(tab, ".request", persian)
    find(tab, ".panel", key)
    shown = tab.locator(".items .link > code").all_inner_texts()
    assert shown == [
        r"\\xFF",
        r"a\x20\x20b",
        "a b",
        "sp",
        r"sp\x20",
        r"sp\u00a0",
        key,
        persian,
        r"\xff",
    ]
    assert len(set(tab.locator(".request").all_inner_texts())) == len(shown)
    for text in (r"\xFF", shown[0], shown[1], shown[4]):
        tab.get_by_label("Filter by key").fill(text)
        assert tab.locator(".row").count() == 1


def test_the_keyboard_keeps_its_place_and_the_page_of_keys(tab, server, connect):
    for number in range(52):
        server.put(f"k{number:02}", "")
    connect().get(b"k00")
    tab.goto(server.timeline_url)
    for name in ("Next", "k51", "← Keys"):
        tab.get_by_role("button", name=name).press("Enter")
    find(tab, ".items li:nth-child(2) :focus", "k51")
    connect().get(b"k01")  # the page is drawn again before another revision's keys are listed
    find(tab, ".row", "k01")
    tab.get_by_role("listbox").press("End")
    find(tab, ".items li", "k51")
    tab.get_by_role("button", name="Inject").press("Enter")
    tab.locator(".rows:focus").wait_for()
    server.clear_faults()


def test_each_list_that_is_cut_says_so(tab, server, connect):
    def fill():
        for number in range(2001):
            error = StatusError(Code.UNKNOWN, f"error {number % 102}")
            call = Entry("call", client=f"client{number % 203}", peer="127.0.0.1:1")
            server.timeline.note_effect("dropped", call=call, error=error)

    in_loop(server, fill)
    puts = [{"request_put": {"key": b"k%d" % number}} for number in range(128)]
    compare = [{"key": b"other"}]
    connect("client0").ok("KV/Txn", rpc_pb2.TxnRequest(compare=compare, success=puts, failure=puts))
    tab.goto(server.timeline_url)
    find(tab, ".extent", "Older effects of faults were dropped")
    find(tab, ".axis", "200 of 203 lanes")
    assert options_of(tab, "Filter by client")[-1] == "and 3 more"
    assert options_of(tab, "Filter by error")[-1] == "and 2 more"
    tab.get_by_label("Filter by key").fill("k1")
    find(tab, ".extent", "Only the first keys of 1 large entry")
    find(tab, ".row", "txn").click()
    find(tab, ".details", "and at least 125 more keys")


@pytest.mark.parametrize("kind", ["cluster"])
def test_nothing_scrolls_sideways_on_a_phone(tab, server, connect):
    client, long = connect("w" * 100), b"k" * 300
    client.grant(7, 600)
    client.put(long, long, lease=7)
    server.delay("KV/Put", 30, prefix=long)
    tab.set_viewport_size({"width": 380, "height": 700})
    with client.watch() as watch:
        watch.create(long)
        tab.goto(server.timeline_url)
        find(tab, ".row", "put k").click()
        for name, text in [
            ("kkk", "Created"),
            ("Watches", "Break"),
            ("Leases", "Expire"),
            ("Faults", "Kill"),
        ]:
            press(tab, name)
            find(tab, ".panel", text)
            assert tab.evaluate("document.documentElement.scrollWidth") == 380
            edges = "controls => controls.map(each => each.getBoundingClientRect().right)"
            assert max(tab.locator("button, select").evaluate_all(edges)) <= 380
    server.clear_faults()


def test_a_late_unlock_is_not_blamed_and_a_registry_is_not_a_lock(tab, server, connect):
    alice = connect("alice")
    for lease in (5, 6):
        alice.grant(lease, 600)
    alice.put(b"services/6", b"", lease=6)
    alice.ok("Lock/Lock", v3lock_pb2.LockRequest(name=b"lock", lease=5))
    server.expire_leases(lease=5)
    alice.ok("Lock/Unlock", v3lock_pb2.UnlockRequest(key=b"lock/5"))
    alice.get(b"x", revision=2)
    alice.call("KV/Put", rpc_pb2.PutRequest(key=b"x", lease=5))
    tab.goto(server.timeline_url)
    find(tab, ".row", "put x").click()
    find(
        tab, ".panel", "As of revision 4", "services/6", "leased", "Deleted keys", "lock/5", "its lease ended"
    )


def test_breaking_a_watch_spares_another_client_with_the_same_keys(tab, server, connect):
    with connect().watch() as leaking, connect("tidy").watch() as tidy:
        for stream in (leaking, leaking, leaking, tidy):
            stream.create(b"a/", b"a0")
        tab.goto(server.timeline_url)
        press(tab, "Watches")
        press(find(tab, ".items li", "a/*", "3 watches"), "Break")
        find(tab, "nav", "Watches 1")
        press(find(tab, ".items li", "tidy"), "Break")
        find(tab, ".lines", "watch=", 'prefix="a/", client="tidy"')
        assert server.watches() == []


def test_a_clients_repeated_watches_come_first_even_on_separate_connections(tab, server):
    client = JsonClient(server.address_for("router").endpoint)
    with ExitStack() as stack:
        for key in (b"a", b"z", b"z"):
            stack.enter_context(client.open("watch", {"create_request": {"key": key}}))
        tab.goto(server.timeline_url)
        press(tab, "Watches")
        find(tab, ".items li:first-child", "z", "1 of 2 watches", "router")


@pytest.mark.parametrize("kind", ["server", "cluster"])
def test_clearing_faults_ends_an_outage_and_restarts_a_killed_member(tab, server, connect):
    tab.goto(server.timeline_url)
    press(tab, "Faults")
    press(tab, "Start outage")
    find(tab, "header", '"refused" outage')
    press(tab, "Kill")
    find(tab, ".items li", "stopped")
    press(tab, "Clear faults")
    tab.get_by_label("Active faults").wait_for(state="detached")
    connect().put(b"k", b"v")
    find(tab, ".row", "put k")


def options_of(tab, label):
    return tab.get_by_label(label, exact=True).locator("option").all_inner_texts()


@pytest.mark.hang_seconds(300)
@pytest.mark.parametrize("kind", ["server", "cluster", "real cluster"])
def test_the_filter_finds_each_fault_that_the_page_offers_and_its_effects(tab, server, connect, tmp_path):
    if is_cluster := isinstance(server, Cluster):
        server.move_leader(0)
    member, expected = "member0" if is_cluster else "", []
    connect("bystander").put(b"calm", b"")
    tab.goto(server.timeline_url)

    def found(*rows):
        tab.get_by_label("Filter by error").select_option("*")
        for texts in rows:
            find(tab, ".row", *texts)
        expected.extend(rows)

    def clear():
        press(tab, "Clear faults")
        tab.get_by_label("Active faults").wait_for(state="detached")

    def select_put(name):
        tab.get_by_label("Filter by error").select_option("")
        (client := connect(name)).put(b"job", b"")
        tab.get_by_label("Filter by client").select_option(name)
        find(tab, ".row", name, "put job").click()
        press(tab, "Remove filters")
        return client

    select_put("first")
    calls = []  # a call is cancelled once nothing refers to it
    for number, fault in enumerate(options_of(tab, "Fault")):
        client = select_put(name := f"caller{number}")
        tab.get_by_label("Fault", exact=True).select_option(fault)
        press(tab, "Inject")
        found(("(test)", "plan a fault", name))
        calls.append(client.start("KV/Put", rpc_pb2.PutRequest(key=b"job"), timeout=120))
        found((name, member, "put job", f"fault: {fault.lower() if 'Delay' in fault else 'fail with'}"))

    with ExitStack() as stack:

        def watching(name):
            stack.enter_context(connect(name).watch()).create(name.encode())

        watching("watcher")
        press(tab, "Watches")
        press(find(tab, ".items li", "watcher"), "Break")
        found(("(test)", "break watches"), ("watcher", member, "the watch of watcher ends", "no leader"))

        (holder := connect("holder")).grant(7, 600)
        holder.put(b"held", b"", lease=7)
        press(tab, "Leases")
        press(find(tab, ".items li", "held"), "Expire")
        found(("(test)", "expire the leases"), ("(etcd)", "lease 7 of holder ended"))
        find(tab, ".lines", '.expire_leases(key="held")')

        press(tab, "Faults")
        effects = {"refused": "the connection is dropped", "down": "connection dropped"}
        for number, outage in enumerate(options_of(tab, "Kind of outage")):
            watching(name := f"victim{number}")
            tab.get_by_label("Kind of outage").select_option(outage)
            press(tab, "Start outage")
            found(
                ("(test)", f'start the "{outage}" outage'),
                *[(name, effects[outage])] if outage in effects else [],
            )
            clear()
            found(("(test)", f'end the "{outage}" outage'))

        if is_cluster:
            server.move_leader(0)
        watching("last")
        press(tab, "Kill")
        found(("last", member, "the connection is dropped"), ("last", "the watch of last ends"))
        if is_cluster:
            found(("(test)", "kill member0"), ("(etcd)", f"member{server.leader} is the new leader"))
        press(tab, "Restart")
        tab.get_by_label("Active faults").wait_for(state="detached")

    tab.set_viewport_size({"width": 1400, "height": 6000})
    open_saved(tab, server, tmp_path)
    found(*expected)
    assert tab.locator(".row", has_text="put calm").count() == 0


def test_a_filter_hides_empty_lanes_and_a_revoked_lease(tab, server, connect):
    tidy = connect("tidy")
    tidy.grant(7, 600)
    tidy.ok("Lease/LeaseRevoke", rpc_pb2.LeaseRevokeRequest(ID=7))
    connect("unlucky").call("KV/Put", rpc_pb2.PutRequest(key=b"x", lease=7))
    tab.goto(server.timeline_url)
    find(tab, ".axis", "3 lanes")
    tab.get_by_label("Filter by error").select_option("*")
    find(tab, ".axis", "1 of 3 lanes")
    assert tab.locator(".lanes button").all_inner_texts() == ["unlucky"]


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux names the programs")
def test_a_process_has_one_lane_however_often_it_reconnects(tab, server, connect, tmp_path):
    open_saved(tab, server, tmp_path, "")  # faults identify the programs only once a page is in use
    for _ in range(3):
        with Client(server.endpoint) as client:
            client.put(b"k", b"v")
            server.outage().end()
    connect("worker").get(b"k")
    open_saved(tab, server, tmp_path, "location=test_it.py:7&failure=private")
    find(tab, ".axis", "3 lanes")
    find(tab, ".lanes", f"[{os.getpid()}] \u00d73", "worker", "(test)")
    assert tab.get_by_label("Failure").inner_text().strip() == "Failed at test_it.py:7"


def test_filters_and_the_keyboard_work_in_a_small_dark_window(tab, server, connect):
    alice, bob = connect("alice"), connect("bob")
    alice.put("städte/1".encode(), b"")
    bob.get(b"s", b"t")
    bob.call("KV/Put", rpc_pb2.PutRequest(key=b"x", lease=9))
    tab.set_viewport_size({"width": 1024, "height": 640})
    tab.emulate_media(color_scheme="dark")
    tab.goto(server.timeline_url)
    find(tab, "#extent", "3 entries")
    tab.get_by_label("Filter by key").fill("städte/1")
    assert tab.locator(".row .client").all_inner_texts() == ["alice", "bob"]
    for name, choice, request in [
        ("client", "alice", "put st"),
        ("method", "Reads", "get"),
        ("error", "*", "put x"),
    ]:
        press(tab, "Remove filters")
        tab.get_by_label(f"Filter by {name}").select_option(choice)
        assert tab.locator(".request").inner_text().startswith(request)
    press(tab, "Remove filters")
    for key in ("Home", "ArrowDown"):
        tab.get_by_role("listbox").press(key)
    find(tab, ".details", "KV/Range")
    size = tab.evaluate("[document.documentElement.scrollWidth, document.documentElement.scrollHeight]")
    assert size == [1024, 640]
    tab.keyboard.press("Escape")
    assert tab.locator(".details").count() == 0


def test_short_connections_share_a_lane(tab, server, connect):
    for _ in range(20):
        JsonClient(server.endpoint).put(b"k", b"v")
    connect("worker").get(b"k")
    tab.goto(server.timeline_url)
    find(tab, "#extent", "21 entries")
    assert tab.locator(".lanes button").count() == 2


def test_a_held_call_has_one_row(tab, server, connect):
    hold = server.hold("KV/Put")
    done = connect().start("KV/Put", rpc_pb2.PutRequest(key=b"k"), timeout=120)
    tab.goto(server.timeline_url)
    find(tab, ".row", "put k", "no answer yet")
    hold.release()
    assert done().ok
    find(tab, ".row", "put k", "revision 2")
    assert tab.locator(".row.call").count() == 1
    assert "dropped" not in tab.locator("#extent").inner_text()


@pytest.mark.parametrize("is_saved", [False, True])
def test_markup_is_shown_as_text(tab, server, connect, tmp_path, is_saved):
    client = connect(MARKUP)
    client.grant(7, 600)
    client.put(MARKUP.encode(), MARKUP.encode(), lease=7)
    with client.watch() as watch:
        watch.create(MARKUP.encode())
        if is_saved:
            open_saved(tab, server, tmp_path, "values=true&title=%3Cimg%3E")
        else:
            tab.goto(server.timeline_url)
        find(tab, ".row", MARKUP, "put", MARKUP, MARKUP).click()
        find(tab, ".details", f"value: {MARKUP}")
        for panel in ("Keys", "Watches", "Leases"):
            press(tab, panel)
            find(tab, ".items li", MARKUP, MARKUP)
            assert tab.locator("img").count() == 0


@everywhere
def test_a_saved_page_works_offline_and_has_no_controls(tab, server, connect, tmp_path):
    worker = connect("worker")
    worker.put(b"job", b"private")
    server.fail("KV/DeleteRange", "request timed out", applied=True)
    worker.call("KV/DeleteRange", rpc_pb2.DeleteRangeRequest(key=b"job"))
    open_saved(tab, server, tmp_path, "title=test_job")
    find(tab, "header", "test_job", "without values")
    find(tab, ".panel", "There are no keys", "Deleted keys", "job", "by worker")
    find(tab, ".row", "put job").click()
    find(tab, ".details", "value: <7 bytes>")
    find(tab, ".panel", "As of revision 2", "job", "<7 bytes>")
    assert tab.get_by_role("button", name=re.compile("Inject|Faults")).count() == 0


def test_a_saved_page_lists_its_keys_in_pages(tab, server, tmp_path):
    for number in range(51):
        server.put(f"k{number:02}", "")
    open_saved(tab, server, tmp_path)
    press(find(tab, ".panel", "k49"), "Next")
    find(tab, ".items li:only-child", "k50")


def test_a_full_timeline_says_how_many_entries_were_dropped(tab, server, tmp_path):
    in_loop(server, lambda: [server.timeline.action(f"step {number}") for number in range(10_005)])
    for load in (lambda: tab.goto(server.timeline_url), lambda: open_saved(tab, server, tmp_path)):
        load()
        find(tab, ".row", "step 10004")
        find(tab, "#extent", "10,000 entries, 5 dropped")
        assert tab.locator(".row").count() < 100
        tab.get_by_role("listbox").press("Home")
        find(tab, ".rows", "5 entries were dropped here", "step 5")


def test_the_page_keeps_what_it_has_when_the_server_stops(tab):
    with Etcd() as server, Client(server.address_for("worker").endpoint) as client:
        client.put(b"job", b"done")
        tab.goto(server.timeline_url)
        find(tab, ".panel", "job", "done", "by worker")
    find(tab, "header", "The server has stopped")
    press(tab, "Leases")
    press(tab, "Keys")
    press(find(tab, ".panel", "job", "done"), "job")
    find(tab, ".panel", "put job = done", "by worker")
    find(tab, ".row", "put job").click()
    find(tab, ".details", "job", "done")
    assert tab.get_by_role("button", name=re.compile("Inject|Save")).count() == 0


def test_the_page_shows_nothing_without_the_token(tab, server):
    server.put("private", "v")
    for wrong in ("", "#token=wrong", "#token=€"):
        tab.goto("about:blank")
        tab.goto(server.timeline_url.partition("#")[0] + wrong)
        problem = find(tab, ".problem", "The token is missing or wrong").inner_text()
        assert tab.locator("body").inner_text().split() == ["rusd", "timeline", *problem.split()]
    tab.evaluate("url => { location.href = url }", server.timeline_url)
    find(tab, ".row", "put private")


def test_another_origin_can_neither_send_commands_nor_frame_the_page(tab, server):
    api = api_of(server)
    tab.goto(f"{server.url}/version")
    send = (
        "([url, options]) => fetch(url, { method: 'POST', ...options }).then(() => 'sent', () => 'blocked')"
    )
    assert tab.evaluate(send, [f"{api.url}/outage", {"headers": api.headers}]) == "blocked"
    tab.evaluate(send, [f"{api.url}/outage", {"mode": "no-cors"}])
    assert len(server.timeline) == 0
    with tab.expect_console_message(lambda message: "frame-ancestors" in message.text):
        add_frame = (
            "src => { document.body.append(Object.assign(document.createElement('iframe'), { src })) }"
        )
        tab.evaluate(add_frame, server.timeline_url)


only_linux = pytest.mark.skipif(sys.platform != "linux", reason="only Linux names the programs")


@contextmanager
def put_from_port(server, port, key):
    """Put a key over HTTP, and yield the client's port, which is free again after the block."""
    connection = http.client.HTTPConnection(server.endpoint, timeout=60)
    with socket.socket() as connection.sock:
        connection.sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        connection.sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        connection.sock.settimeout(60)
        connection.sock.bind(("127.0.0.1", port))
        connection.sock.connect((server.host, server.port))
        connection.request("POST", "/v3/kv/put", json.dumps({"key": b64encode(key).decode()}))
        connection.getresponse().read()
        yield connection.sock.getsockname()[1]


@only_linux
@pytest.mark.parametrize("named", [b"earlier", b"later"])
def test_a_name_does_not_pass_to_another_connection_from_the_same_port(tab, server, tmp_path, named):
    port = 0
    for key in (b"earlier", b"later"):
        with put_from_port(server, port, key) as port:
            if key == named:
                query(server, "programs")
    open_saved(tab, server, tmp_path)
    find(tab, ".row", f"[{os.getpid()}]", f"put {named.decode()}")
    assert tab.locator(".row", has_text=f"HTTP :{port}").count() == 1


@only_linux
@pytest.mark.parametrize("kind", ["cluster"])
def test_a_port_that_is_connected_to_two_members_is_two_clients(tab, server, tmp_path):
    with put_from_port(server[0], 0, b"closed") as port:
        pass
    with put_from_port(server[1], port, b"open"):
        open_saved(tab, server, tmp_path)
    find(tab, ".row", f"[{os.getpid()}]", "put open")
    find(tab, ".row", f"HTTP :{port}", "put closed")


@only_linux
@pytest.mark.parametrize("connections", [1, 2])
def test_a_holder_and_a_waiter_in_one_process_have_different_names(tab, server, connections):
    with ExitStack() as stack:
        clients = [stack.enter_context(Client(server.endpoint)) for _ in range(connections)]
        for lease, client in ((5, clients[0]), (6, clients[-1])):
            client.grant(lease, 600)
            txn = rpc_pb2.TxnRequest(success=[{"request_put": {"key": b"lock/%d" % lease, "lease": lease}}])
            client.ok("KV/Txn", txn)
        tab.goto(server.timeline_url)
        items = [find(tab, ".items li", text, f"[{os.getpid()}]") for text in ("holds", "waiting")]
        assert len({item.locator(".link.last").inner_text() for item in items}) == 2


@only_linux
def test_a_script_on_node_has_its_own_name(tab, server, tmp_path):
    (script := tmp_path / "elect.js").write_text(
        f"require('net').connect({server.port}, '{server.host}').write("
        "'POST /v3/lease/leases HTTP/1.1\\r\\nHost: x\\r\\nContent-Length: 2\\r\\n\\r\\n{}');"
        "process.stdin.resume().on('end', process.exit);"
    )
    with started([program("node"), script], stdin=subprocess.PIPE) as process:
        tab.goto(server.timeline_url)
        find(tab, ".row", f"elect.js[{process.pid}]")
        process.kill()


def test_a_write_that_is_applied_after_its_timeout_has_its_writer_and_says_so(tab):
    with Cluster(2, heartbeat_interval=50, election_timeout=500) as cluster:
        leader, keys = cluster.leader, ("delayed", "plain")
        with Client(cluster[leader].address_for("worker").endpoint) as client:
            cluster.delay("KV/Put", 0.001, key="delayed")  # a call with a fault takes another path
            cluster.kill(1 - leader)
            calls = [client.start("KV/Put", rpc_pb2.PutRequest(key=key.encode())) for key in keys]
            tab.goto(cluster.timeline_url)
            assert all("timed out" in call().details for call in calls)
        find(tab, ".row", "put delayed", "error")
        cluster.restart(1 - leader)  # its log is shorter, so the old leader wins again
        for key in keys:
            find(tab, ".row", f"put {key}", "applied at revision", "but told", "timed out")
            assert "perhaps" not in find(tab, ".items li", key, "by worker").inner_text()
        assert tab.locator(".row.call").count() == 2


def test_a_write_whose_member_has_crashed_is_only_suspected(tab):
    with Cluster(1) as cluster, Client(cluster.address_for("worker").endpoint) as client:
        cluster.put("job", "")
        cluster.clear_calls()
        client.get(b"job")
        cluster.crash_at(0, "beforeAnswer")
        assert not client.call("KV/Put", rpc_pb2.PutRequest(key=b"job")).ok
        cluster.wait_for_crash(0)
        cluster.restart(0)
        tab.goto(cluster.timeline_url)
        press(find(tab, ".panel", "job"), "job")
        find(tab, ".panel", "Changed", "perhaps by worker", "Created", "writer not in the timeline")


@pytest.mark.parametrize("lease", [6, 0])
def test_the_deletion_of_a_waiters_key_names_the_call_that_gave_up(tab, server, connect, lease):
    holder, waiter = connect("holder"), connect("waiter")
    holder.grant(5, 600)
    waiter.grant(6, 600)
    holder.ok("Lock/Lock", v3lock_pb2.LockRequest(name=b"lock", lease=5))
    request = v3lock_pb2.LockRequest(name=b"lock", lease=lease).SerializeToString()
    call = waiter.channel.unary_unary("/v3lockpb.Lock/Lock").future(request, timeout=120)
    tab.goto(server.timeline_url)
    press(find(tab, ".items li", "waiting", "by waiter"), "lock")
    find(tab, ".panel", "Created")
    call.cancel()
    find(tab, ".panel", "Deleted", "given up by waiter", "Created", "by waiter")


def test_an_election_whose_keys_have_decimal_lease_ids_is_marked(tab, server, connect, tmp_path):
    for name, lease in (("first", LEASE), ("second", LEASE + 1)):
        (client := connect(name)).grant(lease, 600)
        put = {"key": b"election/boss/%d" % lease, "lease": lease}  # as Node's etcd3 writes it
        client.ok("KV/Txn", rpc_pb2.TxnRequest(success=[{"request_put": put}]))
    server.put("later", "")
    for load in (lambda: tab.goto(server.timeline_url), lambda: open_saved(tab, server, tmp_path)):
        load()
        for moment in ("The latest keys", "As of revision"):
            find(tab, ".panel", moment, "leads", "by first", "waiting, no. 1", "by second")
            find(tab, ".row", "put later").click()


def test_a_saved_page_keeps_an_old_lock_and_says_what_it_lacks(tab, server, connect, tmp_path):
    (client := connect("holder")).grant(5, 600)
    client.ok("Lock/Lock", v3lock_pb2.LockRequest(name=b"lock", lease=5))
    tab.goto(server.timeline_url)
    find(tab, "#extent", "2 entries")
    in_loop(server, lambda: [server.timeline.action("step") for _ in range(9992)])
    for batch in range(8):
        puts = [{"request_put": {"key": b"k%d-%d" % (batch, number)}} for number in range(128)]
        client.ok("KV/Txn", rpc_pb2.TxnRequest(success=puts))
    find(tab, "header", "The file will lack the 2 oldest entries")
    open_saved(tab, server, tmp_path)
    find(tab, "header", "This file lacks the 2 oldest entries and some keys")
    tab.get_by_label("Prefix").fill("lock/")
    find(tab, ".items li", "holds the lock")


def test_killing_and_restarting_a_single_server_keeps_the_other_faults(tab, server, connect):
    server.fail("KV/Put", "too many requests", times=None)
    tab.goto(server.timeline_url)
    press(tab, "Faults")
    press(tab, "Kill")
    find(tab, ".items li", "stopped")
    press(tab, "Restart")
    find(tab, ".items li", "running")
    assert "too many requests" in connect().call("KV/Put", rpc_pb2.PutRequest(key=b"k")).details
    find(tab, ".lines", 'etcd.outage("down")', "outage.end()")


@pytest.mark.parametrize("kind", ["server", "cluster"])
def test_clearing_faults_releases_a_call_whose_delay_is_used_up(tab, server, connect):
    server.delay("KV/Put", 3600, times=1)
    done = connect().start("KV/Put", rpc_pb2.PutRequest(key=b"k"), timeout=120)
    tab.goto(server.timeline_url)
    press(find(tab, "header", "1 call is delayed"), "Clear faults")
    assert done().ok
    tab.get_by_label("Active faults").wait_for(state="detached")


def test_a_key_is_spelled_alike_in_its_row_in_the_list_and_in_the_filter(tab, server, connect):
    client = connect()
    spellings = {
        b"line\nbreak": r"line\nbreak",
        rb"line\nbreak": r"line\\nbreak",
        b"nul\0\x08\x7f": r"nul\u0000\b\u007f",
        "zero\u200b\U000e0001".encode(): r"zero\u200b\udb40\udc01",
        b"\xff\t\0\\": r"\xff\t\x00\\",
    }
    for key in spellings:
        client.put(key, b"v")
    tab.goto(server.timeline_url)
    find(tab, "#extent", "5 entries")
    find(tab, ".panel", "zero")
    assert tab.locator(".items .link > code").all_inner_texts() == list(spellings.values())
    for request, spelling in zip(tab.locator(".request").all_inner_texts(), spellings.values(), strict=True):
        assert spelling in request
        for typed in (spelling, request.split()[1]):  # without and with its quotes
            tab.get_by_label("Filter by key").fill(typed)
            assert tab.locator(".request").all_inner_texts() == [request]
