"""The table of twins: each fault in the test kit, next to the real cause that it stands for.

:mod:`tests.twins.differences` says where the two differ.
"""

from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

from tests.twins import scenes
from tests.twins.calls import every_call
from tests.twins.program import running_program
from tests.twins.real import PROGRAM, wait_until
from tests.twins.rows import FOLLOWER, LEADER, THIRD, Row, Topology

SINGLE = Topology()
PROXIED = Topology(has_proxy=True)
AS_FOLLOWER = Topology(etcd_size=3, used=(FOLLOWER,))
"""The kit's single server stands for a follower in a cluster."""
AT_LEADER = Topology(3, 3, (LEADER,))
AT_FOLLOWER = Topology(3, 3, (FOLLOWER,))
AT_ALL = Topology(3, 3, (LEADER, FOLLOWER, THIRD))

REQUESTS, RESPONSES = (PROGRAM, LEADER), (LEADER, PROGRAM)
COMPACTED = "required revision has been compacted"
OWNER = "config/owner"

# -- faults of the kit that take several calls


@contextmanager
def lose_leader(etcd):
    etcd.lose_leader(600)
    yield
    etcd.lose_leader(0)
    etcd.put("elected", "")  # waits for the leader


def lose_write(etcd, seconds):
    etcd.delay("write", seconds)
    etcd.fail("write", "request timed out")


@contextmanager
def unavailable(etcd):
    with etcd.outage("refused"):
        hold = etcd.hold("*", times=None)
    yield
    hold.release()


@contextmanager
def compact_held_events(etcd):
    with etcd.hold_events() as held:
        yield
        held.wait(count=2)
        etcd.break_watches(COMPACTED)


@contextmanager
def compact_during_an_outage(etcd):
    with etcd.outage("refused"):
        yield
        etcd.compact()


@contextmanager
def kill(cluster, *indexes):
    for index in indexes:
        cluster.kill(index)
    yield
    for index in indexes:
        cluster.restart(index)


@contextmanager
def pause(cluster, index):
    cluster.pause(index)
    yield
    cluster.resume(index)


@contextmanager
def cut(cluster, index):
    cluster.cut(index)
    yield
    cluster.heal()


@contextmanager
def crash_at(cluster, point):
    cluster.crash_at(LEADER, point)
    yield
    cluster.wait_for_crash(LEADER)
    cluster.restart(LEADER)


@contextmanager
def sleep_at(cluster, point):
    cluster.sleep_at(FOLLOWER, point, 600)
    yield
    cluster.resume(FOLLOWER)


# -- real causes that take several steps


def kill_and_start(etcd, *indexes):
    etcd.kill(*indexes)
    etcd.start(*indexes)


@contextmanager
def others_killed(etcd):
    with etcd.killed(LEADER, THIRD):
        etcd.wait_until_leaderless(FOLLOWER)
        yield


@contextmanager
def away_during_a_compaction(etcd):
    with etcd.proxy_closed():
        yield
        etcd.compact()


def renewals_stalled(etcd):
    with etcd.stalled(REQUESTS):
        wait_until(lambda: etcd.get(OWNER) is None, "the lease to expire")


@contextmanager
def flooded(etcd):
    with running_program(etcd.urls) as other:
        other.prepare("flood flood/")
        yield
    etcd.wait_until_serving()


@contextmanager
def killed_before_the_response_arrives(etcd):
    """Kill the leader when it has applied the program's write, and drop the response in the proxy."""

    def kill_after_the_write():
        wait_until(lambda: etcd.get("job") == b"new", "the write")
        etcd.kill(LEADER)
        etcd.reset(REQUESTS)

    with ThreadPoolExecutor(1) as pool, etcd.stalled(RESPONSES):
        killing = pool.submit(kill_after_the_write)
        yield
        killing.result()
    etcd.start(LEADER)


def every_call_row(name, topology, kit, twin, **options):
    return Row(f"{name}-calls", every_call(**options), topology, kit, twin)


