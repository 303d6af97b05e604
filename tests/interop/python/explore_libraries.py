"""Explores four bugs in published clients with the default settings, and prints ``ok NAME`` for each.

The first argument is the path of a real etcd.  The others are test names; by default, all tests run.
"""

import sys
import time

import etcd3
import etcd3gw
from tooz import coordination

from rusd.explore import Finding, run_test


def gateway(address):
    return etcd3gw.client(address.host, address.port, api_path="/v3/")


def coordinator(address, name):
    started = coordination.get_coordinator(f"etcd3+http://{address.endpoint}?api_version=v3", name)
    started.start()
    return started


def etcd3gw_lock(etcd):
    """``with client.lock(...)`` enters its block without the lock."""

    def increment(address):
        client = gateway(address)
        with client.lock("l"):
            client.put("n", str(int(client.get("n")[0]) + 1))

    etcd.put("n", "0")
    run = etcd.explore(increment, increment)
    assert 2 - len(run.gave_up) <= int(etcd.get("n")) <= 2, "an increment under the lock is lost"


def etcd3_lock(etcd):
    """``Lock.acquire(None)`` misses a release between its Txn and its watch."""

    def use(address):
        lock = etcd3.client(address.host, address.port).lock("l")  # not closed, as in its documentation
        lock.acquire(None)
        lock.release()

    etcd.explore(use, use)


def tooz_groups(etcd):
    """``delete_group`` deletes a group that it considers empty, although a member just joined."""
    coordinator(etcd, b"setup").create_group(b"g").get()

    def ask(name, method):
        def call(address):
            try:
                getattr(coordinator(address, name), method)(b"g").get()
            except coordination.GroupNotCreated, coordination.GroupNotEmpty:
                return False
            return True

        return call

    run = etcd.explore(ask(b"a", "delete_group"), ask(b"b", "join_group"))
    assert run.results != {"a": True, "b": True}, "the group was deleted as empty, and b has joined it"


def tooz_heartbeat(etcd):
    """``heartbeat()`` of a lock returns True after its lease has expired."""

    def hold(address):
        lock = coordinator(address, b"a").get_lock(b"l")
        lock.acquire()
        if lock.heartbeat():
            assert etcd.items("/tooz/locks"), "heartbeat() says True, but the lock is gone"

    etcd.explore(hold)


TESTS = {test.__name__: test for test in (etcd3gw_lock, etcd3_lock, tooz_groups, tooz_heartbeat)}

if __name__ == "__main__":
    for name in sys.argv[2:] or TESTS:
        began = time.monotonic()
        try:
            print(name, run_test(TESTS[name], remember=False, etcd_binary=sys.argv[1]), file=sys.stderr)
        except Finding as finding:
            print(f"{finding}\n{time.monotonic() - began:.1f} s\n", file=sys.stderr)
            print("ok", name, finding.kind, *finding.faults, "on etcd too" if finding.on_etcd else "")
