"""What the program does before, during and after a fault.

A scene gets the program, the server for the test's own ``put`` and ``get``, and a function that starts the
fault and returns its ``with`` block.  It can't distinguish the kit from etcd.

A step with ``BRIEFLY`` shows that something does not happen, so a slow machine does not change its result.
All other steps wait for their result.
"""

from tests.twins.real import wait_until

BRIEFLY = "patience=0.3"


def _set_up(program):
    """Write a key, and open a watch and a session that require a leader, and two that don't."""
    program.prepare("write job value=old", "watch plain", "watch strict leader")
    program.prepare("session plain ttl=120", "session strict ttl=120 leader")


def _observe(program, etcd, events=1):
    """Check what remains of :func:`_set_up`'s work.  ``events`` includes the event that this causes."""
    program.ask("read job")  # A read is retried if it uses the old connection, but a write is not.
    program.see("read afterwards", "read job")
    program.see("write afterwards", "write other value=new")
    etcd.put("config/last", "1")
    program.see("watch afterwards", f"events plain count={events}")
    program.see("watch with leader afterwards", f"events strict count={events}")
    program.see("session afterwards", f"done plain {BRIEFLY}")
    program.see("session with leader afterwards", "done strict patience=0.05")
    program.see("renewal afterwards", "renew plain")
    program.see("session's key afterwards", "read plain")


# -- the server is unavailable


def idle(program, etcd, fault):
    """The program makes no call during the fault."""
    _set_up(program)
    with fault():
        pass
    _observe(program, etcd)


def missed_changes(program, etcd, fault):
    """Another client changes two keys during the fault."""
    _set_up(program)
    with fault():
        etcd.put("config/a", "1")
        etcd.put("config/b", "2")
        program.see("watch", f"events plain count=1 {BRIEFLY}")
    _observe(program, etcd, events=3)


def longer_than_a_lease(program, etcd, fault):
    """The fault outlasts a lease.  It ends when the client gives up on a session with a longer TTL."""
    program.prepare("session clock ttl=7", "lease config/owner ttl=4")
    with fault():
        program.see("session", "done clock")
    program.see("renewal afterwards", "renew config/owner")
    program.see("lease's key afterwards", "read config/owner")


def abandoned_writes(program, etcd, fault):
    """The program abandons many writes, because etcd may or may not apply each of them."""
    keys = [f"jobs/{number}" for number in range(50)]
    program.prepare("write other value=old")
    with fault():
        program.prepare(*(f"write {key} value=done patience=2 background" for key in keys))
        program.note("writes", ", ".join(sorted({program.ask(f"answer {key}") for key in keys})))
    program.ask("read other")
    program.prepare("write other value=new")
    applied = program.ask("read jobs/").count("done")
    program.note("applied", {0: "none", len(keys): "all"}.get(applied, "some"))


# -- there is no leader


def failover(program, etcd, fault):
    """The program continues when the other members have a leader again."""
    _set_up(program)
    with fault():
        etcd.put("elected", "")
        _observe(program, etcd)


def until_the_watch_ends(program, etcd, fault):
    """The fault lasts until it has ended the watch that requires a leader."""
    _set_up(program)
    with fault():
        program.see("watch with leader", "events strict count=1")
    _observe(program, etcd)


def until_the_session_ends(program, etcd, fault):
    """The fault lasts until it has ended the session that requires a leader."""
    _set_up(program)
    with fault():
        program.see("session with leader", "done strict")
    _observe(program, etcd)


# -- one call is hit


def one_call(step):
    """Return a scene in which the program runs this step during the fault."""

    def scene(program, etcd, fault):
        program.prepare("write job value=old")
        with fault():
            program.see("call", step)
        program.see("read afterwards", "read job")

    return scene


def slow_calls(program, etcd, fault):
    """The program abandons one slow write, and waits for another."""
    program.prepare("write job value=old")
    with fault():
        program.see("impatient write", f"write job value=new {BRIEFLY}")
        program.see("patient write", "write other value=new")
    program.see("read afterwards", "read job")


def unanswered_write(program, etcd, fault):
    """A write is applied, and the program is still waiting for its response."""
    program.prepare("watch plain")
    with fault():
        program.prepare("write config/a value=1 background")
        wait_until(lambda: etcd.get("config/a"), "the write")
        program.see("write", f"answer config/a {BRIEFLY}")
        program.see("watch", "events plain count=1 patience=3")
    program.see("read afterwards", "read config/a")
    program.see("watch afterwards", "events plain count=1")


