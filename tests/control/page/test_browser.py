"""The timeline page in Chromium."""

import os
import re
import sys
from contextlib import ExitStack

import pytest

from etcdpb import rpc_pb2, v3lock_pb2
from rusd.testing import Cluster, Etcd
from tests.control.page.queries import api_of, saved_html
from tests.control.targets import JsonClient, in_loop
from tests.support.client import Client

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
    find(tab, ".panel", "The history was compacted")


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
        found((name, member, "put job", "fault"))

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
        effects = {
            "refused": "the connection is dropped",
            "down": "connection dropped",
            "no leader": "no leader",
        }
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
    assert tab.get_by_role("button", name="Inject").count() == 0


def test_the_page_shows_nothing_without_the_token(tab, server):
    server.put("private", "v")
    tab.goto(server.timeline_url.partition("#")[0])
    find(tab, "header", "The token is missing")
    assert "private" not in tab.locator("body").inner_text()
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