# fmt: off
EVERY_CALL = [
    every_call_row("refused", PROXIED, lambda etcd: etcd.outage("refused"), lambda etcd: etcd.proxy_closed()),
    every_call_row("down", SINGLE,
        lambda etcd: etcd.outage("down"), lambda etcd: etcd.killed(LEADER), others_write=False),
    every_call_row("silent", PROXIED,
        lambda etcd: etcd.outage("silent"), lambda etcd: etcd.stalled(REQUESTS, RESPONSES)),
    every_call_row("silent-sigstop", SINGLE,
        lambda etcd: etcd.outage("silent"), lambda etcd: etcd.stopped(LEADER), others_write=False),
    every_call_row("no-leader", AS_FOLLOWER,
        lambda etcd: etcd.outage("no leader"), lambda etcd: etcd.partitioned(FOLLOWER), is_leaderless=True),
    every_call_row("cut-off", AS_FOLLOWER,
        lambda etcd: etcd.outage("cut off"), lambda etcd: etcd.partitioned(FOLLOWER), is_leaderless=True),
    every_call_row("lose-leader", AS_FOLLOWER,
        lose_leader, others_killed, others_write=False, is_leaderless=True),
    every_call_row("cluster-lose-leader", AT_FOLLOWER,
        lose_leader, others_killed, others_write=False, is_leaderless=True),
    every_call_row("pause", AT_FOLLOWER,
        lambda cluster: pause(cluster, FOLLOWER), lambda etcd: etcd.stopped(FOLLOWER)),
    every_call_row("pause-leader", AT_FOLLOWER,
        lambda cluster: pause(cluster, LEADER), lambda etcd: etcd.stopped(LEADER)),
    every_call_row("cut-follower", AT_FOLLOWER,
        lambda cluster: cut(cluster, FOLLOWER), lambda etcd: etcd.partitioned(FOLLOWER), is_leaderless=True),
    every_call_row("cut-leader", AT_LEADER,
        lambda cluster: cut(cluster, LEADER), lambda etcd: etcd.partitioned(LEADER), is_leaderless=True),
    every_call_row("kill", AT_FOLLOWER,
        lambda cluster: kill(cluster, FOLLOWER), lambda etcd: etcd.killed(FOLLOWER)),
    every_call_row("kill-leader", AT_FOLLOWER,
        lambda cluster: kill(cluster, LEADER), lambda etcd: etcd.killed(LEADER)),
    every_call_row("kill-majority", AT_FOLLOWER,
        lambda cluster: kill(cluster, LEADER, THIRD), others_killed, others_write=False, is_leaderless=True),
]
"""The faults that affect all calls.  Each is compared on each kind of call."""