def overtaken_write(program, etcd, fault):
    """Another client writes the same key while the program's write is in flight."""
    program.prepare("watch plain")
    with fault():
        program.prepare("write config/a value=slow background")
        program.see("write", f"answer config/a {BRIEFLY}")
        etcd.put("config/a", "fast")
    program.see("write at last", "answer config/a")
    program.see("watch afterwards", "events plain count=2")


def waiting_write(program, etcd, fault):
    """A write begins during the fault, and ends after it."""
    _set_up(program)
    with fault():
        program.prepare("write job value=new background")
        program.see("write", f"answer job {BRIEFLY}")
    program.see("write at last", "answer job")
    _observe(program, etcd)


# -- events and history


def late_events(program, etcd, fault):
    """Events arrive late, but before the fault ends."""
    program.prepare("watch plain")
    with fault():
        etcd.put("config/a", "1")
        etcd.put("config/a", "2")
        program.see("watch", f"events plain count=1 {BRIEFLY}")
        program.see("watch at last", "events plain count=2")


def read_ahead_of_the_watch(program, etcd, fault):
    """The program reads a key whose event it has not received."""
    program.prepare("watch plain")
    with fault():
        etcd.put("config/a", "1")
        program.see("read", "read config/a patience=3")
        program.see("watch", f"events plain count=1 {BRIEFLY}")
    program.see("watch afterwards", "events plain count=1")


def old_revisions(program, etcd, fault):
    """The program's watch is up to date.  After the fault, the program asks for an old revision."""
    program.prepare("watch plain")
    old = etcd.put("config/a", "1")
    etcd.put("config/a", "2")
    program.see("watch", "events plain count=2")
    with fault():
        program.see("old read", f"read config/a revision={old}")
        program.prepare(f"watch old revision={old}")
        program.see("old watch", "events old count=1")
    etcd.put("config/a", "3")
    program.see("watch afterwards", "events plain count=3")


# -- keys, leases and logins


def owner(verb, ttl, patience):
    """Return a scene in which the program owns a key, through a "lease" or a "session" of ``ttl`` seconds.

    A session gets ``patience`` seconds to end.
    """

    def scene(program, etcd, fault):
        program.prepare("watch plain", "session bystander ttl=120", f"{verb} config/owner ttl={ttl}")
        with fault():
            pass
        program.see("key", "read config/owner")
        etcd.put("config/last", "1")
        wait_until(lambda: "config/last" in program.ask(f"events plain count=3 {BRIEFLY}"), "the events")
        program.see("watch", "events plain")
        if verb == "session":
            program.see("session", f"done config/owner patience={patience}")
        program.see("renewal", "renew config/owner")
        program.see("write with the lease", "write config/owner value=again")
        program.see("another session's renewal", "renew bystander")

    return scene


def full(program, etcd, fault):
    """The program tries each kind of call on a full server."""
    _set_up(program)
    with fault():
        program.see("write", "write job value=new")
        program.see("new lease", "lease another ttl=60")
        program.see("renewal", "renew plain")
        program.see("read", "read job")
        program.see("delete", "delete job")
        program.see("read after the delete", "read job")
        program.see("write after the delete", "write job value=new")
        program.see("watch", f"events plain count=1 {BRIEFLY}")


def old_login(program, etcd, fault):
    """The program uses its login again after the fault, first on its open watch stream."""
    _set_up(program)
    with fault():
        program.see("new watch", "watch second")
        program.see("write", "write job value=new")
    _observe(program, etcd)


def other_members(program, etcd, fault):
    """The program lists the members before and after the fault."""
    _set_up(program)
    program.see("members", "members all")
    with fault():
        pass
    _observe(program, etcd)
    program.see("members afterwards", "members all")


def left_alone(program, etcd, fault):
    """The program's only member does not come back."""
    _set_up(program)
    with fault():
        etcd.put("config/a", "1")
        program.see("serializable read", f"read job serializable {BRIEFLY}")
        program.see("write", f"write job value=new {BRIEFLY}")
        program.see("watch", f"events plain count=1 {BRIEFLY}")
        program.see("watch with leader", f"events strict count=1 {BRIEFLY}")
        program.see("session with leader", f"done strict {BRIEFLY}")