ROWS = [
    *EVERY_CALL,

    # -- the server is down
    Row("restart", scenes.idle, SINGLE,
        lambda etcd: etcd.restart(), lambda etcd: kill_and_start(etcd, LEADER)),
    Row("down-lease", scenes.longer_than_a_lease, SINGLE,
        lambda etcd: etcd.outage("down"), lambda etcd: etcd.killed(LEADER)),

    # -- the server runs, but the program can't reach it
    Row("refused-events", scenes.missed_changes, PROXIED,
        lambda etcd: etcd.outage("refused"), lambda etcd: etcd.proxy_closed()),
    Row("refused-lease", scenes.longer_than_a_lease, PROXIED,
        lambda etcd: etcd.outage("refused"), lambda etcd: etcd.proxy_closed()),
    Row("refused-is-no-kill", scenes.longer_than_a_lease, SINGLE,
        lambda etcd: etcd.outage("refused"), lambda etcd: etcd.killed(LEADER)),
    Row("silent-events", scenes.missed_changes, PROXIED,
        lambda etcd: etcd.outage("silent"), lambda etcd: etcd.stalled(REQUESTS, RESPONSES)),
    # This is also the twin of the explorer's isolate, which adds 2 s to the lease.
    Row("silent-lease", scenes.longer_than_a_lease, PROXIED,
        lambda etcd: etcd.outage("silent"), lambda etcd: etcd.stalled(REQUESTS, RESPONSES)),
    Row("silent-abandoned", scenes.abandoned_writes, PROXIED,
        lambda etcd: etcd.outage("silent"), lambda etcd: etcd.stalled(REQUESTS, RESPONSES)),
    Row("silent-sigstop-lease", scenes.longer_than_a_lease, SINGLE,
        lambda etcd: etcd.outage("silent"), lambda etcd: etcd.stopped(LEADER)),

    # -- the program's member has no leader
    Row("cut-off-lease", scenes.longer_than_a_lease, AS_FOLLOWER,
        lambda etcd: etcd.outage("cut off"), lambda etcd: etcd.partitioned(FOLLOWER)),
    Row("cut-off-no-majority-lease", scenes.longer_than_a_lease, AS_FOLLOWER,
        lambda etcd: etcd.outage("cut off"), others_killed),
    Row("no-leader-lease", scenes.longer_than_a_lease, AS_FOLLOWER,
        lambda etcd: etcd.outage("no leader"), others_killed),
    Row("lose-leader-lease", scenes.longer_than_a_lease, AS_FOLLOWER, lose_leader, others_killed),
    Row("lose-leader-abandoned", scenes.abandoned_writes, AS_FOLLOWER, lose_leader, others_killed),
    Row("break-watches", scenes.until_the_watch_ends, AS_FOLLOWER,
        lambda etcd: etcd.break_watches(), others_killed),
    Row("break-renewals", scenes.until_the_session_ends, AS_FOLLOWER,
        lambda etcd: etcd.break_renewals(), others_killed),

    # -- one call fails
    Row("fail-timed-out", scenes.one_call("write job value=new"), AS_FOLLOWER,
        lambda etcd: etcd.fail("write", "request timed out"), lambda etcd: etcd.partitioned(FOLLOWER)),
    Row("fail-timed-out-applied", scenes.one_call("write job value=new"), AS_FOLLOWER,
        lambda etcd: etcd.fail("write", "request timed out", applied=True),
        lambda etcd: etcd.stalled((LEADER, FOLLOWER))),
    Row("fail-timed-out-read", scenes.one_call("read job once"), AS_FOLLOWER,
        lambda etcd: etcd.fail("read", "request timed out"), lambda etcd: etcd.partitioned(FOLLOWER)),
    Row("fail-leader-failure", scenes.one_call("write job value=new"), AS_FOLLOWER,
        lambda etcd: etcd.fail("write", "request timed out, possibly due to previous leader failure"),
        lambda etcd: etcd.killed(LEADER)),
    Row("fail-leader-changed", scenes.one_call("read job"), AS_FOLLOWER,
        lambda etcd: etcd.fail("read", "leader changed"), lambda etcd: etcd.killed(LEADER)),
    Row("fail-no-leader", scenes.one_call("write job value=new leader"), AS_FOLLOWER,
        lambda etcd: etcd.fail("write", "no leader"), others_killed),
    Row("fail-no-leader-plain", scenes.one_call("write job value=new once"), AS_FOLLOWER,
        lambda etcd: etcd.fail("write", "no leader"), others_killed),
    Row("fail-too-many-requests", scenes.one_call("write job value=new"), SINGLE,
        lambda etcd: etcd.fail("write", "too many requests"), flooded),

    # -- the explorer's lost.unanswered and outage.prolonged
    Row("unanswered-read", scenes.one_call("read job patience=5"), AS_FOLLOWER,
        lambda etcd: etcd.hold("read"), lambda etcd: etcd.partitioned(FOLLOWER)),
    Row("unanswered-read-long-deadline", scenes.one_call("read job patience=10"), PROXIED,
        lambda etcd: etcd.hold("read"), lambda etcd: etcd.stalled(REQUESTS)),
    Row("unanswered-write", scenes.one_call("write job value=new patience=5"), AS_FOLLOWER,
        lambda etcd: lose_write(etcd, 7), lambda etcd: etcd.partitioned(FOLLOWER)),
    Row("prolonged-lease", scenes.longer_than_a_lease, PROXIED,
        unavailable, lambda etcd: etcd.proxy_closed()),
    Row("prolonged-events", scenes.missed_changes, PROXIED, unavailable, lambda etcd: etcd.proxy_closed()),
    Row("prolonged-write", scenes.one_call("write job value=new patience=5"), PROXIED,
        lambda etcd: lose_write(etcd, 90), lambda etcd: etcd.proxy_closed()),

    # -- calls and events are late
    Row("delay", scenes.slow_calls, PROXIED,
        lambda etcd: etcd.delay("write", 3), lambda etcd: etcd.slowed(REQUESTS, 3)),
    Row("drop-answer", scenes.unanswered_write, PROXIED,
        lambda etcd: etcd.drop_answer("write"), lambda etcd: etcd.stalled(RESPONSES)),
    Row("hold", scenes.overtaken_write, PROXIED,
        lambda etcd: etcd.hold("write"), lambda etcd: etcd.stalled(REQUESTS)),
    Row("hold-abandoned", scenes.abandoned_writes, AS_FOLLOWER,
        lambda etcd: etcd.hold("write", times=None), lambda etcd: etcd.stalled((FOLLOWER, LEADER))),
    Row("hold-events", scenes.missed_changes, PROXIED,
        lambda etcd: etcd.hold_events(), lambda etcd: etcd.stalled(RESPONSES)),
    Row("hold-events-read", scenes.read_ahead_of_the_watch, PROXIED,
        lambda etcd: etcd.hold_events(), lambda etcd: etcd.stalled(RESPONSES)),
    Row("lag-events", scenes.late_events, PROXIED,
        lambda etcd: etcd.lag_events(3), lambda etcd: etcd.slowed(RESPONSES, 3)),

    # -- history
    Row("compact", scenes.old_revisions, SINGLE, lambda etcd: etcd.compact(), lambda etcd: etcd.compact()),
    Row("compact-away", scenes.missed_changes, PROXIED, compact_during_an_outage, away_during_a_compaction),
    Row("break-watches-compacted", scenes.missed_changes, PROXIED,
        compact_held_events, away_during_a_compaction),
    Row("break-watches-up-to-date", scenes.old_revisions, SINGLE,
        lambda etcd: etcd.break_watches(COMPACTED), lambda etcd: etcd.compact()),

    # -- keys, leases, logins and space
    Row("delete", scenes.owner("session", ttl=120, patience=0.3), SINGLE,
        lambda etcd: etcd.delete(OWNER), lambda etcd: etcd.delete(OWNER)),
    Row("advance", scenes.owner("lease", ttl=3, patience=0), SINGLE,
        lambda etcd: etcd.advance(4), lambda etcd: etcd.let_time_pass(4)),
    Row("advance-renewed", scenes.owner("session", ttl=4, patience=5), SINGLE,
        lambda etcd: etcd.advance(5), lambda etcd: etcd.let_time_pass(5)),
    Row("expire-leases", scenes.owner("session", ttl=3, patience=30), PROXIED,
        lambda etcd: etcd.expire_leases(key=OWNER), renewals_stalled),
    Row("expire-leases-revoked", scenes.owner("session", ttl=120, patience=0.3), SINGLE,
        lambda etcd: etcd.expire_leases(key=OWNER), lambda etcd: etcd.revoke_lease_of(OWNER)),
    Row("expire-leases-notify", scenes.owner("session", ttl=3, patience=30), PROXIED,
        lambda etcd: etcd.expire_leases(key=OWNER, notify=True), renewals_stalled),
    Row("expire-leases-notify-is-early", scenes.owner("session", ttl=120, patience=5), SINGLE,
        lambda etcd: etcd.expire_leases(key=OWNER, notify=True), lambda etcd: etcd.revoke_lease_of(OWNER)),
    Row("expire-logins", scenes.old_login,
        Topology(has_auth=True, etcd_flags=("--auth-token-ttl=3", "--bcrypt-cost=4")),
        lambda etcd: etcd.expire_logins(), lambda etcd: etcd.let_time_pass(5)),
    Row("fill-quota", scenes.full, Topology(etcd_flags=("--quota-backend-bytes=1000000",)),
        lambda etcd: etcd.fill_quota(), lambda etcd: etcd.write_until_full()),

    # -- a cluster
    Row("kill-leader", scenes.failover, AT_ALL,
        lambda cluster: cluster.kill(LEADER), lambda etcd: etcd.kill(LEADER)),
    Row("kill-leader-write", scenes.one_call("write job value=new"), AT_FOLLOWER,
        lambda cluster: kill(cluster, LEADER), lambda etcd: etcd.killed(LEADER)),
    Row("kill-majority-lease", scenes.longer_than_a_lease, AT_FOLLOWER,
        lambda cluster: kill(cluster, LEADER, THIRD), others_killed),
    Row("restart-member", scenes.idle, AT_FOLLOWER,
        lambda cluster: cluster.restart(FOLLOWER), lambda etcd: kill_and_start(etcd, FOLLOWER)),
    Row("restart-cluster", scenes.idle, AT_ALL,
        lambda cluster: cluster.restart(), lambda etcd: kill_and_start(etcd, LEADER, FOLLOWER, THIRD)),
    Row("pause-lease", scenes.longer_than_a_lease, AT_FOLLOWER,
        lambda cluster: pause(cluster, FOLLOWER), lambda etcd: etcd.stopped(FOLLOWER)),
    Row("pause-abandoned", scenes.abandoned_writes, AT_FOLLOWER,
        lambda cluster: pause(cluster, FOLLOWER), lambda etcd: etcd.stopped(FOLLOWER)),
    Row("move-leader", scenes.idle, AT_LEADER,
        lambda cluster: cluster.move_leader(THIRD), lambda etcd: etcd.move_leader(THIRD)),
    Row("add-member", scenes.other_members, AT_ALL,
        lambda cluster: cluster.add_member(), lambda etcd: etcd.add_member()),
    Row("remove-follower", scenes.other_members, AT_ALL,
        lambda cluster: cluster.remove_member(FOLLOWER), lambda etcd: etcd.remove_member(FOLLOWER)),
    Row("remove-leader", scenes.other_members, AT_ALL,
        lambda cluster: cluster.remove_member(LEADER), lambda etcd: etcd.remove_member(LEADER)),
    Row("remove-own-member", scenes.left_alone, AT_FOLLOWER,
        lambda cluster: cluster.remove_member(FOLLOWER), lambda etcd: etcd.remove_member(FOLLOWER)),
    Row("crash-at", scenes.one_call("write job value=new"), Topology(3, 3, has_proxy=True),
        lambda cluster: crash_at(cluster, "beforeAnswer"), killed_before_the_response_arrives),
    Row("sleep-at", scenes.waiting_write, AT_FOLLOWER,
        lambda cluster: sleep_at(cluster, "walBeforeSync"), lambda etcd: etcd.stopped(FOLLOWER)),
]
# fmt: on

WITHOUT_A_REAL_CAUSE = {
    "restore": "It resets the data between tests.  No etcd brings leases back, or undoes writes by itself.",
    "put": "It is another client's write, which most scenes make on both sides.",
}
"""The methods that change what a program sees, but stand for no fault of etcd."""

NOT_FAULTS = {
    # They only read or wait.
    "address_for", "calls_matching", "check_faults", "checkpoint", "copy_log_to", "get", "items", "leases",
    "wait_for_call", "wait_for_call_async", "watches",
    # They set up a test, or clean up after it.
    "clear_calls", "clear_faults", "configure", "explore", "ignore_hint", "take_hints",
    # They are for the kit's own code.
    "find_death", "refresh_leader", "set_paused",
    "copy_disk", "follows", "hand_over", "known_voters", "launch", "plan_crash", "restart_with", "start",
    "start_soon", "stop", "unmet", "wait_serving", "make_routes", "saved_page", "status",
}  # fmt: skip
